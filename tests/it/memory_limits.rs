//! Statements that expand their input stream within `--memory-limit`, or fail with 53200. The tests
//! check the server's peak resident size.

use crate::harness::cluster::{TestCluster, connect};
use crate::harness::{TestServer, error_text, refused, rows, run, run_with_retries, until, value};
use futures::TryStreamExt;
use tokio_postgres::Client;

const LIMIT_MIB: u64 = 512;

const TABLE: &str = "CREATE TABLE t (id INT PRIMARY KEY, n INT); INSERT INTO t SELECT g, 200000 \
                     FROM generate_series(1, 4000) g";

fn assert_peak_within_limit(pid: u32, after: &str) {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("the server runs");
    let peak = status.lines().find_map(|line| {
        line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse::<u64>().ok()
    });
    let peak_mib = peak.expect("a peak") / 1024;
    assert!(peak_mib <= LIMIT_MIB, "{peak_mib} MiB after {after}");
}

/// A server with a table `t` of 4,000 rows in which `n` is 200,000.
struct LimitedServer {
    server: TestServer,
    client: Client,
    _dir: tempfile::TempDir,
}

impl LimitedServer {
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let server = TestServer::start_with(
            dir.path(),
            &["--memory-limit", &format!("{LIMIT_MIB}MiB"), "--parallelism", "2"],
            &[],
        );
        let client = server.connect().await;
        run(&client, TABLE).await;
        LimitedServer { server, client, _dir: dir }
    }

    fn assert_within_limit(&self, after: &str) {
        assert_peak_within_limit(self.server.pid(), after);
    }

    async fn gives(&self, sql: &str, expected: &str) {
        assert_eq!(value(&self.client, sql).await, expected, "{sql}");
        self.assert_within_limit(sql);
    }

    async fn refuses(&self, sql: &str) {
        let (code, message) = refused(&self.client, sql).await;
        assert_eq!(code, "53200", "{sql}: {message}");
        self.assert_within_limit(sql);
    }
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn views_stream_what_they_do_not_keep() {
    let limited = LimitedServer::start().await;
    for (query, expected) in [
        (
            "SELECT count(*) FROM t, generate_series(1::bigint, n) g WHERE id <= 400 AND g > id",
            "79919800",
        ),
        ("SELECT sum(octet_length(repeat('x', n))) FROM t", "800000000"),
        (
            "SELECT sum(octet_length(substr(x, id))) FROM t JOIN (SELECT n, repeat('x', n) AS x \
             FROM t WHERE id = 1) s USING (n)",
            "792002000",
        ),
        ("SELECT count(*) FROM t WHERE lpad('y', n, 'x') LIKE '%y'", "4000"),
        (
            "SELECT sum(octet_length(substr(x, g))) FROM (SELECT repeat('x', n) AS x FROM t WHERE \
             id = 1) s, generate_series(1, 4000) g",
            "792002000",
        ),
    ] {
        limited
            .gives(
                &format!("CREATE MATERIALIZED VIEW v (answer) AS {query}; SELECT * FROM v"),
                expected,
            )
            .await;
        run(&limited.client, "DROP MATERIALIZED VIEW v").await;
    }
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn a_view_that_cannot_hold_its_rows_fails_alone() {
    for query in [
        "SELECT id, generate_series(1, n) FROM t",
        "SELECT id, repeat('x', n * 10) FROM t",
        "SELECT id, repeat('x', n * 5000) FROM t",
    ] {
        LimitedServer::start()
            .await
            .refuses(&format!("CREATE MATERIALIZED VIEW v AS {query}"))
            .await;
    }
    let limited = LimitedServer::start().await;
    // A view that exists is quarantined, and its table takes writes.
    run(
        &limited.client,
        "CREATE TABLE u (id INT PRIMARY KEY, n INT); CREATE MATERIALIZED VIEW v AS SELECT id, \
         repeat('x', n * 10) FROM u",
    )
    .await;
    run(&limited.client, "INSERT INTO u SELECT * FROM t").await;
    let reason = "SELECT reason FROM eddy_catalog.jobs WHERE name = 'v'";
    until(&limited.client, reason, |found| found[0][0].contains("out of memory")).await;
    limited.gives("INSERT INTO u VALUES (0, 1); SELECT count(*) FROM u", "4001").await;
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn windows_that_repeat_large_values_are_refused() {
    for call in [
        "string_agg(repeat('x', 200), ',') OVER (ORDER BY id)",
        "array_agg(repeat('x', 200)) OVER ()",
        "array_agg(repeat('x', 200)) OVER (ORDER BY id ROWS 3000 PRECEDING)",
    ] {
        let limited = LimitedServer::start().await;
        limited.refuses(&format!("SELECT count(s) FROM (SELECT {call} AS s FROM t) x")).await;
        limited.refuses(&format!("CREATE MATERIALIZED VIEW v AS SELECT {call} FROM t")).await;
    }
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn a_view_spills_the_copies_of_a_wide_row() {
    let limited = LimitedServer::start().await;
    run(
        &limited.client,
        "CREATE TABLE b (n INT PRIMARY KEY, s TEXT); INSERT INTO b VALUES (200000, \
         repeat('x', 200000))",
    )
    .await;
    for query in [
        "SELECT id, repeat('x', n) AS s FROM t",
        "SELECT id, s FROM t JOIN b USING (n)",
        "SELECT id, s FROM t CROSS JOIN b",
    ] {
        let total = "SELECT sum(octet_length(s)) FROM v";
        limited
            .gives(&format!("CREATE MATERIALIZED VIEW v AS {query}; {total}"), "800000000")
            .await;
        run(&limited.client, "DROP MATERIALIZED VIEW v").await;
    }
    // These do not spill.
    for join in
        ["ASOF JOIN b ON t.n >= b.n", "JOIN b FOR SYSTEM_TIME AS OF PROCTIME() ON t.n = b.n"]
    {
        let view = format!("CREATE MATERIALIZED VIEW v AS SELECT id, s FROM t {join}");
        assert_eq!(refused(&limited.client, &view).await.0, "53200", "{join}");
    }
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn ordinary_expansions_are_not_refused() {
    let limited = LimitedServer::start().await;
    let client = &limited.client;
    run(
        client,
        "CREATE TABLE e (id INT PRIMARY KEY, n INT); CREATE MATERIALIZED VIEW g AS SELECT id, x \
         FROM e, generate_series(1, n) x",
    )
    .await;
    run(client, "INSERT INTO e SELECT g, 1000 FROM generate_series(1, 3000) g").await;
    assert_eq!(value(client, "SELECT count(*) FROM g").await, "3000000");
    run(
        client,
        "DROP TABLE e CASCADE; CREATE TABLE facts AS SELECT g AS id, 1 AS k FROM \
         generate_series(1, 80000) g",
    )
    .await;
    run(
        client,
        "CREATE TABLE dim (k INT PRIMARY KEY, s TEXT); INSERT INTO dim VALUES (1, repeat('a', \
         1000))",
    )
    .await;
    run(client, "CREATE MATERIALIZED VIEW j AS SELECT id, s FROM facts JOIN dim USING (k)").await;
    run(client, "UPDATE dim SET s = repeat('c', 2000)").await;
    assert_eq!(value(client, "SELECT count(*) FROM j WHERE s LIKE 'c%'").await, "80000");
}

/// Chunks are split at other rows when they are retracted.
#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn split_chunks_keep_their_rows_and_errors() {
    let limited = LimitedServer::start().await;
    let query = "SELECT id % 3 AS k, count(x), sum(octet_length(x)) FROM (SELECT id, repeat('x', \
                 n / (id % 100)) AS x FROM t) s GROUP BY ROLLUP (1)";
    run(&limited.client, &format!("CREATE MATERIALIZED VIEW v AS {query}")).await;
    limited.gives("SELECT count FROM v WHERE k IS NULL", "3960").await;
    run(&limited.client, "DELETE FROM t WHERE id % 100 = 0 OR id % 7 = 0").await;
    assert_eq!(
        rows(&limited.client, "SELECT * FROM v ORDER BY k").await,
        rows(&limited.client, &format!("{query} ORDER BY k")).await
    );
    // Beyond the fixed limit of an array, a series is an error of its row.
    limited
        .gives(
            "CREATE MATERIALIZED VIEW w AS SELECT generate_series(1, n * 9000::bigint) FROM t \
             WHERE id = 1; SELECT count(*) FROM w",
            "0",
        )
        .await;
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn queries_stream_large_values() {
    let limited = LimitedServer::start().await;
    let wide = "(SELECT id, repeat('x', n) || id AS x FROM t) s";
    for (sql, expected) in [
        (
            "SELECT count(*) FROM t, generate_series(1::bigint, n) WHERE id <= 400".to_owned(),
            "80000000",
        ),
        (
            "SELECT max(g) FROM (SELECT generate_series(1, n * 1000000::bigint) g FROM t WHERE id \
             = 1 LIMIT 3) s"
                .into(),
            "3",
        ),
        ("SELECT sum(octet_length(repeat('x', n))) FROM t".into(), "800000000"),
        ("SELECT count(*) FROM t WHERE rpad('y', n, 'x') LIKE 'y%'".into(), "4000"),
        (
            "SELECT sum(cardinality(array_fill(repeat('x', 20000), ARRAY[n / 20000]))) FROM t"
                .into(),
            "40000",
        ),
        (
            "SELECT sum(octet_length(CASE WHEN id > 0 THEN repeat('x', 200000) END)) FROM t".into(),
            "800000000",
        ),
        (
            "SELECT sum(octet_length(substr(x, id))) FROM t, (SELECT repeat('x', n) AS x FROM t \
             WHERE id = 1) s"
                .into(),
            "792002000",
        ),
        (
            "SELECT sum(octet_length(substr(x, id))) FROM t JOIN (SELECT n, repeat('x', n) AS x \
             FROM t WHERE id = 1) s USING (n)"
                .into(),
            "792002000",
        ),
        (
            format!("SELECT right(x, 4) FROM (SELECT * FROM {wide} ORDER BY id DESC LIMIT 1) s"),
            "4000",
        ),
    ] {
        limited.gives(&sql, expected).await;
    }
    for sql in [
        "SELECT repeat('x', 1000000000)".to_owned(),
        "SELECT lpad('x', 200000000)".into(),
        "SELECT replace(repeat('x', n), 'x', repeat('y', 5000)) FROM t WHERE id = 1".into(),
        "SELECT array_fill(repeat('x', n), ARRAY[n]) FROM t".into(),
        format!("SELECT max(x) OVER () FROM {wide}"),
    ] {
        limited.refuses(&sql).await;
    }
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn large_values_are_written_in_parts() {
    let limited = LimitedServer::start().await;
    run(&limited.client, "CREATE TABLE u (id INT, x TEXT)").await;
    run(&limited.client, "INSERT INTO u SELECT id, repeat('x', n) FROM t").await;
    limited.gives("SELECT count(*) FROM u", "4000").await;
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn large_results_stream() {
    let limited = LimitedServer::start().await;
    for (sql, count) in [
        ("SELECT array_fill(1, ARRAY[16000])::vector FROM generate_series(1, 10000)", 10_000),
        ("SELECT repeat('x', id * 80) FROM t", 4_000),
    ] {
        let result = limited
            .client
            .query_raw(sql, [0i32; 0])
            .await
            .unwrap_or_else(|error| panic!("{sql}: {}", error_text(&error)));
        assert_eq!(
            result.try_fold(0, |seen, _| async move { Ok(seen + 1) }).await.expect(sql),
            count
        );
        limited.assert_within_limit(sql);
    }
}

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn notifications_of_a_transaction_are_counted() {
    let limited = LimitedServer::start().await;
    limited
        .refuses(
            "BEGIN; SELECT count(pg_notify('c', repeat('x', 4000) || g)) FROM generate_series(1, \
             1000000) g",
        )
        .await;
    // The rollback returns their memory, and equal ones count once.
    run(&limited.client, "ROLLBACK; BEGIN").await;
    limited
        .gives(
            "SELECT count(pg_notify('c', repeat('x', 4000) || g % 1000)) FROM generate_series(1, \
             50000) g",
            "50000",
        )
        .await;
    run(&limited.client, "COMMIT").await;
}

/// The nodes of a test cluster have the same limit.
#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn compute_nodes_stay_within_the_limit() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(dir.path(), 1);
    let _metas = cluster.start_metas();
    let nodes = [cluster.start("first", "compute,frontend"), cluster.start("second", "compute")];
    let client = connect(&nodes[0]).await;
    for statement in TABLE.split(';') {
        run_with_retries(&client, statement).await;
    }
    until(&client, "SELECT count(DISTINCT node) FROM eddy_catalog.shards", |found| {
        found == [["2"]]
    })
    .await;
    run_with_retries(
        &client,
        "CREATE MATERIALIZED VIEW total AS SELECT sum(octet_length(repeat('x', n))) FROM t",
    )
    .await;
    until(&client, "SELECT * FROM total", |found| found == [["800000000"]]).await;
    run(&client, "CREATE MATERIALIZED VIEW spilled AS SELECT id, repeat('x', n) s FROM t").await;
    assert_eq!(value(&client, "SELECT sum(octet_length(s)) FROM spilled").await, "800000000");
    let kept = "CREATE MATERIALIZED VIEW kept AS SELECT id, repeat('x', n * 5000) FROM t";
    let (code, message) = refused(&client, kept).await;
    assert_eq!(code, "53200", "{message}");
    nodes.iter().for_each(|node| assert_peak_within_limit(node.child.id(), kept));
}
