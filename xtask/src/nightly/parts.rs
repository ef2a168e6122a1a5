//! Reads the parts of `tests/nightly.toml`, and adds those that run what no other part names.

use crate::suite::RustSelection;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The phases of `tests/run.py`.
const PHASES: [&str; 3] = ["standalone", "cluster", "models"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PartTable {
    #[serde(default)]
    rust: Vec<String>,
    #[serde(default)]
    python: Vec<String>,
    #[serde(default)]
    phases: Vec<String>,
    #[serde(default)]
    needs: Vec<PartInput>,
    /// One part for each entry, with its variables.
    #[serde(default)]
    splits: Vec<BTreeMap<String, String>>,
}

/// What is built before a part.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum PartInput {
    Packages,
    LastRelease,
    ReleaseCabf067,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum PartTests {
    Rust(RustSelection),
    /// Paths and node IDs below `tests`, without those in `except`.
    Python {
        phase: String,
        only: Vec<String>,
        except: Vec<String>,
    },
}

#[derive(Clone, Debug)]
pub(super) struct NightlyPart {
    pub name: String,
    pub tests: PartTests,
    pub needs: Vec<PartInput>,
    pub variables: BTreeMap<String, String>,
}

impl NightlyPart {
    /// What precedes a dot in a name selects the whole group.
    pub fn is_named(&self, name: &str) -> bool {
        self.name.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
    }
}

/// A test belongs to the part that names it most closely, so every test is in some part.
pub(super) fn parse(text: &str) -> Result<Vec<NightlyPart>> {
    let mut tables: BTreeMap<String, PartTable> = toml::from_str(text)?;
    for (name, table) in &tables {
        ensure!(
            table.rust.is_empty() != table.python.is_empty(),
            "{name} must have either `rust` or `python`"
        );
        ensure!(
            table.phases.is_empty() == table.python.is_empty(),
            "{name} must have `phases` with `python`, and only then"
        );
        ensure!(
            table.phases.iter().all(|phase| PHASES.contains(&phase.as_str())),
            "{name} has an unknown phase"
        );
    }
    let everything = vec![String::new()];
    let phases = PHASES.map(String::from).to_vec();
    let rest = PartTable {
        rust: everything.clone(),
        python: everything,
        phases,
        needs: Vec::new(),
        splits: Vec::new(),
    };
    ensure!(tables.insert("rest".into(), rest).is_none(), "the name `rest` is reserved");

    let mut parts = Vec::new();
    for (name, table) in &tables {
        let selections = selections(table, &tables);
        for (label, tests) in &selections {
            let name = if selections.len() > 1 { format!("{name}.{label}") } else { name.clone() };
            let part = NightlyPart {
                name,
                tests: tests.clone(),
                needs: table.needs.clone(),
                variables: BTreeMap::new(),
            };
            parts.extend(split(part, &table.splits));
        }
    }
    let names: BTreeSet<&str> = parts.iter().map(|part| part.name.as_str()).collect();
    (names.len() == parts.len()).then_some(()).context("two parts have the same name")?;
    Ok(parts)
}

fn selections<'a>(
    table: &'a PartTable,
    all: &BTreeMap<String, PartTable>,
) -> Vec<(&'a str, PartTests)> {
    let mut selections = Vec::new();
    if !table.rust.is_empty() {
        let except = narrower(&table.rust, all.values().flat_map(|other| &other.rust));
        selections
            .push(("rust", PartTests::Rust(RustSelection { only: table.rust.clone(), except })));
    }
    for phase in &table.phases {
        let in_phase = all.values().filter(|other| other.phases.contains(phase));
        let except = narrower(&table.python, in_phase.flat_map(|other| &other.python));
        selections.push((
            phase,
            PartTests::Python { phase: phase.clone(), only: table.python.clone(), except },
        ));
    }
    selections
}

/// The names that lie inside one of `own`.
fn narrower<'a>(own: &[String], names: impl Iterator<Item = &'a String>) -> Vec<String> {
    names
        .filter(|name| !own.contains(name) && own.iter().any(|prefix| name.starts_with(prefix)))
        .cloned()
        .collect()
}

fn split(part: NightlyPart, splits: &[BTreeMap<String, String>]) -> Vec<NightlyPart> {
    if splits.is_empty() {
        return vec![part];
    }
    let numbered = splits.iter().zip(1..);
    numbered
        .map(|(variables, n)| NightlyPart {
            name: format!("{}.{n}", part.name),
            variables: variables.clone(),
            ..part.clone()
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTS: &str = r#"
        sim = { rust = ["sim::"], splits = [{ SEED = "0" }, { SEED = "5" }] }
        storage = { rust = ["sim::storage::"] }
        db = { python = ["db/"], phases = ["standalone", "cluster"] }
        bank = { python = ["db/test_bank.py"], phases = ["cluster"] }
    "#;

    fn exceptions(name: &str) -> Vec<String> {
        match parse(PARTS).unwrap().into_iter().find(|part| part.name == name).unwrap().tests {
            PartTests::Rust(RustSelection { except, .. }) | PartTests::Python { except, .. } => {
                except
            }
        }
    }

    #[test]
    fn phases_and_splits_are_parts_of_one_group() {
        let parts = parse(PARTS).unwrap();
        let named = |name| {
            parts
                .iter()
                .filter(|part| part.is_named(name))
                .map(|part| part.name.as_str())
                .collect::<Vec<_>>()
        };
        assert_eq!(named("db"), ["db.standalone", "db.cluster"]);
        assert_eq!(named("sim"), ["sim.1", "sim.2"]);
        assert_eq!(named("rest"), ["rest.rust", "rest.standalone", "rest.cluster", "rest.models"]);
        assert_eq!(named("bank"), ["bank"]);
        assert!(named("d").is_empty());
        assert_eq!(parts.iter().find(|part| part.name == "sim.2").unwrap().variables["SEED"], "5");
    }

    #[test]
    fn a_part_leaves_out_only_what_another_runs_in_the_same_phase() {
        assert_eq!(exceptions("sim.1"), ["sim::storage::"]);
        assert_eq!(exceptions("rest.rust"), ["sim::", "sim::storage::"]);
        assert_eq!(exceptions("db.cluster"), ["db/test_bank.py"]);
        assert_eq!(exceptions("rest.standalone"), ["db/"]);
        for name in ["storage", "bank", "db.standalone", "rest.models"] {
            assert!(exceptions(name).is_empty(), "{name}");
        }
    }

    #[test]
    fn the_projects_parts_name_files_that_exist() {
        let tests = crate::root().join("tests");
        for part in parse(&std::fs::read_to_string(tests.join("nightly.toml")).unwrap()).unwrap() {
            if let PartTests::Python { only, .. } = part.tests {
                assert!(
                    only.iter().all(|name| tests.join(name.split("::").next().unwrap()).exists()),
                    "{}",
                    part.name
                );
            }
        }
    }
}
