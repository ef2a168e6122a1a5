//! Runs the tests. One that cannot run is reported as skipped, never as passed.
//!
//! Conditional tests in `tests/it` are marked `#[ignore = ".."]` with their conditions, and run in
//! a second pass if all of those hold.

use crate::report::RunReport;
use crate::tier::Tier;
use crate::{cargo_command, program, root, rustc_wrapper, tidy};
use anyhow::{Context, Result, bail, ensure};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

const THREADS: &str = "RUST_TEST_THREADS";
const NIGHTLY: &str = "nightly";
const RELEASE: &str = "needs a release build";
const POSTGRES: &str = "needs PostgreSQL";
const SHARED: &str = "needs ../shared";

/// A command that must succeed, and what provides it.
const PREREQUISITES: &[(&[&str], &str)] = &[
    (&["cc", "--version"], "build-essential"),
    (&["c++", "--version"], "build-essential"),
    (&["size", "--version"], "build-essential"),
    (&["make", "--version"], "build-essential"),
    (&["pkg-config", "--exists", "openssl", "zlib"], "pkg-config libssl-dev zlib1g-dev"),
    (&["kill", "-l"], "procps"),
    (&["git", "--version"], "git"),
    (&["curl", "--version"], "curl"),
    (&["openssl", "version"], "openssl"),
    (&["python3", "-c", "import ensurepip"], "python3-venv"),
];

fn works(words: &[&str]) -> bool {
    Command::new(words[0]).args(&words[1..]).output().is_ok_and(|output| output.status.success())
}

/// Names what is missing before the long build starts.
pub(crate) fn prerequisites() -> Result<()> {
    let mut missing: Vec<&str> = PREREQUISITES
        .iter()
        .filter(|(words, _)| !works(words))
        .map(|(_, packages)| *packages)
        .collect();
    missing.dedup();
    if !missing.is_empty() {
        bail!("the tests need these packages (Debian names): {}", missing.join(" "));
    }
    Ok(())
}

/// Name and reason of each ignored test in a source file.
fn ignored(source: &str) -> impl Iterator<Item = (&str, &str)> {
    source.split("\n#[ignore = \"").skip(1).filter_map(|rest| {
        let (reason, rest) = rest.split_once("\"]")?;
        Some((rest.split_once("fn ")?.1.split_once('(')?.0, reason))
    })
}

/// Full name and reason of each ignored test in `tests/it`.
fn conditional_tests() -> Result<Vec<(String, String)>> {
    let mut tests = Vec::new();
    for file in tidy::files(&root(), &["tests/it"], "rs")? {
        let module = file
            .strip_prefix(root().join("tests/it"))?
            .with_extension("")
            .display()
            .to_string()
            .replace('/', "::");
        let module = module.trim_end_matches("::mod");
        tests.extend(
            ignored(&std::fs::read_to_string(&file)?)
                .map(|(name, reason)| (format!("{module}::{name}"), reason.to_owned())),
        );
    }
    Ok(tests)
}

/// Whether a condition of an ignored test holds. In CI and nightly, a missing PostgreSQL fails the
/// test instead of skipping it.
fn holds(condition: &str, tier: Tier) -> bool {
    match condition {
        NIGHTLY => tier == Tier::Nightly,
        RELEASE => tier >= Tier::Full,
        SHARED => root().with_file_name("shared").join("data/flights").is_dir(),
        POSTGRES => {
            tier == Tier::Nightly
                || std::env::var_os("CI").is_some()
                || works(&[
                    "sh",
                    "-c",
                    "ls /usr/lib/postgresql/*/bin/initdb || command -v initdb || command -v \
                     micromamba",
                ])
        }
        _ => false,
    }
}

/// The Rust tests whose names contain one of `only`, if that is not empty, and none of `except`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RustSelection {
    pub only: Vec<String>,
    pub except: Vec<String>,
}

impl RustSelection {
    fn contains(&self, test: &str) -> bool {
        let matches = |filters: &[String]| filters.iter().any(|filter| test.contains(filter));
        (self.only.is_empty() || matches(&self.only)) && !matches(&self.except)
    }

