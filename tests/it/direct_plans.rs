//! Direct plans give the query engine's answers, and PostgreSQL's where one is at hand: with
//! literals and parameters, under changes and after restarts.

use crate::harness::postgres::PostgresServer;
use crate::harness::{TestServer, refused, rows, run, sized};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio_postgres::Client;

const TABLES: &str = "
    CREATE TABLE dense (id int PRIMARY KEY, g int, v int, s text);
    CREATE TABLE sparse (id bigint PRIMARY KEY, v int);
    CREATE TABLE words (w text PRIMARY KEY, n smallint);
    CREATE TABLE pairs (a int, b int, v int, PRIMARY KEY (a, b));
    CREATE TABLE groups (g smallint PRIMARY KEY, name text);
    INSERT INTO dense SELECT n, nullif(n % 40, 7), nullif(n * 37 % 1000, 0), 's' || n FROM generate_series(-200, 3000) n WHERE n NOT BETWEEN 900 AND 1800;
    INSERT INTO sparse SELECT n::bigint * n * n, n FROM generate_series(-500, 1500) n;
    INSERT INTO words SELECT 'w' || n, n FROM generate_series(0, 2000) n;
    INSERT INTO pairs SELECT n % 50, n, n * 7 % 100 FROM generate_series(0, 2500) n;
    INSERT INTO groups SELECT n, 'g' || n FROM generate_series(0, 30) n;
    CREATE INDEX ON dense (v);
    CREATE INDEX ON dense (g, s DESC);
    CREATE MATERIALIZED VIEW sums AS SELECT v, count(*) AS n FROM dense GROUP BY v";

/// `$1` is any key, `$2` a small number and `$3` a second key. A query without ORDER BY is compared
/// as a set.
const QUERIES: &[&str] = &[
    "SELECT * FROM dense WHERE id IN ($1, $2, $3, $1, NULL)",
    "SELECT s, v + 1 FROM dense WHERE id = ANY (ARRAY[$1, $2, NULL, $3]) AND v > 300",
    "SELECT id FROM dense WHERE id IN ($1, $2, $3) ORDER BY v DESC, id LIMIT 2 OFFSET 1",
    "SELECT * FROM groups WHERE g IN ($1 * 100, $2)",
    "SELECT * FROM pairs WHERE a = $2 AND b IN ($1, $3, $2, $2 + 50)",
    "SELECT * FROM dense WHERE v IN ($1, $2)",
    "SELECT * FROM dense WHERE id >= $1 ORDER BY id LIMIT $2",
    "SELECT * FROM dense WHERE id > $1 AND id <= $3 ORDER BY id LIMIT 20 OFFSET $2",
    "SELECT * FROM dense WHERE id < $1 ORDER BY id DESC LIMIT $2",
    "SELECT id FROM dense WHERE id <= $1 ORDER BY id LIMIT $2",
    "SELECT id FROM dense WHERE id >= $1 AND g = $2 ORDER BY id LIMIT 5",
    "SELECT id FROM dense ORDER BY id DESC LIMIT $2",
    "SELECT id, s FROM dense WHERE id >= $1 AND id < $3",
    "SELECT id FROM dense WHERE id >= $1 AND id <= $1 + 100 ORDER BY v, id LIMIT $2",
    "SELECT * FROM sparse WHERE id > $1 ORDER BY id LIMIT $2",
    "SELECT * FROM sparse WHERE id <= $1 ORDER BY id DESC LIMIT $2",
    "SELECT * FROM groups WHERE g >= $2 AND g < $1 * 100 ORDER BY g LIMIT 9",
    "SELECT * FROM words WHERE w > 'w' || $1::text ORDER BY w LIMIT $2",
    "SELECT * FROM words WHERE w <= 'w' || $2::text ORDER BY w DESC LIMIT 30",
    "SELECT * FROM pairs WHERE a = $2 AND b > $1 ORDER BY b LIMIT 7",
    "SELECT * FROM pairs WHERE a = $2 ORDER BY b DESC LIMIT 7",
    "SELECT * FROM pairs WHERE a > $2 ORDER BY a, b LIMIT 70",
    "SELECT * FROM pairs WHERE a <= $2 ORDER BY a DESC, b DESC LIMIT 70",
    "SELECT v, id FROM dense WHERE v > $1 ORDER BY v, id LIMIT $2",
    "SELECT v, id FROM dense WHERE v < $1 ORDER BY v DESC, id DESC LIMIT $2",
    "SELECT v FROM dense ORDER BY v DESC LIMIT $2",
    "SELECT * FROM dense WHERE v >= $1 AND v < $1 + $2",
    "SELECT * FROM sums WHERE v > $1 ORDER BY v LIMIT $2",
    "SELECT d.s, g.name FROM dense d JOIN groups g ON g.g = d.g WHERE d.id = $1",
    "SELECT d.s, g.name FROM groups g, dense d WHERE g.g = d.g AND d.id IN ($1, $3)",
    "SELECT d.id, g.name FROM dense d LEFT JOIN groups g ON g.g = d.g AND g.name <> 'g3' WHERE \
     d.id >= $1 ORDER BY d.id LIMIT $2",
    "SELECT d.id FROM dense d LEFT JOIN groups g USING (g) WHERE d.id >= $1 AND g.name IS NULL \
     ORDER BY d.id LIMIT $2",
    "SELECT d.id, e.id, m.n FROM dense d JOIN dense e ON e.v = d.v LEFT JOIN sums m ON m.v = e.id \
     WHERE d.id IN ($1, $2)",
    "SELECT d.id, w.n, p.v FROM dense d JOIN words w ON w.w = 'w' || d.id::text LEFT JOIN pairs p \
     ON p.a = d.id % 50 AND p.b = w.n WHERE d.id > $1 ORDER BY d.id LIMIT 9",
];

