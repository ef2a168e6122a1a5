"""What sinks write is read back by outside readers; what their targets reject is not lost."""

import base64
import csv
import io
import json
import os
import random
import subprocess
import time
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import UUID

import pyarrow.csv
import pyarrow.dataset as ds
import pyarrow.json
import pyarrow.parquet as pq
import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer
from confluent_kafka.serialization import MessageField, SerializationContext
from standardwebhooks import Webhook

from harness import Web, until
from producers.samples import COLUMNS, LITERALS, compile_proto, inserted, typed
from producers.test_type_matrix import SUBJECTS

pytestmark = pytest.mark.cluster_nightly

STATUS = "SELECT status FROM eddy_catalog.sinks"
EVERYDAY = """CREATE TABLE t (id INT PRIMARY KEY, amount NUMERIC(10,2), name TEXT, day DATE, at TIMESTAMPTZ, raw BYTEA, tags TEXT[], u UUID, ok BOOLEAN);
INSERT INTO t VALUES (1, -12.34, 'é', '2024-02-29', '2024-02-29 13:14:15.123456Z', '\\x00ff', '{a,b}', '0f8fad5b-d9cb-469f-a165-70867728950e', true);
INSERT INTO t (id) VALUES (2)"""
FIRST = {
    "id": 1, "amount": Decimal("-12.34"), "name": "é", "day": date(2024, 2, 29), "at": datetime(2024, 2, 29, 13, 14, 15, 123456, UTC),
    "raw": b"\0\xff", "tags": ["a", "b"], "u": UUID("0f8fad5b-d9cb-469f-a165-70867728950e"), "ok": True,
}  # fmt: skip
SECOND = dict.fromkeys(FIRST) | {"id": 2}


def delivered(server, count):
    server.expect(
        "SELECT sum(delivered), sum(backlog) FROM eddy_catalog.sinks",
        [(str(count), "0")],
    )


def file_sink(server, folder, encode, query="SELECT * FROM expected", options=""):
    options = f"connector = 'file', path = '{folder}/', rollover_seconds = 0, force_append_only = 'true'{options}"
    server.run(
        f"CREATE SINK out_{folder.name} AS {query} WITH ({options}) FORMAT PLAIN ENCODE {encode}"
    )


@pytest.mark.parametrize("encode", ["PARQUET", "JSON", "CSV"])
def test_files_are_read_back_as_they_were(server, folder, encode):
    expected = inserted(server, "expected", LITERALS)
    file_sink(server, folder, encode)
    delivered(server, len(expected))
    server.run(
        f"CREATE TABLE back ({COLUMNS}) WITH (connector = 'file', path = '{folder}/*.*') FORMAT PLAIN ENCODE {encode}"
    )
    server.expect("SELECT * FROM back ORDER BY id", expected)


def test_pyarrow_reads_every_type_from_parquet(server, folder):
    literals, values = typed("arrow")
    inserted(server, "expected", literals)
    file_sink(server, folder, "PARQUET")
    delivered(server, len(values))
    found = pq.read_table(folder).sort_by("id").to_pylist(maps_as_pydicts="strict")
    # These are rounded on their way in, or written as text.
    as_text = ["c_varchar", "c_char", "c_json", "c_interval"]
    for name in set(values[0]) - {"c_real", "c_double", "c_millis", *as_text}:
        assert [row[name] for row in found] == [row[name] for row in values], name
    assert [repr(row["c_double"]) for row in found] == [
        repr(row["c_double"]).replace("-0.0", "0.0") for row in values
    ]
    columns = ", ".join(f"{name}::text" for name in as_text)
    assert [tuple(row[name] for name in as_text) for row in found] == server.rows(
        f"SELECT {columns} FROM expected ORDER BY id"
    )


def test_pyarrow_reads_text_files(server, tmp_path):
    server.run(EVERYDAY)
    for encode in ["CSV", "JSON"]:
        file_sink(
            server,
            tmp_path / encode,
            encode,
            "SELECT id, amount::float8, name, at, ok FROM t",
        )
    delivered(server, 4)
    expected = [
        {"id": 1, "amount": -12.34, "name": "é", "ok": True},
        {"id": 2, "amount": None, "name": None, "ok": None},
    ]
    options = pyarrow.csv.ConvertOptions(strings_can_be_null=True, true_values=["t"])
    for name, kind in [
        ("CSV", ds.CsvFileFormat(convert_options=options)),
        ("JSON", "json"),
    ]:
        table = ds.dataset(tmp_path / name, format=kind).to_table().sort_by("id")
        assert table.drop_columns("at").to_pylist() == expected
        assert table["at"].cast(pyarrow.timestamp("us", "UTC")).to_pylist() == [
            FIRST["at"],
            None,
        ]


