//! ALTER ... PAUSE stops a source or sink until RESUME, also across a crash.

use crate::harness::http::request_with;
use crate::harness::{TestServer, rows, run, until, value};
use serde_json::json;
use std::time::Duration;
use tokio_postgres::Client;

async fn wait_for_growth(client: &Client, sql: &str) {
    let before = rows(client, sql).await;
    until(client, sql, |now| now != before).await;
}

async fn stands_still(client: &Client, sql: &str) -> bool {
    let before = value(client, sql).await;
    tokio::time::sleep(Duration::from_millis(700)).await;
    value(client, sql).await == before
}

#[tokio::test]
async fn paused_sources_and_sinks_move_no_rows() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE SOURCE s (id BIGINT) WITH (connector = 'datagen', datagen.rows.per.second = \
         '1000') FORMAT PLAIN ENCODE JSON",
    )
    .await;
    run(&client, "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n FROM s").await;
    const COUNT: &str = "SELECT n FROM v";
    wait_for_growth(&client, COUNT).await;
    run(&client, "ALTER SOURCE s PAUSE").await;
    run(&client, "FLUSH").await;
    assert!(stands_still(&client, COUNT).await);
    run(&client, "ALTER SOURCE s PAUSE; FLUSH").await;
    let read = value(&client, COUNT).await;
    drop(client);
    server.kill_hard();

    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    assert!(stands_still(&client, COUNT).await, "a pause lasts");
    assert_eq!(value(&client, "SELECT DISTINCT status FROM eddy_catalog.sources").await, "paused");
    assert_eq!(value(&client, COUNT).await, read);
    run(&client, "ALTER SOURCE s RESUME").await;
    until(&client, COUNT, |rows| rows != [[read.to_string()]]).await;
    wait_for_growth(&client, COUNT).await;

    // A sink keeps what it has not delivered.
    run(&client, "CREATE TABLE t (id INT) APPEND ONLY").await;
    let (target, _notes) = crate::webhooks::receiver();
    run(&client, &format!("CREATE SINK k FROM t WITH (connector = 'http', url = '{target}')"))
        .await;
    run(&client, "ALTER SINK k PAUSE").await;
    run(&client, "INSERT INTO t SELECT i FROM generate_series(1, 10) i").await;
    until(&client, "SELECT backlog, status FROM eddy_catalog.sinks WHERE name = 'k'", |rows| {
        rows == [["10", "paused"]]
    })
    .await;
    run(&client, "ALTER SINK k RESUME").await;
    until(&client, "SELECT backlog FROM eddy_catalog.sinks WHERE name = 'k'", |rows| {
        rows == [["0"]]
    })
    .await;

    // A paused webhook asks its sender to retry.
    run(
        &client,
        "CREATE TABLE hook (id INT) WITH (connector = 'webhook', signature.algorithm = 'none', \
         signature.header = 'x-key', signature.secret = 'key') FORMAT PLAIN ENCODE JSON",
    )
    .await;
    let send = || {
        request_with(
            &server.http,
            "POST",
            "/v1/webhooks/hook",
            &[("x-key", "key")],
            Some(&json!({"id": 1})),
        )
        .status
    };
    assert_eq!(send(), 200);
    run(&client, "ALTER TABLE hook PAUSE").await;
    assert_eq!(send(), 503);
    run(&client, "ALTER TABLE hook RESUME").await;
    assert_eq!(send(), 200);
    assert_eq!(rows(&client, "SELECT count(*) FROM hook").await, [["2"]]);
    let error = client.simple_query("ALTER TABLE t PAUSE").await.expect_err("it has no connector");
    assert_eq!(error.code().map(|c| c.code()), Some("42809"));
    // Other statements may end with the same word.
    run(&client, "CREATE USER pause; ALTER TABLE t OWNER TO pause").await;
}