    fn filters(&self) -> impl Iterator<Item = &str> {
        let only = self.only.iter().map(String::as_str).filter(|filter| !filter.is_empty());
        only.chain(self.except.iter().flat_map(|filter| ["--skip", filter]))
    }
}

/// Runs the Rust tests and then the Python tests of a tier that is built.
pub(crate) fn run(
    report: &mut RunReport,
    tier: Tier,
    binary: &Path,
    variables: &[(&str, &str)],
) -> Result<()> {
    let rust = report.phase("Rust tests", |report| {
        rust_tests(report, tier, &RustSelection::default(), variables)
    });
    rust.and(report.phase("Python tests", |_| pytest(tier, binary, &[], variables)))
}

/// Uses nextest where it is installed, else the built-in runner.
pub(crate) fn rust_tests(
    report: &mut RunReport,
    tier: Tier,
    selection: &RustSelection,
    variables: &[(&str, &str)],
) -> Result<()> {
    let conditional = conditional_tests()?.into_iter().filter(|(name, _)| selection.contains(name));
    let (enabled, skipped): (Vec<_>, Vec<_>) = conditional
        .partition(|(_, reason)| reason.split(", ").all(|condition| holds(condition, tier)));
    report.skipped.extend(skipped.iter().map(|(name, reason)| format!("{name} ({reason})")));

    let has_nextest = Command::new(program())
        .args(["nextest", "--version"])
        .output()
        .is_ok_and(|output| output.status.success());
    let mut command = match has_nextest {
        true => vec![
            "nextest",
            "run",
            "--no-tests=pass",
            "--profile",
            if tier == Tier::Nightly { NIGHTLY } else { "default" },
        ],
        false => vec!["test"],
    };
    command.extend((tier >= Tier::Full).then_some("--release"));
    command.extend(["--workspace", "--no-fail-fast"]);
    // Many tests wait for a server, and none of the first tier bounds time.
    let threads = (2 * std::thread::available_parallelism()?.get()).to_string();
    let has_more_threads = tier == Tier::Dev && std::env::var_os(THREADS).is_none();
    let variables =
        &[variables, has_more_threads.then_some((THREADS, threads.as_str())).as_slice()].concat();
    let plain: Vec<&str> =
        command.iter().copied().chain(["--"]).chain(selection.filters()).collect();
    let outcome = run_cargo_tests(report, &plain, variables);
    if enabled.is_empty() {
        return outcome;
    }
    command.extend(["--test", "it", "--", "--ignored", "--exact"]);
    command.extend(enabled.iter().map(|(name, _)| name.as_str()));
    outcome.and(run_cargo_tests(report, &command, variables))
}

fn run_cargo_tests(
    report: &mut RunReport,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> Result<()> {
    let mut command = cargo_command(arguments, variables);
    let mut runner = command
        .envs(rustc_wrapper::variables()?)
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot start cargo")?;
    for line in BufReader::new(runner.stderr.take().context("stderr is piped")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        eprintln!("{line}");
        report.observe(&line);
    }
    ensure!(runner.wait()?.success(), "Rust tests failed");
    Ok(())
}

pub(crate) fn pytest(
    tier: Tier,
    binary: &Path,
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> Result<()> {
    python_runner(
        &[&["--binary", &binary.display().to_string()], tier.pytest_flags(), arguments].concat(),
        variables,
    )
}

pub(crate) fn python_runner(arguments: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    println!("$ python3 tests/run.py {}", arguments.join(" "));
    let status = Command::new("python3")
        .arg("tests/run.py")
        .args(arguments)
        .envs(variables.iter().copied())
        .current_dir(root())
        .status();
    ensure!(
        status.context("cannot start python3")?.success(),
        "tests/run.py {} failed",
        arguments.join(" ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn ignored_tests_are_found_with_their_reasons() {
        let source = "#[test]\nfn a() {}\n#[tokio::test]\n#[ignore = \"nightly\"]\nasync fn b() \
                      {}\n#[ignore = \"x, y\"]\n#[test]\nfn c() {}";
        assert_eq!(super::ignored(source).collect::<Vec<_>>(), [("b", "nightly"), ("c", "x, y")]);
    }
}