@pytest.mark.cluster_sample
def test_partitions_are_hive_folders(server, folder):
    names = ["a", "b/../c=d", "é %", None]
    server.run("CREATE TABLE t (id INT, name TEXT) APPEND ONLY")
    server.connection.cursor().executemany(
        "INSERT INTO t VALUES (%s, %s)", list(enumerate(names))
    )
    file_sink(server, folder, "PARQUET", "SELECT * FROM t", ", partition_by = 'name'")
    delivered(server, len(names))
    assert (
        ds.dataset(folder, partitioning="hive")
        .to_table()
        .sort_by("id")["name"]
        .to_pylist()
        == names
    )
    server.run(
        f"CREATE TABLE back (id INT, name TEXT) WITH (connector = 'file', path = '{folder}/*/*.parquet') FORMAT PLAIN ENCODE PARQUET"
    )
    server.expect("SELECT name FROM back ORDER BY id", [(name,) for name in names])


def numbers(server, count, seconds):
    options = f"fields.id.kind = 'sequence', fields.id.start = 1, fields.id.end = {count}, datagen.rows.per.second = {count // seconds}"
    server.run(
        f"CREATE SOURCE numbers (id BIGINT, name TEXT) WITH (connector = 'datagen', {options}) FORMAT PLAIN ENCODE JSON"
    )


@pytest.mark.full
def test_a_file_sink_writes_each_row_once_under_five_kills(server, folder):
    count, draw = 1_000_000, random.Random(42)
    numbers(server, count, 12)
    options = f"connector = 'file', path = '{folder}/', rollover_seconds = 1, max_row_count = 30000, partition_by = 'part'"
    server.run(
        f"CREATE SINK out AS SELECT id, name, id % 3 AS part FROM numbers WITH ({options}) FORMAT PLAIN ENCODE PARQUET"
    )

    def files():
        return len(list(folder.glob("part=*/*.parquet")))

    for kill in range(5):
        if kill % 2:
            # It dies between the files of a batch and the mark that the batch is complete.
            assert server.process.wait(60) != 0
        else:
            before = files()
            until(files, lambda now, before=before: now > before)
            time.sleep(draw.random() / 20)
            server.kill()
        assert ds.dataset(folder).count_rows() < count, (
            "the kill came too late to show anything"
        )
        server.start(
            **(
                {"EDDYLINE_FAILPOINTS": "file_sink.written=exit(2)"}
                if kill in (0, 2)
                else {}
            )
        )
    until(lambda: ds.dataset(folder).count_rows(), lambda rows: rows >= count, 120)
    server.expect("SELECT backlog FROM eddy_catalog.sinks", [("0",)])
    assert ds.dataset(folder).to_table(["id"]).sort_by("id")["id"].to_pylist() == list(
        range(1, count + 1)
    )


def decoded(broker, topic, deserializer):
    fields = [
        SerializationContext(topic, field)
        for field in (MessageField.KEY, MessageField.VALUE)
    ]
    return [tuple(map(deserializer, message, fields)) for message in broker.read(topic)]


def test_confluent_reads_avro(server, broker, registry):
    server.run(EVERYDAY)
    upserts, events = broker.topic(), broker.topic()
    server.run(
        f"CREATE SINK a FROM t WITH ({broker.options(upserts)}) FORMAT UPSERT ENCODE AVRO ({registry.option})"
    )
    server.run(
        f"CREATE SINK b FROM t WITH ({broker.options(events)}) FORMAT DEBEZIUM ENCODE AVRO ({registry.option})"
    )
    delivered(server, 4)
    server.run("DELETE FROM t WHERE id = 2")
    delivered(server, 6)
    avro = AvroDeserializer(SchemaRegistryClient({"url": registry.url}), conf=SUBJECTS)
    assert decoded(broker, upserts, avro) == [
        ({"id": 1}, FIRST),
        ({"id": 2}, SECOND),
        ({"id": 2}, None),
    ]
    found = [
        value and (value["op"], value["before"], value["after"])
        for _, value in decoded(broker, events, avro)
    ]
    assert found == [("c", None, FIRST), ("c", None, SECOND), ("d", SECOND, None), None]


