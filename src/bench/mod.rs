//! `eddyline bench ...`: drivers that measure the whole engine, one JSON object per line with `--json`.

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
    bench: Bench,
}

#[derive(Subcommand)]
enum Bench {
    /// Nexmark throughput, end to end with checkpoints
    Nexmark(nexmark::Args),
    /// Latency of INSERT, CREATE MATERIALIZED VIEW and SELECT, and idle CPU usage
    Latency(latency::Args),
    /// The state store alone: loads, point reads, scans
    Kv(kv::Args),
}

/// Runs a benchmark.
pub fn run(args: BenchArgs) -> ExitCode {
    let done = match args.bench {
        Bench::Nexmark(args) => nexmark::run(args),
        Bench::Latency(args) => latency::run(&args),
        Bench::Kv(args) => kv::run(&args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("eddyline: {error:#}");
            ExitCode::FAILURE
        }
    }
}
