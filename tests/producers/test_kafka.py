"""Messages of Confluent's serializers, schemas that change, and brokers that go away."""

import base64
import json
import struct
import time
import urllib.parse
from datetime import UTC, datetime

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewPartitions
from confluent_kafka.schema_registry import (
    Schema,
    SchemaReference,
    SchemaRegistryClient,
)
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from standardwebhooks import Webhook

from harness import until
from producers.samples import compile_proto
from producers.test_type_matrix import SUBJECTS


def record(name, /, **fields):
    return {
        "type": "record",
        "name": name,
        "fields": [{"name": field, "type": of} for field, of in fields.items()],
    }


@pytest.fixture
def client(registry):
    return SchemaRegistryClient({"url": registry.url})


def avro(client, topic, schema, *rows, references=()):
    serializer = AvroSerializer(
        client, Schema(json.dumps(schema), "AVRO", list(references)), conf=SUBJECTS
    )
    return [
        serializer(row, SerializationContext(topic, MessageField.VALUE)) for row in rows
    ]


def test_avro_unions_references_and_nested_values(server, broker, registry, client):
    topic = broker.topic()
    client.register_schema(
        "place", Schema(json.dumps(record("Place", city="string")), "AVRO")
    )
    either = [
        record("A", kind="string", who="string"),
        record("B", who="string", kind="string"),
    ]
    uuid = {"type": "fixed", "name": "U", "size": 16, "logicalType": "uuid"}
    schema = record(
        "R",
        ID="string",
        id="int",
        event=either,
        place="Place",
        f="float",
        u=uuid,
        tags={"type": "map", "values": "long"},
    )
    common = {
        "ID": "x",
        "place": {"city": "Ulm"},
        "f": 1.1,
        "u": bytes(range(16)),
        "tags": {"a": 1},
    }
    rows = [
        common | {"id": n, "event": (name, {"kind": "k", "who": "w"})}
        for n, name in enumerate("AB")
    ]
    broker.produce(
        topic,
        avro(
            client,
            topic,
            schema,
            *rows,
            references=[SchemaReference("Place", "place", 1)],
        ),
    )
    columns = 'id INT, "event.kind" TEXT, "event.who" TEXT, place JSONB, f NUMERIC, u UUID, tags JSONB'
    server.run(
        f"CREATE TABLE t ({columns}) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO ({registry.option})"
    )
    rest = (
        "k",
        "w",
        '{"city": "Ulm"}',
        "1.1",
        "00010203-0405-0607-0809-0a0b0c0d0e0f",
        '{"a": 1}',
    )
    server.expect("SELECT * FROM t ORDER BY id", [("0", *rest), ("1", *rest)])


def test_protobuf_imports_and_nested_message_types(
    server, broker, registry, client, folder
):
    common = (
        "package common; message Place { string city = 1; repeated int32 codes = 2; }"
    )
    events = """package events; import "common.proto"; import "google/protobuf/duration.proto";
        message Other { int32 x = 1; }
        message Outer { message Inner { int32 id = 1; common.Place place = 2; google.protobuf.Duration took = 3; } }"""
    inner, topic = (
        compile_proto(folder, common=common, events=events).Outer.Inner,
        broker.topic(),
    )
    serializer, context = (
        ProtobufSerializer(inner, client, SUBJECTS),
        SerializationContext(topic, MessageField.VALUE),
    )
    # A message in two parts is their merge.
    first = (
        serializer(inner(id=1, place={"city": "Ulm"}, took={"seconds": 90}), context)
        + inner(place={"codes": [1, 2]}).SerializeToString()
    )
    broker.produce(
        topic, [first, serializer(inner(id=2, place={"city": "Bonn"}), context)]
    )
    for table, encode in [
        ("t", registry.option),
        ("named", f"message = 'events.Outer.Inner', {registry.option}"),
    ]:
        columns = "*" if table == "named" else "id INT, place JSONB, took INTERVAL"
        server.run(
            f"CREATE TABLE {table} ({columns}) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE PROTOBUF ({encode})"
        )
        expected = [
            ("1", '{"city": "Ulm", "codes": [1, 2]}', "00:01:30"),
            ("2", '{"city": "Bonn", "codes": []}', None),
        ]
        server.expect(
            f"SELECT id, to_jsonb(place), took FROM {table} ORDER BY id", expected
        )
    bare = broker.topic()
    broker.produce(bare, [inner(id=3).SerializeToString()])
    encode = (
        f"message = 'events.Outer.Inner', schema.location = '{folder}/events.proto'"
    )
    server.run(
        f"CREATE TABLE located (*) WITH ({broker.options(bare)}) FORMAT PLAIN ENCODE PROTOBUF ({encode})"
    )
    server.expect("SELECT id FROM located", [("3",)])


