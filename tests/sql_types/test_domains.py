"""Domains, against PostgreSQL."""

import json

import pytest

from changes.test_apply import apply, cli
from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full

SETUP = """CREATE DOMAIN price AS numeric(6,2) DEFAULT 1 CHECK (VALUE >= 0)
    CREATE DOMAIN code varchar(3) NOT NULL CONSTRAINT is_upper CHECK (VALUE = upper(VALUE))
    CREATE DOMAIN small_price price CHECK (VALUE < 10)
    CREATE TABLE t (c code PRIMARY KEY, p price, s small_price DEFAULT 2, ps price[])
    INSERT INTO t (c) VALUES ('A')"""


@pytest.mark.cluster_sample
def test_constraints_hold_in_writes_and_casts(postgres, server):
    agree(postgres, server, SETUP)
    server.restart()
    agree(
        postgres,
        server,
        """INSERT INTO t VALUES ('b')
        INSERT INTO t VALUES ('LONG')
        INSERT INTO t VALUES ('B', -0.001, NULL, '{1,NULL}')
        INSERT INTO t VALUES ('A') ON CONFLICT (c) DO UPDATE SET s = -1
        UPDATE t SET s = 10
        UPDATE t SET ps = '{1,-1}'
        SELECT NULL::code
        SELECT (p - 1)::price FROM t
        SELECT '{-1}'::price[]
        SELECT 'LONG'::code, 1.005::small_price, '{1}'::price[]
        ALTER TABLE t ADD COLUMN d code
        ALTER TABLE t ADD COLUMN d price DEFAULT -1
        ALTER TABLE t ADD COLUMN d price, ADD COLUMN e numeric(6,2) DEFAULT -1
        ALTER TABLE t ALTER e TYPE price
        CREATE TABLE alike (LIKE t)
        INSERT INTO alike VALUES ('b')
        SELECT * FROM t
        CREATE DOMAIN price int
        CREATE DOMAIN wrong int CHECK (other > 0)
        CREATE DOMAIN wrong int PRIMARY KEY
        DROP DOMAIN price
        DROP TABLE t, alike; DROP DOMAIN IF EXISTS small_price, price, missing""",
    )


def test_catalog_and_dump(postgres, server):
    agree(postgres, server, SETUP)
    agree(
        postgres,
        server,
        """CREATE VIEW v AS SELECT *, p + 1 AS q FROM t; CREATE MATERIALIZED VIEW m AS SELECT * FROM v
        SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid IN ('t'::regclass, 'v'::regclass, 'm'::regclass) AND attnum > 0
        SELECT column_name, data_type, udt_name, domain_schema, domain_name, column_default FROM information_schema.columns WHERE table_name = 't' AND column_name <> 's'
        SELECT typname, typtype, typnotnull, typdefault, format_type(typbasetype, typtypmod) FROM pg_type WHERE typname IN ('code', 'price', 'small_price')
        SELECT conname FROM pg_constraint WHERE contypid IN ('code'::regtype, 'price'::regtype)""",
    )
    assert apply(server, {"a.sql": cli(server.url, "dump")}) == []
    assert (
        server.post("/v1/tables/t/rows", '[{"c": "b"}]').json()["error"]["code"]
        == "23514"
    )
    assert (
        server.refusal("CREATE TABLE g (p price) WITH (connector = 'datagen')")[0]
        == "0A000"
    )
    assert server.refusal("ALTER DOMAIN price SET NOT NULL")[0] == "0A000"


def test_a_failed_cast_in_a_view_is_an_error_record(server):
    server.run(
        "CREATE DOMAIN size int CHECK (VALUE > 0)",
        "CREATE TYPE box AS (side size)",
        "CREATE TABLE t (n int, b box)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT n::size FROM t",
        "INSERT INTO t VALUES (1, '(1)'), (0, NULL)",
    )
    assert server.rows("SELECT * FROM v ORDER BY 1") == [("1",), (None,)]
    server.expect(
        "SELECT message FROM eddy_catalog.errors",
        [('value for domain size violates check constraint "size_check"',)],
    )
    assert [
        server.refusal(sql)[0]
        for sql in ["UPDATE t SET b = '(0)'", "SELECT ROW(0)::box"]
    ] == ["23514"] * 2


def test_a_domain_depends_on_its_functions_and_sequence(postgres, server):
    agree(
        postgres,
        server,
        """CREATE FUNCTION ok(int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT $1 > 0'; CREATE SEQUENCE s
        CREATE DOMAIN d int DEFAULT nextval('s') CHECK (ok(VALUE)); CREATE TABLE t (n d)
        ALTER SEQUENCE s RENAME TO numbers
        INSERT INTO t DEFAULT VALUES RETURNING n
        SELECT jsonb_populate_record(NULL::t, '{"n": -1}')
        DROP FUNCTION ok
        DROP SEQUENCE numbers""",
    )
    assert apply(server, {"a.sql": cli(server.url, "dump")}) == []


def test_a_plan_lists_a_kept_domain_once(server):
    script = "CREATE FUNCTION ok(int) RETURNS bool LANGUAGE sql IMMUTABLE AS 'SELECT $1 > 0'; CREATE DOMAIN d int CHECK (ok(VALUE));"
    apply(server, {"a.sql": script})
    plan = server.post(
        "/v1/apply", json.dumps({"files": {"a.sql": script.replace("> 0", "> 1")}})
    ).json()["rows"]
    assert [row["kind"] for row in plan] == ["function", "domain"]