async fn answer(client: &Client, statement: &str, query: &str) -> Vec<Vec<String>> {
    let mut found = rows(client, statement).await;
    if !query.contains("ORDER BY") {
        found.sort();
    }
    found
}

fn change(random: &mut SmallRng) -> String {
    let (from, rows) = (random.random_range(-300..3100), random.random_range(0..200));
    let to = from + rows;
    match random.random_range(0..5) {
        0 => format!(
            "DELETE FROM dense WHERE id BETWEEN {from} AND {to}; DELETE FROM sparse WHERE v \
             BETWEEN {from} AND {to}"
        ),
        1 => format!(
            "INSERT INTO dense SELECT n, n % 9, n % 300, 't' || n FROM generate_series({from}, \
             {to}) n ON CONFLICT DO NOTHING"
        ),
        2 => format!(
            "UPDATE dense SET v = nullif(v / 2, 30), g = g + 1 WHERE id BETWEEN {from} AND {to}"
        ),
        3 => format!(
            "DELETE FROM words WHERE n BETWEEN {from} AND {to}; DELETE FROM pairs WHERE b BETWEEN \
             {from} AND {to}"
        ),
        _ => format!(
            "INSERT INTO sparse SELECT n * 3, n FROM generate_series({from}, {to}) n ON CONFLICT \
             DO NOTHING"
        ),
    }
}

async fn sessions(server: &TestServer) -> (Client, Client) {
    let (direct, engine) = (server.connect().await, server.connect().await);
    run(&engine, "SET eddy_disabled_rule = 'common_sub_expression_eliminate'").await;
    for (number, query) in QUERIES.iter().enumerate() {
        run(&direct, &format!("PREPARE q{number} (int, int, int) AS {query}")).await;
    }
    (direct, engine)
}

