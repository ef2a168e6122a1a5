"""CREATE OR REPLACE FUNCTION, and the definitions that call the function."""

import re
import subprocess

import pytest

from harness import connect, until
from harness.processes import is_running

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
        state, message = server.refusal(
            f"CREATE OR REPLACE FUNCTION f(x int) RETURNS int LANGUAGE {body}"
        )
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
    for statement in [
        "INSERT INTO t VALUES (1, -1)",
        "INSERT INTO t VALUES (-1, 1)",
        "SELECT 1::d",
    ]:
        assert server.refusal(statement)[0] == "23514"
    assert server.rows("SELECT a FROM t WHERE f(a) = 2") == [("-2",)]
    assert server.rows("SELECT * FROM v ORDER BY 1") == [("-1",), ("2",)]


def test_the_owner_and_the_privileges_stay(server):
    server.run(
        "CREATE ROLE o",
        "CREATE ROLE r",
        replace("x"),
        "ALTER FUNCTION f OWNER TO o",
        "REVOKE EXECUTE ON FUNCTION f FROM public",
        replace("-x"),
    )
    assert server.rows(
        "SELECT f(1), pg_get_userbyid(proowner) FROM pg_proc WHERE proname = 'f'"
    ) == [("-1", "o")]
    server.run("SET ROLE r")
    assert server.refusal("SELECT f(1)")[0] == "42501"


def test_expressions_keep_the_schema_of_their_function(server):
    server.run(
        "CREATE SCHEMA s",
        replace("x"),
        "CREATE TABLE s.t (a int CHECK (f(a) > 0), b int DEFAULT f(1))",
        replace("x", "s.f"),
    )
    server.run(
        "SET search_path = s, public",
        "CREATE TABLE public.u (a int CHECK (f(a) > 0))",
        "ALTER TABLE u ADD b int DEFAULT f(1)",
        "RESET search_path",
    )
    server.run(replace("-x", "s.f"), replace("2 * x"))
    assert server.rows("INSERT INTO s.t VALUES (1) RETURNING b") + server.rows(
        "INSERT INTO u VALUES (-1) RETURNING b"
    ) == [("2",), ("-1",)]


def test_casts_follow_their_domain(server):
    server.run(
        replace("x"),
        "CREATE DOMAIN d AS int CHECK (f(VALUE) > 0)",
        "CREATE TABLE t (a int CHECK (a::d IS NOT NULL))",
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT a::d FROM t",
        replace("-x"),
        "INSERT INTO t VALUES (-1)",
    )
    assert server.rows("SELECT * FROM v") == [("-1",)]


def test_a_generated_column_that_breaks_is_named(server):
    server.run(
        replace("x"),
        "CREATE TABLE o (n int)",
        "CREATE TABLE t (a int, b int GENERATED ALWAYS AS (f(a)) STORED)",
    )
    assert server.notices(replace("-x")) == ""
    assert 'generated column "b"' in server.notices(
        replace("(random() * 9)::int").replace("IMMUTABLE", "")
    )


def test_the_default_of_a_connector_follows_in_any_database(server, folder):
    server.run("CREATE DATABASE other")
    server.connection = connect(server.url.replace("/dev", "/other"))
    server.run("CREATE SCHEMA s", "SET search_path = s", replace("x"))
    server.run(
        f"CREATE TABLE t (a int, b int DEFAULT f(5)) WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON"
    )
    for number, expected in enumerate(["5", "-5"]):
        (folder / f"{number}.json").write_text(f'{{"a": {number}}}\n')
        server.expect(f"SELECT b FROM t WHERE a = {number}", [(expected,)])
        server.run(replace("-x"))


def test_drop_names_the_relations_that_still_call_the_function(server):
    callers = {
        "checked": "a int CHECK (f(a) > 0)",
        "filled": "a int DEFAULT f(1)",
        "computed": "a int, b int GENERATED ALWAYS AS (f(a)) STORED",
    }
    server.run(
        replace("x"),
        *(f"CREATE TABLE {name} ({columns})" for name, columns in callers.items()),
    )
    server.run(
        "CREATE TABLE other (f int CHECK (f > 0))", "CREATE INDEX by_f ON other (f(f))"
    )
    warnings = server.notices("DROP FUNCTION f")
    named = re.findall(r"(\w+) depends on dropped function", warnings)
    assert set(named) == {*callers, "by_f"}


