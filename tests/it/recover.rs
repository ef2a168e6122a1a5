//! RECOVER resumes a quarantined job once the cause is fixed, without losing rows.

use crate::harness::{TestServer, refused, rows, run, until, value};

#[tokio::test]
async fn a_source_resumes_at_its_offset() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let file = dirs[1].path().join("rows.ndjson");
    std::fs::write(&file, "{\"id\": 1}\n{\"id\": \"none\"}\n{\"id\": 3}\n").expect("written");
    let server = TestServer::start(dirs[0].path());
    let client = server.connect().await;
    let table = format!(
        "CREATE TABLE strict (id INT) WITH (connector = 'file', path = '{}', on_error = 'stop') \
         FORMAT PLAIN ENCODE JSON",
        file.display()
    );
    run(&client, &table).await;
    run(&client, "CREATE TABLE other (id INT)").await;
    let jobs = "SELECT status FROM eddy_catalog.jobs ORDER BY name";
    until(&client, jobs, |rows| rows == [["running"], ["quarantined"]]).await;
    let hint = client
        .simple_query("CREATE MATERIALIZED VIEW v AS SELECT * FROM strict")
        .await
        .expect_err("it does not run");
    assert!(
        hint.as_db_error().and_then(|e| e.hint()).is_some_and(|hint| hint.contains("RECOVER")),
        "{hint:?}"
    );

    run(&client, "ALTER TABLE strict SET on_error = 'record'; RECOVER").await;
    until(&client, "SELECT id FROM strict ORDER BY id", |rows| rows == [["1"], ["3"]]).await;
    until(&client, jobs, |rows| rows == [["running"], ["running"]]).await;
    run(&client, "RECOVER").await;
    run(&client, "CREATE USER guest").await;
    run(&client, "SET ROLE guest").await;
    assert_eq!(refused(&client, "RECOVER").await.0, "42501");
}

#[tokio::test]
async fn recovered_views_catch_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (k INT PRIMARY KEY, v INT); INSERT INTO t SELECT i, i % 3 FROM \
         generate_series(1, 99) i",
    )
    .await;
    run(&client, "CREATE MATERIALIZED VIEW m AS SELECT v, count(*) AS n FROM t GROUP BY v").await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW top AS SELECT max(n) AS n FROM m; CREATE INDEX by_n ON m (n)",
    )
    .await;
    let job = value(&client, "SELECT id FROM eddy_catalog.jobs WHERE name = 'm'").await;
    assert_eq!(server.stop(), Some(0));

    let server = TestServer::start_with(
        dir.path(),
        &[],
        &[("EDDYLINE_FAILPOINTS", &format!("actors_barrier@{job}=panic"))],
    );
    let client = server.connect().await;
    let given_up = "SELECT name FROM eddy_catalog.jobs WHERE status = 'quarantined' ORDER BY name";
    until(&client, given_up, |rows| rows == [["by_n"], ["m"], ["top"]]).await;
    run(&client, "INSERT INTO t VALUES (100, 0), (101, 0)").await;
    assert_eq!(value(&client, "SELECT n FROM top").await, "33", "the last rows can be read");
    assert_eq!(server.stop(), Some(0));

    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    assert_eq!(rows(&client, given_up).await.len(), 3, "a restart changes nothing");
    run(&client, "RECOVER").await;
    assert_eq!(value(&client, "SELECT n FROM top").await, "35");
    run(&client, "RECOVER").await;
    // The replaced jobs are dropped.
    until(&client, given_up, |rows| rows.is_empty()).await;
    assert_eq!(value(&client, "SELECT count(*) FROM eddy_catalog.jobs").await, "4");
    run(&client, "INSERT INTO t VALUES (102, 0)").await;
    until(&client, "SELECT n FROM top", |rows| rows == [["36"]]).await;
    assert_eq!(rows(&client, "SELECT v FROM m WHERE n = 36").await, [["0"]]);
}

#[tokio::test]
async fn a_table_that_fails_again_keeps_its_rows() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (k INT PRIMARY KEY); INSERT INTO t SELECT * FROM generate_series(1, 50)",
    )
    .await;
    run(&client, "CREATE MATERIALIZED VIEW m AS SELECT count(*) AS n FROM t").await;
    let job = value(&client, "SELECT id FROM eddy_catalog.jobs WHERE name = 't'").await;
    assert_eq!(server.stop(), Some(0));

    let server = TestServer::start_with(
        dir.path(),
        &[],
        &[("EDDYLINE_FAILPOINTS", &format!("actors_barrier@{job}=panic"))],
    );
    let client = server.connect().await;
    for _ in 0..50 {
        // Any result is acceptable: the statement races with the job's return to quarantine.
        let _ = client.batch_execute("RECOVER").await;
        assert_eq!(value(&client, "SELECT count(*) FROM t").await, "50");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    assert_eq!(server.stop(), Some(0));

    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "RECOVER").await;
    until(&client, "SELECT DISTINCT status FROM eddy_catalog.jobs", |rows| rows == [["running"]])
        .await;
    run(&client, "INSERT INTO t VALUES (51)").await;
    until(&client, "SELECT n, (SELECT count(*) FROM t) FROM m", |rows| rows == [["51", "51"]])
        .await;
}