def test_confluent_reads_protobuf(server, broker, registry, folder):
    server.run(EVERYDAY)
    topic = broker.topic()
    server.run(
        f"CREATE SINK a FROM t WITH ({broker.options(topic)}) FORMAT UPSERT ENCODE PROTOBUF (message = 'shop.Order', {registry.option})"
    )
    delivered(server, 2)
    schema = (
        SchemaRegistryClient({"url": registry.url})
        .get_latest_version(f"{topic}-value")
        .schema.schema_str
    )
    module = compile_proto(folder, derived=schema.split(";", 1)[1])
    first, second = (
        ProtobufDeserializer(module.Order)(
            value, SerializationContext(topic, MessageField.VALUE)
        )
        for _, value in broker.read(topic)
    )
    assert (first.id, first.amount, first.name, first.raw, first.tags, first.ok) == (
        1,
        "-12.34",
        "é",
        b"\0\xff",
        ["a", "b"],
        True,
    )
    assert first.at.ToDatetime(UTC) == FIRST["at"]
    assert [field.name for field, _ in second.ListFields()] == ["id"]


@pytest.mark.parametrize("encode", ["JSON", "AVRO", "PROTOBUF"])
def test_messages_are_read_back_as_they_were(server, broker, registry, encode):
    # Protobuf has neither NULL in arrays nor NULL arrays, and no infinite times.
    expected = inserted(
        server, "expected", typed("proto")[0] if encode == "PROTOBUF" else LITERALS
    )
    topic, encoding = (
        broker.topic(),
        encode if encode == "JSON" else f"{encode} ({registry.option})",
    )
    server.run(
        f"CREATE SINK a FROM expected WITH ({broker.options(topic)}, primary_key = 'id') FORMAT UPSERT ENCODE {encoding}"
    )
    server.run(
        f"CREATE TABLE back ({COLUMNS}, PRIMARY KEY (id)) WITH ({broker.options(topic)}) FORMAT UPSERT ENCODE {encoding}"
    )
    if encode == "PROTOBUF":
        expected = [(*row[:-4], "{}", "{}", row[-2], "{}") for row in expected]
    server.expect("SELECT * FROM back ORDER BY id", expected)


def test_a_registered_schema_is_used_and_a_row_that_it_cannot_hold_is_recorded(
    server, broker, registry
):
    topic, client = broker.topic(), SchemaRegistryClient({"url": registry.url})
    fields = [
        {"name": "name", "type": "string"},
        {"name": "id", "type": "int"},
        {"name": "more", "type": "int", "default": 7},
    ]
    client.register_schema(
        f"{topic}-value",
        Schema(json.dumps({"type": "record", "name": "R", "fields": fields}), "AVRO"),
    )
    server.run(
        "CREATE TABLE t (id BIGINT, name TEXT) APPEND ONLY",
        "INSERT INTO t VALUES (1, 'a'), (2, NULL), (5000000000, 'c'), (4, 'd')",
    )
    server.run(
        f"CREATE SINK a FROM t WITH ({broker.options(topic)}, on_error = 'record') FORMAT PLAIN ENCODE AVRO ({registry.option})"
    )
    delivered(server, 2)
    found = [
        value
        for _, value in decoded(broker, topic, AvroDeserializer(client, conf=SUBJECTS))
    ]
    assert sorted(found, key=lambda row: row["id"]) == [
        {"name": "a", "id": 1, "more": 7},
        {"name": "d", "id": 4, "more": 7},
    ]
    assert server.rows(server.errors("a", "\"row\"::jsonb ->> 'id', kind")) == [
        ("2", "sink"),
        ("5000000000", "sink"),
    ]


