//! Nexmark through the whole engine, against checksums that another engine computed over the same
//! events.

use crate::harness::{TestServer, rows, run, shared, until};
use md5::{Digest, Md5};
use serde_json::Value;
use tokio_postgres::Client;

const EVENTS: u64 = 100_000;

const TABLES: [(&str, u64, &str); 3] = [
    (
        "person",
        2_000,
        "id BIGINT, name VARCHAR, email_address VARCHAR, credit_card VARCHAR, city VARCHAR, state \
         VARCHAR, date_time TIMESTAMP, extra VARCHAR",
    ),
    (
        "auction",
        6_000,
        "id BIGINT, item_name VARCHAR, description VARCHAR, initial_bid BIGINT, reserve BIGINT, \
         date_time TIMESTAMP, expires TIMESTAMP, seller BIGINT, category BIGINT, extra VARCHAR",
    ),
    (
        "bid",
        92_000,
        "auction BIGINT, bidder BIGINT, price BIGINT, channel VARCHAR, url VARCHAR, date_time \
         TIMESTAMP, extra VARCHAR",
    ),
];

const QUERIES: &[(&str, &str)] = &[
    ("q0", include_str!("../../benches/nexmark/q0.sql")),
    ("q1", include_str!("../../benches/nexmark/q1.sql")),
    ("q2", include_str!("../../benches/nexmark/q2.sql")),
    ("q3", include_str!("../../benches/nexmark/q3.sql")),
    ("q4", include_str!("../../benches/nexmark/q4.sql")),
    ("q5", include_str!("../../benches/nexmark/q5.sql")),
    ("q7", include_str!("../../benches/nexmark/q7.sql")),
    ("q8", include_str!("../../benches/nexmark/q8.sql")),
    ("q9", include_str!("../../benches/nexmark/q9.sql")),
    ("q13", include_str!("../../benches/nexmark/q13.sql")),
    ("q14", include_str!("../../benches/nexmark/q14.sql")),
    ("q15", include_str!("../../benches/nexmark/q15.sql")),
    ("q16", include_str!("../../benches/nexmark/q16.sql")),
    ("q17", include_str!("../../benches/nexmark/q17.sql")),
    ("q18", include_str!("../../benches/nexmark/q18.sql")),
    ("q19", include_str!("../../benches/nexmark/q19.sql")),
    ("q20", include_str!("../../benches/nexmark/q20.sql")),
    ("q21", include_str!("../../benches/nexmark/q21.sql")),
    ("q22", include_str!("../../benches/nexmark/q22.sql")),
];

/// Rows and the sum of the first 15 hex digits of each row's MD5, as the oracle computes it.
fn checksum(rows: &[Vec<String>]) -> (usize, String) {
    let mut sum: u128 = 0;
    for row in rows {
        let cells: Vec<&str> =
            row.iter().map(|c| if c == "NULL" { "" } else { c.as_str() }).collect();
        let digest = Md5::digest(cells.join("|").as_bytes());
        let hex: String = digest.iter().map(|b| format!("{b:02x}")).collect();
        sum += u128::from_str_radix(&hex[..15], 16).expect("hex digits");
    }
    (rows.len(), sum.to_string())
}

/// The oracle's columns as expressions: times as milliseconds since the Unix epoch.
fn expressions(columns: &str) -> String {
    let one = |c: &str| match c.strip_suffix(":ms") {
        Some(time) => format!("CAST(date_part('epoch', {time}) * 1000 AS BIGINT)"),
        None => c.to_owned(),
    };
    columns.split_whitespace().map(one).collect::<Vec<_>>().join(", ")
}

fn oracle() -> Value {
    let oracle = shared("bench/nexmark/nexmark-100000.json");
    serde_json::from_str(&std::fs::read_to_string(oracle).expect("readable")).expect("JSON")
}

/// `kind`: SOURCE or TABLE.
async fn create_inputs(client: &Client, kind: &str) {
    for (table, _, columns) in TABLES {
        let options = format!(
            "connector = 'nexmark', nexmark.table.type = '{table}', nexmark.event.num = '{EVENTS}'"
        );
        run(
            client,
            &format!(
                "CREATE {kind} {table} ({columns}) WITH ({options}) FORMAT PLAIN ENCODE NATIVE"
            ),
        )
        .await;
    }
    run(client, "CREATE TABLE side_input (key BIGINT, value VARCHAR)").await;
    run(client, "INSERT INTO side_input SELECT k, 'v' || k FROM generate_series(0, 9999) k").await;
}

