//! Stands between Cargo and rustc while the tests are built, and changes how the workspace's test
//! harnesses compile.
//!
//! A harness holds all the code of its crate, so compiling it with `clippy-driver` lints the crate
//! without another pass through the front end. Cargo does not count `RUSTC_WRAPPER` in its
//! fingerprints, so everything else is shared with a plain `cargo build`.

use anyhow::{Context, Result};
use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Set where Cargo calls this program as the wrapper. Its value is the user's own wrapper, such as
/// sccache, or empty.
pub(crate) const VARIABLE: &str = "XTASK_TEST_BUILD";

/// The variables that make Cargo call this program.
pub(crate) fn variables() -> Result<[(&'static str, String); 2]> {
    let this = std::env::current_exe().context("cannot find xtask's own path")?;
    Ok([
        ("RUSTC_WRAPPER", this.display().to_string()),
        (VARIABLE, std::env::var("RUSTC_WRAPPER").unwrap_or_default()),
    ])
}

/// Answers Cargo, which calls `xtask rustc ARGUMENTS ..`. The result is the exit code.
pub(crate) fn compile(user_wrapper: OsString, command_line: &[String]) -> Result<i32> {
    let (compiler, arguments) = command_line
        .split_first()
        .with_context(|| format!("{VARIABLE} is set, which is only for Cargo"))?;
    if arguments.iter().any(|argument| argument == "--test") {
        return compile_harness(compiler, arguments, &user_wrapper);
    }
    let error = match user_wrapper.is_empty() {
        true => Command::new(compiler).args(arguments).exec(),
        false => Command::new(user_wrapper).args(command_line).exec(),
    };
    Err(error).with_context(|| format!("cannot start {compiler}"))
}

fn compile_harness(compiler: &str, arguments: &[String], user_wrapper: &OsString) -> Result<i32> {
    let mut command = Command::new(Path::new(compiler).with_file_name("clippy-driver"));
    command.arg(compiler).args(arguments);
    // Unit tests are a second copy of their crate, which takes far longer to optimise than to run.
    // A profile cannot tell them from the library.
    let is_unit_test = std::env::var_os("CARGO_TARGET_TMPDIR").is_none();
    let drops_optimisation = is_unit_test && option(arguments, "opt-level=").is_some();
    if drops_optimisation {
        // The last occurrence of a flag counts. Level 0 would otherwise enable debug assertions.
        command.args(["-Copt-level=0", "-Cdebug-assertions=off"]);
    }
    let status = command
        .status()
        .context("cannot start clippy-driver: is the component clippy installed?")?;
    if status.success() {
        let executable = executable(arguments).context("Cargo names no output file")?;
        if drops_optimisation {
            // A plain `cargo test --release` lacks the variable, and so compiles the harness again
            // before it runs a benchmark in it.
            let mut dependencies =
                fs::File::options().append(true).open(executable.with_extension("d"))?;
            writeln!(dependencies, "# env-dep:{VARIABLE}={}", user_wrapper.display())?;
        }
        fs::write(stamp(&executable), identity(&executable)?)?;
    }
    Ok(status.code().unwrap_or(1))
}

/// Whether clippy compiled this harness. A plain `cargo test` writes the same file.
pub(crate) fn is_linted(executable: &Path) -> bool {
    matches!((fs::read_to_string(stamp(executable)), identity(executable)), (Ok(linted), Ok(current)) if linted == current)
}

fn stamp(executable: &Path) -> PathBuf {
    executable.with_extension("linted")
}

fn identity(executable: &Path) -> Result<String> {
    Ok(format!("{:?}", fs::metadata(executable)?.modified()?))
}

fn executable(arguments: &[String]) -> Option<PathBuf> {
    let name =
        format!("{}{}", value(arguments, "--crate-name")?, option(arguments, "extra-filename=")?);
    Some(Path::new(value(arguments, "--out-dir")?).join(name))
}

fn value<'a>(arguments: &'a [String], flag: &str) -> Option<&'a str> {
    Some(arguments.iter().skip_while(|argument| *argument != flag).nth(1)?.as_str())
}

/// The value of a `-C` option.
fn option<'a>(arguments: &'a [String], prefix: &str) -> Option<&'a str> {
    arguments.iter().find_map(|argument| argument.strip_prefix(prefix))
}
