"""Every SQL type with its edge values: as INSERT takes them, and as the producers' own
types hold them.
"""

import importlib
import sys
from collections import namedtuple
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import grpc_tools.protoc
import pyarrow as pa
from google.type import date_pb2

# `typed` pairs a literal with its Python value. `literals` have none, or are another spelling.
Sample = namedtuple("Sample", "name sql arrow avro proto typed literals", defaults=[()])


def logical(base, name, **more):
    return {"type": base, "logicalType": name, **more}


def same(convert, *literals):
    return [(literal, convert(literal)) for literal in literals]


TEXTS = ["", " a ", 'it\'s "é", 😀\\n', "line\nbreak\r\n\ttab", "NULL", "=1+1"]
MOMENTS = [
    "2024-02-29 13:14:15.123456",
    "1969-12-31 23:59:59.999999",
    "0001-01-02 00:00:00",
    "9999-12-30 23:59:59.999999",
]
DOCUMENTS = ['{"a": [1, null, 12345678901234567890.10], "é": {}}', "[]"]
POINT = {
    "type": "record",
    "name": "Point",
    "fields": [
        {"name": "x", "type": ["null", "int"]},
        {"name": "y", "type": ["null", "string"]},
    ],
}

SAMPLES = [
    Sample("c_bool", "BOOLEAN", pa.bool_(), "boolean", "optional bool", [("true", True), ("false", False)], ["t", " YES ", "off", "0"]),
    Sample("c_int2", "SMALLINT", pa.int16(), "int", "optional sint32", same(int, "-32768", "32767", "0"), [" +7 "]),
    Sample("c_int4", "INT", pa.int32(), "int", "optional int32", same(int, "-2147483648", "2147483647"), ["007"]),
    Sample("c_int8", "BIGINT", pa.int64(), "long", "optional int64", same(int, str(-(2**63)), str(2**63 - 1), str(2**53 + 1))),
    Sample("c_real", "REAL", pa.float32(), "float", "optional float", same(float, "1.1", "3.4028235e38", "1e-45", "NaN", "-Infinity", "-0")),
    Sample("c_double", "DOUBLE PRECISION", pa.float64(), "double", "optional double",
           same(float, "0.1", "1.7976931348623157e308", "5e-324", "NaN", "Infinity", "-0"), ["inf", " 1E3"]),
    Sample("c_money", "NUMERIC(19,2)", pa.decimal128(19, 2), logical("bytes", "decimal", precision=19, scale=2), "optional string",
           same(Decimal, "12345678901234567.89", "-99999999999999999.99", "0.00", "-0.01"), ["1.005", "1e3", "-.5"]),
    Sample("c_numeric", "NUMERIC", pa.decimal256(76, 38), logical("bytes", "decimal", precision=76, scale=38), "optional string",
           same(Decimal, "9" * 38 + "." + "9" * 38, "-0." + "0" * 37 + "1", "1234.5"), ["1.5E-3"]),
    Sample("c_text", "TEXT", pa.string(), "string", "optional string", same(str, *TEXTS)),
    Sample("c_varchar", "VARCHAR(3)", pa.large_string(), "string", "optional string", same(str, "äöü", "ab    ")),
    Sample("c_char", "CHAR(3)", pa.string(), "string", "optional string", same(str, "a", "ab ")),
    Sample("c_bytes", "BYTEA", pa.binary(), "bytes", "optional bytes", [("\\x", b""), ("\\x00ff5c78", b"\0\xff\\x")], ["abc", "a\\\\b\\001"]),
    Sample("c_json", "JSONB", pa.json_(), "string", "optional string", same(str, *DOCUMENTS)),
    Sample("c_uuid", "UUID", pa.uuid(), logical("string", "uuid"), "optional string",
           same(UUID, "0f8fad5b-d9cb-469f-a165-70867728950e", str(UUID(int=0))), ["{0F8FAD5BD9CB469FA16570867728950E}"]),
    Sample("c_date", "DATE", pa.date32(), logical("int", "date"), "google.type.Date",
           same(date.fromisoformat, "2024-02-29", "1969-12-31", "0001-01-01", "9999-12-31"), ["infinity", "0044-03-15 BC", "Jan 8, 1999", "20240229"]),
    Sample("c_time", "TIME", pa.time64("us"), logical("long", "time-micros"), "google.type.TimeOfDay",
           same(time.fromisoformat, "00:00:00", "23:59:59.999999"), ["24:00:00", "10:11 PM", "13:14:15Z"]),
    Sample("c_timestamp", "TIMESTAMP", pa.timestamp("us"), logical("long", "local-timestamp-micros"), "google.protobuf.Timestamp",
           same(datetime.fromisoformat, *MOMENTS), ["-infinity", "2024-02-29T13:14:15+02:00", "2024-02-29 13:14:15.1234565", "294246-01-01"]),
    Sample("c_millis", "TIMESTAMP(3)", pa.timestamp("us"), logical("long", "local-timestamp-micros"), "google.protobuf.Timestamp",
           same(datetime.fromisoformat, "2024-02-29 13:14:15.1235", "2024-12-31 23:59:59.9999")),
    Sample("c_timestamptz", "TIMESTAMPTZ", pa.timestamp("us", "Asia/Tokyo"), logical("long", "timestamp-micros"), "google.protobuf.Timestamp",
           same(lambda text: datetime.fromisoformat(text).replace(tzinfo=UTC), *MOMENTS),
           ["infinity", "2024-02-29T13:14:15.5-05:30", "2024-07-01 12:00 Europe/Berlin"]),
    Sample("c_interval", "INTERVAL", pa.duration("us"), None, "google.protobuf.Duration",
           [("00:01:30", timedelta(seconds=90)), ("-00:00:00.000001", timedelta(microseconds=-1))],
           ["90", "1 day 02:03:04", "P1Y2M3DT4H", "1 year -2 mons ago"]),
    Sample("c_inet", "INET", pa.string(), "string", "optional string", same(str, "10.1.2.3/8", "::1")),
    Sample("c_cidr", "CIDR", pa.string(), "string", "optional string", same(str, "10.0.0.0/8")),
    Sample("c_enum", "mood", pa.dictionary(pa.int8(), pa.string()), {"type": "enum", "name": "Mood", "symbols": ["low", "high"]},
           "optional Mood", same(str, "low", "high")),
    Sample("c_ints", "INT[]", pa.list_(pa.int64()), {"type": "array", "items": ["null", "int"]}, None,
           [("{}", []), ("{1,NULL,-3}", [1, None, -3])], ["{ 1 , 2 }"]),
    Sample("c_texts", "TEXT[]", pa.large_list(pa.string()), {"type": "array", "items": "string"}, None,
           [('{"a,b","","NULL","\\""}', ["a,b", "", "NULL", '"'])]),
    Sample("c_struct", "STRUCT<x INT, y TEXT>", pa.struct([("x", pa.int32()), ("y", pa.string())]), POINT, "Point",
           [('(1,"a b")', {"x": 1, "y": "a b"}), ("(,)", {"x": None, "y": None})]),
    Sample("c_map", "MAP(TEXT, INT)", pa.map_(pa.string(), pa.int32()), {"type": "map", "values": "int"}, None,
           [("{a:1,b:2}", {"b": 2, "a": 1}), ("{}", {})]),
]  # fmt: skip
COLUMNS = "id INT, " + ", ".join(f"{sample.name} {sample.sql}" for sample in SAMPLES)


