"""Public test files of the formats, and recorded faults, from `../shared`."""

import base64
import json
import math
from datetime import UTC, datetime
from decimal import Decimal

import fastavro
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness import SHARED

pytestmark = pytest.mark.needs_shared

FORMATS = SHARED / "data/formats"


def read(server, name, columns, path, encode, count):
    """A table over a file, once it has so many rows and error records."""
    server.run(
        f"CREATE TABLE {name} ({columns}) WITH (connector = 'file', path = '{path}', bounded = 'true') FORMAT PLAIN ENCODE {encode}"
    )
    server.expect(
        f"SELECT (SELECT count(*) FROM {name}) + count(*) >= {count} FROM ({server.errors(name)}) e",
        [("t",)],
    )
    server.run("FLUSH")
    return server.connection.execute(f"SELECT * FROM {name}").fetchall(), server.rows(
        server.errors(name)
    )


def sql_type(of):
    for test, name in [
        (pa.types.is_boolean, "BOOLEAN"), (pa.types.is_integer, "NUMERIC"), (pa.types.is_decimal, "NUMERIC"), (pa.types.is_floating, "FLOAT8"),
        (pa.types.is_timestamp, "TIMESTAMP"), (pa.types.is_string, "TEXT"), (pa.types.is_nested, "JSONB"),
    ]:  # fmt: skip
        if test(of):
            return name
    return "BYTEA"


def canonical(value, is_nested=False):
    """A text that is equal for equal values, whoever has read them."""
    if isinstance(value, dict):
        return sorted(
            (
                str(key).lower() if isinstance(key, bool) else str(key),
                canonical(item, True),
            )
            for key, item in value.items()
        )
    if isinstance(value, list | tuple):
        return [canonical(item, True) for item in value]
    if isinstance(value, datetime):
        return (
            (value.astimezone(UTC) if value.tzinfo else value)
            .replace(tzinfo=None)
            .isoformat()
        )
    if isinstance(value, bytes):
        return "\\x" + value.hex()
    if isinstance(value, float) and not math.isfinite(value) or isinstance(value, bool):
        return repr(value)
    if isinstance(value, int | float | Decimal):
        return (
            repr(float(value) + 0)
            if is_nested or isinstance(value, float)
            else str(Decimal(value).as_integer_ratio())
        )
    return (
        value.removesuffix("+00:00") if is_nested and isinstance(value, str) else value
    )


def same_rows(found, expected):
    assert sorted(repr([canonical(cell) for cell in row]) for row in found) == sorted(
        repr([canonical(cell) for cell in row]) for row in expected
    )


# PyArrow refuses these, or cannot hold their values: column, its type, and the values
# as the files' documentation has them.
DOCUMENTED = {
    "int96_from_spark": ("a TIMESTAMP", ["2024-01-01 20:34:56.123456", "2024-01-01 01:00:00", "9999-12-31 03:00:00", "2024-12-30 23:00:00", None, "290000-12-30 23:00:00"]),
    "incorrect_map_schema": ("my_map JSONB", ['{"name": "report", "parent": "another"}']),
}  # fmt: skip


@pytest.mark.parametrize(
    "path", sorted(FORMATS.glob("parquet/*.parquet")), ids=lambda path: path.stem
)
@pytest.mark.full
def test_parquet_equals_pyarrow(server, path):
    if path.stem in DOCUMENTED:
        column, values = DOCUMENTED[path.stem]
        server.run(
            f"CREATE TABLE t ({column}) WITH (connector = 'file', path = '{path}') FORMAT PLAIN ENCODE PARQUET"
        )
        server.expect(
            "SELECT * FROM t",
            lambda rows: (
                sorted(map(str, rows)) == sorted(str((value,)) for value in values)
            ),
        )
        return
    table = pq.ParquetFile(path).read()
    if path.stem == "nested_structs.rust":
        # Its year 52951 is beyond Python's.
        table = table.drop_columns("ul_observation_date")
    columns = ", ".join(
        f'"{field.name}" {sql_type(field.type)}' for field in table.schema
    )
    found, errors = read(server, "t", columns, path, "PARQUET", len(table))
    assert errors == []
    same_rows(
        found, [row.values() for row in table.to_pylist(maps_as_pydicts="strict")]
    )


@pytest.mark.parametrize(
    "path", sorted(FORMATS.glob("avro/*.avro")), ids=lambda path: path.stem
)
def test_avro_equals_fastavro(server, path):
    with path.open("rb") as file:
        rows = list(fastavro.reader(file))
    columns = ", ".join(
        f'"{name}" {"TEXT" if isinstance(value, str) else "JSONB"}'
        for name, value in rows[0].items()
    )
    rows = [
        {
            name: str(value) if isinstance(rows[0][name], str) else value
            for name, value in row.items()
        }
        for row in rows
    ]
    found, errors = read(server, "t", columns, path, "AVRO", len(rows))
    assert errors == []
    same_rows([[row] for row in found], [[list(row.values())] for row in rows])


def test_an_avro_single_object_message(server, broker):
    topic, schema = broker.topic(), FORMATS / "avro/messageV1_test_schema.avsc"
    broker.produce(topic, [(FORMATS / "avro/messageV1_test_message.bin").read_bytes()])
    server.run(
        f"CREATE TABLE t (*) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO (schema.location = '{schema}')"
    )
    server.expect("SELECT * FROM t", [("42", "Bill", "{dog_lover,cat_hater}")])


