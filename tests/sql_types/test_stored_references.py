"""Defaults, generated columns, constraints and indexes keep the objects that they
name.
"""

import pytest

from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full

SPELLINGS = [
    "'A-' || nextval('s')",
    "NEXTVAL('s')",
    "pg_catalog.nextval('public.\"s\"'::regclass)",
    "(nextval(CAST('S' AS regclass)))",
    "CASE WHEN true THEN lpad(\"nextval\"( 's' )::text, 4, '0') END",
    "setval('s', nextval('s') + 10)",
]


def test_a_default_follows_its_sequence_however_it_is_spelled(postgres, server):
    for default in SPELLINGS:
        agree(
            postgres,
            server,
            f"""CREATE SEQUENCE s
            CREATE TABLE t (n int, code text DEFAULT ({default}))
            INSERT INTO t VALUES (1)
            DROP SEQUENCE s
            ALTER SEQUENCE s RENAME TO "it's"
            CREATE SEQUENCE s START 500
            INSERT INTO t VALUES (2)
            DROP SEQUENCE s
            CREATE SCHEMA other
            ALTER SEQUENCE "it's" SET SCHEMA other
            CREATE SEQUENCE "it's" START 700
            INSERT INTO t VALUES (3)
            ALTER SCHEMA other RENAME TO third
            INSERT INTO t VALUES (4)
            TABLE t
            SELECT DISTINCT refobjid::regclass::text FROM pg_depend JOIN pg_class ON oid = refobjid WHERE classid = 'pg_attrdef'::regclass AND relkind = 'S'
            DROP SEQUENCE third."it's"
            DROP TABLE t
            DROP SEQUENCE "it's"
            DROP SCHEMA third CASCADE""",
        )


def test_currval_reads_the_number_of_its_own_row(postgres, server):
    agree(
        postgres,
        server,
        """CREATE SEQUENCE s
        SELECT nextval('s')
        CREATE TABLE t (n int, before int DEFAULT currval('s'), id int DEFAULT nextval('s'), c int DEFAULT CURRVAL('s'), l int DEFAULT lastval())
        INSERT INTO t (n) VALUES (1)
        INSERT INTO t (n) VALUES (2), (3)
        INSERT INTO t (n) SELECT generate_series(4, 600)
        INSERT INTO t DEFAULT VALUES
        TABLE t
        SELECT g, nextval('s'), currval('s'), lastval() FROM generate_series(1, 3) g
        CREATE TABLE tree (id serial, parent int)
        INSERT INTO tree (parent) VALUES (currval('tree_id_seq'))
        INSERT INTO tree (parent) VALUES (currval(pg_get_serial_sequence('tree', 'id')))
        TABLE tree""",
    )


def test_a_later_object_does_not_capture_a_name(postgres, server):
    agree(
        postgres,
        server,
        """CREATE SCHEMA app
        CREATE SEQUENCE s
        CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT x + 1'
        CREATE TYPE app.mood AS ENUM ('ok')
        CREATE TABLE app.t (n int, a int DEFAULT nextval('s'), b int DEFAULT f(1), c int GENERATED ALWAYS AS (f(n)) STORED, m text DEFAULT 'ok'::app.mood)
        CREATE SEQUENCE app.s START 500
        CREATE FUNCTION app.f(x int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT x + 100'
        INSERT INTO app.t VALUES (1)
        ALTER TYPE app.mood RENAME TO feeling
        CREATE TABLE copied (LIKE app.t INCLUDING DEFAULTS INCLUDING GENERATED)
        INSERT INTO copied VALUES (2)
        TABLE app.t UNION ALL TABLE copied
        DROP SEQUENCE app.s
        DROP SEQUENCE s""",
    )


def test_a_text_that_looks_like_a_call_is_a_text(server):
    server.run(
        "CREATE SEQUENCE s",
        "CREATE TABLE hook (id int, note text DEFAULT 'call nextval') WITH (connector = 'webhook')",
        "CREATE TABLE t (id int DEFAULT nextval('s'), note text DEFAULT 'currval(''s'')')",
        "INSERT INTO t DEFAULT VALUES",
        "ALTER TABLE t ALTER id DROP DEFAULT",
        "DROP SEQUENCE s",
    )
    server.post("/v1/webhooks/hook", b'{"id": 1}')
    server.expect("TABLE hook", [("1", "call nextval")])
    assert server.rows("TABLE t") == [("1", "currval('s')")]


@pytest.mark.parametrize(
    ("definition", "user"),
    [
        ("ALTER TABLE t ADD d int DEFAULT F(1)", "default value for column d"),
        ("ALTER TABLE t ADD g int AS (public.f(n))", "column g of table t"),
        ('ALTER TABLE t ADD CONSTRAINT k CHECK ("f"(n) > 0)', "constraint k"),
        ("CREATE INDEX i ON t (n) WHERE f(x => n) > 0", "index i"),
    ],
)
def test_dropping_a_function_warns_of_what_calls_it(server, definition, user):
    function = "CREATE FUNCTION f({}) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1'"
    server.run(
        function.format("x int"),
        function.format("x int, y int"),
        "CREATE TABLE t (n int, note text DEFAULT 'f(1)')",
        definition,
        "SET client_min_messages = warning",
    )
    assert not server.notices("DROP FUNCTION f(int, int)")
    warning = server.notices("DROP FUNCTION f(int)")
    assert user in warning and "depends on dropped function" in warning
