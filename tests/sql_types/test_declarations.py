"""The catalog and the wire show a column's type as it was declared. PostgreSQL gives
the expected results.
"""

import asyncio
import re

import asyncpg
import pytest

from changes.test_apply import apply, cli

pytestmark = pytest.mark.cluster_full

USER_TYPES = "CREATE TYPE mood AS ENUM ('ok'); CREATE TYPE pair AS (names varchar[], doc json, code varchar(3))"
SCALARS = {
    "bool": "t",
    "int2": "1",
    "int": "-1",
    "int8": "1",
    "oid": "1",
    "real": "1.5",
    "float8": "1.5",
    "numeric": "1.50",
    "decimal(65,30)": "-1.5",
    "numeric(3,-1)": "155",
    "numeric(4)": "NaN",
    "numeric(6,2)": "1.50",
    "text": "it''s",
    "varchar": "a",
    "varchar(5)": "a",
    "char(3)": "abc",
    "bytea": "a",
    "json": "[1,  2]",
    "jsonb": "[1,2]",
    "uuid": "A0EEBC999C0B4EF8BB6D6BB9BD380A11",
    "inet": "10.0.0.1",
    "cidr": "10.0.0.0/8",
    "date": "2024-2-3",
    "time(0)": "10:00",
    "timestamp": "2024-02-03",
    "timestamp(3)": "2024-02-03",
    "timestamp(6)": "2024-02-03",
    "timestamptz(6)": "2024-02-03 00:00:00+00",
    "interval(2)": "1 day",
    "timetz": "10:00+02",
    "timetz(1)": "10:00:00.5-02:30",
    "int4range": "(1,5]",
    "int8range": "empty",
    "numrange": "(,1.50]",
    "daterange": "[2024-02-03,)",
    "tsrange": "[2024-02-03,infinity]",
    "tstzrange": "(2024-02-03 00:00+00,)",
    "mood": "ok",
    "pair": "({a},1,b)",
}
COLUMNS = [
    f"c{at} {name} DEFAULT '{value}', a{at} {name}[]"
    for at, (name, value) in enumerate(SCALARS.items())
]
TABLE = f"CREATE TABLE t (id int PRIMARY KEY, {', '.join(COLUMNS)})"
FILL = "UPDATE t SET " + ", ".join(
    f"a{at} = ARRAY[c{at}, NULL]" for at in range(len(SCALARS))
)
ATTRIBUTES = """SELECT attname, format_type(atttypid, atttypmod), attlen, atttypmod, attcollation, pg_get_expr(adbin, adrelid)
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) WHERE attrelid = '{}'::regclass AND attnum > 0 ORDER BY attnum"""
INFORMATION = """SELECT column_name, data_type, udt_schema, udt_name, column_default, character_maximum_length, character_octet_length, numeric_precision,
    numeric_precision_radix, numeric_scale, datetime_precision FROM information_schema.columns WHERE table_name = '{}' ORDER BY ordinal_position"""


def on_the_wire(side, query, is_binary=False):
    """The description and the first row, with names in place of the OIDs of user-defined types."""
    names = {
        int(oid): name
        for oid, name in side.rows(
            "SELECT oid, typname FROM pg_type WHERE typname ~ '^_?(mood|pair)$'"
        )
    }
    result = side.connection.execute(query, binary=is_binary).pgresult
    columns = []
    for at in range(result.nfields):
        value = result.get_value(0, at)
        for oid, name in names.items():
            value = value and value.replace(oid.to_bytes(4, "big"), name.encode())
        columns.append(
            (
                result.fname(at),
                names.get(result.ftype(at), result.ftype(at)),
                result.fsize(at),
                result.fmod(at),
                value,
            )
        )
    return columns


def differences(ours, theirs):
    return [pair for pair in zip(ours, theirs, strict=True) if pair[0] != pair[1]]


