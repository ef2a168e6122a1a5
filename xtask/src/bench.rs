//! `cargo xtask bench`: runs the built-in benchmarks and prints the tables of docs/benchmarks.md.

use crate::output;
use anyhow::{Context, Result};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const QUERIES: &[&str] =
    &["q0", "q1", "q2", "q3", "q4", "q5", "q7", "q8", "q9", "q13", "q14", "q15", "q16", "q17", "q18", "q19", "q20", "q21", "q22"];

fn measure(binary: &Path, arguments: &[&str]) -> Result<Vec<Value>> {
    let lines = output(Command::new(binary).arg("bench").args(arguments).arg("--json"))?;
    lines.lines().map(|line| serde_json::from_str(line).with_context(|| format!("not JSON: {line}"))).collect()
}

fn number(result: &Value, field: &str) -> Result<f64> {
    result[field].as_f64().with_context(|| format!("no {field} in {result}"))
}

pub(crate) fn run(binary: &Path) -> Result<()> {
    println!("{}, {} cores", output(Command::new(binary).arg("--version"))?.trim(), std::thread::available_parallelism()?);
    nexmark(binary)?;
    latency(binary)?;
    store(binary)?;
    beside_peers(binary)
}

/// The measurements of `tests/speed`, with the Python packages that `cargo xtask test` installs.
fn beside_peers(binary: &Path) -> Result<()> {
    let python = binary.ancestors().nth(2).context("the binary lies in the target directory")?.join("tmp/producers/bin/python");
    anyhow::ensure!(python.exists(), "the other benchmarks need the Python packages that `cargo xtask test` installs");
    let tables = [
        ("serving", "Query | Clients | Eddyline | PostgreSQL | Ratio"),
        ("changes", "Construct | ms at 100,000 rows | ms at 1 M | Ratio"),
        ("shared", "Index shared | M rows stored, one view | MB in memory | M rows stored, ten views | MB in memory"),
        ("large", "Rows per side | Seconds | CPU-seconds | Peak RSS, MiB"),
        ("nexmark", "Query | CPU-seconds | DBSP | Ratio | Peak RSS, MiB | DBSP"),
    ];
    for (name, columns) in tables {
        if name == "nexmark" && std::env::var_os("NEXMARK_DBSP").is_none() {
            println!("\nSet NEXMARK_DBSP and NEXMARK_DATA to compare with DBSP: see docs/benchmarks.md.");
            continue;
        }
        println!("\n| {columns} |\n|---|{}", "--:|".repeat(columns.matches('|').count()));
        let mut command = Command::new(&python);
        command.args(["-B", "-m", "speed.measure", name]).env("TESTED_PROGRAM", binary).current_dir(crate::root().join("tests"));
        print!("{}", output(&mut command)?);
    }
    Ok(())
}

fn nexmark(binary: &Path) -> Result<()> {
    println!("\n| Query | M events/s | M events per CPU-second | Peak RSS, MiB |\n|---|--:|--:|--:|");
    // One process each: peak RSS never goes down.
    for query in QUERIES {
        for result in measure(binary, &["nexmark", "--queries", query])? {
            let rate = number(&result, "events_per_second")? / 1e6;
            let per_core = number(&result, "events")? / number(&result, "cpu_seconds")? / 1e6;
            println!("| {query} | {rate:.2} | {per_core:.2} | {:.0} |", number(&result, "peak_rss_bytes")? / f64::from(1 << 20));
        }
    }
    Ok(())
}

fn latency(binary: &Path) -> Result<()> {
    println!("\n| Statement | p50, ms | p99, ms |\n|---|--:|--:|");
    for result in measure(binary, &["latency"])? {
        match result["what"].as_str() {
            Some(what) => println!("| {what} | {:.2} | {:.2} |", number(&result, "p50_ms")?, number(&result, "p99_ms")?),
            None => println!("\nAn idle server uses {:.1} % of a core.", number(&result, "percent_of_a_core")?),
        }
    }
    Ok(())
}

fn store(binary: &Path) -> Result<()> {
    println!("\n| Operation | Thousands per CPU-second | Write amplification | MB on disk |\n|---|--:|--:|--:|");
    for result in measure(binary, &["kv"])? {
        let what = result["what"].as_str().context("a result has no name")?;
        let optional = |field: &str| result.get(field).map(Value::to_string).unwrap_or_default();
        println!("| {what} | {:.0} | {} | {} |", number(&result, "k_per_cpu_s")?, optional("write_amplification"), optional("disk_mb"));
    }
    Ok(())
}