#[tokio::test]
async fn direct_plans_give_the_answers_of_the_engine() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = TestServer::start(dir.path());
    run(&server.connect().await, TABLES).await;
    let reference = PostgresServer::start_if_requested().await;
    let postgres = if let Some(reference) = &reference {
        Some(reference.connect("direct_plans").await)
    } else {
        None
    };
    if let Some(postgres) = &postgres {
        run(postgres, &TABLES.replace("MATERIALIZED ", "")).await;
    }
    let ((mut direct, mut engine), mut random) =
        (sessions(&server).await, SmallRng::seed_from_u64(1));
    let mut answered = vec![0; QUERIES.len()];
    for round in 0..sized(8, 24, 300) {
        if round % 8 == 4 {
            server.kill_hard();
            server = TestServer::start(dir.path());
            (direct, engine) = sessions(&server).await;
        }
        let (changed, is_open) = (change(&mut random), round % 3 == 2);
        run(&direct, &if is_open { format!("BEGIN; {changed}") } else { changed.clone() }).await;
        if let Some(postgres) = &postgres {
            run(postgres, &changed).await;
        }
        let mut answers = Vec::new();
        for (number, query) in QUERIES.iter().enumerate() {
            let mut value = |low: i32, high: i32| {
                if random.random_ratio(1, 25) {
                    "NULL".into()
                } else {
                    random.random_range(low..high).to_string()
                }
            };
            let values = [
                value(-300, if round % 2 == 0 { 1000 } else { 3100 }),
                value(0, 45),
                value(0, 3100),
            ];
            let literal = (1..).zip(&values).fold(query.to_string(), |text, (at, value)| {
                text.replace(&format!("${at}"), &format!("({value})::int"))
            });
            let prepared =
                answer(&direct, &format!("EXECUTE q{number} ({})", values.join(", ")), query).await;
            assert_eq!(
                answer(&direct, &literal, query).await,
                prepared,
                "round {round}: {literal}"
            );
            answered[number] += prepared.len();
            answers.push((literal, prepared));
        }
        if is_open {
            run(&direct, "COMMIT").await;
        }
        // A transaction does not see its own changes in a materialized view.
        for (query, found) in
            answers.iter().filter(|(query, _)| !(is_open && query.contains("sums")))
        {
            for other in [&engine].into_iter().chain(&postgres) {
                assert_eq!(*found, answer(other, query, query).await, "round {round}: {query}");
            }
        }
    }
    for (query, rows_found) in QUERIES.iter().zip(answered) {
        let literal = query.replace("$1", "5").replace("$2", "6").replace("$3", "7");
        let plan = rows(&direct, &format!("EXPLAIN {literal}")).await.concat().join("\n");
        assert!(
            rows_found > 0 && plan.contains("Direct plan:"),
            "{query}: {rows_found} rows\n{plan}"
        );
    }
}

#[tokio::test]
async fn equal_values_are_found_in_any_spelling() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    for (of, stored, asked) in [
        ("interval", "1 day", "24 hours"),
        ("jsonb", "1", "1.0"),
        ("float8", "0", "-0"),
        ("numeric", "1.50", "1.5"),
    ] {
        run(
            &client,
            &format!("CREATE TABLE t (k {of} PRIMARY KEY); INSERT INTO t VALUES ('{stored}')"),
        )
        .await;
        for condition in [
            format!("= ANY (ARRAY['{asked}']::{of}[])"),
            format!("IN ('{asked}', NULL)"),
            format!(">= '{asked}' ORDER BY k LIMIT 1"),
        ] {
            assert_eq!(
                rows(&client, &format!("SELECT 1 FROM t WHERE k {condition}")).await.len(),
                1,
                "{of} {condition}"
            );
        }
        run(&client, "DROP TABLE t").await;
    }
}

#[tokio::test]
async fn the_engine_takes_over_for_errors_and_large_results() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    run(
        &client,
        "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t SELECT n, n - 3 FROM \
         generate_series(1, 30000) n",
    )
    .await;
    assert_eq!(refused(&client, "SELECT 1 / v FROM t WHERE id IN (2, 3)").await.0, "22012");
    assert_eq!(
        refused(&client, "SELECT id FROM t WHERE id > 1 ORDER BY id LIMIT -1").await.0,
        "2201W"
    );
    assert_eq!(
        rows(&client, "SELECT id FROM t WHERE id > 0 AND id < 3000000000").await.len(),
        30000
    );
    assert_eq!(
        rows(&client, "SELECT id FROM t WHERE v > 29995 ORDER BY id LIMIT 1").await,
        [["29999"]]
    );
    assert_eq!(
        rows(&client, "SELECT id FROM t WHERE id > 2147483647 ORDER BY id LIMIT 1").await.len(),
        0
    );
}
