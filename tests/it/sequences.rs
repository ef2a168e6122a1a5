//! SERIAL, identity columns and sequences, as Postgres has them.

use crate::harness::{TestServer, refused, rows, run, value};
use std::collections::BTreeSet;

#[tokio::test]
async fn sequence_values_are_unique_across_a_crash() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id serial PRIMARY KEY, name text)").await;
    run(
        &client,
        "CREATE TABLE always (id bigint GENERATED ALWAYS AS IDENTITY (START 10 INCREMENT 5) \
         PRIMARY KEY, x int)",
    )
    .await;
    assert_eq!(
        rows(&client, "INSERT INTO t (name) VALUES ('a'), ('b') RETURNING id").await,
        [["1"], ["2"]]
    );
    assert_eq!(value(&client, "INSERT INTO t VALUES (DEFAULT, 'c') RETURNING id").await, "3");
    assert_eq!(value(&client, "SELECT currval('t_id_seq') + lastval()").await, "6");
    assert_eq!(
        rows(&client, "INSERT INTO always (x) SELECT g FROM generate_series(1, 3) g RETURNING id")
            .await,
        [["10"], ["15"], ["20"]]
    );
    assert_eq!(refused(&client, "INSERT INTO always VALUES (1, 1)").await.0, "428C9");
    run(&client, "INSERT INTO always OVERRIDING SYSTEM VALUE VALUES (1, 1)").await;
    assert_eq!(refused(&client, "UPDATE always SET id = 2").await.0, "428C9");
    assert_eq!(refused(&client, "INSERT INTO t VALUES (NULL, 'x')").await.0, "23502");
    // More rows than a block has numbers.
    run(&client, "INSERT INTO t (name) SELECT g::text FROM generate_series(1, 50000) g").await;
    assert_eq!(value(&client, "SELECT max(id) - count(*) FROM t").await, "0");

    // Many at once, and a crash: none is given twice.
    let mut writers = Vec::new();
    for _ in 0..8 {
        let client = server.connect().await;
        writers.push(tokio::spawn(async move {
            let mut given = Vec::new();
            for _ in 0..25 {
                given.push(
                    value(&client, "INSERT INTO t (name) VALUES ('w') RETURNING id")
                        .await
                        .parse::<i64>()
                        .expect("a number"),
                );
            }
            given
        }));
    }
    let mut given = Vec::new();
    for writer in writers {
        given.extend(writer.await.expect("a writer"));
    }
    assert_eq!(given.iter().collect::<BTreeSet<_>>().len(), 200);
    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let next: i64 = value(&client, "SELECT nextval('t_id_seq')").await.parse().expect("a number");
    let last = given.iter().max().expect("some");
    assert!(next > *last && next <= last + 33, "{next} after {last}");

    assert_eq!(refused(&client, "DROP SEQUENCE t_id_seq").await.0, "2BP01");
    run(&client, "TRUNCATE t RESTART IDENTITY").await;
    assert_eq!(value(&client, "INSERT INTO t (name) VALUES ('again') RETURNING id").await, "1");
    run(&client, "DROP TABLE t; DROP TABLE always").await;
    assert_eq!(value(&client, "SELECT count(*) FROM pg_class WHERE relkind = 'S'").await, "0");
}

#[tokio::test]
async fn nextval_numbers_rows_in_their_sort_order() {
    let dir = tempfile::tempdir().unwrap();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE SEQUENCE s; CREATE TABLE t (a int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)",
    )
    .await;
    assert_eq!(
        rows(&client, "SELECT nextval('s'), a FROM t ORDER BY -a").await,
        [["1", "3"], ["2", "2"], ["3", "1"]]
    );
    assert_eq!(
        rows(&client, "SELECT nextval('s'), a FROM t ORDER BY -a LIMIT 2").await,
        [["4", "3"], ["5", "2"]]
    );
}
