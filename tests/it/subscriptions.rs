//! Subscriptions deliver each change once and in order, from the commit that created them.

use crate::harness::cluster::{self, NodeProcess, TestCluster};
use crate::harness::{
    TIMEOUT, TestServer, error_text, nightly, refused, rows, run, run_with_retries, value,
};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};

/// The rows of a FETCH, without `rw_timestamp`.
async fn try_fetch(client: &Client, sql: &str) -> Result<Vec<String>, tokio_postgres::Error> {
    let messages = tokio::time::timeout(TIMEOUT, client.simple_query(sql))
        .await
        .unwrap_or_else(|_| panic!("{sql} does not return"))?;
    let text = |row: &SimpleQueryRow| {
        (0..row.len() - 1).map(|i| row.get(i).unwrap_or("NULL")).collect::<Vec<_>>().join(" ")
    };
    Ok(messages
        .iter()
        .filter_map(|m| if let SimpleQueryMessage::Row(row) = m { Some(text(row)) } else { None })
        .collect())
}

async fn fetch(client: &Client, sql: &str) -> Vec<String> {
    try_fetch(client, sql).await.unwrap_or_else(|e| panic!("{sql}: {}", error_text(&e)))
}

/// Each statement is a commit.
async fn commit_each(client: &Client, statements: &[&str]) {
    for statement in statements {
        run(client, statement).await;
    }
}

/// All that a new cursor gets at once.
async fn changes(client: &Client, subscription: &str, since: &str) -> Vec<String> {
    run(client, &format!("DECLARE once SUBSCRIPTION CURSOR FOR {subscription} SINCE {since}"))
        .await;
    let fetched = fetch(client, "FETCH ALL FROM once").await;
    run(client, "CLOSE once").await;
    fetched
}

const NOW_MS: &str = "SELECT (extract(epoch FROM clock_timestamp()) * 1000)::bigint";

#[tokio::test]
async fn a_subscription_begins_with_the_commit_that_created_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(&client, &["CREATE TABLE t (k INT PRIMARY KEY)", "CREATE SUBSCRIPTION s FROM t"])
        .await;
    commit_each(
        &client,
        &["INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)", "INSERT INTO t VALUES (3)"],
    )
    .await;
    assert_eq!(changes(&client, "s", "begin()").await, ["1 Insert", "2 Insert", "3 Insert"]);

    run(&client, "CREATE MATERIALIZED VIEW v AS SELECT sum(k) AS total FROM t").await;
    commit_each(
        &client,
        &["CREATE SUBSCRIPTION later FROM t", "CREATE SUBSCRIPTION of_view FROM v"],
    )
    .await;
    commit_each(&client, &["CREATE TABLE u (k INT PRIMARY KEY)", "INSERT INTO u VALUES (1)"]).await;
    run(&client, "BEGIN; CREATE SUBSCRIPTION in_block FROM u; INSERT INTO u VALUES (2); COMMIT")
        .await;
    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(&client, &["DELETE FROM t WHERE k = 1", "VACUUM FULL"]).await;
    assert_eq!(
        changes(&client, "s", "begin()").await,
        ["1 Insert", "2 Insert", "3 Insert", "1 Delete"]
    );
    assert_eq!(
        changes(&client, "later", "begin()").await,
        ["1 Delete"],
        "not what is retained for another"
    );
    assert_eq!(changes(&client, "of_view", "begin()").await, ["6 UpdateDelete", "5 UpdateInsert"]);
    assert_eq!(changes(&client, "in_block", "begin()").await, ["2 Insert"]);
    assert_eq!(
        changes(&client, "in_block", "1000").await,
        ["2 Insert"],
        "a time before the subscription"
    );
}

#[tokio::test]
async fn a_cursor_ends_when_its_relation_is_rebuilt_or_dropped() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(&client, &["CREATE TABLE t (k INT)", "CREATE SUBSCRIPTION s FROM t"]).await;
    for (since, statement) in
        [("now()", "ALTER TABLE t ALTER k TYPE TEXT"), ("last", "DROP TABLE t CASCADE")]
    {
        commit_each(
            &client,
            &[
                &format!("DECLARE c SUBSCRIPTION CURSOR FOR s SINCE {since}"),
                "INSERT INTO t VALUES (1)",
            ],
        )
        .await;
        assert_eq!(fetch(&client, "FETCH ALL FROM c").await, ["1 Insert"]);
        run(&client, statement).await;
        assert_eq!(
            refused(&client, "FETCH 1 FROM c WITH (timeout = '8s')").await.0,
            "42P01",
            "{statement}"
        );
        run(&client, "CLOSE c").await;
    }
}