@pytest.mark.cluster_sample
def test_tables_and_views_keep_every_type(postgres, server):
    for side in (postgres, server):
        side.run(
            "SET timezone = 'UTC'",
            USER_TYPES,
            TABLE,
            "INSERT INTO t (id) VALUES (1)",
            FILL,
        )
        side.run(
            "CREATE VIEW v AS SELECT * FROM t",
            "CREATE MATERIALIZED VIEW m AS SELECT * FROM v",
        )
        side.run(
            "CREATE TABLE copied AS SELECT * FROM m", "CREATE TABLE alike (LIKE t)"
        )
    server.restart()
    for query in [
        *map(ATTRIBUTES.format, ["t", "v", "m", "copied", "alike"]),
        *map(INFORMATION.format, "tv"),
    ]:
        assert differences(server.rows(query), postgres.rows(query)) == [], query
    reads = [
        f"SELECT * FROM {rest}"
        for rest in ["t", "v", "m", "t WHERE id = 1", "t UNION ALL SELECT * FROM m"]
    ]
    for query in [*reads, "UPDATE t SET c1 = 2 RETURNING *"]:
        for is_binary in (False, True):
            assert (
                differences(
                    on_the_wire(server, query, is_binary),
                    on_the_wire(postgres, query, is_binary),
                )
                == []
            ), query
    assert apply(server, {"a.sql": cli(server.url, "dump")}) == []


def test_captured_tables_keep_every_built_in_type(postgres, server):
    columns = [
        (at, column)
        for at, column in enumerate(COLUMNS)
        if not re.match(r"\w+ (mood|pair|oid)", column)
    ]
    postgres.run(
        "SET timezone = 'UTC'",
        f"CREATE TABLE t (id int PRIMARY KEY, {', '.join(column for _, column in columns)})",
    )
    postgres.run("INSERT INTO t (id) VALUES (1)")
    server.run(postgres.source())
    server.capture("t")
    server.follows(postgres, "SELECT * FROM t")
    postgres.run(
        "UPDATE t SET " + ", ".join(f"a{at} = ARRAY[c{at}, NULL]" for at, _ in columns)
    )
    server.follows(postgres, "SELECT * FROM t")
    for query in [
        ATTRIBUTES.replace(", pg_get_expr(adbin, adrelid)", ""),
        INFORMATION.replace(" column_default,", ""),
    ]:
        assert (
            differences(
                server.rows(query.format("t")), postgres.rows(query.format("t"))
            )
            == []
        )
    assert (
        differences(
            *(on_the_wire(side, "SELECT * FROM t", True) for side in (server, postgres))
        )
        == []
    )
    assert server.verified("t") == []


@pytest.mark.parametrize("is_automatic", ["true", "false"])
def test_captured_modifiers_follow_the_source(postgres, server, is_automatic):
    postgres.run(
        "CREATE TABLE t (id int PRIMARY KEY, v varchar(2), at timestamp(0))",
        "INSERT INTO t VALUES (1, 'ab', '2024-01-01')",
    )
    server.run(postgres.source())
    server.capture("t", options=f"WITH (auto.schema.change = '{is_automatic}')")
    server.run("CREATE MATERIALIZED VIEW m AS SELECT id, v, at FROM t")
    types = "SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum > 0 ORDER BY 1"
    changes = [
        "ALTER v TYPE varchar(9), ALTER at TYPE timestamp(3)",
        "ALTER v TYPE text",
        "ALTER v TYPE varchar(7)",
    ]
    for at, change in enumerate(
        changes + ["ADD w varchar(4)"] * (is_automatic == "true")
    ):
        postgres.run(
            f"ALTER TABLE t {change}",
            f"INSERT INTO t VALUES ({at + 2}, 'longer', '2024-01-01 00:00:00.123')",
        )
        server.follows(
            postgres,
            "SELECT * FROM m ORDER BY id",
            "SELECT id, v, at FROM t ORDER BY id",
        )
        server.follows(postgres, types)
    assert server.verified("t") == []


def test_binary_copy_reads_every_built_in_type(postgres, server):
    columns = [
        column for column in COLUMNS if not {"mood", "pair"} & set(column.split())
    ]
    for side in (postgres, server):
        side.run("SET timezone = 'UTC'", f"CREATE TABLE t ({', '.join(columns)})")
    postgres.run("INSERT INTO t DEFAULT VALUES")
    with postgres.connection.cursor().copy("COPY t TO STDOUT (FORMAT binary)") as copy:
        data = b"".join(copy)
    with server.connection.cursor().copy("COPY t FROM STDIN (FORMAT binary)") as copy:
        copy.write(data)
    assert server.rows("SELECT * FROM t") == postgres.rows("SELECT * FROM t")


