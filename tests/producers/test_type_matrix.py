"""Every SQL type through every way in equals INSERT of the same value."""

import csv
import io
import json
from decimal import Decimal

import fastavro
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest
from confluent_kafka.schema_registry import (
    SchemaRegistryClient,
    topic_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from producers.samples import (
    COLUMNS,
    LITERALS,
    SAMPLES,
    arrow_table,
    avro_schema,
    inserted,
    proto_module,
    proto_value,
    typed,
)

SUBJECTS = {"subject.name.strategy": topic_subject_name_strategy}


class Ways:
    """Each method sends rows one way into a new table, which has to equal `expected`."""

    def __init__(self, server, broker, registry, folder):
        self.server, self.broker, self.registry, self.folder = (
            server,
            broker,
            registry,
            folder,
        )
        self.client, self.count, self.expected = (
            SchemaRegistryClient({"url": registry.url}),
            0,
            None,
        )

    def table(self, rest=""):
        self.count += 1
        self.server.run(f"CREATE TABLE t{self.count} ({COLUMNS}) {rest}")
        return f"t{self.count}"

    def check(self, table):
        self.server.expect(
            f"SELECT (SELECT count(*) FROM {table}) + count(*) FROM ({self.server.errors(table)}) e",
            [(str(len(self.expected)),)],
        )
        assert self.server.rows(self.server.errors(table)) == []
        names = ["id"] + [sample.name for sample in SAMPLES]
        pairs = zip(
            self.server.rows(f"SELECT * FROM {table} ORDER BY id"),
            self.expected,
            strict=True,
        )
        assert [
            cell
            for found, row in pairs
            for cell in zip(names, found, row, strict=True)
            if cell[1] != cell[2]
        ] == []

    def file(self, encode, content):
        path = self.folder / f"file{self.count}"
        path.write_bytes(content)
        self.check(
            self.table(
                f"WITH (connector = 'file', path = '{path}', settle = '0s', bounded = 'true') FORMAT PLAIN ENCODE {encode}"
            )
        )

    def rest(self, kind, body):
        table = self.table()
        answer = self.server.post(f"/v1/tables/{table}/rows", body, kind)
        assert answer.ok, answer.text
        self.check(table)

    def webhook(self, body):
        table = self.table("WITH (connector = 'webhook')")
        answer = self.server.post(f"/v1/webhooks/{table}", body)
        assert answer.ok, answer.text
        self.check(table)

    def kafka(self, encode, rows, serializer=None):
        topic = self.broker.topic()
        if serializer:
            rows = [
                serializer(row, SerializationContext(topic, MessageField.VALUE))
                for row in rows
            ]
            encode += f" ({self.registry.option})"
        self.broker.produce(topic, rows)
        self.check(
            self.table(
                f"WITH ({self.broker.options(topic)}) FORMAT PLAIN ENCODE {encode}"
            )
        )

    def json(self, lines):
        array = ("[" + ",\n".join(lines) + "]").encode()
        self.file("JSON", "\n".join(lines).encode())
        self.file("JSON", array)
        self.rest("application/json", array)
        self.rest("application/x-ndjson", "\n".join(lines).encode())
        self.webhook(array)
        self.kafka("JSON", lines)

    def arrow(self, table):
        self.file("PARQUET", written(lambda out: pq.write_table(table, out)))
        # Only Arrow's schema says that a number is a duration.
        at, bare = table.schema.get_field_index("c_interval"), table
        if pa.types.is_duration(table.schema.field(at).type):
            bare = table.set_column(
                at,
                "c_interval",
                [
                    [
                        cell and f"{cell.total_seconds():f} s"
                        for cell in table[at].to_pylist()
                    ]
                ],
            )
        self.file(
            "PARQUET",
            written(
                lambda out: pq.write_table(
                    bare,
                    out,
                    store_schema=False,
                    compression="zstd",
                    data_page_version="2.0",
                )
            ),
        )
        stream = pa.BufferOutputStream()
        with pa.ipc.new_stream(stream, table.schema) as writer:
            writer.write_table(table, max_chunksize=3)
        self.rest("application/vnd.apache.arrow.stream", stream.getvalue().to_pybytes())

    def avro(self, schema, rows):
        self.file(
            "AVRO",
            written(lambda out: fastavro.writer(out, schema, rows, codec="deflate")),
        )
        self.kafka(
            "AVRO", rows, AvroSerializer(self.client, json.dumps(schema), conf=SUBJECTS)
        )

    def protobuf(self, module, rows):
        messages = [
            module.Row(
                **{
                    name: proto_value(value)
                    for name, value in row.items()
                    if value is not None
                }
            )
            for row in rows
        ]
        self.kafka(
            "PROTOBUF", messages, ProtobufSerializer(module.Row, self.client, SUBJECTS)
        )


def written(write):
    out = io.BytesIO()
    write(out)
    return out.getvalue()


@pytest.fixture
def ways(server, broker, registry, folder):
    return Ways(server, broker, registry, folder)


@pytest.mark.full
def test_text_goes_through_the_input_functions(ways, folder):
    ways.expected = inserted(ways.server, "expected", LITERALS)
    table = pa.Table.from_pylist(LITERALS)
    text = written(lambda out: pyarrow.csv.write_csv(table, out))
    ways.file("CSV", text)
    ways.rest("text/csv", text)
    headless = pyarrow.csv.WriteOptions(include_header=False)
    ways.kafka(
        "CSV",
        [
            written(
                lambda out, n=n: pyarrow.csv.write_csv(table.slice(n, 1), out, headless)
            )
            for n in range(len(table))
        ],
    )
    # In JSON a string is a string: a document stands there as itself.
    documents = [
        row | {"c_json": row["c_json"] and Raw(row["c_json"])} for row in LITERALS
    ]
    ways.json([to_json(row) for row in documents])
    ways.arrow(table)
    ways.avro(avro_schema(lambda _: "string"), LITERALS)
    ways.protobuf(proto_module(folder, "texts", lambda _: "optional string"), LITERALS)


class Raw(str):
    """JSON that is written as it is."""


def to_json(row):
    def value(cell):
        if isinstance(cell, Raw | Decimal):
            return format(cell, "f") if isinstance(cell, Decimal) else cell
        if isinstance(cell, bytes):
            return json.dumps("\\x" + cell.hex())
        if isinstance(cell, float) and cell - cell != 0:
            return json.dumps(json.dumps(cell))
        return json.dumps(
            cell,
            default=lambda other: (
                other.isoformat() if hasattr(other, "isoformat") else str(other)
            ),
        )

    return (
        "{" + ", ".join(f'"{name}": {value(cell)}' for name, cell in row.items()) + "}"
    )


def test_json_values(ways):
    literals, values = typed("avro")
    ways.expected = inserted(ways.server, "expected", literals)
    ways.json(
        [
            to_json(row | {"c_json": row["c_json"] and Raw(row["c_json"])})
            for row in values
        ]
    )


def test_json_with_a_registry(ways):
    literals = [row | {"c_json": None} for row in LITERALS]
    ways.expected = inserted(ways.server, "expected", literals)
    ways.kafka(
        "JSON",
        literals,
        JSONSerializer(
            '{"type": "object", "title": "Row"}', ways.client, conf=SUBJECTS
        ),
    )


def test_arrow_types(ways):
    literals, values = typed("arrow")
    ways.expected = inserted(ways.server, "expected", literals)
    ways.arrow(arrow_table(values))


def test_avro_types(ways):
    literals, values = typed("avro")
    ways.expected = inserted(ways.server, "expected", literals)
    ways.avro(avro_schema(lambda sample: sample.avro), values)


def test_protobuf_types(ways, folder):
    literals, values = typed("proto")
    ways.expected = inserted(ways.server, "expected", literals)
    ways.protobuf(proto_module(folder, "values", lambda sample: sample.proto), values)


@pytest.mark.parametrize(
    "accept",
    [
        "application/json",
        "application/x-ndjson",
        "text/csv",
        "application/vnd.apache.arrow.stream",
    ],
)
def test_an_answer_of_ours_is_read_back(ways, accept):
    ways.expected = inserted(ways.server, "expected", LITERALS)
    answer = ways.server.post(
        "/v1/sql", "SELECT * FROM expected", "text/plain", accept=accept
    ).content
    ways.rest(
        accept,
        answer[len('{"results":[') : -len("]}")]
        if accept == "application/json"
        else answer,
    )


REJECTED = {
    "BOOLEAN": "maybe", "SMALLINT": "32768", "INT": "1.5x", "BIGINT": "9223372036854775808", "REAL": "1e39", "NUMERIC(4,2)": "99.995",
    "VARCHAR(3)": "abcdef", "TEXT": "a\0b", "BYTEA": "\\xz", "UUID": "0f8f", "DATE": "2023-02-29", "TIME": "25:00", "TIMESTAMP": "soon",
    "INTERVAL": "1 fortnight", "CIDR": "10.0.0.1/8", "INT[]": "{1,x}", "mood": "middling", "INT NOT NULL": None,
}  # fmt: skip


@pytest.mark.full
def test_what_insert_rejects_is_an_error_record(server, folder):
    server.run("CREATE TYPE mood AS ENUM ('low', 'high')")
    for n, (sql, bad) in enumerate(REJECTED.items()):
        server.run(f"CREATE TABLE plain{n} (v {sql})")
        literal = "NULL" if bad is None else f"'{bad}'"
        # No literal can hold a zero byte.
        state = (
            "22021"
            if "\0" in str(bad)
            else server.refusal(f"INSERT INTO plain{n} VALUES ({literal})")[0]
        )
        rows, text = [{"v": bad, "id": 1}], io.StringIO()
        csv.writer(text).writerows([["id", "v"], [1, bad]])
        schema = {
            "type": "record",
            "name": "R",
            "fields": [{"name": "v", "type": ["null", "string"]}],
        }
        contents = {
            "csv": text.getvalue().encode(),
            "json": json.dumps(rows).encode(),
            "parquet": written(
                lambda out, rows=rows: pq.write_table(pa.Table.from_pylist(rows), out)
            ),
            "avro": written(
                lambda out, rows=rows, schema=schema: fastavro.writer(out, schema, rows)
            ),
        }
        for encode, content in contents.items():
            (path := folder / f"{encode}{n}").write_bytes(content)
            server.run(
                f"CREATE TABLE {path.name} (v {sql}) WITH (connector = 'file', path = '{path}', settle = '0s') FORMAT PLAIN ENCODE {encode}"
            )
        assert (
            server.post(f"/v1/tables/plain{n}/rows", json.dumps([{"v": bad}])).json()[
                "error"
            ]["code"][:2]
            == state[:2]
        ), sql
        for encode in contents:
            server.expect(
                server.errors(
                    f"{encode}{n}",
                    "expression, left(sqlstate, 2), source_position IS NOT NULL",
                ),
                [("v", state[:2], "t")],
            )
            assert server.rows(f"SELECT * FROM {encode}{n}") == []


def test_defaults_fill_missing_fields(server, folder):
    (folder / "a.csv").write_text("id\n1\n2\n")
    columns = "id INT, d INT DEFAULT 7, u UUID DEFAULT gen_random_uuid(), at TIMESTAMPTZ DEFAULT now()"
    server.run(
        f"CREATE TABLE f ({columns}) WITH (connector = 'file', path = '{folder}/*.csv') FORMAT PLAIN ENCODE CSV",
        f"CREATE TABLE r ({columns})",
    )
    summary = "SELECT sum(d), count(DISTINCT u), bool_and(at > now() - INTERVAL '5 min') FROM "
    server.expect(summary + "f", [("14", "2", "t")])
    assert server.post(
        "/v1/tables/r/rows", '[{"id": 1, "d": 1}, {"id": 2}, {"id": 3, "d": null}]'
    ).ok
    assert server.rows(summary + "r") == [("8", "3", "t")]
    server.run("ALTER TABLE f ALTER COLUMN d SET DEFAULT 100")
    (folder / "b.csv").write_text("id\n3\n")
    server.expect(summary + "f", [("114", "3", "t")])
