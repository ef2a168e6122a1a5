//! Every type as value, key and state of every operator, with no row, a few and many, over a crash.

use crate::harness::{TestServer, rows, run, value};
use std::collections::BTreeMap;

/// Type, whether it has an order, and an expression of `i` for its values.
const TYPES: [(&str, bool, &str); 18] = [
    ("boolean", false, "i % 2 = 0"),
    ("smallint", true, "i"),
    ("int", true, "i * 1000"),
    ("bigint", true, "i * 3000000000"),
    ("real", true, "i / 4.0"),
    ("double precision", true, "i / 8.0"),
    ("numeric", true, "i * 1.25"),
    ("numeric(10,2)", true, "i * 1.25"),
    ("numeric(38,0)", true, "i"),
    ("text", true, "'t' || i"),
    ("bytea", false, "('b' || i)::bytea"),
    ("date", true, "date '2024-02-28' + i::int"),
    ("time", true, "time '10:00' + i * interval '1 second'"),
    ("timestamp", true, "timestamp '2024-02-28 10:00' + i * interval '1 hour'"),
    ("timestamptz", true, "timestamptz '2024-02-28 10:00+02' + i * interval '1 hour'"),
    ("interval", true, "i * interval '7 hours'"),
    ("int[]", false, "ARRAY[i::int, NULL]"),
    ("text[]", false, "ARRAY['a' || i]"),
];

/// Arrays are values only.
fn is_key(of: &str) -> bool {
    !of.ends_with("[]")
}

/// Creates the tables and views of a type; gives the names of the views with their queries.
fn relations(number: usize, of: &str, ordered: bool) -> (Vec<String>, Vec<(String, String)>) {
    let n = number;
    if !is_key(of) {
        let view = (format!("passed{n}"), format!("SELECT id, v FROM valued{n} WHERE id >= 0"));
        return (
            vec![
                format!("CREATE TABLE valued{n} (id INT PRIMARY KEY, v {of})"),
                format!("CREATE MATERIALIZED VIEW {} AS {}", view.0, view.1),
            ],
            vec![view],
        );
    }
    let extremes = if ordered { ", min(v) AS lo, max(v) AS hi" } else { "" };
    let views = vec![
        (
            format!("groups{n}"),
            format!(
                "SELECT v, count(*) AS n, count(DISTINCT v) AS d{extremes} FROM plain{n} GROUP BY \
                 v"
            ),
        ),
        (
            format!("whole{n}"),
            format!("SELECT count(v) AS n, count(DISTINCT v) AS d{extremes} FROM plain{n}"),
        ),
        (
            format!("joined{n}"),
            format!("SELECT a.id, a.v, b.n FROM valued{n} a LEFT JOIN keyed{n} b ON a.v = b.v"),
        ),
        (format!("distinct{n}"), format!("SELECT DISTINCT v FROM valued{n}")),
    ];
    let mut all = vec![
        format!("CREATE TABLE valued{n} (id INT PRIMARY KEY, v {of})"),
        format!("CREATE TABLE keyed{n} (v {of} PRIMARY KEY, n INT)"),
        format!("CREATE TABLE plain{n} (v {of})"),
    ];
    all.extend(
        views.iter().map(|(name, query)| format!("CREATE MATERIALIZED VIEW {name} AS {query}")),
    );
    (all, views)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_type_survives_everywhere() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = TestServer::start(dir.path());
    let mut client = server.connect().await;
    let mut views = Vec::new();
    for (number, (of, ordered, _)) in TYPES.iter().enumerate() {
        let (create, more) = relations(number, of, *ordered);
        run(&client, &create.join("; ")).await;
        views.extend(more);
    }
    let mut first = 0;
    for rows_more in [0, 1, 2, 100] {
        for (number, (of, _, value)) in TYPES.iter().enumerate().filter(|_| rows_more > 0) {
            let series =
                format!("FROM generate_series({first}, {}) AS s(i)", first + rows_more - 1);
            let null = first + 100_000;
            run(
                &client,
                &format!(
                    "INSERT INTO valued{number} SELECT i::int, {value} {series}; INSERT INTO \
                     valued{number} VALUES ({null}, NULL)"
                ),
            )
            .await;
            if is_key(of) {
                let twice = format!("INSERT INTO plain{number} SELECT {value} {series}");
                run(
                    &client,
                    &format!(
                        "INSERT INTO keyed{number} SELECT {value}, i::int {series}; {twice}; \
                         {twice}"
                    ),
                )
                .await;
            }
        }
        first += rows_more;
        let mut before = BTreeMap::new();
        for (name, query) in &views {
            let mut view = rows(&client, &format!("SELECT * FROM {name}")).await;
            let mut batch = rows(&client, query).await;
            view.sort();
            batch.sort();
            assert_eq!(view, batch, "{name}: {query}");
            before.insert(name.clone(), view);
        }
        server.kill_hard();
        server = TestServer::start(dir.path());
        client = server.connect().await;
        // A job that panics while loading its state is retried, which could hide the panic.
        assert_eq!(
            value(&client, "SELECT count(*) FROM eddy_catalog.jobs WHERE reason IS NOT NULL").await,
            "0"
        );
        for (name, view) in &before {
            let mut after = rows(&client, &format!("SELECT * FROM {name}")).await;
            after.sort();
            assert_eq!(&after, view, "{name} after a crash");
        }
    }
    assert_eq!(server.stop(), Some(0));
}
