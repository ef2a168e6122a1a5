//! Topics of changes into keyed tables: updates, deletes, tombstones and changed keys, in JSON and
//! Avro, equal to a model.

use crate::harness::broker::KafkaBroker;
use crate::harness::schema_registry::MockSchemaRegistry;
use crate::harness::{TestServer, refused, rows, run, until};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use tokio_postgres::Client;

const ROW: &str = r#"{"type":"record","name":"Value","namespace":"t","fields":[{"name":"id","type":"long"},{"name":"name","type":["null","string"]},{"name":"amount","type":"long"}]}"#;
const KEY: &str = r#"{"type":"record","name":"Key","fields":[{"name":"id","type":"long"}]}"#;

type Row = (Option<String>, i64);
type Message = (Vec<u8>, Option<Vec<u8>>);

fn long(value: i64, out: &mut Vec<u8>) {
    let mut rest = (value << 1 ^ value >> 63) as u64;
    while rest >= 0x80 {
        out.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    out.push(rest as u8);
}

fn text(value: &str, out: &mut Vec<u8>) {
    long(value.len() as i64, out);
    out.extend_from_slice(value.as_bytes());
}

/// A Debezium change event with its message key.
fn change(avro: bool, id: i64, before: Option<&Row>, after: Option<&Row>) -> Message {
    let op = match (before, after) {
        (None, _) => "c",
        (_, Some(_)) => "u",
        (Some(_), None) => "d",
    };
    if !avro {
        let row = |row: Option<&Row>| {
            row.map_or(
                serde_json::Value::Null,
                |(name, amount)| serde_json::json!({"id": id, "name": name, "amount": amount}),
            )
        };
        let value =
            serde_json::json!({"before": row(before), "after": row(after), "op": op, "ts_ms": 1});
        return (
            serde_json::json!({"id": id}).to_string().into_bytes(),
            Some(value.to_string().into_bytes()),
        );
    }
    let (mut key, mut value) = (vec![0, 0, 0, 0, 2], vec![0, 0, 0, 0, 1]);
    long(id, &mut key);
    for row in [before, after] {
        long(i64::from(row.is_some()), &mut value);
        if let Some((name, amount)) = row {
            long(id, &mut value);
            long(i64::from(name.is_some()), &mut value);
            name.iter().for_each(|name| text(name, &mut value));
            long(*amount, &mut value);
        }
    }
    text(op, &mut value);
    (key, Some(value))
}

/// Applies random changes to the model table, and returns them as messages.
fn history(
    random: &mut SmallRng,
    table: &mut BTreeMap<i64, Row>,
    avro: bool,
    count: usize,
) -> Vec<Message> {
    let mut messages = Vec::new();
    for _ in 0..count {
        let id = random.random_range(0..300);
        let new = (
            random.random_bool(0.8).then(|| format!("n{}", random.random_range(0..50))),
            random.random_range(-1000..1000),
        );
        match (table.remove(&id), random.random_range(0..5)) {
            (Some(old), 0) => {
                let (key, value) = change(avro, id, Some(&old), None);
                messages.extend([(key.clone(), value), (key, None)]);
            }
            // A key change is a delete and an insert.
            (Some(old), 1) if !table.contains_key(&(id + 1000)) => {
                let (key, value) = change(avro, id, Some(&old), None);
                messages.extend([
                    (key.clone(), value),
                    (key, None),
                    change(avro, id + 1000, None, Some(&old)),
                ]);
                table.insert(id + 1000, old);
            }
            (old, _) => {
                messages.push(change(avro, id, old.as_ref(), Some(&new)));
                table.insert(id, new);
            }
        }
    }
    messages
}

/// Creates the tables `json` and `avro` on topics of those names, and a view of both.
async fn create_tables(client: &Client, broker: &KafkaBroker, registry: &MockSchemaRegistry) {
    run(client, "CREATE SECRET registry_password AS 'password'").await;
    run(
        client,
        &format!(
            "CREATE CONNECTION kafka WITH (properties.bootstrap.server = '127.0.0.1:{}')",
            broker.port
        ),
    )
    .await;
    broker.create_topic("json").await;
    broker.create_topic("avro").await;
    let with =
        |topic: &str| format!("WITH (connector = 'kafka', connection = kafka, topic = '{topic}')");
    let (state, message) = refused(
        client,
        &format!("CREATE SOURCE s (id BIGINT) {} FORMAT DEBEZIUM ENCODE JSON", with("json")),
    )
    .await;
    assert!(state == "42P16" && message.contains("PRIMARY KEY"), "{state} {message}");
    let columns = "(id BIGINT PRIMARY KEY, name VARCHAR, amount BIGINT)";
    run(
        client,
        &format!("CREATE TABLE json {columns} {} FORMAT DEBEZIUM ENCODE JSON", with("json")),
    )
    .await;
    let avro = |password: &str| {
        format!(
            "CREATE TABLE avro (*, PRIMARY KEY (id)) {} FORMAT DEBEZIUM ENCODE AVRO \
             (schema.registry = '{}', schema.registry.username = 'user', schema.registry.password \
             = {password})",
            with("avro"),
            registry.url
        )
    };
    let (state, message) = refused(client, &avro("'wrong'")).await;
    assert!(state == "42501" && message.contains("who are you?"), "{state} {message}");
    run(client, &avro("SECRET registry_password")).await;
    run(
        client,
        "CREATE MATERIALIZED VIEW sums AS SELECT a.name, sum(a.amount + j.amount) AS s FROM avro \
         a JOIN json j ON a.id = j.id GROUP BY a.name",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changelog_topic_reproduces_its_table() {
    let broker = KafkaBroker::start();
    let envelope = format!(
        r#"{{"type":"record","name":"Envelope","namespace":"t","fields":[{{"name":"before","type":["null",{ROW}]}},{{"name":"after","type":["null","Value"]}},{{"name":"op","type":"string"}}]}}"#
    );
    let registry = MockSchemaRegistry::start(vec![
        (1, "avro-value", envelope),
        (2, "avro-key", KEY.to_owned()),
    ]);
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = TestServer::start(dir.path());
    let mut client = server.connect().await;
    create_tables(&client, &broker, &registry).await;

    let mut random = SmallRng::seed_from_u64(5);
    let mut tables = [BTreeMap::new(), BTreeMap::new()];
    for round in 0..4 {
        for (i, table) in tables.iter_mut().enumerate() {
            let messages = history(&mut random, table, i == 1, 2000);
            broker.produce_pairs(["json", "avro"][i], messages.into_iter());
        }
        if round < 3 {
            server.kill_hard();
            server = TestServer::start(dir.path());
            client = server.connect().await;
        }
    }
    for (name, table) in ["json", "avro"].iter().zip(&tables) {
        let wanted: Vec<Vec<String>> = table
            .iter()
            .map(|(id, (name, amount))| {
                vec![
                    id.to_string(),
                    name.clone().unwrap_or_else(|| "NULL".into()),
                    amount.to_string(),
                ]
            })
            .collect();
        until(
            &client,
            &format!("SELECT id, coalesce(name, 'NULL'), amount FROM {name} ORDER BY id"),
            |r| r == wanted,
        )
        .await;
    }
    let sums = "SELECT name, s FROM sums EXCEPT SELECT a.name, sum(a.amount + j.amount) FROM avro \
                a JOIN json j ON a.id = j.id GROUP BY a.name";
    until(&client, sums, |r| r.is_empty()).await;
    assert_eq!(rows(&client, "SELECT count(*) FROM eddy_catalog.errors").await, [["0"]]);
    let shown = rows(&client, "SELECT definition FROM eddy_catalog.jobs WHERE name = 'avro'").await;
    assert!(
        shown[0][0].contains("SECRET registry_password") && !shown[0][0].contains("'password'"),
        "{shown:?}"
    );
    let (state, message) = refused(&client, "DROP SECRET registry_password").await;
    assert!(state == "2BP01" && message.contains("registry_password"), "{state} {message}");
    assert_eq!(server.stop(), Some(0));
}
