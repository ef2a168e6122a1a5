//! Heavy queries do not block short ones. A cancelled statement returns promptly and has no effect.

use crate::harness::{TestServer, rows, until};
use std::time::{Duration, Instant};
use tokio_postgres::NoTls;

/// Ten billion pairs.
const HEAVY: &str = "SELECT count(*) FROM generate_series(1, 100000) a(x), generate_series(1, \
                     100000) b(y) WHERE a.x % 7 <> b.y % 11 - 20";

/// Runs a statement with a timeout of 500 ms, and returns its duration.
async fn timed_out(client: &tokio_postgres::Client, sql: &str) -> Duration {
    client.batch_execute("SET statement_timeout = 500").await.expect("set");
    let start = Instant::now();
    let error = client.batch_execute(sql).await.expect_err(sql);
    assert_eq!(error.code().map(|c| c.code()), Some("57014"), "{sql}: {error}");
    let took = start.elapsed();
    client.batch_execute("RESET statement_timeout").await.expect("reset");
    took
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn heavy_queries_block_no_other_session_and_cancel_promptly() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    client.batch_execute("CREATE TABLE t (id INT PRIMARY KEY, v INT)").await.expect("created");
    client
        .batch_execute("INSERT INTO t SELECT g, g % 100 FROM generate_series(1, 50000) g")
        .await
        .expect("inserted");

    let mut heavy = Vec::new();
    for _ in 0..8 {
        let client = server.connect().await;
        let cancel = client.cancel_token();
        heavy.push((cancel, tokio::spawn(async move { client.batch_execute(HEAVY).await })));
    }
    until(
        &client,
        "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND pid <> pg_backend_pid()",
        |rows| rows == [["8"]],
    )
    .await;
    for i in 0..50 {
        let start = Instant::now();
        assert_eq!(rows(&client, &format!("SELECT v FROM t WHERE id = {}", i + 1)).await.len(), 1);
        client
            .batch_execute(&format!("INSERT INTO t VALUES ({}, 0)", 100_000 + i))
            .await
            .expect("inserted");
        drop(server.connect().await);
        // Far above what it takes: the machine may run other tests.
        assert!(start.elapsed() < Duration::from_secs(3), "{:?}", start.elapsed());
    }
    let start = Instant::now();
    for (cancel, _) in &heavy {
        cancel.cancel_query(NoTls).await.expect("asked");
    }
    for (_, query) in heavy {
        assert_eq!(
            query.await.expect("ended").expect_err("cancelled").code().map(|c| c.code()),
            Some("57014")
        );
    }
    assert!(start.elapsed() < Duration::from_secs(3), "{:?}", start.elapsed());

    let statements = [
        "SELECT count(*) FROM t a, t b, t c",
        "INSERT INTO t SELECT x + 1000000, 0 FROM generate_series(1, 30000000) a(x)",
        "UPDATE t SET v = (SELECT count(*) FROM generate_series(1, 1000000) b(y) WHERE y > t.id)",
        "DELETE FROM t WHERE id IN (SELECT x * y FROM generate_series(1, 100000) a(x), \
         generate_series(1, 10000) b(y))",
        "CREATE MATERIALIZED VIEW pairs AS SELECT a.v, count(*) AS n FROM t a, t b GROUP BY a.v",
    ];
    for sql in statements {
        let took = timed_out(&client, sql).await;
        assert!(took < Duration::from_secs(3), "{sql}: {took:?}");
    }
    // The name is free, and nothing was written.
    client
        .batch_execute("CREATE MATERIALIZED VIEW pairs AS SELECT count(*) AS n FROM t")
        .await
        .expect("created");
    assert_eq!(rows(&client, "SELECT n FROM pairs").await, [["50050"]]);
}
