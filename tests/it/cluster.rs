//! Clusters under node loss, leader changes, shard migration and restores, and row locks across
//! frontends.

use crate::harness::cluster::{NodeProcess, TestCluster, connect};
use crate::harness::{rows, run, run_with_retries, until, value};
use std::time::Duration;

#[tokio::test]
async fn tables_and_views_live_on_several_nodes_and_survive_the_loss_of_some() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(dir.path(), 3).with_certificates();
    let mut metas = cluster.start_metas();
    let mut computes: Vec<NodeProcess> =
        (0..2).map(|n| cluster.start(&format!("compute-{n}"), "compute")).collect();
    let _compactor = cluster.start("compactor", "compactor");
    let frontends =
        [cluster.start("frontend-0", "frontend"), cluster.start("frontend-1", "frontend")];
    let (a, b) = (connect(&frontends[0]).await, connect(&frontends[1]).await);
    until(&a, "SELECT count(*) FROM eddy_catalog.nodes", |r| r[0][0] == "8").await;

    run(&a, "CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT)").await;
    // The other frontend may hear of the table a moment later.
    run(
        &b,
        "CREATE MATERIALIZED VIEW sums AS SELECT v % 10 AS g, count(*) AS n, sum(k) AS s FROM t \
         GROUP BY v % 10",
    )
    .await;
    run(&a, "INSERT INTO t SELECT x, x * 7 FROM generate_series(1, 5000) x").await;
    let expected =
        "SELECT v % 10 AS g, count(*) AS n, sum(k) AS s FROM t GROUP BY v % 10 ORDER BY 1";
    let now = rows(&a, expected).await;
    until(&b, "SELECT * FROM sums ORDER BY 1", |r| r == now).await;

    // More than fits into one message between nodes.
    run(&a, "CREATE TABLE large (k BIGINT PRIMARY KEY, v BIGINT, w VARCHAR)").await;
    run(&a, "INSERT INTO large SELECT x, x, repeat('x', 30) FROM generate_series(1, 500000) x")
        .await;
    assert_eq!(value(&a, "SELECT count(*) FROM large").await, "500000");

    run(&a, "ALTER MATERIALIZED VIEW sums SET PARALLELISM = 3").await;
    run(&b, "UPDATE t SET v = v + 1 WHERE k % 5 = 0").await;
    let now = rows(&b, expected).await;
    until(&a, "SELECT * FROM sums ORDER BY 1", |r| r == now).await;

    // Leadership moves during writes, and no statement fails.
    let follower =
        until(&a, "SELECT id FROM eddy_catalog.nodes WHERE state = 'follower' LIMIT 1", |r| {
            r.len() == 1
        })
        .await[0][0]
            .clone();
    let promote = format!("ALTER SYSTEM PROMOTE NODE {follower}");
    let write = async {
        for n in 0..200 {
            run(
                &b,
                &format!(
                    "INSERT INTO t VALUES (0, {n}) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
                ),
            )
            .await;
        }
    };
    tokio::join!(run(&a, &promote), write);
    until(&a, "SELECT id FROM eddy_catalog.nodes WHERE state = 'leader'", |r| {
        r == [[follower.clone()]]
    })
    .await;
    run(&b, "DELETE FROM t WHERE k = 0").await;

    // The killed node may or may not host the table's DML queue.
    computes.remove(0);
    run_with_retries(
        &a,
        "INSERT INTO t SELECT x, x FROM generate_series(5001, 6000) x ON CONFLICT DO NOTHING",
    )
    .await;
    let now = rows(&a, expected).await;
    assert_eq!(value(&a, "SELECT count(*) FROM t").await, "6000");
    until(&b, "SELECT * FROM sums ORDER BY 1", |r| r == now).await;

    // The killed member may or may not be the leader.
    metas.remove(0);
    assert_eq!(
        value(&a, "SELECT count(*) FROM t").await,
        "6000",
        "what is committed can always be read"
    );
    run_with_retries(&b, "UPDATE t SET v = v + 1 WHERE k <= 100").await;
    run_with_retries(&a, "CREATE MATERIALIZED VIEW top AS SELECT k, v FROM t WHERE k > 5990").await;
    assert_eq!(rows(&a, "SELECT count(*) FROM top").await, [["10"]]);
    let now = rows(&b, expected).await;
    until(&a, "SELECT * FROM sums ORDER BY 1", |r| r == now).await;
}

