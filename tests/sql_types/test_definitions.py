"""Stored expressions print as in PostgreSQL, and modifiers have their effect."""

import pytest

from sql_types.oracle import agree, views_agree

pytestmark = pytest.mark.cluster_full

COLUMNS = 'i int, b bigint, n numeric(6,2), f float8, v varchar(9), s text, c char(2), m mood, j jsonb, a text[], at timestamptz, "On" bool'
CHECKS = """n >= 0; "i" > -1 AND b < 5 AND (f > 0.5 OR f IS NULL); v <> ''; v IN ('a', 'b'); s NOT IN ('a', 'b'); i IN (1, 2); m != 'sad'
    i BETWEEN 1 AND 5; n * i + 1 > (b - i) * 2; char_length(v) > 2; v LIKE 'a%'; v ~* '^x'; c = 'a'; NOT "On"; "On"; "On" = true
    j ->> 'k' = v; jsonb_typeof(j) = 'object'; cardinality(a) > 0; s = ANY (a); at > at - interval '1 day'; coalesce(n, 0) < 9.50
    lower(v) || 'x' = s; trim(v) <> s; i::bigint > n::int; (i IS NULL) <> (s IS NULL); round(n, 1) = abs(n); a @> '{x}'"""
DEFAULTS = """timestamptz DEFAULT now() + interval '1 day'; timestamp DEFAULT (now() AT TIME ZONE 'utc'); text DEFAULT md5(random()::text)
    text[] DEFAULT ARRAY[]::TEXT[]; text[] DEFAULT ARRAY['a', 'b']::TEXT[]; int[] DEFAULT ARRAY[1, 2]; int DEFAULT (1 + 2) * 3; serial
    varchar DEFAULT 'a'::TEXT; mood DEFAULT 'ok'::mood; date DEFAULT CURRENT_DATE + 1; text DEFAULT upper('a') || 'b'
    timestamp DEFAULT timezone('utc', NOW()); bigint DEFAULT extract(epoch FROM now()); numeric GENERATED ALWAYS AS (n * 2) STORED"""


def items(text):
    return enumerate(item.strip() for item in text.replace("\n", ";").split(";"))


def test_expressions_print_as_in_postgres(postgres, server):
    statements = [
        "CREATE TYPE mood AS ENUM ('ok', 'sad')",
        f"CREATE TABLE t ({COLUMNS})",
    ]
    for at, check in items(CHECKS):
        statements.append(f"ALTER TABLE t ADD CONSTRAINT k{at} CHECK ({check})")
        statements.append(
            f"SELECT pg_get_constraintdef(oid), pg_get_constraintdef(oid, true) FROM pg_constraint WHERE conname = 'k{at}'"
        )
    for at, column in items(DEFAULTS):
        statements.append(f"ALTER TABLE t ADD d{at} {column}")
        statements.append(
            f"SELECT column_default, generation_expression FROM information_schema.columns WHERE column_name = 'd{at}'"
        )
    statements.append("SELECT adnum, pg_get_expr(adbin, adrelid) FROM pg_attrdef")
    statements.append("CREATE INDEX x ON t (lower(v), (n + 1)) WHERE v = 'open'")
    statements.append(
        "SELECT indexdef, pg_get_indexdef('x'::regclass) FROM pg_indexes WHERE indexname = 'x'"
    )
    agree(postgres, server, statements)


def test_a_constant_default_keeps_the_zone_of_its_definition(postgres, server):
    agree(
        postgres,
        server,
        """SET timezone = 'Asia/Kolkata'
        CREATE TABLE t (a timetz DEFAULT '10:00', b timestamptz DEFAULT '2020-01-01', c tstzrange DEFAULT '[2020-01-01,)', d timetz[])
        INSERT INTO t (d) VALUES ('{10:00,NULL}'), ('{}')
        SET timezone = 'UTC'
        INSERT INTO t DEFAULT VALUES
        SELECT * FROM t""",
    )


