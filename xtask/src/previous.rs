//! Builds the last release from the repository's history, for the rolling upgrade test.

use crate::{cargo, output, root};
use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const LAST_RELEASE: &str = "027af10";
/// The test needs the release's behaviour, not its speed, and optimising it takes most of an hour.
const UNOPTIMISED: &[(&str, &str)] = &[
    ("CARGO_PROFILE_DEV_DEBUG", "false"),
    ("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false"),
    ("CARGO_INCREMENTAL", "0"),
];

/// The release's server, which is kept in `target` after the first build.
pub(crate) fn server(target: &Path) -> Result<PathBuf> {
    let binary = target.join(format!("eddyline-{LAST_RELEASE}"));
    if binary.exists() {
        return Ok(binary);
    }
    let checkout = target.join(LAST_RELEASE);
    if !checkout.exists() {
        output(
            Command::new("git")
                .args(["clone", "--shared", "--no-checkout"])
                .arg(root())
                .arg(&checkout),
        )?;
    }
    output(Command::new("git").args(["checkout", "--force", LAST_RELEASE]).current_dir(&checkout))
        .context("the full history is needed")?;
    // In a shared target directory, the two workspaces would overwrite each other's crates.
    let [manifest, build] =
        ["Cargo.toml", "target"].map(|name| checkout.join(name).display().to_string());
    cargo(
        &[
            "build",
            "--locked",
            "--bin",
            "eddyline",
            "--manifest-path",
            &manifest,
            "--target-dir",
            &build,
        ],
        UNOPTIMISED,
    )?;
    fs::rename(checkout.join("target/debug/eddyline"), &binary)?;
    fs::remove_dir_all(checkout)?;
    Ok(binary)
}
