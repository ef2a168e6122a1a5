//! What else can be created: functions, whose calls mean what their body says, and temporary tables.

use crate::harness::{Server, refused, rows, run, until, value};

#[tokio::test]
async fn functions_of_users() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = Server::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY, a int, s text)").await;
    run(&client, "INSERT INTO t SELECT g, g * 10, 's' || g FROM generate_series(1, 5) g; INSERT INTO t VALUES (6, NULL, NULL)").await;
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
    assert_eq!(rows(&client, "SELECT twice(a), four(id) FROM t WHERE id = 3").await, [["60", "12"]]);
    assert_eq!(rows(&client, "SELECT add(1), add(1, 5), add(NULL), add(id, a) FROM t WHERE id = 2").await, [["2", "6", "NULL", "22"]]);
    assert_eq!(rows(&client, "SELECT id, below(a) FROM t WHERE id IN (1, 4, 6) ORDER BY id").await, [["1", "0"], ["4", "3"], ["6", "0"]]);
    assert_eq!(rows(&client, "SELECT first_name(2), first_name(id + 1) FROM t WHERE id = 3").await, [["s2", "s4"]]);
    assert_eq!(value(&client, "SELECT first_name(100)").await, "NULL");
    assert_eq!(rows(&client, "SELECT rows_from(4) ORDER BY 1 LIMIT 1").await, [["(4,s4)"]]);
    assert_eq!(rows(&client, "SELECT * FROM rows_from(4) AS r WHERE name IS NOT NULL ORDER BY n").await, [["4", "s4"], ["5", "s5"]]);
    assert_eq!(rows(&client, "SELECT t.id, u FROM t, up_to(t.id) AS u WHERE t.id = 2 ORDER BY u").await, [["2", "1"], ["2", "2"]]);
    assert_eq!(value(&client, "SELECT twice(x => 4)").await, "8");

    let prepared = client.prepare("SELECT twice($1)").await.expect("prepared");
    assert_eq!(client.query_one(&prepared, &[&21i32]).await.expect("a row").get::<_, i32>(0), 42);

    run(&client, "PREPARE p AS SELECT twice($1) AS \"a \"\"b\"\"\" FROM t").await;
    let plan = value(&client, "EXPLAIN (VERBOSE, FORMAT JSON) EXECUTE p(NULL)").await;
    assert!(plan.starts_with("[{\"Plan\": ") && plan.contains("TableScan") && plan.ends_with("}}]"), "{plan}");

    // Views are kept up to date with what the functions say, whatever comes.
    run(&client, "CREATE MATERIALIZED VIEW m AS SELECT four(id) AS f, sum(twice(a)) AS a, count(*) AS n FROM t GROUP BY four(id)").await;
    run(&client, "CREATE MATERIALIZED VIEW b AS SELECT id, below(a) AS below FROM t").await;
    run(&client, "INSERT INTO t VALUES (7, 5, 'x'); UPDATE t SET a = 100 WHERE id = 1; DELETE FROM t WHERE id = 2").await;
    for view in ["m", "b"] {
        assert_eq!(rows(&client, &format!("VERIFY MATERIALIZED VIEW {view}")).await, Vec::<Vec<String>>::new(), "{view}");
    }
    assert_eq!(value(&client, "SELECT below FROM b WHERE id = 1").await, "4");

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
    run(&client, "CREATE OR REPLACE FUNCTION first_name(x int) RETURNS text LANGUAGE SQL AS $$ SELECT 'other' $$").await;
    assert_eq!(value(&client, "SELECT first_name(1)").await, "other");

    server.kill_hard();
    let server = Server::start(dir.path());
    let client = server.connect().await;
    assert_eq!(value(&client, "SELECT twice(four(1))").await, "8");
    run(&client, "DROP FUNCTION twice(int) CASCADE; DROP FUNCTION IF EXISTS nothing(int)").await;
    assert_eq!(refused(&client, "SELECT * FROM m").await.0, "42P01");
    assert_eq!(refused(&client, "SELECT twice(1)").await.0, "42883");
}

#[tokio::test]
async fn temporary_tables_are_their_sessions() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = Server::start(dir.path());
    let (client, other) = (server.connect().await, server.connect().await);
    run(&client, "CREATE TABLE t (a int PRIMARY KEY); INSERT INTO t VALUES (1), (2)").await;
    run(&client, "CREATE TEMP TABLE t ON COMMIT PRESERVE ROWS AS SELECT t.a * 10 AS a FROM t").await;
    run(&client, "CREATE TEMPORARY TABLE IF NOT EXISTS s (id serial PRIMARY KEY, b text); INSERT INTO s (b) VALUES ('x'), ('y')").await;
    run(&other, "CREATE LOCAL TEMP TABLE s (c int)").await;
    assert_eq!(rows(&client, "SELECT a FROM t ORDER BY a").await, [["10"], ["20"]]);
    assert_eq!(value(&client, "SELECT count(*) FROM public.t JOIN pg_temp.t u ON u.a = t.a * 10").await, "2");
    assert_eq!(rows(&client, "SELECT id, b FROM s ORDER BY id").await, [["1", "x"], ["2", "y"]]);
    assert_eq!(value(&other, "SELECT sum(a) FROM t").await, "3");
    assert_eq!(value(&other, "SELECT count(*) FROM s").await, "0");
    // What is created without the word goes where it always goes.
    assert_eq!(value(&client, "SELECT current_schema()").await, "public");
    run(&client, "CREATE TABLE u (a int); DELETE FROM public.t USING t x WHERE t.a * 10 = x.a AND x.a = 10").await;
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

    // They go with their session, or with the process.
    drop(other);
    until(&client, temporary, |rows| *rows == [["1"]]).await;
    server.kill_hard();
    let server = Server::start(dir.path());
    let client = server.connect().await;
    until(&client, "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'pg_temp%'", |rows| *rows == [["0"]]).await;
    assert_eq!(value(&client, temporary).await, "0");
}
