//! Checks concurrent list-append transactions on two tables for READ COMMITTED without lost
//! updates. Transactions commit, roll back, use savepoints, deadlock or lose their server.
//!
//! Every append is unique. A committed one must be in the final list once, an aborted one never,
//! and every read must be a prefix of the final list. A transaction's appends to both tables become
//! visible together. `EDDYLINE_SEED=n` repeats a history.

use crate::harness::{TestServer, sized};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use tokio_postgres::{Client, SimpleQueryMessage};

const KEYS: u32 = 3;
const BLOCKS: usize = 6;

/// A list: table and key.
type ListId = (u32, u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionEnd {
    Committed,
    RolledBack,
    /// The server was gone before the answer.
    Unknown,
}

#[derive(Debug)]
struct RecordedTransaction {
    end: TransactionEnd,
    /// Appends to commit, and those that were rolled back.
    appends: Vec<(ListId, u64)>,
    undone: Vec<u64>,
    /// Lists as one statement saw them.
    reads: Vec<Vec<(ListId, Vec<u64>)>>,
}

/// What a statement gave: an error of the server ends the block, a lost connection the client.
enum Answer {
    Rows(Vec<String>),
    Refused,
    Gone,
}

async fn ask(client: &Client, sql: &str) -> Answer {
    match client.simple_query(sql).await {
        Ok(messages) => {
            let row = messages
                .iter()
                .find_map(|m| if let SimpleQueryMessage::Row(row) = m { Some(row) } else { None });
            Answer::Rows(row.map_or_else(Vec::new, |r| {
                (0..r.len()).map(|i| r.get(i).unwrap_or_default().to_owned()).collect()
            }))
        }
        Err(e) => match e.as_db_error() {
            Some(db) if !db.code().code().starts_with("57P") => {
                let expected = ["40P01", "40001", "25P02"];
                assert!(expected.contains(&db.code().code()), "{sql}: {db:?}");
                Answer::Refused
            }
            _ => Answer::Gone,
        },
    }
}

fn numbers(list: &str) -> Vec<u64> {
    list.split(',').filter(|n| !n.is_empty()).map(|n| n.parse().expect("a number")).collect()
}

/// Runs one transaction. Returns `None` if the connection is lost.
async fn block(client: &Client, rng: &mut SmallRng, next: &mut u64) -> (RecordedTransaction, bool) {
    let mut block = RecordedTransaction {
        end: TransactionEnd::RolledBack,
        appends: Vec::new(),
        undone: Vec::new(),
        reads: Vec::new(),
    };
    let mut sent_commit = false;
    let mut steps = vec!["BEGIN".to_owned()];
    // The statements are chosen in advance; their results affect only the outcome.
    let commits = rng.random_range(0..100) < 80;
    let mut after_savepoint = None;
    for _ in 0..rng.random_range(1..5) {
        match rng.random_range(0..10) {
            0..=5 => {
                let place = (rng.random_range(1..=2), rng.random_range(0..KEYS));
                *next += 1;
                steps.push(format!(
                    "UPDATE l{} SET v = v || '{next},' WHERE k = {}",
                    place.0, place.1
                ));
                block.appends.push((place, *next));
            }
            6 if after_savepoint.is_none() => {
                steps.push("SAVEPOINT s".into());
                after_savepoint = Some(block.appends.len());
            }
            7 if after_savepoint.is_some() => {
                steps.push("ROLLBACK TO SAVEPOINT s".into());
                let undone = block.appends.split_off(after_savepoint.unwrap_or_default());
                block.undone.extend(undone.into_iter().map(|(_, n)| n));
            }
            _ => steps.push(format!(
                "READ {} {}",
                rng.random_range(0..KEYS),
                rng.random_range(0..KEYS)
            )),
        }
    }
    steps.push(if commits { "COMMIT" } else { "ROLLBACK" }.into());
    for step in steps {
        let read = step.strip_prefix("READ ").map(|keys| {
            let keys: Vec<u32> = keys.split(' ').map(|k| k.parse().expect("a key")).collect();
            [(1, keys[0]), (2, keys[1])]
        });
        let sql = match read {
            Some([(_, a), (_, b)]) => {
                format!("SELECT x.v, y.v FROM l1 x, l2 y WHERE x.k = {a} AND y.k = {b}")
            }
            None => step.clone(),
        };
        sent_commit |= step == "COMMIT";
        match ask(client, &sql).await {
            Answer::Rows(row) => {
                if let Some(places) = read {
                    block
                        .reads
                        .push(places.into_iter().zip(row.iter().map(|v| numbers(v))).collect());
                }
            }
            Answer::Refused => {
                let _ = ask(client, "ROLLBACK").await;
                return (block, true);
            }
            Answer::Gone => {
                block.end =
                    if sent_commit { TransactionEnd::Unknown } else { TransactionEnd::RolledBack };
                return (block, false);
            }
        }
    }
    block.end = if commits { TransactionEnd::Committed } else { TransactionEnd::RolledBack };
    (block, true)
}

fn check(blocks: &[RecordedTransaction], lists: &BTreeMap<ListId, Vec<u64>>) -> Result<(), String> {
    let there: BTreeMap<u64, ListId> =
        lists.iter().flat_map(|(place, list)| list.iter().map(|n| (*n, *place))).collect();
    if there.len() != lists.values().map(Vec::len).sum::<usize>() {
        return Err(format!("an append is there twice: {lists:?}"));
    }
    let unknown = blocks.iter().filter(|b| b.end == TransactionEnd::Unknown);
    let lost: BTreeSet<u64> = unknown
        .flat_map(|b| b.appends.iter().map(|(_, n)| *n))
        .filter(|n| !there.contains_key(n))
        .collect();
    for block in blocks {
        let found = block.appends.iter().filter(|(place, n)| there.get(n) == Some(place)).count();
        let is_right = match block.end {
            TransactionEnd::Committed => found == block.appends.len(),
            TransactionEnd::RolledBack => found == 0,
            TransactionEnd::Unknown => found == 0 || found == block.appends.len(),
        };
        if !is_right || block.undone.iter().any(|n| there.contains_key(n)) {
            return Err(format!("{block:?} left {found} of its appends: {lists:?}"));
        }
        let own: BTreeSet<u64> =
            block.appends.iter().map(|(_, n)| *n).chain(block.undone.iter().copied()).collect();
        for read in &block.reads {
            let mut seen = BTreeMap::new();
            for (place, list) in read {
                // A crash may undo an append that was visible, but neither durable nor
                // acknowledged.
                let stays =
                    |n: &u64| !own.contains(n) && (there.contains_key(n) || !lost.contains(n));
                let others = list.iter().take_while(|n| stays(n)).count();
                if list[others..].iter().any(|n| !own.contains(n) && !lost.contains(n))
                    || !lists[place].starts_with(&list[..others])
                {
                    return Err(format!(
                        "{place:?} was read as {list:?} by {block:?}, and ended as {:?}",
                        lists[place]
                    ));
                }
                seen.insert(*place, &list[..others]);
            }
            // Another block's appends to both lists are there together.
            for other in blocks
                .iter()
                .filter(|b| b.end != TransactionEnd::RolledBack && !std::ptr::eq(*b, block))
            {
                let sees = |(place, n): &(ListId, u64)| {
                    seen.get(place).filter(|_| there.contains_key(n)).map(|list| list.contains(n))
                };
                let all: BTreeSet<bool> = other.appends.iter().filter_map(sees).collect();
                if all.len() > 1 {
                    return Err(format!("a part of {other:?} was read: {seen:?}"));
                }
            }
        }
    }
    Ok(())
}

async fn history(
    server: &mut Option<TestServer>,
    dir: &std::path::Path,
    seed: u64,
) -> Result<(), String> {
    let mut rng = SmallRng::seed_from_u64(seed);
    let running = server.as_ref().expect("it was started");
    let admin = running.connect().await;
    for sql in [
        "CREATE TABLE l1 (k INT PRIMARY KEY, v VARCHAR)",
        "CREATE TABLE l2 (k INT PRIMARY KEY, v VARCHAR)",
    ] {
        admin.batch_execute(sql).await.map_err(|e| e.to_string())?;
    }
    // Half of them: the tables are in one domain from the start.
    let with_view = seed.is_multiple_of(2);
    if with_view {
        let view = "CREATE MATERIALIZED VIEW both AS SELECT k, x.v AS a, y.v AS b FROM l1 x JOIN \
                    l2 y USING (k)";
        admin.batch_execute(view).await.map_err(|e| e.to_string())?;
    }
    for table in 1..=2 {
        let rows: Vec<String> = (0..KEYS).map(|k| format!("({k}, '')")).collect();
        admin
            .batch_execute(&format!("INSERT INTO l{table} VALUES {}", rows.join(", ")))
            .await
            .map_err(|e| e.to_string())?;
    }
    let mut sessions = Vec::new();
    for number in 0..rng.random_range(2..=8u64) {
        let (client, mut rng) =
            (running.connect().await, SmallRng::seed_from_u64(seed * 100 + number));
        sessions.push(tokio::spawn(async move {
            let (mut blocks, mut next) = (Vec::new(), number * 1000);
            for _ in 0..BLOCKS {
                let (done, goes_on) = block(&client, &mut rng, &mut next).await;
                blocks.push(done);
                if !goes_on {
                    break;
                }
            }
            blocks
        }));
    }
    if rng.random_range(0..4) == 0 {
        tokio::time::sleep(std::time::Duration::from_millis(rng.random_range(0..150))).await;
        server.take().expect("it runs").kill_hard();
    }
    let mut blocks = Vec::new();
    for session in sessions {
        blocks.extend(session.await.map_err(|e| e.to_string())?);
    }
    if server.is_none() {
        *server = Some(TestServer::start_with(dir, &[], &[]));
    }
    let admin = server.as_ref().expect("it runs").connect().await;
    let mut lists = BTreeMap::new();
    for table in 1..=2 {
        for row in crate::harness::rows(&admin, &format!("SELECT k, v FROM l{table}")).await {
            lists.insert((table, row[0].parse().expect("a key")), numbers(&row[1]));
        }
    }
    if with_view {
        for row in crate::harness::rows(&admin, "SELECT * FROM both").await {
            let k = row[0].parse().expect("a key");
            if lists[&(1, k)] != numbers(&row[1]) || lists[&(2, k)] != numbers(&row[2]) {
                return Err(format!("the view has {row:?}, the tables {lists:?}"));
            }
        }
    }
    let drop = format!(
        "{}DROP TABLE l1; DROP TABLE l2",
        if with_view { "DROP MATERIALIZED VIEW both; " } else { "" }
    );
    admin.batch_execute(&drop).await.map_err(|e| e.to_string())?;
    check(&blocks, &lists)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_are_atomic_and_lose_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = Some(TestServer::start_with(dir.path(), &[], &[]));
    let seeds = match std::env::var("EDDYLINE_SEED").ok().and_then(|s| s.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None => 0..sized(10, 30, 1000),
    };
    for seed in seeds {
        if let Err(violation) = history(&mut server, dir.path(), seed).await {
            panic!("seed {seed}: {violation}");
        }
    }
}
