//! Runs the tests. One that cannot run is reported as skipped, never as passed.
//!
//! Conditional tests in `tests/it` are marked `#[ignore = ".."]` with their conditions, and run in a second pass if all of those hold.

use crate::report::RunReport;
use crate::{built, cargo, cargo_command, dist, lint, previous, program, root, target_directory, tidy};
use anyhow::{Context, Result, bail, ensure};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

const NIGHTLY: &str = "nightly";
const POSTGRES: &str = "needs PostgreSQL";
const SHARED: &str = "needs ../shared";

/// Set where cargo calls this program in place of the compiler.
pub(crate) const VARIABLE: &str = "XTASK_TEST_BUILD";

/// Crates whose unit tests take far longer to optimise than to run. Integration tests still exercise their optimised build.
const UNOPTIMISED: &[&str] = &[
    "eddyline",
    "eddyline_actors",
    "eddyline_connect",
    "eddyline_expr",
    "eddyline_formats",
    "eddyline_http",
    "eddyline_iceberg",
    "eddyline_objects",
    "eddyline_pgwire",
    "eddyline_protocol",
    "eddyline_serving",
    "eddyline_session",
    "eddyline_sql",
    "eddyline_udf",
];

/// A command that must succeed, and what provides it.
const PREREQUISITES: &[(&[&str], &str)] = &[
    (&["cc", "--version"], "build-essential"),
    (&["c++", "--version"], "build-essential"),
    (&["make", "--version"], "build-essential"),
    (&["pkg-config", "--exists", "openssl", "zlib"], "pkg-config libssl-dev zlib1g-dev"),
    (&["kill", "-l"], "procps"),
    (&["curl", "--version"], "curl"),
    (&["openssl", "version"], "openssl"),
    (&["python3", "-c", "import ensurepip"], "python3-venv"),
];

fn works(words: &[&str]) -> bool {
    Command::new(words[0]).args(&words[1..]).output().is_ok_and(|output| output.status.success())
}

/// Names what is missing before the long build starts.
pub(crate) fn prerequisites() -> Result<()> {
    let mut missing: Vec<&str> = PREREQUISITES.iter().filter(|(words, _)| !works(words)).map(|(_, packages)| *packages).collect();
    missing.dedup();
    if !missing.is_empty() {
        bail!("the tests need these packages (Debian names): {}", missing.join(" "));
    }
    Ok(())
}

/// Answers cargo, which calls `xtask rustc ARGUMENTS ..`. Returns only on failure.
///
/// A cargo profile cannot tell a crate's test harness from its library, and a second profile would build every library twice.
pub(crate) fn compile(compiler: &str, arguments: &[String]) -> std::io::Error {
    let mut command = Command::new(compiler);
    command.args(arguments);
    let is_listed = lint::value(arguments, "--crate-name").is_some_and(|name| UNOPTIMISED.contains(&name));
    if is_listed && arguments.iter().any(|argument| argument == "--test") {
        // The last occurrence of a flag counts. Level 0 would otherwise enable debug assertions.
        command.args(["-Copt-level=0", "-Cdebug-assertions=off"]);
    }
    command.exec()
}

/// Name and reason of each ignored test in a source file.
fn ignored(source: &str) -> impl Iterator<Item = (&str, &str)> {
    source.split("\n#[ignore = \"").skip(1).filter_map(|rest| {
        let (reason, rest) = rest.split_once("\"]")?;
        Some((rest.split_once("fn ")?.1.split_once('(')?.0, reason))
    })
}

/// Whether a condition of an ignored test holds. In CI, a missing PostgreSQL fails the test instead of skipping it.
fn holds(condition: &str, nightly: bool) -> bool {
    match condition {
        NIGHTLY => nightly,
        SHARED => root().with_file_name("shared").join("data/flights").is_dir(),
        POSTGRES => {
            std::env::var_os("CI").is_some()
                || works(&["sh", "-c", "ls /usr/lib/postgresql/*/bin/initdb || command -v initdb || command -v micromamba"])
        }
        _ => false,
    }
}