def test_a_source_and_a_table_follow_their_schema(server, broker, registry, client):
    topic = broker.topic()
    broker.produce(topic, avro(client, topic, record("R", id="int"), {"id": 1}))
    connector = (
        f"WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO ({registry.option})"
    )
    server.run(
        f"CREATE SOURCE s {connector}",
        f"CREATE TABLE t (*) {connector}",
        "CREATE MATERIALIZED VIEW before AS SELECT * FROM s",
    )
    server.expect("SELECT * FROM t", [("1",)])
    messages = avro(
        client, topic, record("R", name="string", id="int"), {"id": 2, "name": "b"}
    )
    server.run(
        *["ALTER SOURCE s REFRESH SCHEMA", "ALTER TABLE t REFRESH SCHEMA"] * 2,
        "ALTER SOURCE s ADD COLUMN d INT DEFAULT 7",
    )
    server.run("CREATE MATERIALIZED VIEW after AS SELECT * FROM s")
    broker.produce(topic, messages)
    server.kill()
    server.start()
    server.expect("SELECT * FROM before ORDER BY id", [("1",), ("2",)])
    server.expect(
        "SELECT * FROM after ORDER BY id", [("1", None, "7"), ("2", "b", "7")]
    )
    server.expect("SELECT * FROM t ORDER BY id", [("1", None), ("2", "b")])
    assert server.refusal("ALTER SOURCE s ADD COLUMN id INT")[0] == "42701"
    assert server.refusal("ALTER SOURCE s DROP COLUMN d")[0] == "0A000"


def test_a_schema_that_the_registry_does_not_know_yet_is_asked_for_again(
    server, broker, registry, client
):
    topic = broker.topic()
    messages = avro(client, topic, record("R", id="int"), {"id": 1}, {"id": 2})
    registry.hidden.add(1)
    server.run(
        f"CREATE TABLE t (id INT) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO ({registry.option})"
    )
    broker.produce(topic, messages)
    time.sleep(2)
    registry.hidden.clear()
    server.expect("SELECT * FROM t ORDER BY id", [("1",), ("2",)])


@pytest.mark.parametrize(
    ("sql", "key", "value"),
    [
        ("TEXT", b"a", "a"),
        ("TEXT", b'"a"', "a"),
        ("INT", b"7", 7),
        ("BIGINT", struct.pack(">q", 7), 7),
    ],
)
def test_a_tombstone_deletes_with_any_usual_key(
    server, broker, registry, client, sql, key, value
):
    topic = broker.topic()
    [message] = avro(
        client,
        topic,
        record("R", id="string" if sql == "TEXT" else "long"),
        {"id": value},
    )
    server.run(
        f"CREATE TABLE t (id {sql} PRIMARY KEY) WITH ({broker.options(topic)}) FORMAT UPSERT ENCODE AVRO ({registry.option})"
    )
    broker.produce(topic, [(key, message)])
    server.expect("SELECT * FROM t", [(str(value),)])
    broker.produce(topic, [(key, None)])
    server.expect("SELECT * FROM t", [])


def event(op, **after):
    return json.dumps(
        {
            "op": op,
            "before": after if op == "d" else None,
            "after": after if op in "cu" else None,
        }
    )


def test_unchanged_values_and_truncate_reach_rows_that_are_not_in_memory(
    server, broker
):
    topic, kept, count = broker.topic(), "__debezium_unavailable_value", 150_000
    columns = "id INT PRIMARY KEY, n INT, body TEXT, size INT AS length(body)"
    server.run(
        f"CREATE TABLE t ({columns}) WITH ({broker.options(topic)}) FORMAT DEBEZIUM ENCODE JSON"
    )
    server.run(
        f"INSERT INTO t SELECT g, 0, 'old' || g FROM generate_series(1, {count}) g",
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM t",
    )
    server.kill()
    server.start()
    updates = [event("u", id=id, n=1, body=kept) for id in range(1, count, 1000)]
    broker.produce(
        topic,
        [
            *updates,
            event("c", id=0, n=0, body="new"),
            event("u", id=0, n=1, body=kept),
            event("u", id=-1, n=1, body=kept),
        ],
    )
    server.expect(
        "SELECT count(*) FROM t WHERE n = 1 AND size = length(body) AND body IN ('old' || id, 'new')",
        [(str(len(updates) + 1),)],
    )
    server.expect(
        server.errors("t", "expression, \"row\"::jsonb ->> 'id'"), [("body", "-1")]
    )
    broker.produce(
        topic,
        [
            event("d", id=2),
            event("c", id=-2, n=0, body="x"),
            event("t"),
            event("c", id=5, n=5, body="after"),
        ],
    )
    server.expect("SELECT id, body FROM t LIMIT 5", [("5", "after")])
    assert server.rows("SELECT * FROM v") == [("1",)]