/// Waits until a view holds what the oracle says.
async fn agrees(client: &Client, name: &str, oracle: &Value) {
    let wanted = &oracle["queries"][name];
    let select =
        format!("SELECT {} FROM {name}", expressions(wanted["columns"].as_str().expect("columns")));
    let deadline = std::time::Instant::now() + crate::harness::TIMEOUT;
    loop {
        let (count, sum) = checksum(&rows(client, &select).await);
        if count as u64 == wanted["rows"] && sum == wanted["sum"] {
            return;
        }
        assert!(
            std::time::Instant::now() < deadline,
            "{name}: {count} rows with checksum {sum}, the oracle says {wanted}"
        );
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build, needs ../shared"]
async fn views_have_the_oracles_checksums() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    all_queries(&server.connect().await).await;
    assert_eq!(server.stop(), Some(0));
}

/// Checks all queries, one after the other, on any server.
pub async fn all_queries(client: &Client) {
    let oracle = oracle();
    create_inputs(client, "SOURCE").await;
    // One counting view per table tells when all events have arrived.
    for (table, count, _) in TABLES {
        run(
            client,
            &format!("CREATE MATERIALIZED VIEW {table}_count AS SELECT count(*) AS n FROM {table}"),
        )
        .await;
        until(client, &format!("SELECT n FROM {table}_count"), |r| r == [[count.to_string()]])
            .await;
    }
    for (name, query) in QUERIES {
        run(client, &format!("CREATE MATERIALIZED VIEW {name} AS {query}")).await;
        agrees(client, name, &oracle).await;
        run(client, &format!("DROP MATERIALIZED VIEW {name}")).await;
    }
}

/// Sources with watermarks, whose end closes the last windows.
async fn create_timed_inputs(client: &Client, events: u64) {
    for (table, _, columns) in TABLES {
        let options = format!(
            "connector = 'nexmark', nexmark.table.type = '{table}', nexmark.event.num = \
             '{events}', nexmark.split.num = '3'"
        );
        let watermark = "WATERMARK FOR date_time AS date_time - INTERVAL '1 second'";
        run(
            client,
            &format!(
                "CREATE SOURCE {table} ({columns}, {watermark}) WITH ({options}) FORMAT PLAIN \
                 ENCODE NATIVE"
            ),
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build, needs ../shared"]
async fn closing_windows_have_the_oracles_checksums() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    create_timed_inputs(&client, EVENTS).await;
    for (name, query) in QUERIES.iter().filter(|(name, _)| ["q5", "q7", "q8"].contains(name)) {
        run(&client, &format!("CREATE MATERIALIZED VIEW {name} AS {query} EMIT ON WINDOW CLOSE"))
            .await;
        agrees(&client, name, &oracle()).await;
    }
    assert_eq!(server.stop(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn closing_sessions_equal_a_batch_query() {
    const SESSIONS: &str = "WITH marked AS (
          SELECT bidder, date_time, date_time - lag(date_time) OVER (PARTITION BY bidder ORDER BY date_time) < INTERVAL '10 seconds' AS goes_on FROM bids
        ), numbered AS (
          SELECT *, count(*) FILTER (WHERE goes_on IS NOT TRUE) OVER (PARTITION BY bidder ORDER BY date_time) AS session FROM marked
        )
        SELECT bidder, count(*), min(date_time), max(date_time) + INTERVAL '10 seconds' FROM numbered GROUP BY bidder, session";
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    create_timed_inputs(&client, 5 * EVENTS).await;
    run(&client, "CREATE MATERIALIZED VIEW bids AS SELECT bidder, date_time FROM bid").await;
    until(&client, "SELECT count(*) FROM bids", |r| r == [[(5 * TABLES[2].1).to_string()]]).await;
    let query = include_str!("../../benches/nexmark/q11.sql");
    for (name, query) in
        [("q11", query.to_owned()), ("short", query.replace("10 seconds", "0.2 seconds"))]
    {
        let batch = if name == "short" {
            SESSIONS.replace("10 seconds", "0.2 seconds")
        } else {
            SESSIONS.to_owned()
        };
        let expected = checksum(&rows(&client, &batch).await);
        run(&client, &format!("CREATE MATERIALIZED VIEW {name} AS {query} EMIT ON WINDOW CLOSE"))
            .await;
        until(&client, &format!("SELECT * FROM {name}"), |found| checksum(found) == expected).await;
    }
    assert_eq!(server.stop(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a release build, needs ../shared"]
async fn all_views_at_once_survive_a_crash() {
    let oracle = oracle();
    // Views that are there before the rows, and views that read them from tables.
    let all = [("4", true), ("1", false), ("1", true), ("4", false)];
    for (parallelism, views_first) in &all[..if crate::harness::nightly() { 4 } else { 1 }] {
        let dir = tempfile::tempdir().expect("a directory");
        let flags = ["--parallelism", parallelism];
        let server = TestServer::start_with(dir.path(), &flags, &[]);
        let client = server.connect().await;
        create_inputs(&client, "TABLE").await;
        if !views_first {
            until(&client, "SELECT count(*) FROM bid", |r| r == [[TABLES[2].1.to_string()]]).await;
        }
        for (name, query) in QUERIES {
            run(&client, &format!("CREATE MATERIALIZED VIEW {name} AS {query}")).await;
        }
        server.kill_hard();
        let server = TestServer::start_with(dir.path(), &flags, &[]);
        let client = server.connect().await;
        for (name, _) in QUERIES {
            agrees(&client, name, &oracle).await;
        }
        assert_eq!(server.stop(), Some(0));
    }
}
