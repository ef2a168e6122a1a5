//! Dashboards and alerts query only metrics that exist.

use crate::harness::http::{request, request_to};
use crate::harness::prometheus::PrometheusServer;
use crate::harness::{TIMEOUT, TestServer, nightly, run};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

fn config(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Every query of every dashboard, with its panel.
fn queries() -> Vec<(String, String)> {
    let mut all = Vec::new();
    for name in ["overview", "health", "streaming", "storage", "meta", "serving", "cdc"] {
        let dashboard: Value =
            serde_json::from_str(&config(&format!("grafana/{name}.json"))).expect("JSON");
        for panel in dashboard["panels"].as_array().expect("panels") {
            for target in panel["targets"].as_array().expect("targets") {
                let query = target["expr"].as_str().expect("a query");
                assert!(
                    panel["description"].is_string()
                        && query.contains("$instance")
                        && !query.contains("vector(0)"),
                    "{panel}"
                );
                let query = ["$job", "$instance", "$name"]
                    .iter()
                    .fold(query.to_owned(), |query, variable| query.replace(variable, ".*"));
                all.push((format!("{name}: {}", panel["title"]), query));
            }
        }
    }
    assert!(all.len() > 30, "there are more panels than that");
    all
}

fn names(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    words.filter(|w| w.starts_with("eddyline_")).map(str::to_owned).collect()
}

async fn busy_server(dir: &Path) -> TestServer {
    let server = TestServer::start_with(dir, &["--backup-interval", "1s"], &[]);
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT)").await;
    run(&client, "CREATE MATERIALIZED VIEW s AS SELECT v, count(*) AS n FROM t GROUP BY v").await;
    run(
        &client,
        "CREATE TABLE e (ts TIMESTAMP, WATERMARK FOR ts AS ts) APPEND ONLY; INSERT INTO e VALUES \
         (now())",
    )
    .await;
    run(
        &client,
        "CREATE TABLE copy (k BIGINT PRIMARY KEY, v BIGINT); CREATE SINK out INTO copy FROM t",
    )
    .await;
    for round in 0..3 {
        run(
            &client,
            &format!(
                "INSERT INTO t SELECT x, x % 10 FROM generate_series({}, {}) x",
                round * 100,
                round * 100 + 99
            ),
        )
        .await;
        run(&client, "SELECT * FROM s").await;
    }
    assert_eq!(request(&server, "GET", "/v1/jobs", None).0, 200);
    server
}

#[tokio::test]
async fn every_metric_of_dashboards_and_alerts_exists() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = busy_server(dir.path()).await;
    let mut wanted = names(&config("alerts.yml"));
    wanted.extend(queries().iter().flat_map(|(_, query)| names(query)));
    // Only with Kafka: `kafka_source` looks for it.
    assert!(wanted.remove("eddyline_source_lag_messages"));
    // `tests/databases` looks for these.
    wanted.retain(|name| !name.starts_with("eddyline_cdc_"));
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let known = names(&request(&server, "GET", "/metrics", None).1);
        let missing: Vec<&String> = wanted.difference(&known).collect();
        if missing.is_empty() {
            break;
        }
        assert!(Instant::now() < deadline, "no such metrics: {missing:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// `promtool` comes with the package `prometheus`.
#[test]
#[ignore = "nightly"]
fn alert_rules_pass_promtool() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("config");
    for arguments in [["check", "rules", "alerts.yml"], ["test", "rules", "alerts_test.yml"]] {
        let output = Command::new("promtool")
            .args(arguments)
            .current_dir(&folder)
            .output()
            .expect("promtool runs");
        assert!(
            output.status.success(),
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

/// A hundred jobs export a bounded number of series, in valid exposition format.
#[tokio::test]
async fn a_hundred_jobs_have_few_series() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT)").await;
    let views: Vec<String> = (1..100)
        .map(|n| {
            format!(
                "CREATE MATERIALIZED VIEW v{n} AS SELECT v, count(*) AS n FROM t WHERE k % {n} = \
                 0 GROUP BY v"
            )
        })
        .collect();
    run(&client, &views.join(";")).await;
    run(&client, "INSERT INTO t SELECT i, i % 10 FROM generate_series(1, 1000) i").await;
    let text = request(&server, "GET", "/metrics", None).1;
    let series = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).count();
    assert!((500..5000).contains(&series), "{series} series");
    println!("{series} series for 100 jobs");
    if nightly() {
        let mut check = Command::new("promtool")
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let check = check.as_mut().expect("promtool runs");
        std::io::Write::write_all(&mut check.stdin.take().expect("a pipe"), text.as_bytes())
            .expect("it reads");
        assert!(check.wait().expect("it ends").success(), "promtool check metrics finds something");
    }
}

/// With a Prometheus that scrapes the server. Install the package `prometheus`, or say where the
/// program is in `EDDYLINE_PROMETHEUS`.
#[tokio::test]
#[ignore = "nightly"]
async fn every_panel_has_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = busy_server(&dir.path().join("data")).await;
    let client = server.connect().await;
    let prometheus = PrometheusServer::start(dir.path(), &server.http);
    let address = prometheus.address.as_str();
    let deadline = Instant::now() + TIMEOUT;
    let mut open = queries();
    // They need a broker or a database.
    open.retain(|(_, query)| {
        !query.contains("eddyline_cdc_") && !query.contains("eddyline_source_lag_messages")
    });
    for round in 0.. {
        run(&client, &format!("INSERT INTO t VALUES ({}, 1)", 1000 + round)).await;
        request(&server, "GET", "/v1/jobs", None);
        tokio::time::sleep(Duration::from_millis(500)).await;
        if std::net::TcpStream::connect(address).is_err() {
            assert!(Instant::now() < deadline, "Prometheus does not answer");
            continue;
        }
        open.retain(|(_, query)| {
            let path: String = query
                .bytes()
                .map(|b| {
                    if b.is_ascii_alphanumeric() {
                        (b as char).to_string()
                    } else {
                        format!("%{b:02X}")
                    }
                })
                .collect();
            let (status, body) =
                request_to(address, "GET", &format!("/api/v1/query?query={path}"), None);
            let answer: Value = serde_json::from_str(&body).unwrap_or_default();
            assert!(status == 200 || status == 503, "{query}: {body}");
            let series = answer["data"]["result"].as_array().cloned().unwrap_or_default();
            !series.iter().any(|s| s["value"][1].as_str().is_some_and(|v| v != "NaN"))
        });
        if open.is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "no data for {open:#?}");
    }
}
