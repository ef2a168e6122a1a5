//! `cargo xtask ...`: the project's chores, so that the gate is one command and the same for
//! everybody.
//!
//! `check` changes nothing; `fix` and `bless` are the only writers; `test` is the README's test
//! command: the gate and the first tier of tests.

mod bench;
mod budget;
mod cluster;
mod deps;
mod dist;
mod error_words;
mod function_length;
mod fuzz;
mod import_cycles;
mod nightly;
mod previous;
mod quick;
mod report;
mod rustc_wrapper;
mod suite;
mod test_build;
#[cfg(test)]
mod testing;
mod tidy;
mod tier;

use anyhow::{Context, Result, bail};
use report::RunReport;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use test_build::ServerBuild;
use tier::Tier;

const HELP: &str = "usage: cargo xtask <command>
  test                      check, then run the first tier of tests on the dev build
  test --full               check, then run the first two tiers on the release build
  test --nightly [PART ..]  run these nightly parts, or all that have not passed on this commit
  test --nightly --list     show the parts, and where each last passed
  check                     check formatting, lints, crate layers, dependencies and the build budget
  tidy                      check crate layers, links and dependencies without compiling
  fix                       format and apply lint suggestions
  bless [--full]            rewrite the expected output of a tier's golden tests
  quick TARGET [ARGS]       test on an incremental dev build; TARGET is a crate's folder, it, py or build
  dist                      build a tarball, a .deb and a wheel in target/packages
  package BINARY            the same packages of a server that is already built
  last-release              build the last release, for the rolling upgrade test, and print its path
  bench [NAME ..]           run the benchmarks and print their tables
  fuzz SECONDS [TARGET ..]  run each fuzz target for this long
  dev [ARGS]                run a server on a temporary directory
  dev N [ARGS]              run a cluster: N meta and N compute nodes, a compactor, two frontends";

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let Some(user_wrapper) = std::env::var_os(rustc_wrapper::VARIABLE) {
        std::process::exit(rustc_wrapper::compile(user_wrapper, &args).unwrap_or_else(|error| {
            eprintln!("xtask: {error:#}");
            1
        }));
    }
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        ["check"] => reported(|report| check(report, Tier::Dev).map(drop)),
        ["quick", target, rest @ ..] => quick::run(target, rest),
        ["fix"] => fix(),
        ["tidy"] => tidy(),
        ["bless"] => reported(|report| bless(report, Tier::Dev)),
        ["bless", "--full"] => reported(|report| bless(report, Tier::Full)),
        ["test"] => reported(|report| test(report, Tier::Dev)),
        ["test", "--full"] => reported(|report| test(report, Tier::Full)),
        ["test", "--nightly", "--list"] => nightly::list(),
        ["test", "--nightly", parts @ ..] => reported(|report| nightly::run(report, parts)),
        ["dist"] => dist(),
        ["package", binary] => target_directory()
            .and_then(|target| dist::run(&root(), binary.as_ref(), &target.join("packages"))),
        ["last-release"] => target_directory()
            .and_then(|target| previous::server(&target, previous::LAST_RELEASE))
            .map(|path| println!("{}", path.display())),
        ["bench", names @ ..] => server(Tier::Full).and_then(|binary| bench::run(&binary, names)),
        ["fuzz", seconds, targets @ ..] if seconds.parse::<u32>().is_ok() => {
            fuzz(seconds.parse().unwrap_or(60), targets)
        }
        ["dev", count, rest @ ..] if count.parse::<u16>().is_ok() => {
            dev_cluster(count.parse().unwrap_or(1), rest)
        }
        ["dev", rest @ ..] => dev(rest),
        _ => {
            eprintln!("{HELP}");
            std::process::exit(2);
        }
    };
    if let Err(error) = done {
        eprintln!("xtask: {error:#}");
        std::process::exit(1);
    }
}

/// The workspace's root, as cargo says now: the program may have been built in another one, with
/// the same target directory.
fn root() -> PathBuf {
    let manifest =
        std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    PathBuf::from(manifest).parent().expect("xtask lies in the workspace").to_owned()
}

/// The cargo that runs this; it may have been built by another one.
fn program() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

fn cargo_command(args: &[&str], variables: &[(&str, &str)]) -> Command {
    println!("$ cargo {}", args.join(" "));
    let mut command = Command::new(program());
    // Build scripts that watch xtask's own package variables (ring's) would run again after each
    // switch between `cargo xtask` and `cargo`.
    let own = std::env::vars()
        .map(|(name, _)| name)
        .filter(|n| n.starts_with("CARGO_PKG_") || n.starts_with("CARGO_MANIFEST_"));
    for name in own {
        command.env_remove(name);
    }
    command.args(args).envs(variables.iter().copied()).current_dir(root());
    command
}