#[tokio::test]
async fn a_cursor_resumes_from_a_timestamp_right_after_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    commit_each(
        &server.connect().await,
        &["CREATE TABLE t (k INT)", "CREATE SUBSCRIPTION s FROM t"],
    )
    .await;
    server.kill_hard();
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(
        &client,
        &["INSERT INTO t VALUES (1)", "DECLARE c SUBSCRIPTION CURSOR FOR s SINCE begin()"],
    )
    .await;
    let timestamp = rows(&client, "FETCH 1 FROM c").await[0][2].clone();
    assert!(changes(&client, "s", &timestamp).await.is_empty());
    run(&client, "INSERT INTO t VALUES (2)").await;
    assert_eq!(changes(&client, "s", &timestamp).await, ["2 Insert"]);
}

#[tokio::test]
async fn a_cursor_begins_at_a_time_after_the_last_commit() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(
        &client,
        &[
            "CREATE TABLE t (k INT PRIMARY KEY)",
            "CREATE SUBSCRIPTION s FROM t",
            "INSERT INTO t VALUES (1)",
        ],
    )
    .await;
    tokio::time::sleep(Duration::from_millis(20)).await;
    let now: u64 = value(&client, NOW_MS).await.parse().expect("a number");
    run(&client, &format!("DECLARE c SUBSCRIPTION CURSOR FOR s SINCE {}", now - 5)).await;
    run(&client, "INSERT INTO t VALUES (2)").await;
    assert_eq!(fetch(&client, "FETCH ALL FROM c").await, ["2 Insert"]);
    assert_eq!(
        refused(&client, &format!("DECLARE d SUBSCRIPTION CURSOR FOR s SINCE {}", now + 3_600_000))
            .await
            .0,
        "22023"
    );
}

#[tokio::test]
async fn a_commit_without_changes_does_not_hold_back_the_backlog() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(
        &client,
        &[
            "CREATE TABLE t (k INT PRIMARY KEY)",
            "CREATE MATERIALIZED VIEW v AS SELECT k FROM t WHERE k > 0",
        ],
    )
    .await;
    run(&client, "CREATE SUBSCRIPTION s FROM v").await;
    let newest = "SELECT durable_epoch FROM eddy_catalog.freshness WHERE name = 'v'";
    let first = value(&client, newest).await;
    commit_each(
        &client,
        &["INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)", "INSERT INTO t VALUES (-1)"],
    )
    .await;
    let last = value(&client, newest).await;
    let bounded = fetch(&client, &format!("SUBSCRIBE v AS OF {first} UP TO {last}")).await;
    assert_eq!(bounded.len(), 2);
    for timeout in ["WITH (timeout = '1s')", ""] {
        let client = server.connect().await;
        run(&client, "DECLARE c SUBSCRIPTION CURSOR FOR s SINCE begin()").await;
        assert_eq!(
            fetch(&client, &format!("FETCH 100 FROM c {timeout}")).await,
            ["1 Insert", "2 Insert"]
        );
        assert!(fetch(&client, &format!("FETCH 100 FROM c {timeout}")).await.is_empty());
    }
}

#[tokio::test]
async fn large_commits_survive_timeouts_reconnects_and_compactions() {
    const ROWS: usize = 30_000;
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(
        &client,
        &["CREATE TABLE t (k INT PRIMARY KEY, v TEXT)", "CREATE SUBSCRIPTION s FROM t"],
    )
    .await;
    run(&client, "DECLARE c SUBSCRIPTION CURSOR FOR s SINCE last").await;
    run(
        &client,
        &format!("INSERT INTO t SELECT k, md5(k::text) FROM generate_series(1, {ROWS}) k"),
    )
    .await;
    run(&client, "DELETE FROM t").await;

    // The timeout grows until a FETCH has time to end: those before it are cancelled with rows in
    // hand.
    let reader = server.connect().await;
    run(&reader, "DECLARE timed SUBSCRIPTION CURSOR FOR s SINCE begin()").await;
    let mut timeout_ms = 1;
    let all = loop {
        run_with_retries(&reader, &format!("SET statement_timeout = {timeout_ms}")).await;
        match try_fetch(&reader, "FETCH ALL FROM timed").await {
            Ok(all) => break all,
            Err(error) => {
                assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED), "{}", error_text(&error))
            }
        }
        timeout_ms += timeout_ms / 4 + 1;
    };
    assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (2 * ROWS, 2 * ROWS));
    assert!(all[..ROWS].iter().all(|row| row.ends_with("Insert")));

    let mut resumed = Vec::new();
    for count in [1, 4096, 20_000, 5903, 7, ROWS] {
        resumed.extend(fetch(&client, &format!("FETCH {count} FROM c")).await);
        commit_each(
            &client,
            &["CLOSE c", "VACUUM FULL", "DECLARE c SUBSCRIPTION CURSOR FOR s SINCE last"],
        )
        .await;
    }
    assert!(resumed == all, "{} of {} rows", resumed.len(), all.len());
}

