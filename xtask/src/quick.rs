//! `cargo xtask quick`: chosen tests on an incremental `dev` build.
//!
//! Cargo compiles only the workspace's crates incrementally, and keeps their artifacts beside the
//! plain ones. `target/debug/eddyline` is the binary of the latest build.

use crate::tier::Tier;
use crate::{cargo, suite, target_directory, tidy};
use anyhow::{Result, bail};

/// `target` is a folder of `src`, `it` for `tests/it`, `py` for pytest, or `build` for the server
/// alone.
pub(crate) fn run(target: &str, arguments: &[&str]) -> Result<()> {
    match target {
        "build" => incremental(&["build", "-p", "eddyline"], arguments),
        "it" => incremental(&["test", "-p", "eddyline", "--test", "it"], arguments),
        "py" => run("build", &[]).and_then(|()| {
            suite::pytest(Tier::Dev, &target_directory()?.join("debug/eddyline"), arguments, &[])
        }),
        _ if tidy::LAYERS.iter().any(|(folder, _)| *folder == target) => incremental(
            &["test", "-p", &format!("eddyline-{}", target.replace('_', "-")), "--tests"],
            arguments,
        ),
        _ => bail!(
            "unknown target {target}: expected a crate's folder such as sql, or it, py or build"
        ),
    }
}

fn incremental(command: &[&str], arguments: &[&str]) -> Result<()> {
    cargo(&[command, &["-p", "one-feature-set"], arguments].concat(), &[("CARGO_INCREMENTAL", "1")])
}