/// Runs cargo in the root; its output goes to the terminal.
fn cargo(args: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    let status = cargo_command(args, variables).status().context("cannot start cargo")?;
    if !status.success() {
        bail!("cargo {} failed", args.join(" "));
    }
    Ok(())
}

fn reported(run: impl FnOnce(&mut RunReport) -> Result<()>) -> Result<()> {
    let mut report = RunReport::default();
    let result = run(&mut report);
    report.print();
    result
}

fn tidy() -> Result<()> {
    tidy::check(&root())?;
    deps::check(&root())?;
    budget::check_raise(&root())?;
    budget::check_crates(&root())
}

/// The checks that need no build come first, so that they fail early.
fn check(report: &mut RunReport, tier: Tier) -> Result<ServerBuild> {
    suite::prerequisites()?;
    report.phase("format and script lints", |_| {
        cargo(&["fmt", "--all", "--check"], &[])?;
        tidy()?;
        suite::python_runner(&["--lint"], &[])
    })?;
    let server = report.phase("build and Rust lints", |_| test_build::run(tier))?;
    match tier {
        Tier::Dev => budget::check_machine_code(&root(), &server.libraries)?,
        Tier::Full | Tier::Nightly => report.phase("rustdoc", |_| rustdoc(tier))?,
    }
    Ok(server)
}

fn rustdoc(tier: Tier) -> Result<()> {
    let flags = [("RUSTDOCFLAGS", "-Dwarnings -Arustdoc::private_intra_doc_links")];
    cargo(
        &["doc", tier.profile_flag(), "--workspace", "--no-deps", "--document-private-items"],
        &flags,
    )
}

fn fix() -> Result<()> {
    suite::python_runner(&["--format"], &[])?;
    cargo(&["fmt", "--all"], &[])?;
    cargo(
        &["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"],
        &[],
    )?;
    cargo(&["fmt", "--all"], &[])
}

fn test(report: &mut RunReport, tier: Tier) -> Result<()> {
    let server = check(report, tier)?;
    suite::run(report, tier, &server.binary, &[])
}

fn bless(report: &mut RunReport, tier: Tier) -> Result<()> {
    let server = report.phase("build and Rust lints", |_| test_build::run(tier))?;
    suite::run(report, tier, &server.binary, &[("BLESS", "1")])
}

/// The standard output of a command that must succeed.
fn output(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.output().with_context(|| format!("cannot start {name}"))?;
    if !output.status.success() {
        bail!("{name} failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Builds the server of a tier and returns its path.
fn server(tier: Tier) -> Result<PathBuf> {
    cargo(&["build", tier.profile_flag(), "--bin", "eddyline"], &[])?;
    Ok(target_directory()?.join(if tier == Tier::Dev {
        "debug/eddyline"
    } else {
        "release/eddyline"
    }))
}

fn target_directory() -> Result<PathBuf> {
    let json = output(
        Command::new(program())
            .args(["metadata", "--format-version", "1", "--no-deps"])
            .current_dir(root()),
    )?;
    let metadata: serde_json::Value = serde_json::from_str(&json)?;
    Ok(metadata["target_directory"]
        .as_str()
        .context("cargo does not tell its target directory")?
        .into())
}

fn dist() -> Result<()> {
    cargo(&["build", "--profile", "dist", "--locked", "--bin", "eddyline"], &[])?;
    let target = target_directory()?;
    dist::run(&root(), &target.join("dist/eddyline"), &target.join("packages"))
}

fn dev(args: &[&str]) -> Result<()> {
    let directory = std::env::temp_dir().join(format!("eddyline-dev-{}", std::process::id()));
    let directory = directory.display().to_string();
    let mut all = vec!["run", "--bin", "eddyline", "--", "standalone", "--data-dir", &directory];
    all.extend(args);
    cargo(&all, &[])
}

fn fuzz(seconds: u32, targets: &[&str]) -> Result<()> {
    // Dependencies are those of every other build; only the workspace's crates are compiled for the
    // fuzzer.
    let cover = root().join("fuzz/cover").display().to_string();
    let build = [
        "build",
        "--release",
        "-p",
        "eddyline-fuzz",
        "-p",
        "one-feature-set",
        "--features",
        "eddyline-fuzz/run",
    ];
    cargo(&build, &[("RUSTC_WORKSPACE_WRAPPER", &cover)])?;
    fuzz::run(&target_directory()?.join("release/eddyline-fuzz"), &root(), seconds, targets)
}

fn dev_cluster(count: u16, flags: &[&str]) -> Result<()> {
    cluster::run(&server(Tier::Dev)?, count, flags)
}
