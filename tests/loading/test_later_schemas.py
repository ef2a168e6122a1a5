"""A later schema of a file or a topic changes no value of an inferred column."""

import datetime
import io
import json
import struct

import fastavro
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import requests

from loading.test_later_files import rejects, save, watch

pytestmark = pytest.mark.cluster_full

DAY = datetime.date(2024, 1, 1)
EVENING = datetime.datetime(2024, 1, 1, 18, 30, tzinfo=datetime.UTC)
DATE = {"type": "int", "logicalType": "date"}
TIMESTAMP = {"type": "long", "logicalType": "timestamp-millis"}
# A field's first type and value, and its later ones.
CHANGES = {
    "fraction": (("int", 1), ("double", 12.5)),
    "digits": (("float", 1.0), ("double", 1234567.891)),
    "large": (("float", 1.0), ("long", 16777217)),
    "code": (("int", 1), ("string", "02134")),
    "day": ((DATE, DAY), (TIMESTAMP, EVENING)),
    "at": ((TIMESTAMP, EVENING), ("long", 5)),
    "list": (
        ({"type": "array", "items": "int"}, [1]),
        ({"type": "array", "items": "double"}, [1.5]),
    ),
}


def versions():
    """A schema and a record: the first, and one for each change."""
    for changed in [None, *CHANGES]:
        fields = {name: pair[name == changed] for name, pair in CHANGES.items()}
        listed = [{"name": name, "type": of} for name, (of, _) in fields.items()]
        record = {name: value for name, (_, value) in fields.items()}
        yield {"type": "record", "name": "row", "fields": listed}, record


def test_avro_files(server, folder):
    for number, (schema, record) in enumerate(versions()):
        content = io.BytesIO()
        fastavro.writer(content, schema, [record])
        save(folder, f"{number}.avro", content.getvalue())
        if number == 0:
            watch(server, folder)
    rejects(server, len(CHANGES))
    server.expect("SELECT at FROM t", [("2024-01-01 18:30:00",)])


@pytest.fixture
def send(server, broker, registry):
    """Sends a message with its schema. The first one also creates the table `t`."""
    topic = broker.topic()

    def send(kind, schema, body):
        subject = f"{registry.url}/subjects/{topic}-value/versions"
        version = {"schemaType": kind, "schema": schema}
        number = requests.post(subject, json=version, timeout=60).json()["id"]
        broker.produce(topic, [struct.pack(">BI", 0, number) + body])
        server.run(
            f"CREATE TABLE IF NOT EXISTS t (*) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE {kind} ({registry.option})"
        )

    return send


def avro(schema, record):
    content = io.BytesIO()
    fastavro.schemaless_writer(content, schema, record)
    return "AVRO", json.dumps(schema), content.getvalue()


def protobuf(fields, body):
    return "PROTOBUF", f'syntax = "proto3"; message Row {{ {fields} }}', b"\0" + body


def test_avro_messages(server, send):
    for schema, record in versions():
        send(*avro(schema, record))
    rejects(server, len(CHANGES))
    server.expect("SELECT at FROM t", [("2024-01-01 18:30:00",)])
    server.run("ALTER TABLE t ALTER fraction TYPE numeric", "REPLAY ERRORS OF t")
    assert server.rows("SELECT sum(fraction) FROM t") == [("13.5",)]


def test_protobuf_messages(server, send):
    send(*protobuf("int32 code = 1;", b"\x08\x01"))
    send(*protobuf("string code = 1;", b"\x0a\x0502134"))
    send(*protobuf("double code = 1;", b"\x09" + struct.pack("<d", 12.5)))
    rejects(server, 2)
    server.expect("SELECT code FROM t", [("1",)])


def test_json_messages(server, send):
    first = {"code": {"type": "integer"}, "day": {"type": "string", "format": "date"}}
    for changed, record in [
        ({}, {"code": 1, "day": "2024-01-01"}),
        ({"code": {"type": "string"}}, {"code": "02134"}),
        ({"day": {"type": "string"}}, {"day": "2024-01-01 18:30"}),
    ]:
        schema = {"type": "object", "properties": first | changed}
        send("JSON", json.dumps(schema), json.dumps(record).encode())
    rejects(server, 2)
    server.expect("SELECT code, day FROM t", [("1", "2024-01-01")])


def avro_numbers(*names):
    fields = [{"name": name, "type": "int"} for name in names]
    schema = {"type": "record", "name": "row", "fields": fields}
    return avro(schema, dict.fromkeys(names, 1))


def protobuf_numbers(*names):
    numbers = range(1, len(names) + 1)
    fields = "".join(map("int32 {} = {};".format, names, numbers))
    return protobuf(fields, b"".join(bytes([n << 3, 1]) for n in numbers))


@pytest.mark.parametrize("numbers", [avro_numbers, protobuf_numbers])
def test_a_renamed_field_is_reported(server, send, numbers):
    errors = server.errors("t", "expression, message")
    for names in [("id", "price"), ("id", "price", "tax"), ("id",)]:
        send(*numbers(*names))
    server.expect("SELECT count(*), count(price) FROM t", [("3", "2")])
    assert server.rows(errors) == []
    send(*numbers("id", "cost"))
    server.expect(errors, lambda rows: len(rows) == 1)
    [(column, message)] = server.rows(errors)
    assert column == "price"
    assert message.endswith('Fields that no column reads: "cost".')


def test_arrays_of_parquet_files(server, folder):
    for number in (1, 1.5):
        content = io.BytesIO()
        pq.write_table(pa.table({"v": [[number]]}), content)
        save(folder, f"{number}.parquet", content.getvalue())
        if number == 1:
            watch(server, folder)
    rejects(server, 1)
    server.expect("SELECT count(*) FROM t", [("1",)])
