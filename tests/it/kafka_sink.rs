//! Kafka sinks deliver every committed change once, across server kills and broker stalls.

use crate::harness::broker::{ConsumedMessage, KafkaBroker};
use crate::harness::{TestServer, refused, rows, run, until};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_postgres::Client;

fn sink(name: &str, from: &str, port: u16, rest: &str) -> String {
    format!(
        "CREATE SINK {name} {from} WITH (connector = 'kafka', topic = '{name}', topic.create = \
         'true', topic.partitions = 3, properties.bootstrap.server = '127.0.0.1:{port}') {rest}"
    )
}

fn value(text: &Option<String>) -> Option<Value> {
    text.as_ref().map(|t| serde_json::from_str(t).expect("JSON"))
}

/// The last value of each key; a key is always in one partition.
fn table(told: &[ConsumedMessage]) -> BTreeMap<String, Value> {
    let (mut table, mut places) = (BTreeMap::new(), BTreeMap::new());
    for message in told {
        let key = message.key.clone().expect("a key");
        assert_eq!(
            *places.entry(key.clone()).or_insert(message.partition),
            message.partition,
            "{key}"
        );
        match value(&message.value) {
            Some(value) => table.insert(key, value),
            None => table.remove(&key),
        };
    }
    table
}

async fn create_sinks(client: &Client, broker: &KafkaBroker) {
    let plain = sink("plain", "FROM t", broker.port, "FORMAT PLAIN ENCODE JSON");
    let (state, message) = refused(client, &plain).await;
    assert!(state == "22023" && message.contains("new rows only"), "{state} {message}");
    let (state, message) = refused(client, &sink("nowhere", "FROM log", 1, "")).await;
    assert!(state == "08001" && message.contains("refused"), "{state} {message}");
    let (state, message) = refused(
        client,
        &sink("missing", "FROM log", broker.port, "")
            .replace("topic.create = 'true'", "exactly_once = 'true'"),
    )
    .await;
    assert!(state == "42704" && message.contains("missing"), "{state} {message}");

    run(client, &sink("events", "FROM log", broker.port, "")).await;
    run(
        client,
        &sink(
            "parts",
            "AS SELECT part, sum(amount) AS total FROM t GROUP BY part",
            broker.port,
            "FORMAT UPSERT ENCODE JSON",
        ),
    )
    .await;
    run(client, &sink("changes", "FROM t", broker.port, "FORMAT DEBEZIUM ENCODE JSON")).await;
    // Several rows share the sink's key.
    let first = sink("firsts", "FROM t", broker.port, "FORMAT UPSERT ENCODE JSON")
        .replace("topic =", "primary_key = 'part', topic =");
    run(client, &first).await;
}

/// Compares the topics with the tables.
async fn check_topics(client: &Client, broker: &KafkaBroker) {
    let int = |text: &str| text.parse::<i32>().expect("an integer");
    let mut events: Vec<i64> = broker
        .read("events")
        .iter()
        .map(|m| value(&m.value).expect("a value")["id"].as_i64().expect("an id"))
        .collect();
    events.sort_unstable();
    let wanted: Vec<i64> = (1..=1000)
        .chain((1..=4).flat_map(|r| r * 1000 + 1..=r * 1000 + 999))
        .chain(5000..=5002)
        .collect();
    assert_eq!(events.len(), wanted.len());
    assert!(events == wanted);

    let stored = rows(client, "SELECT id, part, amount FROM t").await;
    let stored: BTreeMap<String, Value> = stored
        .iter()
        .map(|r| {
            (
                json!({"id": int(&r[0])}).to_string(),
                json!({"id": int(&r[0]), "part": int(&r[1]), "amount": r[2]}),
            )
        })
        .collect();
    let changes = broker.read("changes");
    let mut copy: BTreeMap<String, Value> = BTreeMap::new();
    for message in &changes {
        let key = message.key.clone().expect("a key");
        let Some(change) = value(&message.value) else { continue };
        assert_eq!(copy.remove(&key).unwrap_or_default(), change["before"], "{change}");
        if !change["after"].is_null() {
            copy.insert(key, change["after"].clone());
        }
    }
    assert!(copy == stored);

    let sums = rows(client, "SELECT part, sum(amount) FROM t GROUP BY part").await;
    let sums: BTreeMap<String, Value> = sums
        .iter()
        .map(|r| (format!("{{\"part\":{}}}", r[0]), json!({"part": int(&r[0]), "total": r[1]})))
        .collect();
    assert_eq!(table(&broker.read("parts")), sums);

    let firsts = table(&broker.read("firsts"));
    assert_eq!(firsts.keys().collect::<Vec<_>>(), sums.keys().collect::<Vec<_>>());
    for row in firsts.values() {
        assert_eq!(stored[&json!({"id": row["id"]}).to_string()], *row);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_get_every_change_once() {
    let broker = KafkaBroker::start();
    broker.create_topic("ready").await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = TestServer::start(dir.path());
    let mut client = server.connect().await;
    run(&client, "CREATE TABLE t (id INT PRIMARY KEY, part INT, amount NUMERIC(10, 2))").await;
    run(&client, "CREATE TABLE log (id INT) APPEND ONLY").await;
    run(&client, "INSERT INTO t SELECT i, i % 10, i FROM generate_series(1, 1000) i").await;
    run(&client, "INSERT INTO log SELECT i FROM generate_series(1, 1000) i").await;

    create_sinks(&client, &broker).await;
    for round in 1..=4 {
        run(
            &client,
            &format!("INSERT INTO log SELECT i FROM generate_series({round}001, {round}999) i"),
        )
        .await;
        run(
            &client,
            &format!(
                "UPDATE t SET amount = amount + 1, part = (part + {round}) % 12 WHERE id % 3 = 0"
            ),
        )
        .await;
        run(&client, &format!("DELETE FROM t WHERE id % 50 = {round}")).await;
        if round < 4 {
            server.kill_hard();
            server = TestServer::start(dir.path());
            client = server.connect().await;
        }
    }

    // A stalled broker blocks no writer.
    broker.hold(true);
    run(&client, "INSERT INTO log VALUES (5000)").await;
    until(
        &client,
        "SELECT count(*) FROM eddy_catalog.sinks WHERE name = 'events' AND backlog > 0",
        |r| r == [["1"]],
    )
    .await;
    run(&client, "INSERT INTO log VALUES (5001)").await;
    assert_eq!(rows(&client, "SELECT count(*) FROM log").await, [["4998"]]);
    tokio::time::sleep(Duration::from_secs(1)).await;
    broker.hold(false);
    run(&client, "INSERT INTO log VALUES (5002)").await;
    until(&client, "SELECT sum(backlog) FROM eddy_catalog.sinks", |r| r == [["0"]]).await;

    check_topics(&client, &broker).await;
    assert_eq!(server.stop(), Some(0));
}
