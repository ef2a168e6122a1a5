//! Long INSERTs of constants take a fast path. It must write the same rows and raise the same
//! errors as the general one.

use crate::harness::{TestServer, rows, run};
use tokio_postgres::Client;

const TYPES: &[&str] = &[
    "SMALLINT",
    "INT",
    "BIGINT",
    "REAL",
    "DOUBLE PRECISION",
    "NUMERIC",
    "NUMERIC(6,2)",
    "BOOLEAN",
    "VARCHAR",
    "VARCHAR(3)",
    "DATE",
    "TIME",
    "TIMESTAMP",
    "TIMESTAMPTZ",
    "INTERVAL",
    "BYTEA",
    "JSONB",
    "UUID",
    "INT[]",
];

const VALUES: &[&str] = &[
    "1",
    "-5",
    "0",
    "32768",
    "3000000000",
    "123456789012345678",
    "1.5",
    "-2.25",
    "0.10",
    "2.675",
    "12345.678",
    "true",
    "FALSE",
    "null",
    "''",
    "'1'",
    "' 7 '",
    "'1.5'",
    "'t'",
    "'abcd'",
    "'it''s'",
    "'2020-02-29'",
    "'2020-02-30'",
    "'12:30'",
    "'2020-01-01 10:00:00+02'",
    "'3 days'",
    "'\\x00ff'",
    "'{\"a\": [1, 2]}'",
    "'{1,2}'",
    "'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'",
    "'NaN'",
    "'infinity'",
    "'é'",
];

/// The table's content after an INSERT, or how it failed.
async fn outcome(client: &Client, values: &str) -> String {
    run(client, "DELETE FROM t").await;
    match client.simple_query(&format!("INSERT INTO t (v) VALUES {values}")).await {
        Ok(_) => format!("{:?}", rows(client, "SELECT DISTINCT v::text FROM t ORDER BY 1").await),
        Err(e) => {
            let e = e.as_db_error().expect("an error of the server");
            format!("{} {} {:?}", e.code().code(), e.message(), e.position())
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bulk_insert_path_equals_the_general_path() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let blanks = " ".repeat(4000);
    for of in TYPES {
        run(&client, &format!("CREATE TABLE t (v {of})")).await;
        for value in VALUES {
            let (short, long) =
                (format!("({value}), (NULL)"), format!("({value}), (NULL){blanks}"));
            assert_eq!(
                outcome(&client, &long).await,
                outcome(&client, &short).await,
                "{value} as {of}"
            );
        }
        run(&client, "DROP TABLE t").await;
    }
    assert_eq!(server.stop(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_thousand_rows_in_one_statement() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (id INT PRIMARY KEY, name VARCHAR DEFAULT 'nobody', n BIGINT GENERATED \
         ALWAYS AS IDENTITY, twice INT GENERATED ALWAYS AS (id * 2) STORED)",
    )
    .await;
    let values = |width: usize| {
        (0..100_000)
            .map(|i| format!("({i}{})", ", 'x'".repeat(width - 1)))
            .collect::<Vec<_>>()
            .join(",")
    };
    run(&client, &format!("INSERT INTO t (id) VALUES {}", values(1))).await;
    let sums = "SELECT count(*), sum(id), sum(twice), count(DISTINCT n), min(name) FROM t";
    let expected = ["100000", "4999950000", "9999900000", "100000", "nobody"];
    assert_eq!(rows(&client, sums).await, [expected.map(str::to_owned)]);
    // Visible inside its transaction, then rolled back.
    run(&client, "BEGIN").await;
    run(&client, &format!("INSERT INTO t (id, name) VALUES {}", values(2))).await;
    assert_eq!(rows(&client, "SELECT count(*) FROM t WHERE name = 'x'").await, [["100000"]]);
    run(&client, "ROLLBACK").await;
    assert_eq!(rows(&client, sums).await, [expected.map(str::to_owned)]);
    for (statement, code) in [
        (format!("INSERT INTO t (id) VALUES {}, ('x')", values(1)), "22P02"),
        (format!("INSERT INTO t (id) VALUES {}, (NULL)", values(1)), "23502"),
        (format!("INSERT INTO t (id) VALUES {}", values(2)), "42601"),
        (format!("INSERT INTO t (n) VALUES {}", values(1)), "428C9"),
        (format!("INSERT INTO nowhere VALUES {}", values(1)), "42P01"),
    ] {
        let error = client.simple_query(&statement).await.expect_err("a wrong statement");
        assert_eq!(error.code().map(|c| c.code()), Some(code), "{error:?}");
    }
    assert_eq!(server.stop(), Some(0));
}

#[tokio::test]
async fn idle_tables_accept_writes_after_the_view_that_joined_them_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "SET statement_timeout = '60s'; CREATE TABLE a (x int); CREATE TABLE b (x int); CREATE \
         TABLE c (x int)",
    )
    .await;
    for order in [["a", "b", "c"], ["c", "b", "a"], ["b", "a", "c"]] {
        run(
            &client,
            "CREATE MATERIALIZED VIEW v AS SELECT x FROM a JOIN b USING (x) JOIN c USING (x)",
        )
        .await;
        run(&client, "DROP MATERIALIZED VIEW v").await;
        for table in order {
            // Until its own domain is idle, and the others have been for a while.
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
            run(&client, &format!("INSERT INTO {table} VALUES (1)")).await;
        }
    }
    assert_eq!(rows(&client, "SELECT count(*) FROM a, b, c").await, [["27"]]);
}
