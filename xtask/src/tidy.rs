//! House rules that a compiler does not know: the layer law, homes of heavy dependencies, module
//! docs, `unsafe`, file and function sizes, dead links, and the two code walks of
//! docs/ARCHITECTURE.md.

use crate::{error_words, function_length, import_cycles};
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Layer of every crate under `src/`. A crate depends only on lower layers.
pub(crate) const LAYERS: &[(&str, u32)] = &[
    ("types", 0),
    ("env", 0),
    ("objects", 1),
    ("expr", 1),
    ("hnsw", 1),
    ("ledger", 1),
    ("rpc", 1),
    ("protocol", 2),
    ("formats", 3),
    ("udf", 3),
    ("operators", 4),
    ("store", 3),
    ("iceberg", 4),
    ("connect", 5),
    ("sql", 4),
    ("raft_meta", 4),
    ("actors", 6),
    ("serving", 4),
    ("planner", 5),
    ("system", 5),
    ("login", 3),
    ("session", 7),
    ("ddl", 8),
    ("pgwire", 8),
    ("http", 8),
    ("config", 8),
    ("shell", 8),
];

/// Dependencies that only some crates may name.
const HOMES: &[(&str, &[&str])] = &[
    ("opendal", &["objects"]),
    ("opendal-http-transport-reqwest", &["objects"]),
    ("actix", &["actors"]),
    ("actix-rt", &["actors"]),
    ("actix-web", &["http"]),
    ("openraft", &["raft_meta"]),
    ("redb", &["raft_meta"]),
    ("sqlparser", &["sql", "planner"]),
    ("bincode", &["protocol"]),
    ("prost", &["formats", "protocol", "rpc", "raft_meta", "udf"]),
    ("rquickjs", &["udf"]),
    ("protox", &["formats"]),
    ("parquet", &["formats", "iceberg", "connect"]),
    ("rdkafka", &["connect"]),
    ("reqwest", &["objects", "iceberg", "connect"]),
    ("mysql_async", &["connect"]),
    ("ring", &["connect", "login", "session"]),
    ("datafusion", &["expr", "sql", "planner", "serving", "system", "operators"]),
    ("datafusion-proto", &["expr"]),
    ("metrics-exporter-prometheus", &["env"]),
];

/// The longest source file. A longer one usually has two responsibilities.
const MAX_LINES: usize = 750;

const SOURCES: &[&str] = &["src", "tests", "benches", "clients", "fuzz", "xtask"];

/// Runs all rules; every violation is printed.
pub fn check(root: &Path) -> Result<()> {
    let mut found = Vec::new();
    layer_law(root, &mut found)?;
    let described = fs::read_to_string(root.join("src/env/metrics.rs"))?;
    let mut types = BTreeMap::new();
    let mut long_functions = Vec::new();
    for extension in ["rs", "py", "js"] {
        for file in files(root, SOURCES, extension)? {
            let lines = fs::read_to_string(&file)?.lines().count();
            if lines > MAX_LINES {
                found.push(format!(
                    "{}: {lines} lines, more than {MAX_LINES}; split it by responsibility",
                    file.display()
                ));
            }
        }
    }
    for file in files(root, SOURCES, "rs")? {
        let source = fs::read_to_string(&file)?;
        let relative = file.strip_prefix(root).unwrap_or(&file).display().to_string();
        long_functions.extend(function_length::find(&relative, &source));
        found.extend(error_words::violations(&relative, &source));
        for name in exported_types(&source) {
            if let Some(other) = types.insert(name.to_owned(), file.clone()) {
                found.push(format!(
                    "{}: type {name} is also defined in {}",
                    file.display(),
                    other.display()
                ));
            }
        }
        source_rules(root, &file, &mut found)?;
        metrics_have_help(&file, &described, &mut found)?;
    }
    found.extend(function_length::violation(long_functions));
    found.extend(import_cycles::violations(root)?);
    let mut documents = files(root, &["docs"], "md")?;
    documents.extend(["README.md", "CHANGELOG.md", "CONTRIBUTING.md"].map(|name| root.join(name)));
    for document in documents {
        links(root, &document, &mut found)?;
    }
    journeys(root, &mut found)?;
    for line in &found {
        eprintln!("tidy: {line}");
    }
    if found.is_empty() { Ok(()) } else { bail!("{} house rules broken", found.len()) }
}

/// The types and traits of a file that have any `pub` visibility.
fn exported_types(source: &str) -> impl Iterator<Item = &str> {
    source.lines().filter_map(|line| {
        let line = line.trim_start();
        let item = line
            .strip_prefix("pub ")
            .or_else(|| Some(line.strip_prefix("pub(")?.split_once(") ")?.1))?;
        let rest = ["struct ", "enum ", "trait ", "type ", "union "]
            .iter()
            .find_map(|keyword| item.strip_prefix(keyword))?;
        rest.split(|c: char| !c.is_alphanumeric() && c != '_')
            .next()
            .filter(|name| !name.is_empty())
    })
}