def test_kafka_takes_what_the_topic_allows_and_names_a_larger_row(server, broker):
    topic = broker.topic(**{"max.message.bytes": "3000000"})
    server.run("CREATE TABLE t (id INT, body TEXT) APPEND ONLY")
    server.run(
        f"CREATE SINK a FROM t WITH ({broker.options(topic)}, on_error = 'stop') FORMAT PLAIN ENCODE JSON"
    )
    for id, size in enumerate([1_500_000, 4_000_000, 1]):
        server.run(f"INSERT INTO t VALUES ({id}, repeat('x', {size}))")
    server.expect(
        "SELECT status, last_error LIKE '%row 1%', delivered FROM eddy_catalog.sinks",
        [("stopped", "t", "1")],
    )
    server.run("ALTER SINK a SET on_error = 'record'")
    delivered(server, 2)
    assert [json.loads(value)["id"] for _, value in broker.read(topic)] == [0, 2]
    assert server.rows(server.errors("a", "length(\"row\"::jsonb ->> 'body')")) == [
        ("4000000",)
    ]


@pytest.mark.parametrize("batch", [1, 8])
def test_a_row_that_a_receiver_rejects_waits_stops_or_is_recorded(server, batch):
    taken, secret = [], base64.b64encode(b"a secret of twenty-four b").decode()

    def receive(_method, _path, headers, body):
        rows = Webhook(secret).verify(body, dict(headers))
        ids = [row["id"] for row in (rows if batch > 1 else [rows])]
        if any(id % 5 == 3 for id in ids):
            return 422, {}
        taken.extend(ids)
        return 200, {}

    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t SELECT generate_series(1, 20)",
    )
    options = f"connector = 'http', url = '{Web(receive).url}', batch.rows = {batch}, signature.secret = 'whsec_{secret}'"
    server.run(f"CREATE SINK a FROM t WITH ({options}, force_append_only = 'true')")
    server.expect(
        "SELECT status, delivered FROM eddy_catalog.sinks", [("retrying", "2")]
    )
    server.run("ALTER SINK a SET on_error = 'stop'")
    server.expect(STATUS, [("stopped",)])
    server.run("ALTER SINK a SET on_error = 'record'")
    delivered(server, 16)
    server.expect(
        server.errors("a", "(\"row\"::jsonb ->> 'id')::int"),
        [("3",), ("8",), ("13",), ("18",)],
    )
    assert taken == [id for id in range(1, 21) if id % 5 != 3]


def test_a_receiver_can_ask_for_a_pause_or_an_end(server):
    times, answers = [], [(429, {}, ("retry-after", "2")), (410, {}), (200, {})]

    def receive(*_):
        times.append(time.monotonic())
        return answers.pop(0)

    server.run("CREATE TABLE t (id INT) APPEND ONLY", "INSERT INTO t VALUES (1)")
    server.run(
        f"CREATE SINK a FROM t WITH (connector = 'http', url = '{Web(receive).url}')"
    )
    server.expect(STATUS, [("stopped",)])
    assert len(times) == 2 and times[1] - times[0] >= 2
    server.run("ALTER SINK a RESUME")
    delivered(server, 1)


def test_a_sink_into_a_table_follows_its_query(server):
    server.run(
        "CREATE TABLE orders (id INT PRIMARY KEY, city TEXT, amount INT)",
        "INSERT INTO orders VALUES (1, 'a', 1), (2, 'a', 2), (3, 'b', 3)",
        "CREATE TABLE totals (n SERIAL, total NUMERIC(6,2), city VARCHAR(3) PRIMARY KEY, origin TEXT DEFAULT 'sink', twice NUMERIC AS total * 2)",
        "INSERT INTO totals (city, total, origin) VALUES ('own', 0, 'user')",
        "CREATE SINK s INTO totals (city, total) AS SELECT city, sum(amount) FROM orders GROUP BY city WITH (on_error = 'record')",
    )
    query = "SELECT city, total, origin, twice::int FROM totals ORDER BY city"
    server.expect(
        query,
        [
            ("a", "3.00", "sink", "6"),
            ("b", "3.00", "sink", "6"),
            ("own", "0.00", "user", "0"),
        ],
    )
    server.run(
        "UPDATE orders SET city = 'a' WHERE id = 3; INSERT INTO orders VALUES (4, 'too long', 1), (5, 'c', 99999), (6, 'd', 6)"
    )
    server.expect(
        query,
        [
            ("a", "6.00", "sink", "12"),
            ("d", "6.00", "sink", "12"),
            ("own", "0.00", "user", "0"),
        ],
    )
    assert server.rows(server.errors("s", "sqlstate")) == [("22001",), ("22003",)]
    server.run(
        "ALTER TABLE totals RENAME TO sums",
        "ALTER TABLE sums RENAME COLUMN total TO amount",
        "ALTER TABLE sums ADD COLUMN z INT",
    )
    assert 'INTO "sums"' in server.rows("SHOW CREATE SINK s")[0][-1]
    server.run("DELETE FROM orders")
    server.expect("SELECT city FROM sums", [("own",)])
    assert (
        server.refusal("DROP TABLE sums")[0]
        == server.refusal("ALTER TABLE sums DROP COLUMN amount")[0]
        == "2BP01"
    )
    server.run("DROP SINK s", "DROP TABLE sums")


