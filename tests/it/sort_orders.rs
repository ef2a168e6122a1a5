//! The order of rows, where an optimizer could take a sort key for constant or sorted.
//!
//! Random report queries are compared with PostgreSQL, in order. A quick run compares the first of
//! them with the digests of PostgreSQL's answers in `sort_orders/digests.txt`; `BLESS=1` with a
//! PostgreSQL at hand (`harness/postgres.rs`) writes that file. A nightly run compares 20,000.
//! `EDDYLINE_SEED=n` or `n..m` chooses others.

mod generator;

use crate::harness::postgres::PostgresServer;
use crate::harness::{TestServer, error_text, rows, run, sized};
use md5::{Digest, Md5};
use std::ops::Range;
use tokio_postgres::{Client, SimpleQueryMessage};

/// The seeds whose answers are in `digests.txt`.
const RECORDED_QUERIES: u64 = 1_000;

/// Rows in order, as `1,NULL 2,3`, or the error.
async fn answer(client: &Client, sql: &str) -> String {
    let text = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => Some(
            (0..row.len()).map(|at| row.get(at).unwrap_or("NULL")).collect::<Vec<_>>().join(","),
        ),
        _ => None,
    };
    client.simple_query(sql).await.map_or_else(
        |error| error_text(&error),
        |all| all.iter().filter_map(text).collect::<Vec<_>>().join(" "),
    )
}

fn digest(answer: &str) -> String {
    Md5::digest(answer)[..4].iter().map(|byte| format!("{byte:02x}")).collect()
}

fn seeds() -> Range<u64> {
    let Ok(wanted) = std::env::var("EDDYLINE_SEED") else {
        return 0..sized(100, RECORDED_QUERIES, 20_000);
    };
    let number = |text: &str| text.parse::<u64>().expect("EDDYLINE_SEED is a number or two (3..7)");
    wanted.split_once("..").map_or_else(
        || number(&wanted)..number(&wanted) + 1,
        |(first, end)| number(first)..number(end),
    )
}

async fn started(parallelism: &str, setup: &str) -> (TestServer, Client, tempfile::TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start_with(dir.path(), &["--parallelism", parallelism], &[]);
    let client = server.connect().await;
    run(&client, setup).await;
    (server, client, dir)
}

#[tokio::test]
async fn random_reports_equal_those_of_postgres_in_order() {
    let tables = generator::tables();
    // Plans differ with the number of partitions.
    let servers =
        [started("1", &tables).await, started("2", &tables).await, started("5", &tables).await];
    let postgres = PostgresServer::start_if_requested().await;
    let mut reference = None;
    if let Some(postgres) = &postgres {
        let client = postgres.connect("sort_orders").await;
        run(&client, &format!("{tables}; ANALYZE; SET jit = off")).await;
        reference = Some(client);
    }
    let path = "tests/it/sort_orders/digests.txt";
    if let (Some(reference), Some(_)) = (&reference, std::env::var_os("BLESS")) {
        let mut text = String::new();
        for seed in 0..RECORDED_QUERIES {
            text += &digest(&answer(reference, &generator::query(seed)).await);
            text.push(if seed % 10 == 9 { '\n' } else { ' ' });
        }
        std::fs::write(path, text).expect("the digests are written");
    }
    let recorded = std::fs::read_to_string(path).expect("the digests");
    let recorded: Vec<&str> = recorded.split_whitespace().collect();
    let mut failures = Vec::new();
    for seed in seeds() {
        let sql = generator::query(seed);
        let ours = answer(&servers[seed as usize % servers.len()].1, &sql).await;
        let known = recorded.get(seed as usize);
        let (is_right, theirs) = match &reference {
            Some(reference) => {
                let theirs = answer(reference, &sql).await;
                assert!(
                    !theirs.starts_with('['),
                    "seed {seed}: PostgreSQL refuses {sql}\n{theirs}"
                );
                assert!(
                    known.is_none_or(|known| *known == digest(&theirs)),
                    "seed {seed}: {path} is old; write it with BLESS=1"
                );
                (ours == theirs, theirs)
            }
            None => (
                *known.expect("this seed needs a PostgreSQL") == digest(&ours),
                "another digest".to_owned(),
            ),
        };
        if !is_right {
            failures.push(format!(
                "seed {seed}: {sql}\n  we:         {ours:.300}\n  PostgreSQL: {theirs:.300}"
            ));
        }
    }
    println!("{} queries, {} differ", seeds().count(), failures.len());
    assert!(failures.is_empty(), "{}", failures[..failures.len().min(20)].join("\n"));
}

const REPORT_TABLES: &str = "
    CREATE TABLE posts (id INT PRIMARY KEY); INSERT INTO posts SELECT generate_series(1, 6);
    CREATE TABLE likes (post INT, who INT); INSERT INTO likes VALUES (3, 7), (5, 7), (1, 8);
    CREATE TABLE sales (y INT, m INT, n INT); INSERT INTO sales VALUES (2024, 1, 1), (2024, 2, 2), (2024, 3, 3), (2023, 1, 4), (2023, 2, 5);
    CREATE TABLE days (day INT, k INT); INSERT INTO days VALUES (1, 1), (1, 1);
    CREATE TABLE rates (k INT, rate INT); INSERT INTO rates VALUES (1, 50), (1, 70);
    CREATE TABLE l (ts INT); INSERT INTO l VALUES (1), (5), (9);
    CREATE TABLE r (ts INT, v INT); INSERT INTO r VALUES (2, 20), (5, 50), (8, 80)";

const LIKED: &str = "posts LEFT JOIN likes ON post = id AND who = 7";