def test_a_function_that_is_created_again_is_like_a_replacement(server):
    server.run(
        replace("x"), "CREATE TABLE t (a int CHECK (f(a) > 0))", "DROP FUNCTION f"
    )
    assert (
        server.refusal(
            "CREATE FUNCTION f(x int) RETURNS int LANGUAGE javascript AS 'return x'"
        )[0]
        == "2BP01"
    )
    server.run(replace("-x"), "INSERT INTO t VALUES (-1)")
    assert server.refusal("INSERT INTO t VALUES (1)")[0] == "23514"


@pytest.mark.cluster_full
def test_unchanged_text_loads_a_new_model(server, tmp_path):
    (model := tmp_path / "model").write_text("1")
    source = (
        f"import os\nM = int(open('{model}').read())\ndef f(x): return [M, os.getpid()]"
    )
    function, view = (
        f"CREATE OR REPLACE FUNCTION f(x int) RETURNS int[] LANGUAGE python AS $${source}$$",
        "CREATE MATERIALIZED VIEW v AS SELECT f(n) FROM t",
    )
    server.run(
        "CREATE TABLE t (n int PRIMARY KEY)",
        "INSERT INTO t SELECT generate_series(1, 300)",
        function,
        view,
    )
    for version, statements in [
        ("2", [function]),
        ("3", ["DROP FUNCTION f CASCADE", function, view]),
    ]:
        [(worker,)] = server.rows("SELECT (f(0))[2]")
        model.write_text(version)
        server.run(*statements)
        assert server.rows("SELECT f[1], count(*) FROM v GROUP BY 1") == [
            (version, "300")
        ]
        until(lambda worker=worker: is_running(worker), False)


def test_equal_functions_share_no_state(server):
    definition = "previous(x int) RETURNS int LANGUAGE javascript AS 'let last; export function previous(x) { [x, last] = [last, x]; return x }'"
    server.run(
        "CREATE SCHEMA s",
        f"CREATE FUNCTION {definition}",
        f"CREATE FUNCTION s.{definition}",
        "SELECT previous(1)",
    )
    assert server.rows("SELECT s.previous(2)") == [(None,)]
    assert server.refusal(f"CREATE OR REPLACE AGGREGATE {definition}")[0] == "42809"


def test_a_domain_inside_a_composite_type_follows(server):
    server.run(
        replace("x"),
        "CREATE DOMAIN d AS int CHECK (f(VALUE) > 0)",
        "CREATE TYPE pair AS (x d)",
        "CREATE TABLE t (a int, p pair)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT ROW(a)::pair AS p FROM t",
        replace("-x"),
        "INSERT INTO t VALUES (-1, ROW(-1))",
    )
    assert [
        server.refusal(sql)[0]
        for sql in ["INSERT INTO t VALUES (-1, ROW(1))", "SELECT ROW(1)::pair"]
    ] == ["23514"] * 2
    assert server.rows("SELECT * FROM v") == [("(-1)",)]


def test_a_rewrite_keeps_generated_values_whose_inputs_stay(server):
    server.run(
        replace("x"),
        "CREATE TABLE t (a int, z int, g int GENERATED ALWAYS AS (f(a)) STORED)",
        "INSERT INTO t VALUES (1)",
        replace("x * 10"),
    )
    server.run("ALTER TABLE t ALTER z TYPE bigint")
    assert server.rows("SELECT g FROM t") == [("1",)]
    server.run("ALTER TABLE t ALTER a TYPE int USING 2")
    assert server.rows("SELECT g FROM t") == [("20",)]


def test_pg_dump_restores_bodies_with_unqualified_names(server):
    server.run(
        replace("x"),
        replace("f(x) + 1", "g"),
        "CREATE TABLE t (a int CHECK (g(a) > 0), b int GENERATED ALWAYS AS (g(a)) STORED)",
        "INSERT INTO t VALUES (1)",
    )
    server.run(
        "CREATE FUNCTION total() RETURNS bigint LANGUAGE sql AS 'SELECT sum(b) FROM t'",
        "CREATE MATERIALIZED VIEW v AS SELECT g(b) FROM t",
        "CREATE DATABASE other",
    )
    restored = server.url.replace("/dev", "/other")
    subprocess.run(
        ["psql", "-qvON_ERROR_STOP=1", restored],
        input=subprocess.check_output(["pg_dump", server.url]),
        check=True,
    )
    server.connection = connect(restored)
    assert server.rows("SELECT total(), g FROM v") == [("2", "3")]