#[tokio::test]
async fn a_slow_cursor_goes_on_inside_a_commit_that_left_the_shared_buffer() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(
        &client,
        &["CREATE TABLE t (k INT PRIMARY KEY, v TEXT)", "CREATE SUBSCRIPTION s FROM t"],
    )
    .await;
    commit_each(
        &client,
        &[
            "DECLARE slow SUBSCRIPTION CURSOR FOR s",
            "INSERT INTO t SELECT generate_series(1, 5000)",
        ],
    )
    .await;
    let mut fetched = fetch(&client, "FETCH 1 FROM slow").await;
    commit_each(
        &client,
        &[
            "DECLARE fast SUBSCRIPTION CURSOR FOR s",
            "INSERT INTO t VALUES (0, repeat('x', 5000000))",
        ],
    )
    .await;
    assert_eq!(fetch(&client, "FETCH ALL FROM fast").await.len(), 1);
    fetched.extend(fetch(&client, "FETCH ALL FROM slow").await);
    assert_eq!((fetched.len(), fetched.iter().collect::<BTreeSet<_>>().len()), (5001, 5001));
}

#[tokio::test]
async fn a_cursor_keeps_its_columns_and_fails_rather_than_skip() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    commit_each(
        &client,
        &["CREATE TABLE t (k INT PRIMARY KEY, a TEXT, b TEXT)", "CREATE SUBSCRIPTION s FROM t"],
    )
    .await;
    commit_each(
        &client,
        &["DECLARE c SUBSCRIPTION CURSOR FOR s SINCE last", "ALTER TABLE t ADD COLUMN c TEXT"],
    )
    .await;
    run(&client, "INSERT INTO t VALUES (1, 'a', 'b', 'c')").await;
    assert_eq!(fetch(&client, "FETCH ALL FROM c").await, ["1 a b Insert"]);
    commit_each(&client, &["CLOSE c", "ALTER TABLE t ALTER COLUMN k TYPE TEXT"]).await;
    assert_eq!(
        refused(&client, "DECLARE c SUBSCRIPTION CURSOR FOR s SINCE last").await.0,
        "72000",
        "the table was rewritten"
    );
    run(&client, "DELETE FROM t").await;
    assert_eq!(changes(&client, "s", "begin()").await, ["1 a b c Delete"]);

    commit_each(
        &client,
        &["DROP SUBSCRIPTION s", "DECLARE d CURSOR FOR SUBSCRIBE t WITH (SNAPSHOT = false)"],
    )
    .await;
    commit_each(
        &client,
        &[
            "ALTER TABLE t DROP COLUMN a, ADD COLUMN d TEXT",
            "INSERT INTO t VALUES (2, 'b', 'c', 'd')",
        ],
    )
    .await;
    assert_eq!(rows(&client, "FETCH ALL FROM d").await[0][1..], ["1", "2", "NULL", "b", "c"]);
}

/// What the model test runs on.
enum Database {
    Standalone(Option<TestServer>),
    Cluster(TestCluster, Vec<Option<NodeProcess>>),
}

const NODES: [(&str, &str); 5] = [
    ("meta-0", "meta"),
    ("compute-0", "compute,compactor"),
    ("compute-1", "compute,compactor"),
    ("frontend-0", "frontend"),
    ("frontend-1", "frontend"),
];

impl Database {
    fn start_missing(&mut self, dir: &Path) {
        match self {
            Database::Standalone(server) => *server = Some(TestServer::start(dir)),
            Database::Cluster(cluster, nodes) => {
                for (node, (name, roles)) in
                    nodes.iter_mut().zip(NODES).filter(|(node, _)| node.is_none())
                {
                    *node = if roles == "meta" {
                        cluster.start_metas().pop()
                    } else {
                        Some(cluster.start(name, roles))
                    };
                }
            }
        }
    }

    fn kill(&mut self, node: usize) {
        match self {
            Database::Standalone(server) => *server = None,
            Database::Cluster(_, nodes) => nodes[node] = None,
        }
    }

    async fn connect(&self, frontend: usize) -> Client {
        match self {
            Database::Standalone(server) => server.as_ref().expect("it runs").connect().await,
            Database::Cluster(_, nodes) => {
                cluster::connect(nodes[3 + frontend].as_ref().expect("it runs")).await
            }
        }
    }
}

