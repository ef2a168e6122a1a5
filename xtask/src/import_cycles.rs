//! Keeps the top-level modules of the large crates from importing each other in a circle.

use crate::tidy::files;
use anyhow::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

const CRATES: &[&str] = &["connect", "ddl", "session", "store"];

/// The imports that close a cycle by design, as crate, importer and imported module.
const CALLBACKS: &[(&str, &str, &str)] = &[
    // A frontend holds the executor of DDL, whose methods take a session.
    ("session", "frontend", "ddl_executor"),
];

type Imports = BTreeMap<String, BTreeSet<String>>;

/// Names each module that is part of a cycle.
pub(crate) fn violations(root: &Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for name in CRATES {
        let mut imports = imports_of(&root.join("src").join(name))?;
        for (_, from, to) in CALLBACKS.iter().filter(|callback| callback.0 == *name) {
            imports.entry((*from).to_owned()).or_default().remove(*to);
        }
        let cyclic = in_cycles(&imports);
        if !cyclic.is_empty() {
            found.push(format!("src/{name}: modules import each other: {}", cyclic.join(", ")));
        }
    }
    Ok(found)
}

fn imports_of(folder: &Path) -> Result<Imports> {
    let reexports = reexports(&fs::read_to_string(folder.join("lib.rs"))?);
    let mut imports = Imports::new();
    for file in files(folder, &[""], "rs")? {
        let path = file.strip_prefix(folder)?.with_extension("");
        let parts: Vec<&str> = path.iter().filter_map(|part| part.to_str()).collect();
        if parts.iter().any(|part| ["lib", "tests", "testing", "golden"].contains(part)) {
            continue;
        }
        let source = fs::read_to_string(&file)?;
        let modules = imported_names(&source)
            .into_iter()
            .map(|name| reexports.get(&name).cloned().unwrap_or(name))
            .filter(|module| module != parts[0]);
        imports.entry(parts[0].to_owned()).or_default().extend(modules);
    }
    Ok(imports)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// The module of each name that the crate's root exports.
fn reexports(root: &str) -> BTreeMap<String, String> {
    let mut modules = BTreeMap::new();
    for rest in root.split("pub use ").skip(1) {
        let statement = rest.split(';').next().unwrap_or_default();
        let mut path = words(statement).filter(|word| *word != "crate");
        let Some(module) = path.next() else { continue };
        modules.extend(path.map(|name| (name.to_owned(), module.to_owned())));
    }
    modules
}

/// The names that follow `crate::` in a file, before its tests.
fn imported_names(source: &str) -> BTreeSet<String> {
    let code: String = source
        .lines()
        .take_while(|line| !line.starts_with("mod tests {"))
        .filter(|line| !line.trim_start().starts_with("//"))
        .collect();
    let mut names = BTreeSet::new();
    for rest in code.split("crate::").skip(1) {
        let Some(group) = rest.strip_prefix('{') else {
            names.extend(words(rest).next().map(str::to_owned));
            continue;
        };
        let mut depth = 0;
        for item in group.split(';').next().unwrap_or_default().split(',') {
            if depth == 0 {
                names.extend(words(item).next().map(str::to_owned));
            }
            depth += item.matches('{').count() as isize - item.matches('}').count() as isize;
        }
    }
    names
}

/// The modules that reach themselves.
fn in_cycles(imports: &Imports) -> Vec<&str> {
    let reaches_itself = |start: &str| {
        let mut reached = BTreeSet::new();
        let mut open = vec![start];
        while let Some(module) = open.pop() {
            let next = imports.get(module).into_iter().flatten().map(String::as_str);
            open.extend(next.filter(|module| reached.insert(*module)));
        }
        reached.contains(start)
    };
    imports.keys().map(String::as_str).filter(|module| reaches_itself(module)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_modules_of_a_cycle() {
        let sources = [
            ("a", "use crate::{b::{x, d}, c};"),
            ("b", "fn f() { crate::a::g() }"),
            ("c", "// crate::a\nmod tests {\nuse crate::a;"),
            ("d", "use crate::a::Y;"),
        ];
        let imports = sources.map(|(name, source)| (name.to_owned(), imported_names(source)));
        assert_eq!(in_cycles(&imports.into()), ["a", "b"]);
    }
}