#[tokio::test]
async fn sessions_on_several_frontends_change_the_same_rows_one_after_the_other() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(dir.path(), 1);
    let _meta = cluster.start_metas();
    let _compute = cluster.start("compute", "compute,compactor");
    let frontends =
        [cluster.start("frontend-0", "frontend"), cluster.start("frontend-1", "frontend")];
    let a = connect(&frontends[0]).await;
    run(&a, "CREATE TABLE c (k INT PRIMARY KEY, n INT)").await;
    run(&a, "INSERT INTO c VALUES (1, 0), (2, 0)").await;
    run(&connect(&frontends[1]).await, "SELECT * FROM c").await;
    let mut writers = Vec::new();
    for number in 0..6 {
        let client = connect(&frontends[number % 2]).await;
        writers.push(tokio::spawn(async move {
            for _ in 0..20 {
                if number < 4 {
                    run(&client, "UPDATE c SET n = n + 1 WHERE k = 1").await;
                } else {
                    run(
                        &client,
                        "BEGIN; SELECT n FROM c WHERE k = 2 FOR UPDATE; UPDATE c SET n = n + 1 \
                         WHERE k = 2; COMMIT",
                    )
                    .await;
                }
            }
        }));
    }
    for writer in writers {
        writer.await.expect("no writer fails");
    }
    until(&a, "SELECT * FROM c ORDER BY k", |r| r == [["1", "80"], ["2", "40"]]).await;

    let b = connect(&frontends[1]).await;
    run(&a, "BEGIN; UPDATE c SET n = 0 WHERE k = 1").await;
    let error = b
        .batch_execute("SELECT * FROM c FOR UPDATE NOWAIT")
        .await
        .expect_err("the row is locked by another frontend");
    assert_eq!(error.code().map(tokio_postgres::error::SqlState::code), Some("55P03"));
    run(&b, "BEGIN; UPDATE c SET n = 0 WHERE k = 2").await;
    // Each waits for the other. The one whose request arrives last fails.
    let updates = tokio::join!(
        a.batch_execute("UPDATE c SET n = 1 WHERE k = 2; COMMIT"),
        b.batch_execute("UPDATE c SET n = 2 WHERE k = 1; COMMIT")
    );
    let (survivor, error, expected) = match updates {
        (Ok(()), Err(error)) => (&a, error, [["1", "0"], ["2", "1"]]),
        (Err(error), Ok(())) => (&b, error, [["1", "2"], ["2", "0"]]),
        other => panic!("exactly one must fail: {other:?}"),
    };
    assert_eq!(error.code().map(tokio_postgres::error::SqlState::code), Some("40P01"));
    assert_eq!(rows(survivor, "SELECT * FROM c ORDER BY k").await, expected);
}

#[tokio::test]
async fn shards_move_without_a_failed_statement_and_a_new_cluster_goes_on_from_a_backup() {
    let dir = tempfile::tempdir().expect("a directory");
    let (a, backup);
    {
        let cluster = TestCluster::new(dir.path(), 1);
        let _meta = cluster.start_metas();
        let first = cluster.start("compute-0", "compute,compactor");
        let frontend = cluster.start("frontend", "frontend");
        a = connect(&frontend).await;
        run(&a, "CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT)").await;
        run(
            &a,
            "CREATE MATERIALIZED VIEW sums AS SELECT v % 10 AS g, count(*) AS n, sum(k) AS s FROM \
             t GROUP BY v % 10",
        )
        .await;

        // A second node joins, then the first is drained. Every statement succeeds meanwhile.
        let writer = connect(&frontend).await;
        let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
        let writing = tokio::spawn(async move {
            let mut rows = 0;
            while stopped.try_recv().is_err() {
                run(&writer, &format!("INSERT INTO t VALUES ({rows}, {rows})")).await;
                rows += 1;
            }
            rows
        });
        let _second = cluster.start("compute-1", "compute,compactor");
        until(&a, "SELECT count(DISTINCT shard) FROM eddy_catalog.shards", |r| r[0][0] != "0")
            .await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let drained =
            value(&a, "SELECT min(id) FROM eddy_catalog.nodes WHERE roles LIKE 'compute%'").await;
        run(&a, &format!("ALTER SYSTEM DRAIN NODE {drained}")).await;
        drop(first);
        stop.send(()).expect("the writer runs");
        let written = writing.await.expect("no statement fails");
        assert_eq!(value(&a, "SELECT count(*) FROM t").await, written.to_string());
        until(&a, "SELECT sum(n) FROM sums", |r| r[0][0] == written.to_string()).await;

        run(&a, "CREATE SECRET password AS 'open sesame'").await;
        backup = (written, value(&a, "ALTER SYSTEM BACKUP 'before'").await);
        run(&a, "DELETE FROM t").await;
    }
    // Nothing is left but the object store.
    for entry in
        std::fs::read_dir(dir.path()).expect("lists").flatten().filter(|e| e.file_name() != "store")
    {
        std::fs::remove_dir_all(entry.path()).expect("removes");
    }
    let cluster = TestCluster::new(dir.path(), 1);
    let meta = cluster.spawn_with("meta-0", "meta", &cluster.meta[0], &["--restore", "before"]);
    let _meta = TestCluster::await_ready(meta);
    let _compute = cluster.start("compute-2", "compute,compactor");
    let frontend = cluster.start("frontend-2", "frontend");
    let b = connect(&frontend).await;
    assert_eq!(backup.1, "before");
    assert_eq!(value(&b, "SELECT count(*) FROM t").await, backup.0.to_string());
    run_with_retries(&b, "INSERT INTO t VALUES (-1, 0)").await;
    assert_eq!(rows(&b, "VERIFY MATERIALIZED VIEW sums").await.len(), 0);
    until(&b, "SELECT sum(n) FROM sums", |r| r[0][0] == (backup.0 + 1).to_string()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build, needs ../shared"]
async fn flights_and_nexmark_have_their_results_on_three_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(dir.path(), 1);
    let _meta = cluster.start_metas();
    let _computes: Vec<NodeProcess> =
        (0..3).map(|n| cluster.start(&format!("compute-{n}"), "compute,compactor")).collect();
    let frontend = cluster.start("frontend", "frontend");
    let client = connect(&frontend).await;
    run(&client, "SET streaming_parallelism = 6").await;
    crate::flights::a_year(&client).await;
    crate::nexmark::all_queries(&client).await;
    until(&client, "SELECT count(DISTINCT node) FROM eddy_catalog.shards", |r| r == [["3"]]).await;
}