/// The table `t`, the changes of its rows with `v >= 0`, and how far their consumer is.
#[derive(Default)]
struct Model {
    table: BTreeMap<i32, i32>,
    /// Changes that were never delivered, commit by commit.
    pending: VecDeque<BTreeSet<String>>,
    /// The others, in the order in which they came. No two are equal.
    log: Vec<String>,
    /// The cursor's place in the log; `None` after a reconnect, until a row shows it.
    place: Option<usize>,
    /// Where a new cursor may resume: at what is acknowledged, or what an interrupted statement may
    /// have acknowledged.
    stored: BTreeSet<usize>,
}

impl Model {
    /// Sets or deletes a range of keys. Gives the statement, which may be repeated.
    fn commit(&mut self, low: i32, high: i32, new: Option<i32>) -> String {
        let mut changes = BTreeSet::new();
        for k in low..=high {
            let old = match new {
                Some(v) => self.table.insert(k, v),
                None => self.table.remove(&k),
            };
            match (old.filter(|v| *v >= 0), new.filter(|v| *v >= 0)) {
                (Some(old), Some(new)) => changes
                    .extend([format!("{k} {old} UpdateDelete"), format!("{k} {new} UpdateInsert")]),
                (Some(old), None) => changes.extend([format!("{k} {old} Delete")]),
                (None, Some(new)) => changes.extend([format!("{k} {new} Insert")]),
                (None, None) => {}
            }
        }
        self.pending.extend(Some(changes).filter(|changes| !changes.is_empty()));
        match new {
            Some(v) => {
                format!(
                    "INSERT INTO t SELECT k, {v} FROM generate_series({low}, {high}) k ON \
                     CONFLICT (k) DO UPDATE SET v = excluded.v"
                )
            }
            None => format!("DELETE FROM t WHERE k BETWEEN {low} AND {high}"),
        }
    }

    fn total(&self) -> usize {
        self.log.len() + self.pending.iter().map(BTreeSet::len).sum::<usize>()
    }

    fn acknowledge(&mut self, is_certain: bool) {
        let Some(place) = self.place else { return };
        self.stored.insert(place);
        self.stored.retain(|stored| !is_certain || *stored >= place);
    }

    fn receive(&mut self, row: String) {
        let place = self.place.unwrap_or_else(|| {
            let place = self.log.iter().position(|known| *known == row).unwrap_or(self.log.len());
            assert!(
                self.stored.contains(&place),
                "resumed at {place} with {row}, not at one of {:?}",
                self.stored
            );
            place
        });
        self.place = Some(place + 1);
        if let Some(known) = self.log.get(place) {
            return assert_eq!(row, *known, "an unacknowledged row comes again");
        }
        let commit = self.pending.front_mut().unwrap_or_else(|| panic!("{row} is no change"));
        assert!(
            commit.remove(&row),
            "{row} is not among the next changes, such as {:?}",
            commit.first()
        );
        self.pending.retain(|commit| !commit.is_empty());
        self.log.push(row);
    }

    /// Takes the outcome of a FETCH. Gives the number of its rows, if it succeeded.
    fn fetched(
        &mut self,
        outcome: Result<Vec<String>, tokio_postgres::Error>,
        is_killed: bool,
    ) -> Option<usize> {
        self.acknowledge(outcome.is_ok());
        let rows = outcome
            .inspect_err(|e| {
                assert!(
                    is_killed || e.code() == Some(&SqlState::QUERY_CANCELED),
                    "{}",
                    error_text(e)
                )
            })
            .ok()?;
        let count = rows.len();
        rows.into_iter().for_each(|row| self.receive(row));
        Some(count)
    }
}

/// A statement that changes the table, chosen by an `action` below 40.
fn random_change(model: &mut Model, random: &mut SmallRng, action: i32, step: i32) -> String {
    let low = random.random_range(0..20);
    let high = low + if action == 0 { 5000 } else { random.random_range(0..4) };
    match action {
        0..25 => model.commit(low, high, Some(step)),
        25..28 => model.commit(low, high, None),
        28..31 => model.commit(low, high, Some(-step)),
        // The view does not change.
        _ => model.commit(-1, -1, Some(-step)),
    }
}

async fn fetch_and_cancel(model: &mut Model, reader: &Client, fetch: &str, delay: Duration) {
    let token = reader.cancel_token();
    let cancel = async {
        tokio::time::sleep(delay).await;
        token.cancel_query(NoTls).await.expect("the request is sent");
    };
    model.fetched(tokio::join!(try_fetch(reader, fetch), cancel).0, false);
}