#[tokio::test]
async fn no_sort_key_is_dropped() {
    let sorted_sides = "(SELECT * FROM days ORDER BY day LIMIT 9) d JOIN (SELECT * FROM rates \
                        ORDER BY rate LIMIT 9) r USING (k)";
    let cases = [
        (format!("SELECT id FROM {LIKED} ORDER BY who IS NULL, id LIMIT 2"), "3 5"),
        (format!("SELECT id FROM {LIKED} ORDER BY who, id"), "3 5 1 2 4 6"),
        (
            format!("SELECT id, row_number() OVER (ORDER BY who, id) FROM {LIKED} ORDER BY id"),
            "1,3 2,4 3,1 4,5 5,2 6,6",
        ),
        (
            format!("SELECT id, count(*) OVER (PARTITION BY who) FROM {LIKED} ORDER BY id"),
            "1,4 2,4 3,2 4,4 5,2 6,4",
        ),
        (format!("SELECT DISTINCT ON (who) who, id FROM {LIKED} ORDER BY who, id"), "7,3 NULL,1"),
        (format!("SELECT array_agg(id ORDER BY who, id) FROM {LIKED}"), "{3,5,1,2,4,6}"),
        (format!("SELECT who, count(*) FROM {LIKED} GROUP BY who ORDER BY who DESC"), "NULL,4 7,2"),
        (
            format!(
                "PREPARE p (int) AS SELECT id FROM {} ORDER BY who IS NULL, id LIMIT 2; EXECUTE p \
                 (7)",
                LIKED.replace('7', "$1")
            ),
            "3 5",
        ),
        (
            "SELECT y FROM sales WHERE y = 2024 GROUP BY CUBE (y, m) ORDER BY y".into(),
            "2024 2024 2024 2024 NULL NULL NULL NULL",
        ),
        (
            "SELECT y, m, array_agg(n ORDER BY y, m) FROM sales GROUP BY GROUPING SETS ((m), (y, \
             m)) HAVING y IS NULL ORDER BY m"
                .into(),
            "NULL,1,{4,1} NULL,2,{5,2} NULL,3,{3}",
        ),
        (format!("SELECT rate FROM {sorted_sides} ORDER BY day, rate"), "50 50 70 70"),
        (
            "SELECT y, m FROM sales WHERE y = 2024 UNION ALL SELECT y, m FROM sales WHERE y = \
             2023 ORDER BY y, m LIMIT 3"
                .into(),
            "2023,1 2023,2 2024,1",
        ),
        (
            "SELECT l.ts, v FROM l ASOF JOIN (SELECT * FROM r) r ON l.ts >= r.ts ORDER BY 1".into(),
            "5,50 9,80",
        ),
        (
            "SELECT l.ts, v FROM (SELECT * FROM l) l ASOF LEFT JOIN (SELECT * FROM r WHERE v = \
             50) r ON l.ts >= r.ts ORDER BY v, 1"
                .into(),
            "5,50 9,50 1,NULL",
        ),
        (
            "CREATE SEQUENCE s; SELECT g FROM generate_series(1, 3) g ORDER BY nextval('s') DESC"
                .into(),
            "3 2 1",
        ),
        ("SELECT g FROM generate_series(3::bigint, 1, -1) g ORDER BY g".into(), "1 2 3"),
    ];
    for parallelism in ["1", "3"] {
        let (_server, client, _dir) = started(parallelism, REPORT_TABLES).await;
        for (sql, expected) in &cases {
            assert_eq!(answer(&client, sql).await, *expected, "{sql}");
        }
    }
}

#[tokio::test]
async fn a_proven_order_is_not_sorted_again() {
    let (_server, client, _dir) = started("2", REPORT_TABLES).await;
    run(&client, "SET statement_timeout = '60s'").await;
    // A sort of this series would not end.
    let endless =
        "SELECT g FROM generate_series(1, 1000000000000000) g WHERE g % 2 = 0 ORDER BY g LIMIT 3";
    assert_eq!(answer(&client, endless).await, "2 4 6");
    for (sql, sorts) in [
        ("SELECT n, rank() OVER (ORDER BY n) FROM sales ORDER BY n", 1),
        ("SELECT y, rank() OVER (PARTITION BY y ORDER BY m) FROM sales ORDER BY y, m", 1),
        ("SELECT n FROM (SELECT * FROM sales ORDER BY n, m LIMIT 3) s WHERE y > 0 ORDER BY n", 1),
        ("SELECT n FROM (SELECT * FROM sales ORDER BY n LIMIT 3) s ORDER BY n DESC", 2),
    ] {
        let plan = rows(&client, &format!("EXPLAIN ANALYZE {sql}")).await.concat();
        assert_eq!(
            plan.iter().filter(|line| line.contains("SortExec")).count(),
            sorts,
            "{sql}\n{plan:#?}"
        );
    }
    let plan =
        rows(&client, "EXPLAIN ANALYZE SELECT * FROM sales ORDER BY n LIMIT 2").await.concat();
    assert!(plan.iter().any(|line| line.contains("TopK")), "{plan:#?}");
}

#[tokio::test]
async fn rows_that_are_dropped_are_not_computed() {
    let (_server, client, _dir) = started(
        "2",
        "CREATE TABLE t (k TEXT, a TEXT, b TEXT); INSERT INTO t VALUES ('num', '1', '2'), ('x', \
         'a', 'b')",
    )
    .await;
    for from in [
        "t WHERE k LIKE 'nu%'",
        "t WHERE k LIKE 'nu%' ORDER BY k LIMIT 1",
        "(SELECT * FROM t ORDER BY k LIMIT 1) s",
    ] {
        assert_eq!(
            answer(&client, &format!("SELECT k, a::int + b::int FROM {from}")).await,
            "num,3",
            "{from}"
        );
    }
}
