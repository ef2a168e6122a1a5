//! `cargo xtask test --nightly`: runs the named parts, or all that have not yet passed on this
//! commit.

mod parts;
mod record;

use crate::report::RunReport;
use crate::tier::Tier;
use crate::{dist, previous, root, suite, target_directory, test_build};
use anyhow::{Context, Result, ensure};
use parts::{NightlyPart, PartInput, PartTests};
use record::{NightlyRecord, PartOutcome, clean_commit};
use std::path::Path;

const PARTS_FILE: &str = "tests/nightly.toml";
/// A longer part should be split.
const GOAL_MINUTES: u64 = 30;

fn open() -> Result<(Vec<NightlyPart>, NightlyRecord)> {
    let parts =
        parts::parse(&std::fs::read_to_string(root().join(PARTS_FILE))?).context(PARTS_FILE)?;
    Ok((parts, NightlyRecord::open(target_directory()?.join("nightly.jsonl"))?))
}

/// Prints the last outcome of each part.
pub(crate) fn list() -> Result<()> {
    let (parts, record) = open()?;
    let commit = clean_commit(&root());
    for part in &parts {
        let status = record
            .last(&part.name, commit.as_deref())
            .map_or_else(|| "not run".to_owned(), describe);
        println!("{:<36}{status}", part.name);
    }
    let passed =
        parts.iter().filter(|part| record.has_passed(&part.name, commit.as_deref())).count();
    match commit {
        Some(commit) => println!("{passed} of {} parts have passed on {commit:.7}", parts.len()),
        None => println!("The files differ from every commit, so no outcome counts for them"),
    }
    Ok(())
}

fn describe(outcome: &PartOutcome) -> String {
    let minutes = outcome.seconds.div_ceil(60);
    let advice = if minutes > GOAL_MINUTES { "; split it" } else { "" };
    format!(
        "{} on {:.7} in {minutes} min{advice}",
        if outcome.passed { "passed" } else { "FAILED" },
        outcome.commit
    )
}

pub(crate) fn run(report: &mut RunReport, names: &[&str]) -> Result<()> {
    let (mut parts, mut record) = open()?;
    for name in names {
        ensure!(
            parts.iter().any(|part| part.is_named(name)),
            "no part is named {name}; `cargo xtask test --nightly --list` shows them"
        );
    }
    let commit = clean_commit(&root());
    if commit.is_none() {
        println!("The files differ from every commit, so this run is not recorded");
    }
    parts.retain(|part| match names {
        [] => !record.has_passed(&part.name, commit.as_deref()),
        _ => names.iter().any(|name| part.is_named(name)),
    });
    suite::prerequisites()?;
    let server = report.phase("build and Rust lints", |_| test_build::run(Tier::Nightly))?;
    let mut failed = Vec::new();
    for part in &parts {
        let inputs = part
            .needs
            .iter()
            .map(|input| prepare(report, *input, &server.binary))
            .collect::<Result<Vec<_>>>()?;
        let result =
            report.phase(&part.name, |report| run_part(report, part, &server.binary, &inputs));
        if let Err(error) = &result {
            eprintln!("xtask: {}: {error:#}", part.name);
            failed.push(part.name.as_str());
        }
        if let Some(commit) = &commit {
            ensure!(
                clean_commit(&root()).as_ref() == Some(commit),
                "files changed during {}, so it is not recorded",
                part.name
            );
            let seconds = report.last_duration.as_secs();
            record.add(PartOutcome {
                commit: commit.clone(),
                part: part.name.clone(),
                passed: result.is_ok(),
                seconds,
            })?;
        }
    }
    list()?;
    ensure!(failed.is_empty(), "these parts failed: {}", failed.join(" "));
    Ok(())
}

/// Builds an input, and returns the variable that names it to the tests.
fn prepare(
    report: &mut RunReport,
    input: PartInput,
    binary: &Path,
) -> Result<(&'static str, String)> {
    let target = target_directory()?;
    let (variable, path) = match input {
        // They hold the tested binary, which saves a `dist` build.
        PartInput::Packages => {
            let packages = target.join("tmp/packages");
            report.phase("packages", |_| dist::run(&root(), binary, &packages))?;
            ("TESTED_PACKAGES", packages)
        }
        PartInput::LastRelease => (
            "TESTED_PREVIOUS_PROGRAM",
            report.phase("last release", |_| previous::server(&target, previous::LAST_RELEASE))?,
        ),
        PartInput::ReleaseCabf067 => (
            "TESTED_CABF067_PROGRAM",
            report.phase("release cabf067", |_| previous::server(&target, "cabf067"))?,
        ),
    };
    Ok((variable, path.display().to_string()))
}

fn run_part(
    report: &mut RunReport,
    part: &NightlyPart,
    binary: &Path,
    inputs: &[(&str, String)],
) -> Result<()> {
    // With `CI`, a missing server fails its test. A skipped one would be recorded as a pass.
    let mut variables = vec![("EDDYLINE_NIGHTLY", "1"), ("CI", "true")];
    variables.extend(inputs.iter().map(|(name, value)| (*name, value.as_str())));
    variables.extend(part.variables.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    match &part.tests {
        PartTests::Rust(selection) => {
            suite::rust_tests(report, Tier::Nightly, selection, &variables)
        }
        PartTests::Python { phase, only, except } => {
            let mut arguments = vec![format!("--phase={phase}")];
            arguments.extend(only.iter().map(|name| format!("tests/{name}")));
            arguments.extend(except.iter().map(|name| format!("--except={name}")));
            suite::pytest(
                Tier::Nightly,
                binary,
                &arguments.iter().map(String::as_str).collect::<Vec<_>>(),
                &variables,
            )
        }
    }
}
