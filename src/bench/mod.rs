//! `eddyline bench ...`: drivers that measure the whole engine, one JSON object per line with
//! `--json`.

mod kv;
mod latency;
mod nexmark;
mod process;

use clap::{Parser, Subcommand};
use std::process::ExitCode;

// The public name in earlier releases.
pub use self::BenchArgs as Args;

/// Arguments of `eddyline bench`.
#[derive(Parser)]
pub struct BenchArgs {
    #[command(subcommand)]
    bench: BenchCommand,
}

#[derive(Subcommand)]
enum BenchCommand {
    /// Nexmark throughput, end to end with checkpoints
    Nexmark(nexmark::NexmarkArgs),
    /// Latency of INSERT, CREATE MATERIALIZED VIEW and SELECT, and idle CPU usage
    Latency(latency::LatencyArgs),
    /// The state store alone: loads, point reads, scans
    Kv(kv::KvArgs),
}

/// Runs a benchmark.
pub fn run(args: BenchArgs) -> ExitCode {
    if !matches!(&args.bench, BenchCommand::Nexmark(nexmark) if nexmark.is_child) {
        crate::build_profile::warn_if_unoptimised();
    }
    let done = match args.bench {
        BenchCommand::Nexmark(args) => nexmark::run(args),
        BenchCommand::Latency(args) => latency::run(&args),
        BenchCommand::Kv(args) => kv::run(&args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("eddyline: {error:#}");
            ExitCode::FAILURE
        }
    }
}
