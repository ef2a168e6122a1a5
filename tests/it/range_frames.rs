//! Views with bounded RANGE frames recompute only the rows near a change. Their partitions here are
//! much longer than their frames.

use crate::harness::{TestServer, rows, run, sized};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const CALLS: &[&str] = &[
    "sum(v) OVER (PARTITION BY g ORDER BY k RANGE 10 PRECEDING)",
    "sum(v) OVER (PARTITION BY g ORDER BY k DESC RANGE BETWEEN 3 PRECEDING AND 20 FOLLOWING)",
    "count(*) OVER (PARTITION BY g ORDER BY k NULLS FIRST RANGE BETWEEN 30 PRECEDING AND 10 \
     PRECEDING)",
    "max(v) OVER (ORDER BY k RANGE BETWEEN 5 FOLLOWING AND 9 FOLLOWING)",
    "sum(v) OVER (PARTITION BY g ORDER BY k RANGE BETWEEN CURRENT ROW AND CURRENT ROW)",
    "sum(v) OVER (PARTITION BY g ORDER BY k RANGE BETWEEN 4 PRECEDING AND 4 FOLLOWING EXCLUDE \
     GROUP)",
    "first_value(k) OVER (PARTITION BY g ORDER BY k RANGE 15 PRECEDING)",
    "sum(v) OVER (PARTITION BY g ORDER BY k / 4.0 RANGE BETWEEN 2.5 PRECEDING AND 0.25 FOLLOWING)",
    "sum(v) OVER (PARTITION BY g ORDER BY k::float8 / 8 RANGE 1.5 PRECEDING)",
    "sum(v) OVER (PARTITION BY g ORDER BY date '2024-01-01' + k RANGE INTERVAL '1 month' \
     PRECEDING)",
    "min(v) OVER (PARTITION BY g ORDER BY timestamp '2024-01-01' + k * INTERVAL '7 hours' RANGE \
     INTERVAL '2 days' PRECEDING)",
    "sum(v) OVER (PARTITION BY g ORDER BY k RANGE 10 PRECEDING) + sum(v) OVER (PARTITION BY g \
     ORDER BY k) + rank() OVER (PARTITION BY g ORDER BY k)",
    "sum(v) OVER (PARTITION BY g ORDER BY k RANGE 6 PRECEDING) + count(*) OVER (PARTITION BY g \
     ORDER BY k ROWS 9 PRECEDING) * 0",
];

#[tokio::test]
async fn views_with_range_frames_equal_their_queries() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(&client, "CREATE TABLE t (id int PRIMARY KEY, g int, k int, v int)").await;
    run(
        &client,
        "INSERT INTO t SELECT n, n % 2, nullif(n * 31 % 401, 17), n % 13 FROM generate_series(1, \
         900) n",
    )
    .await;
    for (number, call) in CALLS.iter().enumerate() {
        run(
            &client,
            &format!("CREATE MATERIALIZED VIEW v{number} AS SELECT id, {call} AS w FROM t"),
        )
        .await;
    }
    let mut random = SmallRng::seed_from_u64(1);
    for _ in 0..sized(10, 60, 1000) {
        let (id, k, count) = (
            random.random_range(1..1000),
            random.random_range(-30..430),
            random.random_range(0..3),
        );
        let change = match random.random_range(0..5) {
            0 => format!("DELETE FROM t WHERE id BETWEEN {id} AND {id} + {count}"),
            1 => format!(
                "INSERT INTO t SELECT {id} + n, n % 2, {k} + n * 5, 100 FROM generate_series(0, \
                 {count}) n"
            ),
            2 => format!("UPDATE t SET k = {k} WHERE id = {id}"),
            3 => format!("UPDATE t SET k = NULL WHERE id = {id}"),
            _ => format!("UPDATE t SET v = v + 50 WHERE id BETWEEN {id} AND {id} + {count}"),
        };
        run(&client, &change).await;
        for (number, call) in CALLS.iter().enumerate() {
            let stored = rows(&client, &format!("SELECT * FROM v{number} ORDER BY id")).await;
            let computed = rows(&client, &format!("SELECT id, {call} FROM t ORDER BY id")).await;
            let first = stored.iter().zip(&computed).find(|(stored, computed)| stored != computed);
            assert!(stored == computed, "{call} after {change}: {first:?}");
        }
    }
}
