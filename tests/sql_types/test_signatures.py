"""The types of functions' arguments and results, and overloads, against PostgreSQL."""

import pytest

from harness import connect, new_database, texts
from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full

TYPES = """CREATE TYPE level AS ENUM ('low', 'medium', 'high')
    CREATE DOMAIN code AS varchar(3) CHECK (VALUE <> 'no')
    CREATE TYPE pair AS (l level, n numeric(3, 1))
    CREATE TABLE t (id int PRIMARY KEY, l level, c char(3), k code)
    INSERT INTO t VALUES (1, 'low', 'US', 'a'), (2, 'high', 'USA', 'b')"""


def functions(*definitions):
    """Each is a signature and a body, with ` = ` between them."""
    parts = (definition.split(" = ", 1) for definition in definitions)
    return "\n".join(
        f"CREATE FUNCTION {head} IMMUTABLE LANGUAGE sql AS $$SELECT {body}$$"
        for head, body in parts
    )


TYPED = functions(
    "tax(x numeric(6, 2)) RETURNS numeric(6, 2) = x * 0.075",
    "short(x varchar(2)) RETURNS varchar(2) = x",
    "padded(x char(3)) RETURNS char(1) = x",
    "is_us(x char) RETURNS bool = x = 'US '",
    "plain(x text) RETURNS text = x",
    "below(a level, b level DEFAULT 'medium') RETURNS bool = a < b",
    "named(x text) RETURNS level = x::level",
    "first_of(x level[]) RETURNS level = min(l) FROM unnest(x) l",
    "coded(x code) RETURNS code = x || '!'",
    "paired(x numeric) RETURNS pair = 'low'::level, x",
    "all_rows() RETURNS SETOF t = * FROM t",
    "levels() RETURNS TABLE (l level, c char(3)) = l, c FROM t",
)


def test_a_signature_has_sql_types_without_modifiers(server, postgres):
    agree(
        postgres,
        server,
        f"""{TYPES}
        {TYPED}
        SELECT tax(1.25), tax(0.0449), tax(123456), short('long'), pg_typeof(tax(1))
        SELECT padded(c), padded(c) = 'US', is_us(c), is_us('US'), plain(c), plain(c) = 'US ' FROM t
        SELECT below(l), below(l, 'high'), below(b => l, a => 'medium'), named('low') < l FROM t
        SELECT below((SELECT min(l) FROM t), 'high'), first_of('{{high,low}}'), pg_typeof(named('low'))
        SELECT below('none')
        SELECT coded('a'), pg_typeof(coded('a')), coded(k) FROM t
        SELECT coded('no')
        SELECT coded('long')
        SELECT coded('abc')
        SELECT paired(1.25), (paired(1)).l < 'high'
        SELECT id, c FROM all_rows() WHERE l < 'medium' AND c = 'US '
        SELECT max(l), min(c) = 'US ' FROM levels()
        SELECT proname, format_type(prorettype, NULL) FROM pg_proc WHERE proname IN ('tax', 'named', 'coded', 'padded')
        PREPARE p AS SELECT below($1, $2), $1 < $2, tax($3)
        EXECUTE p ('low', 'high', '0.0449')
        ALTER TYPE level ADD VALUE 'none' BEFORE 'low'
        SELECT below('none', 'low')
        CREATE OR REPLACE FUNCTION tax(x numeric) RETURNS numeric LANGUAGE sql AS 'SELECT x'
        DROP FUNCTION tax(numeric(9, 1))
        CREATE TYPE unused AS ENUM ('a')
        CREATE FUNCTION uses(unused) RETURNS int LANGUAGE sql AS 'SELECT 1'
        DROP TYPE unused
        DROP FUNCTION uses(text)
        DROP FUNCTION uses(unused)
        DROP TYPE unused""",
    )


OVERLOADED = ["int", "numeric", "float8", "text", "level", "code", "int[]", "pair"]


def test_overloads_are_chosen_by_type(server, postgres):
    arguments = "1; 1::smallint; 1::bigint; 1.5; 1::real; '1'; NULL; l; c; k; ARRAY[1]; ARRAY[1::smallint]; ('low', 1)::pair; true; x => 1"
    definitions = functions(
        *(f"f(x {kind}) RETURNS text = '{kind}'" for kind in OVERLOADED),
        "g(a int, b bigint) RETURNS int = 1",
        "g(a bigint, b int) RETURNS int = 2",
        "h(a int) RETURNS SETOF int = a",
        "h(a date, b int DEFAULT 0) RETURNS TABLE (day date, n int) = a, b",
    )
    agree(
        postgres,
        server,
        f"""{TYPES}
        {definitions}
        {"\n".join(f"SELECT f({argument}) FROM t" for argument in arguments.split("; "))}
        SELECT f(count(*)), f(f(f(1))), g(1, 1::bigint), g(1::bigint, 1) FROM t
        SELECT g(1, 1)
        SELECT * FROM h(1), h(date '2024-01-01') d
        SELECT * FROM h('1')
        CREATE FUNCTION f(y int) RETURNS text LANGUAGE sql AS 'SELECT 1::text'
        DROP FUNCTION f
        DROP FUNCTION f(int)
        SELECT f(1)""",
    )


def test_an_overload_captures_no_stored_call(server):
    overload = functions("f(x int) RETURNS int = 2")
    server.run(functions("f(x numeric) RETURNS int = 1"))
    for caller, drop in [
        ("CREATE VIEW v AS SELECT f(1)", "DROP VIEW v"),
        ("CREATE TABLE u (n int CHECK (f(n) = 1))", "DROP TABLE u"),
    ]:
        server.run(caller)
        assert server.refusal(overload)[0] == "2BP01"
        server.run(drop)
    server.run(overload, "CREATE TABLE u (n int CHECK (f(n) = 2))")
    server.run("INSERT INTO u VALUES (1)")
    server.run(overload.replace("CREATE", "CREATE OR REPLACE").replace("2", "3"))
    assert server.refusal("INSERT INTO u VALUES (1)")[0] == "23514"


def test_signatures_survive_a_restart_and_their_definitions(server):
    server.run(*TYPES.splitlines(), *TYPED.splitlines())
    query = (
        "SELECT id, below(l), is_us(c), coded(k), tax(id * 0.0449) FROM t ORDER BY id"
    )
    expected = server.rows(query)
    server.run(f"CREATE MATERIALIZED VIEW v AS {query}")
    server.restart()
    assert server.rows(query) == server.rows("TABLE v ORDER BY id") == expected
    with connect(new_database(server)) as copy:
        definitions = server.rows(
            "SELECT pg_get_functiondef(oid) FROM pg_proc WHERE prosrc LIKE 'SELECT%'"
        )
        for statement in [*TYPES.splitlines(), *(text for (text,) in definitions)]:
            copy.execute(statement)
        assert texts(copy, query) == expected


def test_a_function_in_javascript_takes_and_returns_an_enum(server):
    server.run(
        *TYPES.splitlines(),
        "CREATE FUNCTION other(l level) RETURNS level LANGUAGE javascript AS $$function other(l) { return {low: 'high', high: 'low'}[l] ?? 'x' }$$",
    )
    assert server.rows("SELECT id FROM t WHERE l < other(l)") == [("1",)]
    assert server.refusal("SELECT other('medium')")[0] == "22P02"