def rows(values):
    """Row n has the nth of each sample's values, or NULL. The last row is all NULL."""
    columns = {sample.name: values(sample) for sample in SAMPLES}
    count = max(map(len, columns.values())) + 1
    return [
        {"id": n}
        | {name: all[n] if n < len(all) else None for name, all in columns.items()}
        for n in range(count)
    ]


LITERALS = rows(
    lambda sample: [literal for literal, _ in sample.typed] + list(sample.literals)
)


def typed(producer):
    """The literals, and the same rows as Python values, of the types that a producer has."""
    return [
        rows(
            lambda sample, at=at: (
                [pair[at] for pair in sample.typed] if getattr(sample, producer) else []
            )
        )
        for at in (0, 1)
    ]


def inserted(server, table, literals):
    """Makes a table by INSERT, and returns its rows."""
    if not server.rows("SELECT 1 FROM pg_type WHERE typname = 'mood'"):
        server.run("CREATE TYPE mood AS ENUM ('low', 'high')")
    server.run(f"CREATE TABLE {table} ({COLUMNS})")
    for row in literals:
        values = [
            "NULL" if value is None else "'" + str(value).replace("'", "''") + "'"
            for value in row.values()
        ]
        server.run(f"INSERT INTO {table} VALUES ({', '.join(values)})")
    return server.rows(f"SELECT * FROM {table} ORDER BY id")


def arrow_table(values):
    def column(sample):
        cells = [row[sample.name] for row in values]
        if isinstance(sample.arrow, pa.BaseExtensionType):
            return pa.array(
                [cell.bytes if isinstance(cell, UUID) else cell for cell in cells],
                sample.arrow.storage_type,
            ).cast(sample.arrow)
        return pa.array(cells, sample.arrow)

    return pa.table(
        {"id": [row["id"] for row in values]}
        | {sample.name: column(sample) for sample in SAMPLES}
    )


def avro_schema(type_of):
    fields = [
        {"name": sample.name, "type": ["null", type_of(sample) or "string"]}
        for sample in SAMPLES
    ]
    return {
        "type": "record",
        "name": "Row",
        "fields": [{"name": "id", "type": "int"}, *fields],
    }


def compile_proto(folder, **files):
    """The Python module of the last of some `.proto` files."""
    for name, text in files.items():
        (folder / f"{name}.proto").write_text('syntax = "proto3";\n' + text)
    roots = [
        folder,
        Path(grpc_tools.protoc.__file__).parent / "_proto",
        Path(date_pb2.__file__).parents[2],
    ]
    assert (
        grpc_tools.protoc.main(
            [
                "",
                *(f"-I{root}" for root in roots),
                f"--python_out={folder}",
                *(f"{name}.proto" for name in files),
            ]
        )
        == 0
    )
    sys.path.insert(0, str(folder))
    return importlib.import_module(f"{name}_pb2")


def proto_module(folder, name, type_of):
    imports = ["protobuf/timestamp", "protobuf/duration", "type/date", "type/timeofday"]
    fields = "".join(
        f"{type_of(sample)} {sample.name} = {n + 2};"
        for n, sample in enumerate(SAMPLES)
        if type_of(sample)
    )
    text = f"package {name};" + "".join(
        f'import "google/{file}.proto";' for file in imports
    )
    text += "enum Mood { low = 0; high = 1; } message Point { optional int32 x = 1; optional string y = 2; }"
    return compile_proto(
        folder, **{name: text + f"message Row {{ int32 id = 1; {fields} }}"}
    )


def proto_value(value):
    if type(value) is date:
        return {"year": value.year, "month": value.month, "day": value.day}
    if isinstance(value, time):
        return {
            "hours": value.hour,
            "minutes": value.minute,
            "seconds": value.second,
            "nanos": value.microsecond * 1000,
        }
    if isinstance(value, Decimal):
        return format(value, "f")
    return str(value) if isinstance(value, UUID) else value
