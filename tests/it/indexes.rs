//! CREATE INDEX: the same answers, from fewer rows.

use crate::harness::{TestServer, refused, rows, run, value};
use tokio_postgres::Client;

/// Creates indexes, which must not change any result.
async fn create_indexes(client: &Client) {
    let queries = [
        "SELECT count(*), sum(id), max(c) FROM t WHERE a = 42",
        "SELECT id FROM t WHERE a = 42 AND b = 'b3' ORDER BY id",
        "SELECT count(*) FROM t WHERE a IN (1, 2, 3) AND c > 2500",
        "SELECT count(*) FROM t WHERE a IS NULL",
        "SELECT count(*) FROM t WHERE a = 1 OR b = 'b1'",
        "SELECT t.id, u.id FROM t JOIN t u ON u.a = t.a WHERE t.a = 7 AND u.id < 200 AND t.id < \
         200 ORDER BY 1, 2",
        "SELECT a, b FROM loose WHERE a = 42 ORDER BY b",
        "SELECT * FROM t WHERE a = 42 AND id = 142",
    ];
    let mut before = Vec::new();
    for query in queries {
        before.push(rows(client, query).await);
    }
    run(
        client,
        "CREATE INDEX ON t (a); CREATE INDEX t_b ON t USING btree (b DESC, a); CREATE INDEX IF \
         NOT EXISTS t_b ON t (b); CREATE INDEX l ON loose (a)",
    )
    .await;
    for (query, before) in queries.iter().zip(&before) {
        assert_eq!(rows(client, query).await, *before, "{query}");
    }
    // It is used: few rows are read.
    let plan = rows(client, "EXPLAIN ANALYZE SELECT id + 1 FROM t WHERE a = 42 AND c > 0")
        .await
        .concat()
        .join("\n");
    assert!(plan.contains("rows=50") || plan.contains("50 rows"), "{plan}");
    let defined =
        rows(client, "SELECT indexname, indexdef FROM pg_indexes WHERE tablename = 't' ORDER BY 1")
            .await;
    assert_eq!(defined[0], ["t_a_idx", "CREATE INDEX t_a_idx ON public.t USING btree (a)"]);
    assert_eq!(defined.len(), 3);
}

/// Changes are seen at once; those of a block, too.
async fn change_rows(client: &Client) {
    run(
        client,
        "UPDATE t SET a = 1000 WHERE a = 42; DELETE FROM t WHERE a = 41; INSERT INTO loose VALUES \
         (1000, 'x')",
    )
    .await;
    assert_eq!(value(client, "SELECT count(*) FROM t WHERE a = 1000").await, "50");
    assert_eq!(value(client, "SELECT count(*) FROM t WHERE a = 41").await, "0");
    assert_eq!(value(client, "SELECT b FROM loose WHERE a = 1000").await, "x");
    run(client, "BEGIN; UPDATE t SET a = 1001 WHERE id = 42").await;
    assert_eq!(value(client, "SELECT id FROM t WHERE a = 1001").await, "42");
    assert_eq!(value(client, "SELECT count(*) FROM t WHERE a = 1000").await, "49");
    run(client, "ROLLBACK").await;
    assert_eq!(value(client, "SELECT count(*) FROM t WHERE a = 1001").await, "0");
}

#[tokio::test]
async fn indexes_answer_as_their_tables_do() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (id int PRIMARY KEY, a int, b text, c int); CREATE TABLE loose (a int, b \
         text)",
    )
    .await;
    run(
        &client,
        "INSERT INTO t SELECT g, g % 100, 'b' || g % 7, g FROM generate_series(1, 5000) g; INSERT \
         INTO t VALUES (0, NULL, NULL, 0)",
    )
    .await;
    run(&client, "INSERT INTO loose SELECT a, b FROM t").await;
    create_indexes(&client).await;
    change_rows(&client).await;

    // They follow their tables.
    run(
        &client,
        "ALTER TABLE t ADD d int DEFAULT 9; ALTER TABLE t RENAME a TO aa; ALTER TABLE t RENAME TO \
         t2",
    )
    .await;
    assert_eq!(value(&client, "SELECT sum(d) FROM t2 WHERE aa = 1000").await, "450");
    run(&client, "ALTER TABLE t2 DROP COLUMN b").await;
    assert_eq!(
        rows(&client, "SELECT indexname FROM pg_indexes WHERE tablename = 't2' ORDER BY 1").await,
        [["t2_pkey"], ["t_a_idx"]]
    );
    assert_eq!(value(&client, "SELECT sum(d) FROM t2 WHERE aa = 1000").await, "450");
    for (statement, code) in [
        ("CREATE INDEX t_a_idx ON t2 (c)", "42P07"),
        ("CREATE INDEX ON t2 (nothing)", "42703"),
        ("CREATE UNIQUE INDEX u ON t2 (aa)", "23505"),
        ("CREATE INDEX ON t2 (lower(aa))", "42883"),
        ("SELECT * FROM t_a_idx", "42809"),
        ("DROP INDEX nothing", "42P01"),
        ("DROP TABLE t_a_idx", "42809"),
    ] {
        assert_eq!(refused(&client, statement).await.0, code, "{statement}");
    }
    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    assert_eq!(value(&client, "SELECT count(*) FROM t2 WHERE aa = 1000").await, "50");
    run(&client, "DROP INDEX t_a_idx; DROP TABLE t2; DROP TABLE loose").await;
    assert_eq!(
        value(&client, "SELECT count(*) FROM pg_class WHERE relkind = 'i' AND relname LIKE 't%'")
            .await,
        "0"
    );
}