fn layer_law(root: &Path, found: &mut Vec<String>) -> Result<()> {
    let layers: BTreeMap<&str, u32> = LAYERS.iter().copied().collect();
    for (name, layer) in LAYERS {
        let path = root.join("src").join(name).join("Cargo.toml");
        let manifest: toml::Table =
            fs::read_to_string(&path).with_context(|| path.display().to_string())?.parse()?;
        for section in ["dependencies", "build-dependencies"] {
            let Some(dependencies) = manifest.get(section).and_then(toml::Value::as_table) else {
                continue;
            };
            for dependency in dependencies.keys() {
                if let Some(ours) = dependency.strip_prefix("eddyline-") {
                    match layers.get(ours.replace('-', "_").as_str()) {
                        Some(below) if below < layer => {}
                        Some(below) => found.push(format!(
                            "src/{name} (layer {layer}) depends on {ours} (layer {below})"
                        )),
                        None => {
                            found.push(format!("src/{name} depends on {ours}, which has no layer"))
                        }
                    }
                }
                if let Some((_, homes)) = HOMES.iter().find(|(d, _)| d == dependency)
                    && !homes.contains(name)
                {
                    found.push(format!(
                        "src/{name} depends on {dependency}, whose home is {}",
                        homes.join(", ")
                    ));
                }
            }
        }
    }
    for entry in fs::read_dir(root.join("src"))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().join("Cargo.toml").is_file() && !layers.contains_key(name.as_str()) {
            found.push(format!("src/{name} has no layer"));
        }
    }
    Ok(())
}

fn source_rules(root: &Path, file: &Path, found: &mut Vec<String>) -> Result<()> {
    let text = fs::read_to_string(file)?;
    let name = file.strip_prefix(root).unwrap_or(file).display().to_string();
    if !text.trim_start().starts_with("//!") {
        found.push(format!("{name}: no module documentation at the top"));
    }
    // There is one SQL front end. DataFusion can re-export the parser, so checking the manifests is
    // not enough.
    let is_front_end = name.starts_with("src/sql/") || name.starts_with("src/planner/");
    let knows_sql = is_front_end || !name.starts_with("src/");
    for way in ["sqlparser::", "datafusion::sql::"] {
        if !knows_sql && text.contains(way) {
            found.push(format!("{name}: {way} outside of src/sql and src/planner"));
        }
    }
    let may_be_unsafe = file.file_stem().is_some_and(|s| s.to_string_lossy().contains("unsafe"));
    if !may_be_unsafe && text.contains(concat!("allow(", "unsafe_code)")) {
        found.push(format!("{name}: unsafe code outside a file whose name says so"));
    }
    for banned in [concat!("todo", "!("), concat!("unimplemented", "!(")] {
        if text.contains(banned) {
            found.push(format!("{name}: {banned})"));
        }
    }
    Ok(())
}

/// Every metric is described where the registry is.
fn metrics_have_help(file: &Path, described: &str, found: &mut Vec<String>) -> Result<()> {
    let text = fs::read_to_string(file)?;
    let calls =
        ["gauge!(", "counter!(", "histogram!("].iter().flat_map(|kind| text.split(kind).skip(1));
    for part in calls.filter_map(|arguments| arguments.trim_start().strip_prefix('"')) {
        let name = part.split('"').next().unwrap_or_default();
        if name.starts_with("eddyline_") && !described.contains(&format!("\"{name}\",")) {
            found
                .push(format!("{}: {name} is not described in src/env/metrics.rs", file.display()));
        }
    }
    Ok(())
}

/// Relative links of a document must lead somewhere.
fn links(root: &Path, document: &Path, found: &mut Vec<String>) -> Result<()> {
    let text = fs::read_to_string(document).with_context(|| document.display().to_string())?;
    let folder = document.parent().unwrap_or(root);
    for part in text.split("](").skip(1) {
        let Some(target) = part.split(')').next() else { continue };
        let target = target.split('#').next().unwrap_or("");
        if target.is_empty() || target.contains("://") || target.contains(' ') {
            continue;
        }
        if !folder.join(target).exists() {
            found.push(format!(
                "{}: dead link {target}",
                document.strip_prefix(root).unwrap_or(document).display()
            ));
        }
    }
    Ok(())
}

/// Every `src/...rs::function` that the code walks name must exist.
fn journeys(root: &Path, found: &mut Vec<String>) -> Result<()> {
    let text = fs::read_to_string(root.join("docs/ARCHITECTURE.md"))?;
    let mut stops = 0;
    for quoted in text.split('`').skip(1).step_by(2) {
        let Some((file, function)) = quoted.split_once(".rs::") else { continue };
        stops += 1;
        let path = root.join(format!("{file}.rs"));
        let function = function.rsplit("::").next().unwrap_or(function);
        let exists = fs::read_to_string(&path).is_ok_and(|source| {
            [
                format!("fn {function}("),
                format!("fn {function}<"),
                format!("struct {function}"),
                format!("enum {function}"),
            ]
            .iter()
            .any(|wanted| source.contains(wanted.as_str()))
        });
        if !exists {
            found.push(format!(
                "docs/ARCHITECTURE.md: the journey names {quoted}, which is not there"
            ));
        }
    }
    if stops < 8 {
        found.push(format!("docs/ARCHITECTURE.md: the two journeys name only {stops} places"));
    }
    Ok(())
}

pub(crate) fn files(root: &Path, folders: &[&str], extension: &str) -> Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    let mut pending: Vec<PathBuf> =
        folders.iter().map(|f| root.join(f)).filter(|f| f.is_dir()).collect();
    while let Some(folder) = pending.pop() {
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            if path.is_dir() {
                if path
                    .file_name()
                    .is_none_or(|n| n != "target" && n != "node_modules" && n != ".venv")
                {
                    pending.push(path);
                }
            } else if path.extension().is_some_and(|e| e == extension) {
                all.push(path);
            }
        }
    }
    all.sort();
    Ok(all)
}

#[cfg(test)]
mod tests {
    #[test]
    fn types_of_every_public_visibility_are_found() {
        let source = "pub struct A<T>(T);\nstruct B;\n  pub(in crate::x) enum C {\npub(super) \
                      type D = A;\npub struct $name;\npub fn e() {}";
        assert_eq!(super::exported_types(source).collect::<Vec<_>>(), ["A", "C", "D"]);
    }
}
