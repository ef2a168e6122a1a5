//! Dependencies: every one is used, and has a licence that lets anybody use Eddyline.

use anyhow::{Context, Result, bail};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Others' work that is in the repository and in the binary, and its licence file.
const BUNDLED: &[(&str, &str)] = &[
    ("PostgreSQL", "src/system/builtin/COPYRIGHT"),
    ("the console's libraries", "src/http/console/vendor/LICENSES.txt"),
];

/// Licences whose terms fit Apache-2.0 software.
const LICENCES: &[&str] = &[
    "MIT",
    "MIT-0",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "0BSD",
    "ISC",
    "Zlib",
    "Unlicense",
    "CC0-1.0",
    "Unicode-3.0",
    "CDLA-Permissive-2.0",
    "BSL-1.0",
    "MPL-2.0",
    "MPL-2.0+",
];

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    license: Option<String>,
    license_file: Option<String>,
    source: Option<String>,
    manifest_path: String,
    dependencies: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    name: String,
    rename: Option<String>,
}

/// Declared only to select a feature or a version.
const FEATURE_ONLY: [(&str, &str); 4] = [
    ("eddyline-objects", "idna_adapter"),
    ("eddyline-expr", "datafusion-common"),
    ("eddyline-types", "arrow-schema"),
    ("eddyline-protocol", "arrow-schema"),
];

fn metadata(root: &Path) -> Result<Metadata> {
    let json = crate::output(
        Command::new(crate::program())
            .args(["metadata", "--format-version", "1", "--locked"])
            .current_dir(root),
    )?;
    serde_json::from_str(&json).context("cannot read cargo's metadata")
}

/// The licence and notice files of all dependencies, which a binary package must carry. Equal texts
/// appear once.
pub fn notices(root: &Path) -> Result<String> {
    let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut all = String::new();
    for package in metadata(root)?.packages.iter().filter(|package| package.source.is_some()) {
        all +=
            &format!("{}: {}\n", package.name, package.license.as_deref().unwrap_or("see below"));
        let folder =
            Path::new(&package.manifest_path).parent().context("a manifest lies in a folder")?;
        // Bundled C libraries keep theirs one level down.
        let inner = fs::read_dir(folder)?
            .flatten()
            .filter_map(|entry| fs::read_dir(entry.path()).ok())
            .flatten();
        for entry in fs::read_dir(folder)?.chain(inner) {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().to_uppercase();
            if entry.path().is_file()
                && ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"]
                    .iter()
                    .any(|start| name.starts_with(start))
            {
                users
                    .entry(String::from_utf8_lossy(&fs::read(entry.path())?).into_owned())
                    .or_default()
                    .insert(package.name.clone());
            }
        }
    }
    for (name, file) in BUNDLED {
        users
            .entry(fs::read_to_string(root.join(file)).context(*file)?)
            .or_default()
            .insert((*name).to_owned());
    }
    for (text, packages) in users {
        all += &format!("\n==== {} ====\n\n{text}", Vec::from_iter(packages).join(", "));
    }
    Ok(all)
}

/// Runs both rules.
pub fn check(root: &Path) -> Result<()> {
    let metadata = metadata(root)?;
    let mut found = Vec::new();
    for package in &metadata.packages {
        if package.source.is_none() && package.name != "one-feature-set" {
            unused(package, &mut found)?;
        }
        licence(package, &mut found);
    }
    for line in &found {
        eprintln!("dependencies: {line}");
    }
    if found.is_empty() { Ok(()) } else { bail!("{} dependency rules broken", found.len()) }
}

fn licence(package: &Package, found: &mut Vec<String>) {
    let Some(expression) = &package.license else {
        if package.license_file.is_none() {
            found.push(format!("{} has no licence", package.name));
        }
        return;
    };
    // Every AND part needs one acceptable OR alternative.
    let acceptable = |text: &str| {
        let text = text.trim().trim_matches(|c| c == '(' || c == ')').trim();
        LICENCES.contains(&text)
    };
    let fine = expression
        .replace('/', " OR ")
        .split(" AND ")
        .all(|part| part.split(" OR ").any(acceptable));
    if !fine {
        found.push(format!("{} has the licence {expression}", package.name));
    }
}

/// A declared dependency whose name occurs nowhere in the crate's sources.
fn unused(package: &Package, found: &mut Vec<String>) -> Result<()> {
    let folder =
        Path::new(&package.manifest_path).parent().context("a manifest lies in a folder")?;
    let mut text = String::new();
    // The root package holds the members' folders: only its own files count.
    let nested = folder.join("src").join("types").join("Cargo.toml").is_file();
    collect(folder, nested, &mut text)?;
    for dependency in &package.dependencies {
        if FEATURE_ONLY.contains(&(package.name.as_str(), dependency.name.as_str())) {
            continue;
        }
        // The package md-5 calls its library md5.
        let declared = dependency.rename.as_ref().unwrap_or(&dependency.name);
        let name = if declared == "md-5" { "md5".to_owned() } else { declared.replace('-', "_") };
        if !text.contains(&format!("{name}::"))
            && !text.contains(&format!("use {name}"))
            && !text.contains(&format!("{name};"))
        {
            found
                .push(format!("{} declares {} and does not use it", package.name, dependency.name));
        }
    }
    Ok(())
}

fn collect(folder: &Path, skip_members: bool, text: &mut String) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            let member = path.join("Cargo.toml").is_file();
            if path.file_name().is_some_and(|n| n == "target" || n == ".git")
                || (skip_members && member)
            {
                continue;
            }
            collect(&path, skip_members, text)?;
        } else if path.extension().is_some_and(|e| e == "rs") {
            text.push_str(&fs::read_to_string(&path)?);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_notices_name_crates_and_bundled_work() {
        let notices = super::notices(&crate::root()).unwrap();
        for name in ["\ntokio: MIT", "==== PostgreSQL", "== @codemirror/view ", "== uplot "] {
            assert!(notices.contains(name), "{name}");
        }
    }
}
