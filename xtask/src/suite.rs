//! Runs the tests. One that cannot run is reported as skipped, never as passed.
//!
//! Conditional tests in `tests/it` are marked `#[ignore = ".."]` with their conditions, and run in a second pass if all of those hold.

use crate::{cargo, lint, program, root, tidy};
use anyhow::{Result, bail};
use std::os::unix::process::CommandExt;
use std::process::Command;

const NIGHTLY: &str = "nightly";
const SHARED: &str = "needs ../shared";

/// Set where cargo calls this program in place of the compiler.
pub(crate) const VARIABLE: &str = "XTASK_TEST_BUILD";

/// Crates whose unit tests take far longer to optimise than to run. Integration tests still exercise their optimised build.
const UNOPTIMISED: &[&str] = &[
    "eddyline",
    "eddyline_connect",
    "eddyline_expr",
    "eddyline_http",
    "eddyline_objects",
    "eddyline_pgwire",
    "eddyline_protocol",
    "eddyline_serving",
    "eddyline_session",
    "eddyline_sql",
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

/// Names what is missing before the long build starts.
pub(crate) fn prerequisites() -> Result<()> {
    let works = |words: &[&str]| Command::new(words[0]).args(&words[1..]).output().is_ok_and(|output| output.status.success());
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

/// Uses nextest where it is installed (one process per test), else the built-in runner.
pub(crate) fn run(variables: &[(&str, &str)]) -> Result<()> {
    let nightly = variables.iter().any(|(name, _)| *name == "EDDYLINE_NIGHTLY");
    let has_shared = root().with_file_name("shared").join("data/flights").is_dir();
    let holds = |condition: &str| (condition == NIGHTLY && nightly) || (condition == SHARED && has_shared);
    let sources = tidy::files(&root(), &["tests/it"], "rs")?.iter().map(std::fs::read_to_string).collect::<Result<Vec<_>, _>>()?;
    let (enabled, skipped): (Vec<_>, Vec<_>) =
        sources.iter().flat_map(|source| ignored(source)).partition(|(_, reason)| reason.split(", ").all(holds));

    let nextest = Command::new(program()).args(["nextest", "--version"]).output().is_ok_and(|o| o.status.success());
    let mut command = if nextest { vec!["nextest", "run"] } else { vec!["test"] };
    command.extend(["--release", "--workspace", "--no-fail-fast"]);
    let this = std::env::current_exe()?.display().to_string();
    // A wrapper of the user's, such as sccache, stays in place.
    let wrapper: &[(&str, &str)] =
        if std::env::var_os("RUSTC_WRAPPER").is_some() { &[] } else { &[("RUSTC_WRAPPER", &this), (VARIABLE, "1")] };
    let variables = &[variables, wrapper].concat();
    let mut outcome = cargo(&command, variables);
    if !enabled.is_empty() {
        command.extend(["--test", "it", "--", "--ignored"]);
        command.extend(enabled.iter().map(|(name, _)| name));
        outcome = outcome.and(cargo(&command, variables));
    }
    for (name, reason) in skipped {
        println!("skipped: {name} ({reason})");
    }
    outcome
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
