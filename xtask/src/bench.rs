//! `cargo xtask bench [NAME ..]`: reproduces the figures of docs/benchmarks.md.

use crate::{output, root};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

const QUERIES: &[&str] = &[
    "q0", "q1", "q2", "q3", "q4", "q5", "q7", "q8", "q9", "q13", "q14", "q15", "q16", "q17", "q18",
    "q19", "q20", "q21", "q22",
];

enum Driver {
    /// Runs `eddyline bench`.
    BuiltIn(fn(&Path) -> Result<()>),
    /// A workload of `tests/speed/measure.py`, and the columns of the rows that it prints.
    Table(&'static str, &'static str),
    /// A Python module in `tests`, and its workload.
    Script(&'static str, &'static str),
    /// A phase of `tests/run.py`, and a test that prints its timings at its nightly size.
    Test(&'static str, &'static str),
}

/// What precedes the dot in a name selects the whole group.
const BENCHMARKS: &[(&str, Driver)] = &[
    ("nexmark", Driver::BuiltIn(nexmark)),
    ("latency", Driver::BuiltIn(latency)),
    ("kv", Driver::BuiltIn(store)),
    ("speed.serving", Driver::Table("serving", "Query | Clients | Eddyline | PostgreSQL | Ratio")),
    (
        "speed.changes",
        Driver::Table("changes", "Construct | ms at 100,000 rows | ms at 1 M | Ratio"),
    ),
    (
        "speed.shared",
        Driver::Table(
            "shared",
            "Index shared | M rows stored, one view | MB in memory | Ten views | MB in memory",
        ),
    ),
    (
        "speed.large",
        Driver::Table("large", "Rows per side | Seconds | CPU-seconds | Peak RSS, MiB"),
    ),
    (
        "speed.nexmark",
        Driver::Table("nexmark", "Query | CPU-seconds | DBSP | Ratio | Peak RSS, MiB | DBSP"),
    ),
    ("speed.decimals", Driver::Script("speed.decimals", "tpch")),
    ("reads.shapes", Driver::Script("reads.measure", "shapes")),
    ("reads.sysbench", Driver::Script("reads.measure", "sysbench")),
    ("reads.latency", Driver::Script("reads.measure", "latency")),
    ("reads.rest", Driver::Script("reads.measure", "rest")),
    ("reads.tpch", Driver::Script("reads.analytics", "tpch")),
    ("reads.limited", Driver::Script("reads.analytics", "limited")),
    ("speed.profiles", Driver::Script("speed.profiles", "compare")),
    ("commits.rate", Driver::Script("speed.commits", "rate")),
    ("commits.bucket", Driver::Script("speed.commits", "bucket")),
    ("commits.views", Driver::Script("speed.commits", "views")),
    ("commits.restart", Driver::Script("speed.commits", "restart")),
    ("commits.freeze", Driver::Script("speed.commits", "freeze")),
    ("storage.trickle", Driver::Script("storage.measure", "trickle")),
    ("storage.cold", Driver::Script("storage.measure", "cold")),
    ("storage.recovery", Driver::Script("storage.measure", "recovery")),
    ("storage.hot", Driver::Script("storage.measure", "hot")),
    ("storage.nexmark", Driver::Script("storage.measure", "nexmark")),
    ("storage.restore", Driver::Script("storage.measure", "restore")),
    ("storage.soak", Driver::Script("storage.measure", "soak")),
    ("changes.large", Driver::Script("changes.measure", "large")),
    ("changes.replace", Driver::Script("changes.measure", "replace")),
    ("changes.load", Driver::Script("changes.measure", "load")),
    ("event_time.closing", Driver::BuiltIn(closing_windows)),
    ("event_time.windows", Driver::Script("event_time.measure", "windows")),
    ("event_time.expiry", Driver::Script("event_time.measure", "expiry")),
    ("event_time.subquery", Driver::Script("event_time.measure", "subquery")),
    ("databases.snapshot", Driver::Script("databases.measure", "snapshot")),
    ("databases.changes", Driver::Script("databases.measure", "changes")),
    ("databases.latency", Driver::Script("databases.measure", "latency")),
    ("connectors", Driver::Script("connectors.measure", "all")),
    ("iceberg.append", Driver::Script("iceberg.measure", "append")),
    ("iceberg.upsert", Driver::Script("iceberg.measure", "upsert")),
    ("functions", Driver::Script("functions.measure", "addition")),
    ("search", Driver::Script("text_search.measure", "searches")),
    ("models.clustered", Driver::Script("models.measure", "clustered")),
    ("models.texts", Driver::Script("models.measure", "texts")),
    ("models.training", Driver::Test("standalone", "tests/models/test_history.py")),
    ("models.retrieval", Driver::Test("models", "tests/models/test_embeddings.py")),
];

fn measure(binary: &Path, arguments: &[&str]) -> Result<Vec<Value>> {
    let lines = output(Command::new(binary).arg("bench").args(arguments).arg("--json"))?;
    lines
        .lines()
        .map(|line| serde_json::from_str(line).with_context(|| format!("not JSON: {line}")))
        .collect()
}

fn number(result: &Value, field: &str) -> Result<f64> {
    result[field].as_f64().with_context(|| format!("no {field} in {result}"))
}

fn selects(name: &str, benchmark: &str) -> bool {
    benchmark == name || benchmark.split_once('.').is_some_and(|(group, _)| group == name)
}

