//! The lag of a view, in the catalog and the metrics: zero while idle, and growing while rows are
//! pending.

use crate::harness::http::request;
use crate::harness::{TIMEOUT, TestServer, run, until};
use std::time::{Duration, Instant};

/// `eddyline_freshness_seconds` of a job, by its name.
fn metric(server: &TestServer, name: &str) -> Option<f64> {
    let text = request(server, "GET", "/metrics", None).1;
    let of = format!("name=\"{name}\"}} ");
    text.lines().find_map(|line| {
        line.strip_prefix("eddyline_freshness_seconds")?.split_once(&of)?.1.parse().ok()
    })
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn a_stalled_job_reports_lag_and_an_idle_job_does_not() {
    let dir = tempfile::tempdir().expect("a directory");
    // Each barrier of the second job takes that long.
    let server = TestServer::start_with(
        dir.path(),
        &[],
        &[("EDDYLINE_FAILPOINTS", "actors_barrier@2=sleep(3000)")],
    );
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (k INT PRIMARY KEY)").await;
    run(&client, "INSERT INTO t VALUES (1)").await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    const T: &str = "SELECT behind_ms FROM eddy_catalog.freshness WHERE name = 't'";
    until(&client, T, |rows| rows == [["0"]]).await;
    until(
        &client,
        "SELECT created_at > now() - INTERVAL '1 minute' FROM eddy_catalog.jobs",
        |rows| rows == [["t"]],
    )
    .await;
    assert!(metric(&server, "t").is_some_and(|seconds| seconds < 1.0), "an idle table is fresh");

    run(&client, "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM t").await;
    run(&client, "SET synchronous_commit = off; INSERT INTO t VALUES (2)").await;
    until(
        &client,
        "SELECT behind_ms > 1000 FROM eddy_catalog.freshness WHERE name = 'v'",
        |rows| rows == [["t"]],
    )
    .await;
    let deadline = Instant::now() + TIMEOUT;
    while metric(&server, "v").is_none_or(|seconds| seconds < 1.0) {
        assert!(Instant::now() < deadline, "the metric says {:?}", metric(&server, "v"));
        run(&client, "INSERT INTO t SELECT max(k) + 1 FROM t").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