def test_partitions_that_were_added_during_downtime_are_read_whole(server, broker):
    topic = broker.topic()
    broker.produce(topic, ['{"id": -1}'])
    server.run(
        f"CREATE TABLE t (id INT) WITH ({broker.options(topic)}, scan.startup.mode = 'latest') FORMAT PLAIN ENCODE JSON"
    )
    server.expect("SELECT position FROM eddy_catalog.sources", [("1",)])
    server.run("FLUSH")
    server.kill()
    broker.admin.create_partitions([NewPartitions(topic, 4)])[topic].result()
    for partition in range(4):
        broker.produce(topic, [json.dumps({"id": partition})], partition=partition)
    server.start()
    server.expect("SELECT * FROM t ORDER BY id", [(str(id),) for id in range(4)])


def test_a_recreated_topic_is_read_from_its_start(server, broker):
    topic = broker.topic()
    broker.produce(topic, [json.dumps({"id": id}) for id in range(20)])
    server.run(
        f"CREATE TABLE t (id INT) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON"
    )
    server.expect("SELECT count(*) FROM t", [("20",)])
    server.run("ALTER TABLE t PAUSE")
    broker.admin.delete_topics([topic])[topic].result()
    broker.produce(
        broker.topic(name=topic), [json.dumps({"id": id}) for id in range(100, 140)]
    )
    server.run("ALTER TABLE t RESUME")
    server.expect("SELECT count(*), count(DISTINCT id) FROM t", [("60", "60")])
    assert server.rows(server.errors("t", "kind")) == [("source",)]


def test_lag_is_zero_after_a_transaction(server, broker):
    topic, producer = (
        broker.topic(),
        Producer(broker.config | {"transactional.id": "one"}),
    )
    server.run(
        f"CREATE TABLE t (id INT) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON"
    )
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(
        topic,
        b'\xef\xbb\xbf{"schema": {"type": "struct", "fields": [{"field": "id", "type": "int32"}]}, "payload": {"id": 1}}',
    )
    producer.commit_transaction()
    server.expect("SELECT * FROM t", [("1",)])
    server.expect("SELECT lag FROM eddy_catalog.sources", [("0",)])


def test_an_outage_shows_in_the_catalog(server, broker):
    topic = broker.topic()
    broker.produce(topic, ['{"id": 1}'])
    server.run(
        f"CREATE TABLE t (id INT) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON"
    )
    server.expect("SELECT * FROM t", [("1",)])
    broker.stop()
    status = "SELECT DISTINCT s.status, s.last_error IS NOT NULL, j.reason IS NOT NULL FROM eddy_catalog.sources s JOIN eddy_catalog.jobs j ON j.id = s.job"
    until(lambda: server.rows(status), lambda rows: ("retrying", "t", "t") in rows)
    server.run("ALTER TABLE t SET source_rate_limit = 100")
    broker.start()
    broker.produce(topic, ['{"id": 2}'])
    server.expect("SELECT count(*) FROM t", [("2",)])
    server.expect(status, [("running", "f", "f")])


@pytest.mark.parametrize("prefix", ["", "whsec_"])
def test_webhooks_of_the_reference_library_and_forms(server, prefix):
    secret, now, body = (
        prefix + base64.b64encode(b"a secret of twenty-four b").decode(),
        datetime.now(UTC),
        '{"id": 1}',
    )
    server.run(
        f"CREATE TABLE t (id INT) WITH (connector = 'webhook', signature.algorithm = 'standard-webhooks', signature.secret = '{secret}')"
    )
    headers = {
        "webhook-id": "m",
        "webhook-timestamp": str(int(now.timestamp())),
        "webhook-signature": Webhook(secret).sign("m", now, body),
    }
    assert [
        server.post("/v1/webhooks/t", sent, **headers).status_code
        for sent in (body, '{"id": 2}')
    ] == [200, 401]
    server.run("CREATE TABLE forms (id INT) WITH (connector = 'webhook')")
    assert server.post(
        "/v1/webhooks/forms",
        urllib.parse.urlencode({"payload": body}),
        "application/x-www-form-urlencoded",
    ).ok
    assert server.rows("SELECT * FROM t UNION ALL SELECT * FROM forms") == [
        ("1",),
        ("1",),
    ]
