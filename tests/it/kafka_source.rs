//! Kafka sources ingest every message once across kills, and report those that cannot be decoded.

use crate::harness::broker::KafkaBroker;
use crate::harness::{TIMEOUT, TestServer, refused, rows, run, until};
use rdkafka::admin::{AdminOptions, NewPartitions};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::time::{Duration, Instant};

fn order(id: u64) -> Option<String> {
    match id % 10_000 {
        77 => Some(format!("{{\"id\": \"{id} or so\"}}")),
        78 => None,
        _ => Some(format!("{{\"id\": {id}, \"amount\": {}.25, \"more\": [{{}}]}}", id % 100)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_message_counts_once() {
    let broker = KafkaBroker::start();
    broker.create_topic("orders").await;
    broker.produce("orders", (0..20_000).map(order));
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = TestServer::start(dir.path());
    let mut client = server.connect().await;
    let source = |topic: &str, port: u16| {
        format!(
            "CREATE SOURCE {topic} (id BIGINT, amount NUMERIC(10, 2)) WITH (connector = 'kafka', \
             topic = '{topic}', properties.bootstrap.server = '127.0.0.1:{port}') FORMAT PLAIN \
             ENCODE JSON"
        )
    };
    let (state, message) = refused(&client, &source("nothing", broker.port)).await;
    assert!(
        state == "42704" && message.contains("topic \"nothing\" cannot be read"),
        "{state} {message}"
    );
    let (state, message) = refused(&client, &source("orders", 1)).await;
    assert!(state == "08001" && message.contains("Connection refused"), "{state} {message}");

    run(&client, &source("orders", broker.port)).await;
    let parts = source("orders", broker.port).replace("SOURCE orders", "TABLE parts").replace(
        " WITH",
        " INCLUDE KEY AS k INCLUDE offset INCLUDE PARTITION AS p INCLUDE TIMESTAMP AS at WITH",
    );
    run(&client, &parts).await;
    run(
        &client,
        "CREATE MATERIALIZED VIEW totals AS SELECT count(*) AS n, count(DISTINCT id) AS ids, \
         sum(amount) AS total FROM orders",
    )
    .await;
    for part in 1..4 {
        broker.produce("orders", (part * 20_000..(part + 1) * 20_000).map(order));
        server.kill_hard();
        server = TestServer::start(dir.path());
        client = server.connect().await;
    }
    // Partitions that come later are read from their beginning.
    broker
        .admin()
        .create_partitions([&NewPartitions::new("orders", 5)], &AdminOptions::new())
        .await
        .expect("answered");
    broker.produce("orders", (80_000..100_000).map(order));
    let good: Vec<u64> = (0..100_000).filter(|id| !matches!(id % 10_000, 77 | 78)).collect();
    let cents: u64 = good.iter().map(|id| id % 100 * 100 + 25).sum();
    let wanted = vec![
        good.len().to_string(),
        good.len().to_string(),
        format!("{}.{:02}", cents / 100, cents % 100),
    ];
    until(&client, "SELECT * FROM totals", |r| r == [wanted.clone()]).await;
    let errors = "SELECT count(DISTINCT source_position) FROM eddy_catalog.errors WHERE kind = \
                  'decode' AND message LIKE '%or so%'";
    until(&client, errors, |r| r == [["10"]]).await;

    // Each message is where it says, and keys are those of the producer: numbers from 0 in every
    // call.
    let places = "SELECT count(DISTINCT p::text || ' ' || _message_offset::text), count(*) FILTER \
                  (WHERE k = '19999'), min(at) > '2020-01-01' FROM parts";
    until(&client, places, |r| r == [[good.len().to_string(), "5".into(), "t".into()]]).await;

    // A recreated topic is a new topic.
    assert_eq!(server.stop(), Some(0));
    broker.admin().delete_topics(&["orders"], &AdminOptions::new()).await.expect("answered");
    broker.create_topic("orders").await;
    broker.produce("orders", (200_000..200_009).map(order));
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    until(&client, "SELECT n FROM totals", |r| r == [[(good.len() + 9).to_string()]]).await;
    let gaps = rows(
        &client,
        "SELECT count(*) > 0 FROM eddy_catalog.errors WHERE kind = 'source' AND message LIKE \
         '%was recreated%'",
    )
    .await;
    assert_eq!(gaps, [["t"]]);

    // End offsets are fetched periodically and reported with the rows.
    let deadline = Instant::now() + TIMEOUT;
    while !crate::harness::http::request(&server, "GET", "/metrics", None)
        .1
        .contains("eddyline_source_lag_messages{job=")
    {
        assert!(Instant::now() < deadline, "there is no lag in the metrics");
        broker.produce("orders", (300_000..300_001).map(order));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(server.stop(), Some(0));
}

/// Messages with a header, through a producer of their own.
fn produce_with_headers(broker: &KafkaBroker, topic: &str, count: i32) {
    let producer: BaseProducer = broker.config().create().expect("a producer");
    for n in 0..count {
        let trace = format!("t{n}");
        let headers = OwnedHeaders::new()
            .insert(Header { key: "other", value: Some("x") })
            .insert(Header { key: "Trace", value: Some(&trace) });
        let payload = if n == 7 {
            "{\"id\": 7, \"temp\": \"hot\"}".to_owned()
        } else {
            format!("{{\"id\": {n}, \"temp\": \"{n}.5\"}}")
        };
        let record =
            BaseRecord::<str, str>::to(topic).partition(0).payload(&payload).headers(headers);
        assert!(producer.send(record).is_ok(), "the queue has room");
    }
    producer.flush(Duration::from_secs(30)).expect("all messages are taken");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sources_are_throttled_repaired_and_stopped() {
    let broker = KafkaBroker::start();
    broker.create_topic("readings").await;
    produce_with_headers(&broker, "readings", 20);
    let dir = tempfile::tempdir().expect("a directory");
    let server = TestServer::start(dir.path());
    let client = server.connect().await;
    let table = |name: &str, more: &str| {
        format!(
            "CREATE TABLE {name} (id BIGINT PRIMARY KEY, temp DOUBLE PRECISION) INCLUDE HEADER \
             'Trace' VARCHAR AS trace WITH (connector = 'kafka', topic = 'readings', \
             properties.bootstrap.server = '127.0.0.1:{}'{more}) FORMAT PLAIN ENCODE JSON",
            broker.port
        )
    };
    run(&client, &table("held", ", source_rate_limit = 0")).await;
    run(&client, &table("late", ", scan.startup.mode = 'offsets', scan.startup.offsets = '0:15'"))
        .await;
    until(&client, "SELECT count(*), min(id), min(trace) FROM late", |r| r == [["5", "15", "t15"]])
        .await;
    assert_eq!(rows(&client, "SELECT count(*) FROM held").await, [["0"]]);
    run(&client, "ALTER TABLE held SET source_rate_limit TO DEFAULT").await;
    until(&client, "SELECT count(*), max(trace) FROM held", |r| r == [["19", "t9"]]).await;
    let (state, message) = refused(&client, "ALTER TABLE held SET (topic = 'other')").await;
    assert!(state == "0A000" && message.contains("\"topic\""), "{state} {message}");
    let (state, message) =
        refused(&client, "ALTER TABLE held SET (properties.bootstrap.server = '127.0.0.1:1')")
            .await;
    assert!(state == "08001", "{state} {message}");

    // Rejected messages can be replayed into a table that accepts them.
    until(&client, "SELECT count(*) FROM eddy_catalog.errors WHERE message LIKE '%hot%'", |r| {
        r == [["1"]]
    })
    .await;
    run(&client, "REPLAY ERRORS OF held").await;
    assert_eq!(rows(&client, "SELECT count(*) FROM held").await, [["19"]]);
    run(&client, "CREATE TABLE repaired (id BIGINT, temp VARCHAR, at TIMESTAMPTZ DEFAULT now())")
        .await;
    run(&client, "REPLAY ERRORS OF held INTO repaired WHERE message LIKE '%nothing%'").await;
    run(
        &client,
        "REPLAY ERRORS OF held INTO repaired WHERE message LIKE '%hot%' AND kind = 'decode'",
    )
    .await;
    assert_eq!(rows(&client, "SELECT id, temp FROM repaired").await, [["7", "hot"]]);

    // A source that must not skip messages stops and reports why.
    // It starts paused, because a failure during its creation would fail the statement instead.
    run(&client, &table("strict", ", on_error = 'stop', source_rate_limit = 0")).await;
    run(&client, "ALTER TABLE strict SET source_rate_limit TO DEFAULT").await;
    until(
        &client,
        "SELECT count(*) FROM eddy_catalog.jobs WHERE name = 'strict' AND reason LIKE '%a record \
         cannot be read%hot%'",
        |r| r == [["1"]],
    )
    .await;
    assert_eq!(rows(&client, "SELECT count(*) FROM held").await, [["19"]]);
    run(&client, "DROP TABLE strict").await;
    assert_eq!(server.stop(), Some(0));
}
