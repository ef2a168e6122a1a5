//! Builds the server and all Rust tests, and fails on any warning of rustc or clippy.

use crate::tier::Tier;
use crate::{cargo_command, rustc_wrapper};
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Stdio;

/// A line of Cargo's `--message-format=json`.
#[derive(Deserialize)]
#[serde(tag = "reason", rename_all = "kebab-case")]
enum CargoMessage {
    CompilerArtifact(Artifact),
    CompilerMessage {
        message: Diagnostic,
    },
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
struct Artifact {
    package_id: String,
    profile: ArtifactProfile,
    filenames: Vec<PathBuf>,
    executable: Option<PathBuf>,
    fresh: bool,
}

#[derive(Deserialize)]
struct ArtifactProfile {
    test: bool,
}

#[derive(Deserialize)]
struct Diagnostic {
    level: String,
    rendered: Option<String>,
}

/// The server of a tier.
pub(crate) struct ServerBuild {
    pub binary: PathBuf,
    /// The `.rlib` of each workspace crate in it.
    pub libraries: Vec<PathBuf>,
}

pub(crate) fn run(tier: Tier) -> Result<ServerBuild> {
    let build_tests = || build(&["test", tier.profile_flag(), "--workspace", "--no-run"]);
    let harnesses = build_tests()?
        .into_iter()
        .filter(|artifact| artifact.profile.test)
        .filter_map(|artifact| artifact.executable);
    let unlinted: Vec<PathBuf> =
        harnesses.filter(|executable| !rustc_wrapper::is_linted(executable)).collect();
    if !unlinted.is_empty() {
        unlinted.iter().try_for_each(std::fs::remove_file)?;
        build_tests()?;
    }

    let server = build(&["build", tier.profile_flag(), "--bin", "eddyline"])?;
    let twice: Vec<&str> = server
        .iter()
        .filter(|artifact| !artifact.fresh)
        .map(|artifact| artifact.package_id.as_str())
        .collect();
    ensure!(
        twice.is_empty(),
        "these were compiled for the tests and again for the server; either a file changed \
         meanwhile, or a test enables another feature:\n  {}",
        twice.join("\n  ")
    );
    let binary = server
        .iter()
        .find_map(|artifact| artifact.executable.clone())
        .context("Cargo built no server")?;
    let ours = server.into_iter().filter(|artifact| artifact.package_id.starts_with("path+"));
    let libraries = ours
        .flat_map(|artifact| artifact.filenames)
        .filter(|file| file.extension().is_some_and(|end| end == "rlib"))
        .collect();
    Ok(ServerBuild { binary, libraries })
}

/// Cargo repeats the warnings of what it does not compile again, so they fail every run.
fn build(arguments: &[&str]) -> Result<Vec<Artifact>> {
    let mut command = cargo_command(arguments, &[]);
    command.arg("--message-format=json").envs(rustc_wrapper::variables()?).stdout(Stdio::piped());
    let mut cargo = command.spawn().context("cannot start cargo")?;
    let mut artifacts = Vec::new();
    let mut has_warnings = false;
    for line in BufReader::new(cargo.stdout.take().context("stdout is piped")?).lines() {
        match serde_json::from_str(&line?).context("cannot read Cargo's output")? {
            CargoMessage::CompilerArtifact(artifact) => artifacts.push(artifact),
            CargoMessage::CompilerMessage { message } => {
                eprint!("{}", message.rendered.unwrap_or_default());
                has_warnings |= message.level == "warning";
            }
            CargoMessage::Other => {}
        }
    }
    ensure!(cargo.wait()?.success(), "cargo {} failed", arguments.join(" "));
    ensure!(!has_warnings, "there are warnings; `cargo xtask fix` applies the suggested changes");
    Ok(artifacts)
}
