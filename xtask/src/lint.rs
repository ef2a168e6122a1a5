//! Lints and documentation on top of the dependencies that the tests are built with.
//!
//! `cargo clippy` and `cargo doc` would compile every dependency once more, for its metadata only. Here cargo builds as it does for the tests, and calls
//! this program in place of the compiler for the workspace's own crates: docs/decisions/0002-build-profiles.md has the measurements.

use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

/// Set where cargo calls this program as a compiler.
pub(crate) const VARIABLE: &str = "EDDYLINE_LINTS";

/// Answers cargo, which calls `xtask rustc ARGUMENTS ..`; the result is the exit code.
pub(crate) fn compile(arguments: &[String]) -> Result<i32> {
    let Some((compiler, arguments)) = arguments.split_first() else { bail!("{VARIABLE} is set: this is to be called by cargo") };
    let name = value(arguments, "--crate-name").unwrap_or("___");
    // Questions about the compiler, and build scripts, which are run.
    if name == "___" || name.starts_with("build_script_") {
        return Ok(code(Command::new(compiler).args(arguments).status()?));
    }
    let linted = Command::new(beside(compiler, "clippy-driver")).arg(compiler).args(for_clippy(arguments)).status();
    let linted = linted.context("cannot start clippy-driver: is the component clippy installed?")?;
    let is_test = arguments.iter().any(|a| a == "--test");
    if !linted.success() || is_test {
        return finish(arguments, linted, is_test);
    }
    let documented = Command::new(beside(compiler, "rustdoc")).args(for_rustdoc(arguments)).status().context("cannot start rustdoc")?;
    finish(arguments, documented, is_test)
}

fn code(status: ExitStatus) -> i32 {
    status.code().unwrap_or(1)
}

pub(crate) fn value<'a>(arguments: &'a [String], flag: &str) -> Option<&'a str> {
    let at = arguments.iter().position(|a| a == flag)?;
    Some(arguments.get(at + 1)?.as_str())
}

/// A tool of the same toolchain.
fn beside(compiler: &str, tool: &str) -> PathBuf {
    Path::new(compiler).with_file_name(tool)
}

fn for_clippy(arguments: &[String]) -> Vec<String> {
    let with_metadata_only = |argument: &String| match argument.starts_with("--emit=") {
        true => "--emit=dep-info,metadata".to_owned(),
        false => without_code(argument),
    };
    arguments.iter().map(with_metadata_only).chain(["-Dwarnings".to_owned()]).collect()
}

/// Of the workspace's crates there is only metadata here.
fn without_code(argument: &str) -> String {
    match argument.strip_suffix(".rlib") {
        Some(path) if path.contains("/libeddyline") => format!("{path}.rmeta"),
        _ => argument.to_owned(),
    }
}

/// What rustdoc has in common with the compiler, and how strict it shall be.
fn for_rustdoc(arguments: &[String]) -> Vec<String> {
    const WITH_VALUE: [&str; 7] = ["--crate-name", "--crate-type", "--cfg", "--check-cfg", "--extern", "-L", "--cap-lints"];
    let mut chosen =
        ["--document-private-items", "-Dwarnings", "-Arustdoc::private_intra_doc_links", "--out-dir"].map(str::to_owned).to_vec();
    // Where `cargo doc` writes, too.
    let directory = value(arguments, "--out-dir").and_then(|d| Path::new(d).ancestors().nth(2)).unwrap_or(Path::new("target")).join("doc");
    chosen.push(directory.display().to_string());
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        if WITH_VALUE.contains(&argument.as_str()) {
            chosen.push(argument.clone());
            chosen.extend(rest.next().map(|value| without_code(value)));
        } else if argument.starts_with("--edition=") || argument.starts_with("--error-format=") || argument.ends_with(".rs") {
            chosen.push(argument.clone());
        }
    }
    chosen
}

/// Cargo takes a crate for done when its file is there. Programs get none: it would replace the real one.
fn finish(arguments: &[String], status: ExitStatus, is_test: bool) -> Result<i32> {
    let is_library = value(arguments, "--crate-type") == Some("lib");
    if status.success() && (is_test || is_library) {
        let name = value(arguments, "--crate-name").unwrap_or_default();
        let extra = arguments.iter().find_map(|a| a.strip_prefix("extra-filename=")).unwrap_or_default();
        let file = if is_test { format!("{name}{extra}") } else { format!("lib{name}{extra}.rlib") };
        std::fs::write(Path::new(value(arguments, "--out-dir").unwrap_or(".")).join(file), [])?;
    }
    Ok(code(status))
}
