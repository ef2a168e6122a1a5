//! Builds a release from the repository's history, for the tests of upgrades.

use crate::{cargo, output, root};
use anyhow::{Context, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) const LAST_RELEASE: &str = "027af10";
/// The test needs the release's behaviour, not its speed, and optimising it takes most of an hour.
const UNOPTIMISED: &[(&str, &str)] = &[
    ("CARGO_PROFILE_DEV_DEBUG", "false"),
    ("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false"),
    ("CARGO_INCREMENTAL", "0"),
];

/// The release's server, which is kept in `target` after the first build.
pub(crate) fn server(target: &Path, release: &str) -> Result<PathBuf> {
    let binary = target.join(format!("eddyline-{release}"));
    if binary.exists() {
        return Ok(binary);
    }
    let checkout = target.join(release);
    if !checkout.exists() {
        output(
            Command::new("git")
                .args(["clone", "--shared", "--no-checkout"])
                .arg(root())
                .arg(&checkout),
        )?;
    }
    output(Command::new("git").args(["checkout", "--force", release]).current_dir(&checkout))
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
