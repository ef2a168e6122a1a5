//! Temporary tables belong to one session and end with it.

use crate::harness::{TestServer, refused, rows, run, until, value};

#[tokio::test]
async fn temporary_tables_are_private_to_their_session() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start(dir.path());
    let (client, other) = (server.connect().await, server.connect().await);
    run(&client, "CREATE TABLE t (a int PRIMARY KEY); INSERT INTO t VALUES (1), (2)").await;
    run(&client, "CREATE TEMP TABLE t ON COMMIT PRESERVE ROWS AS SELECT t.a * 10 AS a FROM t")
        .await;
    run(
        &client,
        "CREATE TEMPORARY TABLE IF NOT EXISTS s (id serial PRIMARY KEY, b text); INSERT INTO s \
         (b) VALUES ('x'), ('y')",
    )
    .await;
    run(&other, "CREATE LOCAL TEMP TABLE s (c int)").await;
    assert_eq!(rows(&client, "SELECT a FROM t ORDER BY a").await, [["10"], ["20"]]);
    assert_eq!(
        value(&client, "SELECT count(*) FROM public.t JOIN pg_temp.t u ON u.a = t.a * 10").await,
        "2"
    );
    assert_eq!(rows(&client, "SELECT id, b FROM s ORDER BY id").await, [["1", "x"], ["2", "y"]]);
    assert_eq!(value(&other, "SELECT sum(a) FROM t").await, "3");
    assert_eq!(value(&other, "SELECT count(*) FROM s").await, "0");
    // A table without TEMPORARY is created in the usual schema.
    assert_eq!(value(&client, "SELECT current_schema()").await, "public");
    run(
        &client,
        "CREATE TABLE u (a int); DELETE FROM public.t USING t x WHERE t.a * 10 = x.a AND x.a = 10",
    )
    .await;
    assert_eq!(value(&other, "SELECT count(*) FROM u").await, "0");
    assert_eq!(value(&other, "SELECT sum(a) FROM t").await, "2");
    for (statement, code) in [
        ("CREATE TEMP TABLE public.x (a int)", "42P16"),
        ("CREATE TEMP TABLE x (a int) ON COMMIT DELETE ROWS", "0A000"),
        ("CREATE MATERIALIZED VIEW x AS SELECT * FROM t", "0A000"),
        ("CREATE TEMP TABLE t (a int)", "42P07"),
    ] {
        assert_eq!(refused(&client, statement).await.0, code, "{statement}");
    }
    run(&client, "DROP TABLE t").await;
    assert_eq!(value(&client, "SELECT sum(a) FROM t").await, "2");
    run(&client, "DISCARD ALL").await;
    assert_eq!(refused(&client, "SELECT * FROM s").await.0, "42P01");
    run(&client, "CREATE TEMP TABLE s (a int)").await;
    let temporary = "SELECT count(*) FROM pg_class WHERE relpersistence = 't' AND relkind = 'r'";
    assert_eq!(value(&client, temporary).await, "2");

    // They are dropped when the session or the process ends.
    drop(other);
    until(&client, temporary, |rows| *rows == [["1"]]).await;
    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    until(&client, "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'pg_temp%'", |rows| {
        *rows == [["0"]]
    })
    .await;
    assert_eq!(value(&client, temporary).await, "0");
}
