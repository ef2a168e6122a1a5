//! Keeps the server's build within the figures of `xtask/budget.toml`.

use crate::{output, program};
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

const FILE: &str = "xtask/budget.toml";
/// The platform of both figures.
const TARGET: &str = "x86_64-unknown-linux-gnu";
/// Another compiler or platform emits another amount of code for the same source.
const OTHER_TOOLCHAIN_MARGIN_PERCENT: u64 = 25;
const REMEDY: &str = "Make the change lighter, or raise the figure in a commit of its own, whose \
                      body says what the user gains.";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BuildBudget {
    crates: usize,
    machine_code_kib: u64,
    rustc: String,
}

impl BuildBudget {
    fn read(root: &Path) -> Result<BuildBudget> {
        toml::from_str(&std::fs::read_to_string(root.join(FILE)).context(FILE)?).context(FILE)
    }

    fn at_commit(root: &Path, commit: &str) -> Option<BuildBudget> {
        toml::from_str(&git(root, &["show", &format!("{commit}:{FILE}")]).ok()?).ok()
    }

    fn exceeds(&self, other: &BuildBudget) -> bool {
        self.crates > other.crates || self.machine_code_kib > other.machine_code_kib
    }
}

fn git(root: &Path, arguments: &[&str]) -> Result<String> {
    output(Command::new("git").args(arguments).current_dir(root))
}

/// Counts the crates that `cargo build` compiles for the server: ours, build dependencies, and each
/// version of a crate.
pub(crate) fn check_crates(root: &Path) -> Result<()> {
    let arguments = [
        "tree",
        "--locked",
        "--package=eddyline",
        "--edges=normal,build",
        "--prefix=none",
        "--color=never",
        "--target",
        TARGET,
    ];
    let tree = output(Command::new(program()).args(arguments).current_dir(root))?;
    let count = tree
        .lines()
        .map(|line| line.split(' ').take(2).collect::<Vec<_>>())
        .collect::<BTreeSet<_>>()
        .len();
    let limit = BuildBudget::read(root)?.crates;
    println!("budget: {count} of {limit} crates");
    ensure!(count <= limit, "the server needs {count} crates, and {FILE} allows {limit}. {REMEDY}");
    Ok(())
}

/// Adds up the machine code in libraries of the `dev` build. Compile time grows with it in every
/// profile.
pub(crate) fn check_machine_code(root: &Path, libraries: &[PathBuf]) -> Result<()> {
    let budget = BuildBudget::read(root)?;
    let mut sizes = Vec::new();
    for library in libraries {
        let kib = code_bytes(&output(Command::new("size").arg("-A").arg(library))?) >> 10;
        ensure!(kib > 0, "found no machine code in {}", library.display());
        sizes.push((kib, library.file_stem().unwrap_or_default().display().to_string()));
    }
    let toolchain = output(Command::new("rustc").arg("-vV").current_dir(root))?;
    let is_same = [format!("release: {}", budget.rustc), format!("host: {TARGET}")]
        .iter()
        .all(|wanted| toolchain.lines().any(|line| line == wanted));
    let margin = if is_same { 0 } else { OTHER_TOOLCHAIN_MARGIN_PERCENT };
    let limit = budget.machine_code_kib * (100 + margin) / 100;
    let total: u64 = sizes.iter().map(|(kib, _)| kib).sum();
    println!("budget: {total} of {limit} KiB of machine code");
    if !is_same {
        println!(
            "budget: that is {margin} % more than {FILE} allows for rustc {} on {TARGET}",
            budget.rustc
        );
    }
    sizes.sort_by(|a, b| b.cmp(a));
    let table: String = sizes.iter().map(|(kib, name)| format!("\n{kib:>8} KiB  {name}")).collect();
    ensure!(
        total <= limit,
        "our crates have {total} KiB of machine code, and {FILE} allows {limit}. {REMEDY}{table}"
    );
    Ok(())
}

/// The sum of the text sections in the output of `size -A`.
fn code_bytes(sections: &str) -> u64 {
    let size = |line: &str| {
        let mut columns = line.split_whitespace();
        columns.next().filter(|name| *name == ".text" || name.starts_with(".text."))?;
        columns.next()?.parse::<u64>().ok()
    };
    sections.lines().filter_map(size).sum()
}

/// A higher figure must come in a commit that changes nothing else and has a body. A source archive
/// has no history to check.
pub(crate) fn check_raise(root: &Path) -> Result<()> {
    let Some(committed) =
        root.join(".git").exists().then(|| BuildBudget::at_commit(root, "HEAD")).flatten()
    else {
        return Ok(());
    };
    ensure!(
        !BuildBudget::read(root)?.exceeds(&committed),
        "{FILE} is raised and not committed. {REMEDY}"
    );
    let commit = git(root, &["log", "-1", "--format=%h", "--", FILE])?;
    let commit = commit.trim();
    if BuildBudget::at_commit(root, &format!("{commit}^"))
        .is_some_and(|before| committed.exceeds(&before))
    {
        let files = git(root, &["diff", "--name-only", &format!("{commit}^"), commit])?;
        ensure!(
            files.trim() == FILE,
            "commit {commit} raises {FILE} and changes other files. {REMEDY}"
        );
        let body = git(root, &["log", "-1", "--format=%b", commit])?;
        ensure!(!body.trim().is_empty(), "commit {commit} raises {FILE} and has no body. {REMEDY}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestRepository;

    fn figures(crates: usize, kib: u64) -> String {
        format!("crates = {crates}\nmachine_code_kib = {kib}\nrustc = '1.0.0'\n")
    }

    #[test]
    fn only_text_sections_count() {
        let sections = "a.o   (ex libx.rlib):\nsection  size  addr\n.text  3  0\n.text._ZN1f  40  \
                        0\n.rodata.x  500  0\n.textual  9  0\nTotal  552";
        assert_eq!(code_bytes(sections), 43);
    }

    #[test]
    fn a_raise_needs_a_commit_of_its_own_with_a_reason() {
        let repository = TestRepository::new();
        let refusal = || {
            check_raise(repository.path()).err().map(|error| error.to_string()).unwrap_or_default()
        };
        repository.commit(&[(FILE, &figures(5, 100)), ("a", "1")], "Start");
        assert_eq!(refusal(), "");
        repository.write(FILE, &figures(6, 100));
        assert!(refusal().contains("not committed"));
        repository.commit(&[("a", "2")], "Raise\n\nFor a connector.");
        assert!(refusal().contains("changes other files"));
        repository.commit(&[(FILE, &figures(5, 99)), ("a", "3")], "Lower");
        assert_eq!(refusal(), "");
        repository.commit(&[(FILE, &figures(4, 101))], "Raise");
        assert!(refusal().contains("has no body"));
        repository.commit(&[(FILE, &figures(4, 102))], "Raise\n\nFor a connector.");
        repository.commit(&[("a", "4")], "Add the connector");
        assert_eq!(refusal(), "");
    }

    #[test]
    fn code_past_the_figure_fails() {
        let repository = TestRepository::new();
        let libraries = [std::env::current_exe().unwrap()];
        repository.write(FILE, &figures(1, 1 << 20));
        check_machine_code(repository.path(), &libraries).unwrap();
        repository.write(FILE, &figures(1, 10));
        assert!(
            check_machine_code(repository.path(), &libraries)
                .unwrap_err()
                .to_string()
                .contains("allows 12")
        );
    }
}
