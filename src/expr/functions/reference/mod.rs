//! Checks the function reference in this folder against the registry.
//! `tests/manual/function_reference.py` describes the format of the files and generates the
//! manual's pages from them.

use super::chapters;
use crate::registry;
use std::collections::BTreeSet;
use std::path::Path;

/// The values of all lines of the reference that start with `prefix`.
fn documented(prefix: &str) -> BTreeSet<String> {
    let folder =
        Path::new(&std::env::var("CARGO_MANIFEST_DIR").unwrap()).join("functions/reference");
    let mut values = BTreeSet::new();
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "txt") {
            let text = std::fs::read_to_string(path).unwrap();
            values.extend(
                text.lines().filter_map(|line| line.strip_prefix(prefix)).map(str::to_owned),
            );
        }
    }
    values
}

fn is_public(name: &str) -> bool {
    !name.starts_with("eddy_")
}

#[test]
fn documented_overloads_match_the_registry() {
    let overloads = chapters().into_iter().flat_map(|(_, overloads)| overloads);
    let registered: BTreeSet<String> = overloads
        .filter(|overload| is_public(overload.name))
        .map(|overload| overload.signature())
        .collect();
    let listed = documented("overload: ");
    let missing: Vec<&String> = registered.difference(&listed).collect();
    let stale: Vec<&String> = listed.difference(&registered).collect();
    assert!(
        missing.is_empty() && stale.is_empty(),
        "src/expr/functions/reference lacks {missing:#?} and wrongly lists {stale:#?}"
    );
}

#[test]
fn every_callable_function_is_documented() {
    let signatures = [documented("overload: "), documented("form: ")];
    let listed: BTreeSet<&str> = signatures
        .iter()
        .flatten()
        .filter_map(|signature| signature.split(['(', ' ']).next())
        .collect();
    let state = registry::session_state();
    let scalars = state.scalar_functions().keys().filter(|name| registry::callable(name).is_some());
    let names = scalars
        .chain(state.aggregate_functions().keys())
        .chain(state.window_functions().keys())
        .map(String::as_str);
    let functions: BTreeSet<&str> =
        names.filter(|name| is_public(name) && name.starts_with(char::is_alphabetic)).collect();
    let missing: Vec<_> = functions.difference(&listed).collect();
    assert!(missing.is_empty(), "src/expr/functions/reference lacks {missing:#?}");
}
