//! Operator state that exceeds memory is evicted and reloaded on demand. A restart does not preload
//! it.

use crate::harness::{TestServer, run, value};

/// The smallest limit: 24 MiB of it are for operators' state.
const FLAGS: [&str; 2] = ["--memory-limit", "64MiB"];
const ROWS: i64 = 400_000;

#[tokio::test]
#[cfg_attr(debug_assertions, ignore = "needs a release build")]
async fn more_groups_and_rows_than_memory() {
    let dir = tempfile::tempdir().expect("a folder");
    let server = TestServer::start_with(dir.path(), &FLAGS, &[]);
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id bigint PRIMARY KEY, g bigint, v bigint, s text)").await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW m AS SELECT g, count(*) AS c, sum(v) AS v, count(DISTINCT s) AS \
         d FROM t GROUP BY g",
    )
    .await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW n AS SELECT g, count(*) AS c, sum(v) AS v FROM t GROUP BY g",
    )
    .await;
    let part = ROWS / 8;
    let insert = |from: i64, v: &str| {
        format!(
            "INSERT INTO t SELECT x, (x * 7919) % {ROWS}, {v}, 'value ' || x FROM \
             generate_series({from}::bigint, {}::bigint) x",
            from + part - 1
        )
    };
    for from in (0..ROWS).step_by(part as usize) {
        run(&client, &insert(from, "x % 1000")).await;
    }
    let held = "SELECT sum(state_bytes) < 20 << 20 FROM eddy_catalog.operators WHERE operator \
                LIKE 'Materialize%'";
    assert_eq!(value(&client, held).await, "t");
    // Evicted rows and groups are retracted correctly.
    run(&client, &insert(0, "-1")).await;
    run(
        &client,
        &format!(
            "DELETE FROM t WHERE id >= {part} AND id < {}; UPDATE t SET v = 0 WHERE id % 100 = 7 \
             AND id < {part}",
            2 * part
        ),
    )
    .await;
    let zero = part / 100;
    let rest: i64 = (2 * part..ROWS).map(|x| x % 1000).sum();
    let expected = format!("{} {}", ROWS - part, rest - (part - zero));
    for view in ["m", "n"] {
        assert_eq!(
            value(&client, &format!("SELECT sum(c) || ' ' || sum(v) FROM {view}")).await,
            expected,
            "{view}"
        );
        assert_eq!(
            value(&client, &format!("SELECT count(*) FROM {view}")).await,
            (ROWS - part).to_string(),
            "{view}"
        );
    }

    server.kill_hard();
    let server = TestServer::start_with(dir.path(), &FLAGS, &[]);
    let client = server.connect().await;
    run(&client, &insert(part, "1")).await;
    for view in ["m", "n"] {
        let expected = format!("{ROWS} {}", rest + part - (part - zero));
        assert_eq!(
            value(&client, &format!("SELECT sum(c) || ' ' || sum(v) FROM {view}")).await,
            expected,
            "{view}"
        );
    }
}