@pytest.mark.cluster_sample
def test_a_sink_into_a_table_appends_each_row_once_under_kills(server):
    count = 100_000
    numbers(server, count, 5)
    server.run(
        "CREATE TABLE copies (id BIGINT, name TEXT) APPEND ONLY",
        "CREATE SINK s INTO copies FROM numbers",
    )
    for share in (0.1, 0.3, 0.5):
        server.expect(f"SELECT count(*) > {count * share} FROM copies", [("t",)])
        server.kill()
        server.start()
    server.expect("SELECT count(DISTINCT id) FROM copies", [(str(count),)])
    assert server.rows("SELECT count(*) FROM copies") == [(str(count),)]


def test_sinks_that_cannot_work_are_refused(server, folder):
    server.run(
        "CREATE TABLE a (id INT PRIMARY KEY, v INT)",
        "CREATE TABLE b (id INT PRIMARY KEY, v INT)",
        "CREATE TABLE keyless (id INT, v INT)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW over_b AS SELECT * FROM b",
        "CREATE SINK ab INTO b FROM a",
        "CREATE USER ann",
        "GRANT SELECT ON a TO ann",
    )
    for statement, state, part in [
        ("INTO a FROM over_b", "42P17", "depends on"),
        ("INTO a FROM a", "42P17", "depends on"),
        ("INTO keyless FROM a", "22023", "only append"),
        ("INTO over_b FROM a", "42809", "materialized view"),
        ("INTO b AS SELECT id, v, v AS w FROM a", "42601", "more expressions"),
        ("INTO b AS SELECT id, v::text FROM a", "42804", '"v"'),
        ("INTO b FROM a WITH (topic = 'x')", "22023", '"topic"'),
        (
            "AS SELECT 1 AS n WITH (connector = 'fax', force_append_only = 'true')",
            "22023",
            '"fax"',
        ),
        (
            "FROM a WITH (connector = 'file', path = '/etc/x/', force_append_only = 'true') FORMAT PLAIN ENCODE CSV",
            "42501",
            "/etc",
        ),
    ]:
        found = server.refusal(f"CREATE SINK s {statement}")
        assert found[0] == state and part in found[1], (statement, found)
    server.run("GRANT CREATE ON SCHEMA public TO ann", "SET ROLE ann")
    assert server.refusal("CREATE SINK s INTO b FROM a")[0] == "42501"
    files = f"connector = 'file', path = '{folder}/', force_append_only = 'true'"
    assert (
        server.refusal(f"CREATE SINK s FROM a WITH ({files}) FORMAT PLAIN ENCODE CSV")[
            0
        ]
        == "42501"
    )
    server.run("RESET ROLE", "ALTER TABLE a RENAME TO first")
    assert server.rows("SHOW CREATE SINK ab")[0][-1].endswith('FROM "first"')


def test_csv_keeps_formulas_text_on_request(server):
    query = "SELECT '=1+1' AS t, -1 AS n"
    for accept, cell in [
        ("text/csv", "=1+1"),
        ("text/csv; escape_formulas=true", "'=1+1"),
    ]:
        answer = server.post("/v1/sql", query, "text/plain", accept=accept)
        assert list(csv.reader(io.StringIO(answer.text))) == [["t", "n"], [cell, "-1"]]


def test_the_shell_prints_a_copy(server):
    command = [
        os.environ["TESTED_PROGRAM"],
        "sql",
        "--url",
        server.url,
        "-c",
        "COPY (SELECT 1 AS a, 'x,y' AS b) TO STDOUT WITH (FORMAT csv, HEADER)",
    ]
    assert (
        subprocess.run(command, capture_output=True, text=True, check=True).stdout
        == 'a,b\n1,"x,y"\n'
    )