def test_an_interval_keeps_its_fields(postgres, server):
    agree(
        postgres,
        server,
        """CREATE TABLE t (y interval year, m interval minute DEFAULT '7', s interval day to second(1), h interval hour[])
        INSERT INTO t VALUES ('14 mon', '5', '1.26 s', '{1:30}')
        INSERT INTO t (y) VALUES ('3')
        UPDATE t SET y = '9' WHERE s IS NULL
        UPDATE t SET m = m + '90 s'
        CREATE MATERIALIZED VIEW v AS SELECT * FROM t; CREATE TABLE u (LIKE t)
        SELECT * FROM v
        SELECT atttypmod, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid IN ('u'::regclass, 'v'::regclass) AND attnum > 0
        SELECT column_default, data_type, interval_type, datetime_precision FROM information_schema.columns WHERE table_name = 't'""",
    )


def test_char_is_padded_in_arrays_and_rows(postgres, server):
    agree(
        postgres,
        server,
        [
            "CREATE TABLE t (c char(3), a char(3)[])",
            """INSERT INTO t VALUES ('a', '{a,"b  ",NULL}'), ('', '{}')""",
        ],
    )
    queries = [
        "SELECT a, a[1], a[2] || '|', a::text, to_json(a)::text, ARRAY[c], t::text FROM t",
        """SELECT 'b' = ANY (a), 'a  ' = ANY (a), c = ANY (a), a = '{"a  ",b,NULL}', a @> '{b}' FROM t""",
        "SELECT array_agg(c ORDER BY c) FROM t",
        "SELECT unnest(a) FROM t",
        """SELECT ARRAY(SELECT c FROM t ORDER BY 1), array_to_string(a, '|'), a @> '{"b "}', array_position(a, 'b ') FROM t""",
        "SELECT 'a '::bpchar, 'a '::bpchar = 'a', length('a '::bpchar), c::bpchar, coalesce(c, 'z'::bpchar) <> 'a '::bpchar FROM t",
        "SELECT x, x = 'a', x || '|', concat(x, '|') FROM (SELECT CASE WHEN c = 'a' THEN c ELSE 'other' END AS x FROM t) s",
        "SELECT count(*) FROM (SELECT DISTINCT coalesce(nullif(c, ''), 'a') FROM t) s",
    ]
    views_agree(postgres, server, queries, ["UPDATE t SET a = a || c RETURNING a"])


def test_values_that_print_differently(postgres, server):
    agree(
        postgres,
        server,
        r"""SELECT ARRAY[interval '24 hours'] @> ARRAY[interval '1 day'], array_position(ARRAY['1.0'::jsonb], '1')
        SELECT json_extract_path_text('{"a":1e2}', 'a'), '"\u0000"'::json, '["\ud800", 1e999999]'::json
        SELECT corr(x, y) FROM (VALUES ('NaN'::float8, 1), (1, 2), (3, 5)) t(x, y)
        WITH RECURSIVE r(n, i) AS (SELECT 1.50, interval '1 day' UNION SELECT n * 1.0, interval '24 hours' FROM r) SELECT * FROM r
        SELECT n = ANY ('{1.254}'), n <> ALL (ARRAY[1.254]), n = ANY ('{100000}'), n IN (SELECT 1.254) FROM (VALUES (1.25::numeric(6,2))) t(n)
        SELECT 0.1::real IN (0.1, 2), 1>-1, 1>=-1 + 3, 1<>-1, 1<=+1, 1<-1, 1=-1, 2*-1, json_typeof('"\u0000"'), json_array_length('["\u0000"]')
        SET datestyle = 'SQL, DMY'
        SELECT array_to_string(ARRAY[date '2020-02-01'], ','), ARRAY[date '2020-02-01']::text[]""",
    )
    assert server.refusal(r"""SELECT '["\u0000"]'::json ->> 0""")[0].startswith("22")
    assert "1.50" in (
        plan := str(
            server.rows(
                "EXPLAIN SELECT g::numeric / 3 > 1.50, 1.50, 'a' FROM generate_series(1, 2) g"
            )
        )
    )
    assert not any(name in plan for name in ["Binary", "Decimal", "Utf8", "Int32"]), (
        plan
    )
    answer = server.post(
        "/v1/sql",
        '{"sql": "SELECT numeric \'NaN\'"}',
        accept="application/vnd.apache.arrow.stream",
    )
    assert answer.json()["error"]["code"] == "22003"
