//! CREATE FUNCTION in SQL: a call is equivalent to the function body.

use crate::harness::{TestServer, refused, rows, run, value};
use tokio_postgres::Client;

async fn check_calls(client: &Client) {
    assert_eq!(rows(client, "SELECT twice(a), four(id) FROM t WHERE id = 3").await, [["60", "12"]]);
    assert_eq!(
        rows(client, "SELECT add(1), add(1, 5), add(NULL), add(id, a) FROM t WHERE id = 2").await,
        [["2", "6", "NULL", "22"]]
    );
    assert_eq!(
        rows(client, "SELECT id, below(a) FROM t WHERE id IN (1, 4, 6) ORDER BY id").await,
        [["1", "0"], ["4", "3"], ["6", "0"]]
    );
    assert_eq!(
        rows(client, "SELECT first_name(2), first_name(id + 1) FROM t WHERE id = 3").await,
        [["s2", "s4"]]
    );
    assert_eq!(value(client, "SELECT first_name(100)").await, "NULL");
    assert_eq!(rows(client, "SELECT rows_from(4) ORDER BY 1 LIMIT 1").await, [["(4,s4)"]]);
    assert_eq!(
        rows(client, "SELECT * FROM rows_from(4) AS r WHERE name IS NOT NULL ORDER BY n").await,
        [["4", "s4"], ["5", "s5"]]
    );
    assert_eq!(
        rows(client, "SELECT t.id, u FROM t, up_to(t.id) AS u WHERE t.id = 2 ORDER BY u").await,
        [["2", "1"], ["2", "2"]]
    );
    assert_eq!(value(client, "SELECT twice(x => 4)").await, "8");

    let prepared = client.prepare("SELECT twice($1)").await.expect("prepared");
    assert_eq!(client.query_one(&prepared, &[&21i32]).await.expect("a row").get::<_, i32>(0), 42);

    run(client, "PREPARE p AS SELECT twice($1) AS \"a \"\"b\"\"\" FROM t").await;
    let plan = value(client, "EXPLAIN (VERBOSE, FORMAT JSON) EXECUTE p(NULL)").await;
    assert!(
        plan.starts_with("[{\"Plan\": ") && plan.contains("TableScan") && plan.ends_with("}}]"),
        "{plan}"
    );
}

/// Views that call functions are maintained under changes.
async fn check_views(client: &Client) {
    run(
        client,
        "CREATE MATERIALIZED VIEW m AS SELECT four(id) AS f, sum(twice(a)) AS a, count(*) AS n \
         FROM t GROUP BY four(id)",
    )
    .await;
    run(client, "CREATE MATERIALIZED VIEW b AS SELECT id, below(a) AS below FROM t").await;
    run(
        client,
        "INSERT INTO t VALUES (7, 5, 'x'); UPDATE t SET a = 100 WHERE id = 1; DELETE FROM t WHERE \
         id = 2",
    )
    .await;
    for view in ["m", "b"] {
        assert_eq!(
            rows(client, &format!("VERIFY MATERIALIZED VIEW {view}")).await,
            Vec::<Vec<String>>::new(),
            "{view}"
        );
    }
    assert_eq!(value(client, "SELECT below FROM b WHERE id = 1").await, "4");
}

#[tokio::test]
async fn sql_functions_behave_like_their_bodies() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY, a int, s text)").await;
    run(
        &client,
        "INSERT INTO t SELECT g, g * 10, 's' || g FROM generate_series(1, 5) g; INSERT INTO t \
         VALUES (6, NULL, NULL)",
    )
    .await;
    run(
        &client,
        "CREATE FUNCTION twice(x int) RETURNS int LANGUAGE SQL IMMUTABLE AS 'SELECT x * 2';
         CREATE FUNCTION add(int, int DEFAULT 1) RETURNS bigint LANGUAGE SQL STRICT AS $$ SELECT $1 + $2 $$;
         CREATE FUNCTION four(x int) RETURNS int RETURN twice(twice(x));
         CREATE FUNCTION below(x int) RETURNS bigint LANGUAGE SQL AS $$ SELECT count(*) FROM t WHERE a < x $$;
         CREATE FUNCTION first_name(x int) RETURNS text LANGUAGE SQL AS $$ SELECT s FROM t WHERE t.id >= x ORDER BY id $$;
         CREATE FUNCTION rows_from(least int) RETURNS TABLE (n int, name text) LANGUAGE SQL AS $$ SELECT id, s FROM t WHERE id >= least $$;
         CREATE FUNCTION up_to(int) RETURNS SETOF int LANGUAGE SQL AS $$ SELECT generate_series(1, $1) $$",
    )
    .await;
    check_calls(&client).await;
    check_views(&client).await;

    for (statement, code) in [
        ("CREATE FUNCTION twice(y int) RETURNS int LANGUAGE SQL AS 'SELECT 1'", "42723"),
        ("CREATE FUNCTION bad(x int) RETURNS int LANGUAGE SQL AS 'SELECT y'", "42703"),
        ("CREATE FUNCTION bad() RETURNS int LANGUAGE SQL AS $$ SELECT 'a'::text $$", "42P13"),
        ("CREATE FUNCTION bad() RETURNS int LANGUAGE SQL AS 'SELECT 1, 2'", "42P13"),
        ("CREATE FUNCTION bad() RETURNS int LANGUAGE SQL AS 'DELETE FROM t'", "42P13"),
        ("CREATE FUNCTION bad() RETURNS int LANGUAGE plpgsql AS 'BEGIN END'", "0A000"),
        ("SELECT twice(1, 2)", "42883"),
        ("DROP FUNCTION twice", "2BP01"),
        ("DROP FUNCTION twice(text)", "42883"),
        ("DROP TABLE t", "2BP01"),
        ("ALTER TABLE t DROP COLUMN s", "2BP01"),
        ("ALTER TABLE t RENAME COLUMN s TO name", "2BP01"),
        ("SELECT * FROM \"twice(integer)\"", "42809"),
    ] {
        assert_eq!(refused(&client, statement).await.0, code, "{statement}");
    }
    run(
        &client,
        "CREATE OR REPLACE FUNCTION first_name(x int) RETURNS text LANGUAGE SQL AS $$ SELECT \
         'other' $$",
    )
    .await;
    assert_eq!(value(&client, "SELECT first_name(1)").await, "other");

    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    assert_eq!(value(&client, "SELECT twice(four(1))").await, "8");
    run(&client, "DROP FUNCTION twice(int) CASCADE; DROP FUNCTION IF EXISTS nothing(int)").await;
    assert_eq!(refused(&client, "SELECT * FROM m").await.0, "42P01");
    assert_eq!(refused(&client, "SELECT twice(1)").await.0, "42883");
}
