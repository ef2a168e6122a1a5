"""The real Debezium engine on PostgreSQL. Needs a JDK and PostgreSQL's programs."""

import base64
import subprocess
import threading
from pathlib import Path

import pytest
from confluent_kafka import Producer

from harness import (
    Postgres,
    at_scope_exit,
    debezium_classpath,
    require,
    spawn,
    texts,
    until,
)

pytestmark = pytest.mark.nightly

COLUMNS = """id INT PRIMARY KEY, price NUMERIC(10,2), free NUMERIC, day DATE, clock TIME, clock3 TIME(3), at TIMESTAMP, at3 TIMESTAMP(3),
    atz TIMESTAMPTZ, ok BOOLEAN, doc JSONB, key UUID, raw BYTEA, wait INTERVAL, nums INT[], words TEXT[], note TEXT, r REAL, d FLOAT8, s SMALLINT,
    b BIGINT, c CHAR(3), ip INET, "UPPER" DATE, keys UUID[], prices NUMERIC(10,2)[], days DATE[]"""
ROWS = r"""(1, 12.34, 1.5, '2024-02-29', '13:14:15.123456', '13:14:15.123', '2024-02-29 13:14:15.123456', '2024-02-29 13:14:15.123',
    '2024-02-29 13:14:15.5+02', true, '{"a": [1, null]}', '0f8fad5b-d9cb-469f-a165-70867728950e', '\xdeadbeef', '1 day 02:03:04', '{1,2,NULL}',
    '{a,"b c"}', 'it''s "é"', 1.1, 0.1, -3, 9007199254740993, 'ab', '10.1.2.3/8', '1970-01-02', '{0f8fad5b-d9cb-469f-a165-70867728950e}', '{1.5}', '{2024-02-29}'),
    (2, -99999999.99, -0.000000000000000000012, '0001-01-01', '00:00', '00:00:00.001', '1969-12-31 23:59:59.999999', '1970-01-01 00:00:01', '0044-03-15 12:00+00 BC',
    false, '"text"', NULL, '', '-00:00:00.000001', '{}', '{NULL}', '', 'NaN', '-Infinity', 32767, -9223372036854775808, '', '::1', '1969-12-31', '{}', '{NULL}', '{}')"""
INFINITE = "INSERT INTO things (id, day, at, at3, atz, clock) VALUES ({0}, '{1}', '{1}', '{1}', '{1}', '24:00')"
# Digests do not compress, so these values are stored out of line.
LARGE = """INSERT INTO things (id, note, raw, doc, words, nums, keys) SELECT {0}, string_agg(md5(g::text), ''), decode(string_agg(md5(g::text), ''), 'hex'),
    jsonb_agg(md5(g::text)), array_agg(md5(g::text)), array_agg(hashint4(g)), array_agg(md5(g::text)::uuid) FROM generate_series(1, 1000) g"""


@pytest.fixture
def postgres():
    return Postgres().connection


@pytest.fixture
def capture(postgres, broker, registry, folder):
    """Starts Debezium, whose records go to the topics `plain`, `schemas` and `avro`."""
    properties = {
        "name": "test", "connector.class": "io.debezium.connector.postgresql.PostgresConnector", "plugin.name": "pgoutput", "topic.prefix": "dbz",
        "offset.storage": "org.apache.kafka.connect.storage.FileOffsetBackingStore", "offset.storage.file.filename": folder / "offsets",
        "database.hostname": "127.0.0.1", "database.port": postgres.info.port, "database.user": "root", "database.password": "unused",
        "database.dbname": "postgres", "skipped.operations": "none", "poll.interval.ms": 50, "bootstrap.servers": f"127.0.0.1:{broker.port}",
    }  # fmt: skip
    (folder / "properties").write_text(
        "".join(f"{name}={value}\n" for name, value in properties.items())
    )
    require("javac")
    command = [
        "java",
        "-cp",
        debezium_classpath(),
        Path(__file__).with_name("Capture.java"),
        folder / "properties",
        registry.url,
    ]

    def forward(lines):
        producer = Producer(broker.config)
        for _, topic, *parts in (
            line.split() for line in lines if line.startswith("record ")
        ):
            key, value = (
                None if part == "-" else base64.b64decode(part) for part in parts
            )
            producer.produce(topic, key=key, value=value)
            producer.flush()

    def start():
        engine = spawn(command, stdout=subprocess.PIPE, text=True)
        at_scope_exit(engine.kill)
        threading.Thread(target=forward, args=[engine.stdout], daemon=True).start()

    return start


@pytest.mark.parametrize(("identity", "partitions"), [("DEFAULT", 1), ("FULL", 3)])
def test_our_table_equals_the_sources(
    server, broker, registry, postgres, capture, identity, partitions
):
    postgres.execute(
        f"CREATE TABLE things ({COLUMNS}); ALTER TABLE things REPLICA IDENTITY {identity}; INSERT INTO things VALUES {ROWS}"
    )
    postgres.execute(
        f"{INFINITE.format(3, 'infinity')}; {INFINITE.format(4, '-infinity')}; {LARGE.format(5)}"
    )
    tables = {"plain": "JSON", "schemas": "JSON", "avro": f"AVRO ({registry.option})"}
    for name, encode in tables.items():
        connector = f"WITH ({broker.options(broker.topic(partitions, name))}) FORMAT DEBEZIUM ENCODE {encode}"
        server.run(f"CREATE TABLE {name} ({COLUMNS}) {connector}")
    capture()
    until(lambda: "avro-value" in registry.subjects, True)
    server.run(f"CREATE TABLE inferred (*, PRIMARY KEY (id)) {connector}")

    # Debezium sends an interval as microseconds, and CHAR as padded text.
    shown = {"wait": "extract(epoch FROM wait)::float8", "c": "rtrim(c)"}
    names = [
        row[0]
        for row in texts(
            postgres,
            "SELECT quote_ident(attname) FROM pg_attribute WHERE attrelid = 'things'::regclass AND attnum > 0",
        )
    ]
    select = f"SELECT {', '.join(shown.get(name, name) for name in names)} FROM "

    def differences(table):
        ours, theirs = (
            {row[0]: row for row in rows}
            for rows in (
                server.rows(select + table),
                texts(postgres, select + "things"),
            )
        )
        cells = [
            (table, id, *cell)
            for id in ours.keys() & theirs.keys()
            for cell in zip(names, ours[id], theirs[id], strict=True)
        ]
        return (
            [str(cell)[:200] for cell in cells if cell[3] != cell[4]]
            + [(table, id) for id in ours.keys() ^ theirs.keys()]
            + server.rows(server.errors(table))
        )

    def compare():
        until(
            lambda: [
                found for table in [*tables, "inferred"] for found in differences(table)
            ],
            [],
        )

    compare()
    until(lambda: texts(postgres, "SELECT active FROM pg_replication_slots"), [("t",)])
    steps = [
        "UPDATE things SET s = 1",
        f"{LARGE.format(6)}; UPDATE things SET s = 2 WHERE id = 6; UPDATE things SET note = 'short' WHERE id = 5",
        "UPDATE things SET id = id + 10 WHERE id < 5",
        f"DELETE FROM things WHERE id IN (5, 13); INSERT INTO things VALUES {ROWS}; INSERT INTO things (id) VALUES (5)",
        "UPDATE things SET id = 16 WHERE id = 6"
        if identity == "FULL"
        else "TRUNCATE things; INSERT INTO things (id) VALUES (7)",
    ]
    for step in steps:
        postgres.execute(step)
        compare()