/// Commits a last change, and fetches up to it.
async fn fetch_the_rest(model: &mut Model, writer: &Client, reader: &Client, step: i32) {
    run_with_retries(writer, &model.commit(0, 0, Some(step))).await;
    while model.place != Some(model.total()) {
        let got = model
            .fetched(try_fetch(reader, "FETCH ALL FROM c WITH (timeout = '30s')").await, false);
        assert_ne!(
            got,
            Some(0),
            "changes are missing: {:?}",
            model.pending.front().and_then(BTreeSet::first)
        );
    }
    assert!(
        changes(writer, "s", "begin()").await == model.log,
        "another cursor gets the same changes"
    );
}

async fn check_model(mut database: Database, dir: &Path, seed: u64, steps: i32) {
    println!("EDDYLINE_SEED={seed}");
    let mut random = SmallRng::seed_from_u64(seed);
    database.start_missing(dir);
    let mut writer = database.connect(0).await;
    run(&writer, "CREATE TABLE t (k INT PRIMARY KEY, v INT)").await;
    let view = "CREATE MATERIALIZED VIEW shown AS SELECT * FROM t WHERE v >= 0";
    commit_each(&writer, &[view, "CREATE SUBSCRIPTION s FROM shown"]).await;
    let declare = "DECLARE c SUBSCRIPTION CURSOR FOR s SINCE last";
    let mut frontend = 0;
    let mut reader = database.connect(frontend).await;
    run(&reader, declare).await;
    let mut model = Model { stored: BTreeSet::from([0]), ..Model::default() };
    for step in 1..=steps {
        let count = [1, 2, 3, 7, 50, 10_000][random.random_range(0..6)];
        let plain = format!("FETCH {count} FROM c");
        let timed = format!("{plain} WITH (timeout = '50ms')");
        let delay = Duration::from_micros(random.random_range(0..3000));
        let action = random.random_range(0..100);
        match action {
            0..40 => {
                let statement = random_change(&mut model, &mut random, action, step);
                run_with_retries(&writer, &statement).await;
            }
            40..58 => {
                let backlog = model.place.map(|place| model.total() - place);
                let got = model.fetched(try_fetch(&reader, &plain).await, false);
                // The other frontend learns of a commit a moment later.
                if let (Some(got), Some(backlog), 0) = (got, backlog, frontend) {
                    assert_eq!(got, backlog.min(count), "step {step}");
                }
            }
            58..66 => drop(model.fetched(try_fetch(&reader, &timed).await, false)),
            66..74 => fetch_and_cancel(&mut model, &reader, &timed, delay).await,
            74..80 => {
                run_with_retries(&reader, "SET statement_timeout = 1").await;
                model.fetched(try_fetch(&reader, &timed).await, false);
                run_with_retries(&reader, "RESET statement_timeout").await;
            }
            80..83 if matches!(database, Database::Standalone(_)) => {
                run(&writer, "VACUUM FULL").await
            }
            80..83 => {}
            83..90 => model.acknowledge(reader.batch_execute("CLOSE c").await.is_ok()),
            90..96 => {}
            _ => {
                let node = random.random_range(0..NODES.len());
                let kill = async {
                    tokio::time::sleep(delay).await;
                    database.kill(node);
                    database.start_missing(dir);
                };
                model.fetched(tokio::join!(try_fetch(&reader, &timed), kill).0, true);
                writer = database.connect(0).await;
            }
        }
        if action >= 83 {
            frontend = random.random_range(0..2);
            reader = database.connect(frontend).await;
            run_with_retries(&reader, declare).await;
            model.place = None;
        }
    }
    fetch_the_rest(&mut model, &writer, &reader, steps + 1).await;
}

fn seeds() -> std::ops::Range<u64> {
    match std::env::var("EDDYLINE_SEED").ok().and_then(|seed| seed.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None => 0..if nightly() { 30 } else { 1 },
    }
}

#[tokio::test]
async fn each_change_comes_once_and_in_order() {
    for seed in seeds() {
        let dir = tempfile::tempdir().expect("a directory");
        check_model(Database::Standalone(None), dir.path(), seed, 250).await;
    }
}

#[tokio::test]
async fn each_change_comes_once_and_in_order_on_a_cluster() {
    for seed in seeds() {
        let dir = tempfile::tempdir().expect("a directory");
        let database = Database::Cluster(
            TestCluster::new(dir.path(), 1),
            NODES.iter().map(|_| None).collect(),
        );
        check_model(database, dir.path(), seed, 150).await;
    }
}
