//! `cargo xtask quick`: tests on an unoptimised, incremental build of the workspace.
//!
//! A profile of its own would build all dependencies again. Overrides for the workspace's packages do not, and Cargo keeps their artifacts
//! beside the optimised ones. Only `target/release/eddyline` is shared: it is the binary of the latest build.

use crate::{built, cargo, suite, tidy};
use anyhow::{Result, bail};

/// `target` is a folder of `src`, `it` for `tests/it`, `py` for pytest, or `build` for the server alone.
pub(crate) fn run(target: &str, arguments: &[&str]) -> Result<()> {
    match target {
        "build" => unoptimised(&["build", "-p", "eddyline"], arguments),
        "it" => unoptimised(&["test", "-p", "eddyline", "--test", "it"], arguments),
        "py" => run("build", &[]).and_then(|()| suite::pytest(&built("eddyline")?, arguments, &[])),
        _ if tidy::LAYERS.iter().any(|(folder, _)| *folder == target) => {
            unoptimised(&["test", "-p", &package(target), "--tests"], arguments)
        }
        _ => bail!("unknown target {target}: expected a crate's folder such as sql, or it, py or build"),
    }
}

fn package(folder: &str) -> String {
    format!("eddyline-{}", folder.replace('_', "-"))
}

fn unoptimised(command: &[&str], arguments: &[&str]) -> Result<()> {
    let mut overrides = String::from("[profile.release.package]\n");
    for name in tidy::LAYERS.iter().map(|(folder, _)| package(folder)).chain(["eddyline".to_owned()]) {
        overrides += &format!("{name} = {{ opt-level = 0, codegen-units = 256, incremental = true }}\n");
    }
    let file = std::env::current_exe()?.with_file_name("quick.toml").display().to_string();
    std::fs::write(&file, overrides)?;
    // Unoptimised futures overflow the default stack of a test thread.
    cargo(&[command, &["--release", "-p", "one-feature-set", "--config", &file], arguments].concat(), &[("RUST_MIN_STACK", "33554432")])
}
