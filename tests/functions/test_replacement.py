"""CREATE OR REPLACE FUNCTION, and the definitions that call the function."""

import pytest

from harness import connect

pytestmark = pytest.mark.cluster_nightly


def replace(body, name="f"):
    return f"CREATE OR REPLACE FUNCTION {name}(x int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT {body}'"


@pytest.mark.parametrize("called", ["f", "g"])
@pytest.mark.parametrize(
    "definition",
    [
        "CREATE TABLE t (a int, b int GENERATED ALWAYS AS ({}(a)) STORED)",
        "CREATE TABLE t (a int CHECK ({}(a) > 0))",
        "CREATE DOMAIN d AS int CHECK ({}(VALUE) > 0)",
        "CREATE TABLE t (a int); CREATE INDEX ON t ({}(a))",
        "CREATE TABLE t (a int); CREATE INDEX ON t (a) WHERE public.{}(a) > 0",
    ],
)
def test_a_function_that_a_table_calls_stays_in_sql(server, definition, called):
    server.run(
        "CREATE FUNCTION f(x int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT x'",
        "CREATE FUNCTION f(x int, y int) RETURNS int LANGUAGE sql AS 'SELECT x'",
        "CREATE FUNCTION g(x int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT f(x)'",
        definition.format(called),
        "CREATE OR REPLACE FUNCTION f(x int, y int) RETURNS int LANGUAGE javascript AS 'return x'",
    )
    for body in ["javascript AS 'return x'", "sql AS 'SELECT f(x, x)'"]:
        state, message = server.refusal(f"CREATE OR REPLACE FUNCTION f(x int) RETURNS int LANGUAGE {body}")
        assert state == "2BP01" and "written in SQL" in message


def test_constraints_follow_a_replaced_function(server):
    server.run(
        replace("x"),
        "CREATE DOMAIN d AS int CHECK (f(VALUE) > 0)",
        "CREATE TABLE t (a int CHECK (f(a) > 0), b d)",
        "CREATE INDEX by_f ON t (f(a))",
        "CREATE MATERIALIZED VIEW v AS SELECT f(a) FROM t",
    )
    server.run("BEGIN", replace("-x"), "ROLLBACK", "INSERT INTO t VALUES (1, 1)")
    assert 'index "by_f" keeps the previous definition' in server.notices(replace("-x"))
    server.run("INSERT INTO t VALUES (-2, -2)")
    for statement in ["INSERT INTO t VALUES (1, -1)", "INSERT INTO t VALUES (-1, 1)", "SELECT 1::d"]:
        assert server.refusal(statement)[0] == "23514"
    assert server.rows("SELECT a FROM t WHERE f(a) = 2") == [("-2",)]
    assert server.rows("SELECT * FROM v ORDER BY 1") == [("-1",), ("2",)]


def test_the_owner_and_the_privileges_stay(server):
    server.run("CREATE ROLE o", "CREATE ROLE r", replace("x"), "ALTER FUNCTION f OWNER TO o", "REVOKE EXECUTE ON FUNCTION f FROM public", replace("-x"))
    assert server.rows("SELECT f(1), pg_get_userbyid(proowner) FROM pg_proc WHERE proname = 'f'") == [("-1", "o")]
    server.run("SET ROLE r")
    assert server.refusal("SELECT f(1)")[0] == "42501"


def test_expressions_keep_the_schema_of_their_function(server):
    server.run("CREATE SCHEMA s", replace("x"), "CREATE TABLE s.t (a int CHECK (f(a) > 0), b int DEFAULT f(1))", replace("x", "s.f"))
    server.run("SET search_path = s, public", "CREATE TABLE public.u (a int CHECK (f(a) > 0))", "ALTER TABLE u ADD b int DEFAULT f(1)", "RESET search_path")
    server.run(replace("-x", "s.f"), replace("2 * x"))
    assert server.rows("INSERT INTO s.t VALUES (1) RETURNING b") + server.rows("INSERT INTO u VALUES (-1) RETURNING b") == [("2",), ("-1",)]


def test_casts_follow_their_domain(server):
    server.run(replace("x"), "CREATE DOMAIN d AS int CHECK (f(VALUE) > 0)", "CREATE TABLE t (a int CHECK (a::d IS NOT NULL))")
    server.run("CREATE MATERIALIZED VIEW v AS SELECT a::d FROM t", replace("-x"), "INSERT INTO t VALUES (-1)")
    assert server.rows("SELECT * FROM v") == [("-1",)]


def test_a_generated_column_that_breaks_is_named(server):
    server.run(replace("x"), "CREATE TABLE o (n int)", "CREATE TABLE t (a int, b int GENERATED ALWAYS AS (f(a)) STORED)")
    assert server.notices(replace("-x")) == ""
    assert 'generated column "b"' in server.notices(replace("(random() * 9)::int").replace("IMMUTABLE", ""))


def test_the_default_of_a_connector_follows_in_any_database(server, folder):
    server.run("CREATE DATABASE other")
    server.connection = connect(server.url.replace("/dev", "/other"))
    server.run("CREATE SCHEMA s", "SET search_path = s", replace("x"))
    server.run(f"CREATE TABLE t (a int, b int DEFAULT f(5)) WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON")
    for number, expected in enumerate(["5", "-5"]):
        (folder / f"{number}.json").write_text(f'{{"a": {number}}}\n')
        server.expect(f"SELECT b FROM t WHERE a = {number}", [(expected,)])
        server.run(replace("-x"))


def test_drop_names_the_relations_that_still_call_the_function(server):
    callers = {"checked": "a int CHECK (f(a) > 0)", "filled": "a int DEFAULT f(1)", "computed": "a int, b int GENERATED ALWAYS AS (f(a)) STORED"}
    server.run(replace("x"), *(f"CREATE TABLE {name} ({columns})" for name, columns in callers.items()))
    server.run("CREATE TABLE other (f int CHECK (f > 0))", "CREATE INDEX by_f ON other (f(f))")
    assert set(server.notices("DROP FUNCTION f").split('"')[1::2]) == {*callers, "by_f"}
