//! A view whose operator fails is detached: its table's writers and its siblings' readers notice
//! nothing, and its own readers are warned.

use crate::harness::cluster::{TestCluster, connect};
use crate::harness::http::request_with;
use crate::harness::{TestServer, free_address, program, refused, rows, run, until, value};
use serde_json::json;
use tokio_postgres::{AsyncMessage, Client, NoTls};

/// `bad` is job 2.
const SCHEMA: &str = "CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t SELECT i, i % 3 FROM generate_series(1, 99) i;
    CREATE MATERIALIZED VIEW bad AS SELECT v, count(*) AS n FROM t GROUP BY v;
    CREATE MATERIALIZED VIEW above AS SELECT sum(n) AS n FROM bad;
    CREATE VIEW plain AS SELECT * FROM bad;
    CREATE MATERIALIZED VIEW sibling AS SELECT count(*) AS n FROM t";
/// One shard fails; the others write their part of the epoch.
const FAILURE: (&str, &str) = ("EDDYLINE_FAILPOINTS", "actors_operator@2=error(1)");

async fn write_through_the_failure(client: &Client) {
    for n in 1..=5 {
        // A block is never retried by the server.
        run(
            client,
            &format!(
                "BEGIN; INSERT INTO t SELECT i, i % 7 FROM generate_series({n}00, {n}99) i; COMMIT"
            ),
        )
        .await;
        assert_eq!(value(client, "SELECT n FROM sibling").await, format!("{n}99"));
    }
    assert_eq!(
        rows(client, "SELECT name FROM eddy_catalog.jobs WHERE status = 'quarantined' ORDER BY 1")
            .await,
        [["above"], ["bad"]]
    );
    assert_last_commit(client).await;
}

async fn assert_last_commit(client: &Client) {
    assert_eq!(
        rows(client, "SELECT * FROM bad ORDER BY v").await,
        [["0", "33"], ["1", "33"], ["2", "33"]]
    );
    assert_eq!(value(client, "SELECT n FROM above").await, "99");
    assert_eq!(rows(client, "VERIFY STORE").await, Vec::<Vec<String>>::new());
}

async fn warnings(server: &TestServer, sql: &str) -> Vec<String> {
    let (client, mut connection) =
        tokio_postgres::connect(&format!("postgres://root@{}/dev", server.pg), NoTls)
            .await
            .expect("connects");
    let mut found = Vec::new();
    let listen = async {
        while let Some(Ok(AsyncMessage::Notice(notice))) =
            std::future::poll_fn(|cx| connection.poll_message(cx)).await
        {
            found.push(format!("{}: {}", notice.severity(), notice.message()));
        }
    };
    tokio::join!(listen, async move { run(&client, sql).await });
    found
}

#[tokio::test]
async fn a_failing_view_is_detached_and_warns_its_readers() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &["--parallelism", "4"], &[]);
    run(&server.connect().await, SCHEMA).await;
    server.kill_hard();
    let server = TestServer::start_with(dir.path(), &[], &[FAILURE]);
    let client = server.connect().await;
    write_through_the_failure(&client).await;

    let stale = "materialized view \"bad\" is quarantined; its rows are as of 20";
    for sql in [
        "SELECT * FROM bad",
        "SELECT n FROM bad WHERE v = 1",
        "SELECT * FROM plain",
        "BEGIN; DECLARE c CURSOR FOR SELECT * FROM bad",
    ] {
        let told = warnings(&server, sql).await;
        assert!(
            matches!(&told[..], [one] if one.starts_with(&format!("WARNING: {stale}"))),
            "{sql}: {told:?}"
        );
    }
    assert_eq!(warnings(&server, "SELECT * FROM sibling, t").await, Vec::<String>::new());
    let requests = [
        ("GET", "rows", None),
        ("GET", "rows?v=1", None),
        ("POST", "lookup", Some(json!({"keys": [[1]]}))),
    ];
    for (method, path, body) in requests {
        let answer = request_with(
            &server.http,
            method,
            &format!("/v1/views/bad/{path}"),
            &[],
            body.as_ref(),
        )
        .json();
        assert!(
            answer["notices"][0]["message"].as_str().is_some_and(|m| m.starts_with(stale)),
            "{path}: {answer}"
        );
    }
    let csv =
        request_with(&server.http, "GET", "/v1/views/bad/rows", &[("Accept", "text/csv")], None);
    assert!(csv.header("x-warning").is_some_and(|warning| warning.starts_with(stale)));

    run(&client, "VACUUM FULL").await;
    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    assert_last_commit(&client).await;
    run(&client, "RECOVER").await;
    assert_eq!(value(&client, "SELECT n FROM above").await, "599");
    assert_eq!(warnings(&server, "SELECT * FROM bad").await, Vec::<String>::new());
}

#[tokio::test]
async fn a_view_that_fails_on_one_node_is_detached_on_all() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(dir.path(), 1);
    let (_metas, healthy) = (cluster.start_metas(), cluster.start("healthy", "compute,frontend"));
    let client = connect(&healthy).await;
    run(&client, SCHEMA).await;
    let mut command = program();
    command.envs([FAILURE]);
    let _failing = TestCluster::await_ready(cluster.spawn_command(
        command,
        "failing",
        "compute",
        &free_address(),
        &[],
    ));
    until(&client, "SELECT count(DISTINCT node) FROM eddy_catalog.shards", |rows| rows == [["2"]])
        .await;
    write_through_the_failure(&client).await;
}

#[tokio::test]
async fn a_failing_backfill_fails_only_its_create() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &[], &[FAILURE]);
    let client = server.connect().await;
    let (table, views) = SCHEMA.split_once('\n').expect("lines");
    run(&client, table).await;
    assert!(refused(&client, views).await.1.contains("actors_operator"));
    run(&client, "INSERT INTO t VALUES (100, 0)").await;
    until(&client, "SELECT name, status FROM eddy_catalog.jobs", |rows| rows == [["t", "running"]])
        .await;
    assert!(
        crate::harness::http::request(&server, "GET", "/metrics", None)
            .1
            .contains("\neddyline_domain_rollbacks_total 0")
    );
}