def test_csv_spectrum(server):
    for path in FORMATS.glob("csv/csvs/*.csv"):
        rows = json.loads((FORMATS / f"csv/json/{path.stem}.json").read_text())
        rows = rows if isinstance(rows, list) else [rows]
        found, errors = read(
            server,
            f"t_{path.stem}",
            ", ".join(f'"{name}" TEXT' for name in rows[0]),
            path,
            "CSV",
            len(rows),
        )
        if b"\r" not in path.read_bytes():
            # Some of the files have lost their carriage returns.
            rows = [
                {name: value.replace("\r", "") for name, value in row.items()}
                for row in rows
            ]
        if path.stem == "location_coordinates":
            # Its JSON has another telephone number than its CSV.
            rows[0]["Contact Phone Number"] = (
                path.read_text(errors="replace").splitlines()[1].split(",")[0]
            )
        assert (sorted(found), errors) == (
            sorted(tuple(row.values()) for row in rows),
            [],
        ), path.stem


def test_json_documents_equal_their_casts(server, folder):
    documents = [path.read_text() for path in sorted(FORMATS.glob("json/*.json"))]
    (folder / "all.json").write_text(
        "["
        + ",".join(
            f'{{"id": {id}, "doc": {text}}}' for id, text in enumerate(documents)
        )
        + "]"
    )
    _, errors = read(
        server, "t", "id INT, doc JSONB", folder / "all.json", "JSON", len(documents)
    )
    # PostgreSQL's jsonb cannot hold a zero either, and in a record `null` is NULL.
    readable = {
        id: text
        for id, text in enumerate(documents)
        if "\\u0000" not in text.replace("\\\\", "")
    }
    assert {
        int(id): json.loads(doc or "null", parse_float=Decimal)
        for id, doc in server.rows("SELECT * FROM t")
    } == {id: json.loads(text, parse_float=Decimal) for id, text in readable.items()}
    assert len(errors) == len(documents) - len(readable)


@pytest.mark.parametrize("name", ["plain", "schema", "avro"])
def test_recorded_debezium_messages(server, broker, registry, name):
    registry.schemas = list(
        json.loads((FORMATS / "debezium/registry.json").read_text())["by_id"].values()
    )
    decode = base64.b64decode if name == "avro" else str.encode
    messages = [
        tuple(part and decode(part) for part in pair)
        for pair in json.loads(
            (FORMATS / f"debezium/{name}-truncated.json").read_text()
        )
    ]
    columns = """id INT PRIMARY KEY, price NUMERIC(10,2), free NUMERIC, day DATE, clock TIME, at TIMESTAMP, atz TIMESTAMPTZ, ok BOOLEAN, doc JSONB,
        key UUID, raw BYTEA, wait INTERVAL, nums INT[], words TEXT[], note TEXT, r REAL, d FLOAT8, s SMALLINT, b BIGINT, c CHAR(3), big TEXT"""
    topic, encode = (
        broker.topic(),
        f"AVRO ({registry.option})" if name == "avro" else "JSON",
    )
    server.run(
        f"CREATE TABLE t ({columns}) WITH ({broker.options(topic)}) FORMAT DEBEZIUM ENCODE {encode}"
    )
    broker.produce(topic, messages[:1])
    first = (
        "1", "12.34", "1.5", "2024-02-29", "13:14:15.123456", "2024-02-29 13:14:15.123456", "2024-02-29 11:14:15.5+00", "t", '{"a": [1, null]}',
        "0f8fad5b-d9cb-469f-a165-70867728950e", "\\xdeadbeef", "1 day 02:03:04", "{1,2,NULL}", '{a,"b c"}', 'it\'s "é"', "1.25", "0.1", "-3",
        "9007199254740993", "ab ", None,
    )  # fmt: skip
    server.expect("SELECT * FROM t", [first])
    broker.produce(topic, messages[1:])
    server.expect("SELECT position FROM eddy_catalog.sources", [(str(len(messages)),)])
    server.run("FLUSH")
    assert (
        server.rows(server.errors("t"))
        == server.rows("SELECT id FROM t WHERE big LIKE '%unavailable%'")
        == []
    )


@pytest.mark.parametrize(
    ("file", "columns", "rows", "errors"),
    [
        ("array.json", "id INT", ["1", "2"], 0),
        ("cr.csv", "id INT", ["1", "2"], 0),
        ("semicolons.csv", "s TEXT, id INT", ["a"], 0),
        ("utf16.csv", "id INT", ["1"], 0),
        ("packed.csv.gz", "id INT", ["1"], 0),
        ("intervals.csv", "s INTERVAL", ["00:01:30", "1 day 02:03:04"], 0),
        ("money.json", "v NUMERIC", ["12345678901234567.89"], 0),
        ("too-long.csv", "s VARCHAR(3)", ["abc"], 1),
        ("doubles.parquet", "v NUMERIC", ["0.1", "1234.5"], 0),
        ("epoch-millis.parquet", "v TIMESTAMP", ["2024-02-29 13:14:15.123"], 0),
        ("fractions.parquet", "v BIGINT", ["-1", "1", "3"], 0),
        ("json-text.parquet", "v JSONB", ["None", "[]", '{"a": [1, null]}'], 0),
    ],
)
def test_recorded_faults(server, file, columns, rows, errors):
    found, records = read(
        server,
        "t",
        columns,
        SHARED / "cases/ingest" / file,
        file.split(".")[1],
        len(rows) + errors,
    )
    assert (
        sorted(str(row[0]) for row in server.rows("SELECT * FROM t")),
        len(records),
    ) == (rows, errors), found
