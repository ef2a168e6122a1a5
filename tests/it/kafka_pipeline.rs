//! Kafka to Kafka through a join and an aggregate, while broker and server restart. The output
//! topic must equal a model.
//!
//! `EDDYLINE_KAFKA_MESSAGES` sets the count (nightly: 10 million). With `EDDYLINE_POSTGRES` that
//! server computes the answer too.

use crate::harness::broker::KafkaBroker;
use crate::harness::{TestServer, nightly, run, until};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const CUSTOMERS: u64 = 10_007;
const CITIES: u64 = 97;

fn order(id: u64) -> (Vec<u8>, Option<Vec<u8>>) {
    let (customer, cents) = (id * 7919 % CUSTOMERS, id * 31 % 100_000);
    let value = format!(
        "{{\"id\":{id},\"customer\":{customer},\"amount\":\"{}.{:02}\",\"channel\":\"web\",\"comment\":\"{:0>100}\",\"at\":\"2026-01-01T10:{:02}:{:02}\"}}",
        cents / 100,
        cents % 100,
        id,
        id / 60 % 60,
        id % 60
    );
    (id.to_string().into_bytes(), Some(value.into_bytes()))
}

/// By city: orders, cents, newest order.
fn expected(count: u64) -> BTreeMap<u64, (u64, u64, u64)> {
    let mut cities = BTreeMap::new();
    for id in 0..count {
        let city: &mut (u64, u64, u64) = cities.entry(id * 7919 % CUSTOMERS % CITIES).or_default();
        *city = (city.0 + 1, city.1 + id * 31 % 100_000, id);
    }
    cities
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_of_sums_is_right_whatever_is_restarted() {
    let given = std::env::var("EDDYLINE_KAFKA_MESSAGES").ok().map(|n| n.parse().expect("a number"));
    let count: u64 = given.unwrap_or(if nightly() { 10_000_000 } else { 100_000 });
    let mut broker = KafkaBroker::start();
    // The broker rewrites its whole log as one JSON file, at 650 bytes per uncompressed message.
    broker.compression = "zstd";
    broker.create_topic_of("orders", 4).await;
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = TestServer::start(dir.path());
    let mut client = server.connect().await;
    run(&client, "CREATE TABLE customers (id BIGINT PRIMARY KEY, city BIGINT)").await;
    run(
        &client,
        &format!(
            "INSERT INTO customers SELECT i, i % {CITIES} FROM generate_series(0, {}) i",
            CUSTOMERS - 1
        ),
    )
    .await;
    let port = broker.port;
    let source = format!(
        "CREATE SOURCE orders (id BIGINT, customer BIGINT, amount NUMERIC(12, 2)) WITH (connector \
         = 'kafka', topic = 'orders', properties.bootstrap.server = '127.0.0.1:{port}') FORMAT \
         PLAIN ENCODE JSON"
    );
    run(&client, &source).await;
    let sink = format!(
        "CREATE SINK sums AS SELECT c.city, count(*) AS n, sum(o.amount) AS total, max(o.id) AS \
         newest FROM orders o JOIN customers c ON c.id = o.customer GROUP BY c.city WITH \
         (connector = 'kafka', topic = 'sums', topic.create = 'true', topic.partitions = 4, \
         properties.bootstrap.server = '127.0.0.1:{port}') FORMAT UPSERT ENCODE JSON"
    );
    run(&client, &sink).await;
    let start = Instant::now();
    // Five parts; after each the server is killed, after two of them the broker is restarted.
    for part in 0..5 {
        broker.produce_pairs("orders", (count * part / 5..count * (part + 1) / 5).map(order));
        server.kill_hard();
        if part % 2 == 1 {
            tokio::time::sleep(Duration::from_secs(2)).await;
            broker.restart();
        }
        server = TestServer::start(dir.path());
        client = server.connect().await;
    }
    let wanted = expected(count);
    let lag =
        "SELECT sum(lag), sum(position::bigint) FROM eddy_catalog.sources WHERE name = 'orders'";
    let patience = Duration::from_secs(60 + count / 20_000);
    loop {
        let at = crate::harness::rows(&client, lag).await;
        if at[0][1] == count.to_string() {
            break;
        }
        assert!(start.elapsed() < patience, "after {:?} the source is at {at:?}", start.elapsed());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    run(&client, "FLUSH").await;
    until(&client, "SELECT backlog FROM eddy_catalog.sinks", |r| r == [["0"]]).await;
    println!("{count} messages after {:?}", start.elapsed());

    let mut sums: BTreeMap<u64, (u64, u64, u64)> = BTreeMap::new();
    let told = broker.read("sums");
    for message in &told {
        let key: Value = serde_json::from_str(message.key.as_ref().expect("a key")).expect("JSON");
        let value: Value =
            serde_json::from_str(message.value.as_ref().expect("a value")).expect("JSON");
        let total =
            value["total"].as_str().expect("a total").replace('.', "").parse().expect("a number");
        let number = |name: &str| value[name].as_u64().expect("a number");
        // Committed counts strictly increase: none is repeated or rolled back.
        let old = sums
            .insert(key["city"].as_u64().expect("a city"), (number("n"), total, number("newest")));
        assert!(old.is_none_or(|old| old.0 < number("n")), "{old:?} before {value}");
    }
    assert!(sums == wanted, "the topic has other sums");
    if let Ok(postgres) = std::env::var("EDDYLINE_POSTGRES") {
        let (client, connection) =
            tokio_postgres::connect(&postgres, tokio_postgres::NoTls).await.expect("a PostgreSQL");
        tokio::spawn(connection);
        let query = format!(
            "SELECT c.id % {CITIES}, count(*), (sum(amount) * 100)::bigint, max(o.id) FROM \
             (SELECT i AS id, i * 7919 % {CUSTOMERS} AS customer, (i * 31 % 100000)::numeric / \
             100 AS amount FROM generate_series(0::bigint, {}) i) o JOIN \
             generate_series(0::bigint, {}) c(id) ON c.id = o.customer GROUP BY 1",
            count - 1,
            CUSTOMERS - 1
        );
        let answer = client.query(&query, &[]).await.expect("an answer");
        let number = |row: &tokio_postgres::Row, i: usize| row.get::<_, i64>(i) as u64;
        let answer: BTreeMap<u64, (u64, u64, u64)> = answer
            .iter()
            .map(|r| (number(r, 0), (number(r, 1), number(r, 2), number(r, 3))))
            .collect();
        assert!(answer == sums, "PostgreSQL has other sums");
        println!("as PostgreSQL has it");
    }
    assert_eq!(server.stop(), Some(0));
}
