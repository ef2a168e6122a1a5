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

from harness import Broker, Registry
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


def test_avro_messages(server, tmp_path):
    broker, registry = Broker(tmp_path / "broker"), Registry()
    topic = broker.topic()
    for number, (schema, record) in enumerate(versions()):
        subject = f"{registry.url}/subjects/{topic}-value/versions"
        answer = requests.post(subject, json={"schema": json.dumps(schema)}, timeout=60)
        content = io.BytesIO()
        content.write(struct.pack(">BI", 0, answer.json()["id"]))
        fastavro.schemaless_writer(content, schema, record)
        broker.produce(topic, [content.getvalue()])
        if number == 0:
            server.run(
                f"CREATE TABLE t (*) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO ({registry.option})"
            )
    rejects(server, len(CHANGES))
    server.expect("SELECT at FROM t", [("2024-01-01 18:30:00",)])
    server.run("ALTER TABLE t ALTER fraction TYPE numeric", "REPLAY ERRORS OF t")
    assert server.rows("SELECT sum(fraction) FROM t") == [("13.5",)]


def test_arrays_of_parquet_files(server, folder):
    for number in (1, 1.5):
        content = io.BytesIO()
        pq.write_table(pa.table({"v": [[number]]}), content)
        save(folder, f"{number}.parquet", content.getvalue())
        if number == 1:
            watch(server, folder)
    rejects(server, 1)
    server.expect("SELECT count(*) FROM t", [("1",)])
