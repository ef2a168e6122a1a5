//! CREATE OR REPLACE MATERIALIZED VIEW is atomic for readers and dependents.

use crate::harness::{TIMEOUT, TestServer, refused, rows, run, until, value};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio_postgres::Client;

/// Replaces `m` four times, while one client writes and four read.
async fn replace_under_load(server: &TestServer, client: &Client) {
    let stop = Arc::new(AtomicBool::new(false));
    let reads = Arc::new(AtomicU64::new(0));
    let mut tasks = vec![];
    for query in [
        "SELECT count(*) > 0 FROM m",
        "SELECT most > 0 FROM top",
        "SELECT count(*) > 0 FROM shown WHERE v < 50",
        "SELECT n > 0 FROM m WHERE v = 7",
    ] {
        let client = server.connect().await;
        let stop = stop.clone();
        let reads = reads.clone();
        tasks.push(tokio::spawn(async move {
            let prepared = client.prepare(query).await.expect("prepared");
            while !stop.load(Ordering::Relaxed) {
                assert_eq!(rows(&client, query).await, [["t"]], "{query}");
                let row = client
                    .query_one(&prepared, &[])
                    .await
                    .unwrap_or_else(|e| panic!("{query}: {}", crate::harness::error_text(&e)));
                assert!(row.get::<_, bool>(0), "{query}, prepared");
                reads.fetch_add(1, Ordering::Relaxed);
            }
        }));
    }
    let writer = server.connect().await;
    let stopped = stop.clone();
    tasks.push(tokio::spawn(async move {
        for i in 0.. {
            if stopped.load(Ordering::Relaxed) {
                break;
            }
            run(&writer, &format!("INSERT INTO t VALUES ({}, {})", 100_000 + i, i % 100)).await;
        }
    }));
    for round in 1..=4 {
        let before = reads.load(Ordering::Relaxed);
        run(
            client,
            &format!(
                "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT v, count(*) * {round} AS n, \
                 {round} AS round FROM t GROUP BY v"
            ),
        )
        .await;
        assert_eq!(value(client, "SELECT DISTINCT round FROM m").await, round.to_string());
        assert!(reads.load(Ordering::Relaxed) > before, "readers go on");
    }
    stop.store(true, Ordering::Relaxed);
    for task in tasks {
        tokio::time::timeout(TIMEOUT, task)
            .await
            .expect("in time")
            .expect("no error, and no empty view");
    }
}

/// The dependents, privileges and comments have followed `m`.
async fn check_replaced(client: &Client) {
    for view in ["m", "top"] {
        assert!(
            rows(client, &format!("VERIFY MATERIALIZED VIEW {view}")).await.is_empty(),
            "{view}"
        );
    }
    assert_eq!(
        value(
            client,
            "SELECT most = 4 * (SELECT max(c) FROM (SELECT count(*) AS c FROM t GROUP BY v) x) \
             FROM top"
        )
        .await,
        "t"
    );
    assert_eq!(value(client, "SELECT has_table_privilege('reader', 'm', 'SELECT')").await, "t");
    assert_eq!(
        value(client, "SELECT count(*) FROM pg_description WHERE description = 'rows'").await,
        "1"
    );
    assert_eq!(rows(client, "SHOW MATERIALIZED VIEWS").await, [["m"], ["top"]]);
    // The replaced jobs are dropped.
    until(client, "SELECT count(*) FROM pg_class WHERE relkind = 'm'", |rows| rows == [["2"]])
        .await;
    // An incompatible replacement is refused and cleaned up.
    let (code, message) =
        refused(client, "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT v FROM t GROUP BY v")
            .await;
    assert!(
        code == "2BP01" && message.contains("top") || message.contains("shown"),
        "{code} {message}"
    );
    assert_eq!(
        refused(client, "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT nope FROM t").await.0,
        "42703"
    );
    assert_eq!(refused(client, "CREATE OR REPLACE VIEW m AS SELECT 1").await.0, "42809");
    assert_eq!(value(client, "SELECT count(*) FROM eddy_catalog.jobs").await, "4");
}

#[tokio::test]
async fn readers_never_see_an_error_or_an_empty_view() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT); INSERT INTO t SELECT i, i % 100 FROM \
         generate_series(1, 50000) i",
    )
    .await;
    run(&client, "CREATE MATERIALIZED VIEW m AS SELECT v, count(*) AS n FROM t GROUP BY v").await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW top AS SELECT max(n) AS most FROM m; CREATE VIEW shown AS \
         SELECT v, n FROM m",
    )
    .await;
    run(
        &client,
        "CREATE INDEX m_n ON m (n); CREATE USER reader; GRANT SELECT ON m TO reader; COMMENT ON \
         COLUMN m.n IS 'rows'",
    )
    .await;
    replace_under_load(&server, &client).await;
    check_replaced(&client).await;
    run(&client, "CREATE SINK gone FROM m WITH (connector = 'blackhole')").await;
    run(
        &client,
        "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT v, count(*) AS n FROM t GROUP BY v",
    )
    .await;
    run(&client, "CREATE OR REPLACE MATERIALIZED VIEW fresh AS SELECT 1 AS one").await;
    // A server that is killed in the middle starts with the old one.
    let slow = server.connect().await;
    let replacing = tokio::spawn(async move {
        let _ = slow
            .batch_execute(
                "CREATE OR REPLACE MATERIALIZED VIEW fresh AS SELECT count(*) AS one FROM t a \
                 JOIN t b ON a.v = b.v JOIN t c ON b.v = c.v",
            )
            .await;
    });
    until(&client, "SHOW JOBS", |jobs| !jobs.is_empty()).await;
    server.kill_hard();
    replacing.await.expect("its connection is gone");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    assert_eq!(value(&client, "SELECT one FROM fresh").await, "1");
    until(&client, "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'pg_temp_%'", |rows| {
        rows == [["0"]]
    })
    .await;
}

#[tokio::test]
async fn views_are_created_in_the_background() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT); INSERT INTO t SELECT i, i % 50 FROM \
         generate_series(1, 30000) i",
    )
    .await;
    run(&client, "SET background_ddl = on").await;
    // Eighteen million pairs.
    let slow =
        "AS SELECT a.k % 10 AS g, count(*) AS n FROM t a JOIN t b ON a.v = b.v GROUP BY a.k % 10";
    let start = std::time::Instant::now();
    run(&client, &format!("CREATE MATERIALIZED VIEW unwanted {slow}")).await;
    let jobs = rows(&client, "SHOW JOBS").await;
    assert_eq!(jobs.len(), 1, "it goes on, after {:?}", start.elapsed());
    assert_eq!(
        refused(&client, "SELECT * FROM unwanted").await.0,
        "42P01",
        "it cannot be read yet"
    );
    run(&client, &format!("CANCEL JOBS {}", jobs[0][0])).await;
    assert!(rows(&client, "SHOW JOBS").await.is_empty());
    assert_eq!(refused(&client, &format!("CANCEL JOBS {}", jobs[0][0])).await.0, "42704");
    run(&client, &format!("CREATE MATERIALIZED VIEW wanted {slow}; WAIT")).await;
    assert_eq!(
        value(&client, "SELECT sum(n) FROM wanted").await,
        (30_000 / 50 * 30_000).to_string()
    );
    assert_eq!(refused(&client, "CREATE MATERIALIZED VIEW wanted AS SELECT 1").await.0, "42P07");
}