/// Builds and runs the Rust tests, then the Python tests. Uses nextest where it is installed, else the built-in runner.
pub(crate) fn run(report: &mut RunReport, variables: &[(&str, &str)]) -> Result<()> {
    let nightly = variables.iter().any(|(name, _)| *name == "EDDYLINE_NIGHTLY");
    let sources = tidy::files(&root(), &["tests/it"], "rs")?.iter().map(std::fs::read_to_string).collect::<Result<Vec<_>, _>>()?;
    let conditional = sources.iter().flat_map(|source| ignored(source));
    let (enabled, skipped): (Vec<_>, Vec<_>) =
        conditional.partition(|(_, reason)| reason.split(", ").all(|condition| holds(condition, nightly)));
    report.skipped = skipped.iter().map(|(name, reason)| format!("{name} ({reason})")).collect();

    let this = std::env::current_exe()?.display().to_string();
    // A wrapper of the user's, such as sccache, stays in place.
    let wrapper: &[(&str, &str)] =
        if std::env::var_os("RUSTC_WRAPPER").is_some() { &[] } else { &[("RUSTC_WRAPPER", &this), (VARIABLE, "1")] };
    let for_cargo = &[variables, wrapper].concat();
    report.phase("workspace and its tests", |_| cargo(&["test", "--release", "--workspace", "--no-run"], for_cargo))?;

    let nextest = Command::new(program()).args(["nextest", "--version"]).output().is_ok_and(|o| o.status.success());
    let mut command = if nextest { vec!["nextest", "run", "--profile", if nightly { NIGHTLY } else { "default" }] } else { vec!["test"] };
    command.extend(["--release", "--workspace", "--no-fail-fast"]);
    let mut outcome = report.phase("Rust tests", |report| rust_tests(report, &command, for_cargo));
    if !enabled.is_empty() {
        command.extend(["--test", "it", "--", "--ignored"]);
        command.extend(enabled.iter().map(|(name, _)| name));
        outcome = outcome.and(report.phase("conditional Rust tests", |report| rust_tests(report, &command, for_cargo)));
    }
    let binary = built("eddyline")?;
    outcome.and(if nightly { nightly_pytest(report, &binary) } else { report.phase("Python tests", |_| pytest(&binary, &[], variables)) })
}

fn rust_tests(report: &mut RunReport, arguments: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    let mut runner = cargo_command(arguments, variables).stderr(Stdio::piped()).spawn().context("cannot start cargo")?;
    for line in BufReader::new(runner.stderr.take().context("stderr is piped")?).split(b'\n') {
        let line = String::from_utf8_lossy(&line?).into_owned();
        eprintln!("{line}");
        report.observe(&line);
    }
    ensure!(runner.wait()?.success(), "Rust tests failed");
    Ok(())
}

/// The packages under test hold the tested binary, which saves a `dist` build.
fn nightly_pytest(report: &mut RunReport, binary: &Path) -> Result<()> {
    let target = target_directory()?;
    let packages = target.join("tmp/packages");
    report.phase("packages", |_| dist::run(&root(), binary, &packages))?;
    let previous = report.phase("last release", |_| previous::server(&target))?;
    let [packages, previous] = [packages, previous].map(|path| path.display().to_string());
    let variables = [("TESTED_PACKAGES", packages.as_str()), ("TESTED_PREVIOUS_PROGRAM", &previous)];
    report.phase("Python tests", |_| pytest(binary, &["--nightly"], &variables))
}

pub(crate) fn pytest(binary: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    python_runner(&[&["--binary", &binary.display().to_string()], arguments].concat(), variables)
}

pub(crate) fn python_runner(arguments: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    println!("$ python3 tests/run.py {}", arguments.join(" "));
    let status = Command::new("python3").arg("tests/run.py").args(arguments).envs(variables.iter().copied()).current_dir(root()).status();
    ensure!(status.context("cannot start python3")?.success(), "tests/run.py {} failed", arguments.join(" "));
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn ignored_tests_are_found_with_their_reasons() {
        let source =
            "#[test]\nfn a() {}\n#[tokio::test]\n#[ignore = \"nightly\"]\nasync fn b() {}\n#[ignore = \"x, y\"]\n#[test]\nfn c() {}";
        assert_eq!(super::ignored(source).collect::<Vec<_>>(), [("b", "nightly"), ("c", "x, y")]);
    }
}