/// Runs the named benchmarks, or all of them.
pub(crate) fn run(binary: &Path, names: &[&str]) -> Result<()> {
    let known: Vec<&str> = BENCHMARKS.iter().map(|(name, _)| *name).collect();
    for name in names {
        ensure!(
            known.iter().any(|benchmark| selects(name, benchmark)),
            "unknown benchmark {name}; choose from: {}",
            known.join(", ")
        );
    }
    println!(
        "{}, {} cores",
        output(Command::new(binary).arg("--version"))?.trim(),
        std::thread::available_parallelism()?
    );
    for (benchmark, driver) in BENCHMARKS {
        if names.is_empty() || names.iter().any(|name| selects(name, benchmark)) {
            println!("\n## {benchmark}");
            run_driver(binary, driver)?;
        }
    }
    Ok(())
}

fn run_driver(binary: &Path, driver: &Driver) -> Result<()> {
    match *driver {
        Driver::BuiltIn(benchmark) => benchmark(binary),
        Driver::Table("nexmark", _) if std::env::var_os("NEXMARK_DBSP").is_none() => {
            println!(
                "\nSkipped. Set NEXMARK_DBSP and NEXMARK_DATA to compare with DBSP: see \
                 docs/benchmarks.md."
            );
            Ok(())
        }
        Driver::Table(workload, columns) => {
            println!("\n| {columns} |\n|---|{}", "--:|".repeat(columns.matches('|').count()));
            python(binary, &["--module", "speed.measure", workload])
        }
        Driver::Script(module, workload) => python(binary, &["--module", module, workload]),
        Driver::Test(phase, test) => {
            python(binary, &["--nightly", "--phase", phase, "-n0", "-s", test])
        }
    }
}

fn python(binary: &Path, arguments: &[&str]) -> Result<()> {
    let mut command = Command::new("python3");
    command.args(["tests/run.py", "--binary"]).arg(binary).args(arguments).current_dir(root());
    ensure!(
        command.status().context("cannot start python3")?.success(),
        "tests/run.py {} failed",
        arguments.join(" ")
    );
    Ok(())
}

fn median(results: &[Value], field: &str) -> Result<f64> {
    let mut values =
        results.iter().map(|result| number(result, field)).collect::<Result<Vec<f64>>>()?;
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().context("the benchmark printed no result")
}

/// Nexmark's window queries with and without `EMIT ON WINDOW CLOSE`: medians of three alternating
/// runs.
fn closing_windows(binary: &Path) -> Result<()> {
    println!(
        "\n| Query | CPU-seconds | Closing | Peak RSS, MiB | Closing |\n|---|--:|--:|--:|--:|"
    );
    for query in ["q5", "q7", "q8", "q11"] {
        let mut updating = Vec::new();
        let mut closing = Vec::new();
        for _ in 0..3 {
            updating
                .extend(measure(binary, &["nexmark", "--events", "5000000", "--queries", query])?);
            closing.extend(measure(
                binary,
                &["nexmark", "--events", "5000000", "--queries", query, "--closing"],
            )?);
        }
        let cpu = |results: &[Value]| median(results, "cpu_seconds");
        let rss = |results: &[Value]| {
            median(results, "peak_rss_bytes").map(|bytes| bytes / f64::from(1 << 20))
        };
        println!(
            "| {query} | {:.2} | {:.2} | {:.0} | {:.0} |",
            cpu(&updating)?,
            cpu(&closing)?,
            rss(&updating)?,
            rss(&closing)?
        );
    }
    Ok(())
}

fn nexmark(binary: &Path) -> Result<()> {
    println!(
        "\n| Query | M events/s | M events per CPU-second | Peak RSS, MiB |\n|---|--:|--:|--:|"
    );
    // One process each: peak RSS never goes down.
    for query in QUERIES {
        for result in measure(binary, &["nexmark", "--queries", query])? {
            let rate = number(&result, "events_per_second")? / 1e6;
            let per_core = number(&result, "events")? / number(&result, "cpu_seconds")? / 1e6;
            println!(
                "| {query} | {rate:.2} | {per_core:.2} | {:.0} |",
                number(&result, "peak_rss_bytes")? / f64::from(1 << 20)
            );
        }
    }
    Ok(())
}

fn latency(binary: &Path) -> Result<()> {
    println!("\n| Statement | p50, ms | p99, ms |\n|---|--:|--:|");
    for result in measure(binary, &["latency"])? {
        match result["what"].as_str() {
            Some(what) => println!(
                "| {what} | {:.2} | {:.2} |",
                number(&result, "p50_ms")?,
                number(&result, "p99_ms")?
            ),
            None => println!(
                "\nAn idle server uses {:.1} % of a core.",
                number(&result, "percent_of_a_core")?
            ),
        }
    }
    Ok(())
}

fn store(binary: &Path) -> Result<()> {
    println!(
        "\n| Operation | Thousands per CPU-second | Write amplification | MB on disk \
         |\n|---|--:|--:|--:|"
    );
    for result in measure(binary, &["kv"])? {
        let what = result["what"].as_str().context("a result has no name")?;
        let optional = |field: &str| result.get(field).map(Value::to_string).unwrap_or_default();
        println!(
            "| {what} | {:.0} | {} | {} |",
            number(&result, "k_per_cpu_s")?,
            optional("write_amplification"),
            optional("disk_mb")
        );
    }
    Ok(())
}