def test_expressions_have_the_types_of_postgres(postgres, server):
    for side in (postgres, server):
        side.run(
            "CREATE TABLE t (v varchar(5), w varchar, s text, c char(3), j json, at timestamp(3))"
        )
        side.run("INSERT INTO t VALUES ('a ', 'b', 'a ', 'a', '[1]', '2024-01-01')")
    for items in [
        "v::text, s::varchar, s::varchar(1), v || w, upper(v), coalesce(v, v), coalesce(v, w), coalesce(v, 'x'), coalesce(s, v), ARRAY[w]",
        "j -> 0, j ->> 0, j::jsonb, to_json(1), to_jsonb(1), at::timestamp, at + '1 day', lag(v) OVER (), (SELECT v), pg_typeof(v)::text",
        "1.5, 1.5::numeric(3,1), 1.5::numeric(3,1) * 2, 'inf'::numeric, '-inf'::numeric, 1e-100, sum(1::int8), round(1.55, 1)",
        "max(v), max(at), array_agg(v), json_agg(1)",
        """c = v, c = s, v IN (c), c = ANY ('{"a  "}'), c = ANY (ARRAY[v]), c = ANY (ARRAY[s]), c < v""",
    ]:
        assert (
            differences(
                *(
                    on_the_wire(side, f"SELECT {items} FROM t", True)
                    for side in (server, postgres)
                )
            )
            == []
        )


def test_other_defaults_print_as_in_postgres(postgres, server):
    columns = """a int DEFAULT '5', b int8 DEFAULT -1, c int8 DEFAULT 5000000000, d numeric DEFAULT -1.50, e bool DEFAULT FALSE, f text DEFAULT NULL,
        g timestamp DEFAULT current_timestamp, h timestamptz DEFAULT NOW(), i varchar DEFAULT 'x'::varchar, j text[] DEFAULT '{}', k serial"""
    for side in (postgres, server):
        side.run(f"CREATE TABLE t ({columns})")
    assert (
        differences(
            *(side.rows(INFORMATION.format("t")) for side in (server, postgres))
        )
        == []
    )


def test_a_column_gets_another_declaration_under_a_view(server):
    server.run(
        "CREATE TABLE t (s text, j jsonb, at timestamp)",
        "INSERT INTO t VALUES ('a', '1')",
        "CREATE MATERIALIZED VIEW m AS SELECT * FROM t",
    )
    files = {
        "a.sql": "CREATE TABLE t (s varchar, j jsonb, at timestamp(6)); CREATE MATERIALIZED VIEW m AS SELECT * FROM t"
    }
    assert set(apply(server, files)) == {"alter t"} and apply(server, files) == []
    files["a.sql"] = files["a.sql"].replace("jsonb", "json")
    assert (
        set(apply(server, files)) == {"alter t", "rebuild m"}
        and apply(server, files) == []
    )
    assert server.rows("SELECT pg_typeof(s), pg_typeof(j), s, j FROM t") == [
        ("character varying", "json", "a", "1")
    ]


def test_binary_copy_reads_what_it_writes(server):
    server.run(
        USER_TYPES,
        "CREATE TABLE t (j json, js json[], vs varchar[], ms mood[])",
        "INSERT INTO t VALUES ('1', '{2}', '{a}', '{ok}')",
    )
    with server.connection.cursor().copy("COPY t TO STDOUT (FORMAT binary)") as copy:
        data = b"".join(copy)
    with server.connection.cursor().copy("COPY t FROM STDIN (FORMAT binary)") as copy:
        copy.write(data)
    assert server.rows("SELECT * FROM t") == [("1", "{2}", "{a}", "{ok}")] * 2


def test_asyncpg_looks_up_enums_and_composites(postgres, server):
    async def copy_and_read(side):
        side.run(
            USER_TYPES,
            "CREATE TABLE t (m mood, ms mood[], j json, p pair DEFAULT '({a},1,b)')",
        )
        connection = await asyncpg.connect(side.url)
        await connection.copy_records_to_table(
            "t", columns=["m", "ms", "j"], records=[("ok", ["ok"], "1")]
        )
        await connection.execute("INSERT INTO t VALUES ($1, $2, $3)", "ok", ["ok"], "2")
        rows = await connection.fetch("SELECT *, ARRAY[p] FROM t ORDER BY j::text")
        await connection.close()
        return repr(rows)

    assert asyncio.run(copy_and_read(server)) == asyncio.run(copy_and_read(postgres))
