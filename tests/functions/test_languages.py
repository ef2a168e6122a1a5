"""Scalar functions, table functions and aggregates in each language: their values,
their definitions and their dependents.
"""

import os
import subprocess

import pytest

from harness import Server, connect, new_database, run_program, state, texts
from harness.functions import FunctionServer

VALUES = {
    "boolean": "true",
    "smallint": "-32768",
    "int": "2147483647",
    "bigint": "-9223372036854775807",
    "real": "1.5",
    "float8": "-Infinity",
    "numeric": "1234567890.125",
    "numeric(10,2)": "1.50",
    "text": "ä\U0001f600'",
    "bytea": "\\x00ff",
    "date": "2024-02-29",
    "time": "01:02:03.000004",
    "timestamp": "1969-12-31 23:59:59.123",
    "timestamptz": "2024-02-29 01:02:03.5+02",
    "interval": "1 mon 2 days 00:00:03",
    "jsonb": '{"a": [1, null, "x"], "b": 1.5}',
    "uuid": "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
    "inet": "10.0.0.0/8",
    "int4range": "[1,5)",
    "int[]": "{1,NULL,3}",
    "numeric[]": "{1.1,NULL}",
    "text[][]": "{{a,b},{c,NULL}}",
    "vector": "[1,0.5]",
    "struct<a int, b jsonb>": '(1,"[2]")',
}


def test_values_come_back_unchanged(server):
    names = [f"c{at}" for at in range(len(VALUES))]
    columns = ", ".join(f"{name} {of}" for name, of in zip(names, VALUES, strict=True))
    literals = ", ".join(
        "'" + value.replace("'", "''") + "'" for value in VALUES.values()
    )
    listed = ", ".join(names)
    server.run(
        f"CREATE TABLE t (id int PRIMARY KEY, {columns})",
        f"INSERT INTO t VALUES (1, {literals})",
        "INSERT INTO t VALUES (2)",
    )
    bodies = {
        "javascript": f"return [{listed}]",
        "python": f"def same_python({listed}): return ({listed})",
    }
    for language, body in bodies.items():
        server.run(
            f"CREATE FUNCTION same_{language}({columns}) RETURNS struct<{columns}> LANGUAGE {language} AS $${body}$$"
        )
        query = f"SELECT id, (same_{language}({listed})).* FROM t"
        server.run(f"CREATE MATERIALIZED VIEW of_{language} AS {query}")
        assert server.rows(f"{query} ORDER BY id") == server.rows(
            "SELECT * FROM t ORDER BY id"
        )
        assert server.rows(f"SELECT * FROM of_{language} ORDER BY id") == server.rows(
            "SELECT * FROM t ORDER BY id"
        )
    server.run("DELETE FROM t")
    assert (
        server.rows("SELECT id FROM of_python UNION ALL SELECT id FROM of_javascript")
        == []
    )


@pytest.mark.parametrize(
    ("language", "cases"),
    {
        "javascript": [
            ("boolean", "return x == 1 && x.toFixed(1) === '1.0'", "t"),
            ("numeric", "return '12345678901234567890.10'", "12345678901234567890.10"),
            ("real", "return 1e300", "range of its type"),
            ("float8", "return -0", "0"),
            ("date", "return -Infinity", "-infinity"),
            ("struct<a int>", "return new Map([['a', 1]])", "plain object"),
            ("TABLE (a int)", "yield { a: 1 }; yield 2", "1 2"),
            (
                "TABLE (a int, b int)",
                "const row = { a: 0, b: 0 }; yield row; row.a++; yield row",
                "(0,0) (1,0)",
            ),
        ],
        "python": [
            (
                "numeric",
                "return x * Decimal('1234567890123456789.0')",
                "1234567890123456789.000",
            ),
            ("real", "return 1e300", "out of range"),
            (
                "interval",
                "import datetime; return datetime.timedelta(hours=-1)",
                "-01:00:00",
            ),
            ("struct<a int>", "import types; return types.SimpleNamespace(a=1)", "(1)"),
            ("TABLE (a int)", "yield {'a': 1}; yield (2,)", "1 2"),
            ("SETOF int[]", "row = [0]; yield row; row[0] = 1; yield row", "{0} {1}"),
        ],
    }.items(),
)
def test_conversions(server, language, cases):
    for returns, body, expected in cases:
        source = f"def f(x): {body}" if language == "python" else body
        server.run(
            f"CREATE FUNCTION f(x numeric) RETURNS {returns} LANGUAGE {language} AS $${source}$$"
        )
        if state(server.connection, "SELECT f(1.00)"):
            assert expected in server.refusal("SELECT f(1.00)")[1]
        else:
            assert (
                " ".join(value for (value,) in server.rows("SELECT f(1.00)"))
                == expected
            )
        server.run("DROP FUNCTION f")


def test_a_reused_result_keeps_its_value(server):
    server.run(
        "CREATE FUNCTION f(x int) RETURNS int[] LANGUAGE python AS $$\nrow = [0]\ndef f(x):\n    row[0] = x\n    return row$$"
    )
    assert server.rows("SELECT f(i) FROM generate_series(1, 2) i") == [
        ("{1}",),
        ("{2}",),
    ]


ADDITIONS = {
    "body": "LANGUAGE javascript STRICT AS 'return a + b'",
    "module": "STRICT LANGUAGE javascript AS $$ const one = 1; export function f(a, b) { return one * a + b } $$",
    "arrays": "LANGUAGE javascript STRICT AS $$ return a.map((x, at) => x + b[at]) $$ WITH (batch = true)",
    "rows": "LANGUAGE python RETURNS NULL ON NULL INPUT AS $$\n    def f(a, b):\n        print('ignored')\n        return a + b\n$$",
    "columns": "LANGUAGE python AS $$\nimport pyarrow.compute as pc\ndef f(a, b): return pc.add(a, b)\n$$ WITH (batch = true)",
    "numpy": "LANGUAGE python STRICT AS $$def f(a, b): return a.to_numpy().astype('int64') + b.to_numpy()$$ WITH (batch = true)",
}


def test_forms_of_scalar_functions(server):
    server.run(
        "CREATE TABLE t (a int PRIMARY KEY, b int)",
        "INSERT INTO t SELECT i, nullif(i % 10, 0) FROM generate_series(1, 20000) i",
    )
    for form, rest in ADDITIONS.items():
        server.run(
            f"CREATE FUNCTION f(a int, b int DEFAULT 5) RETURNS int {rest}",
            "CREATE MATERIALIZED VIEW v AS SELECT a, f(a, b) FROM t",
        )
        assert server.rows(
            "SELECT f(1), f(b => 1, a => 2), f(NULL, 1), (SELECT f(a) FROM t WHERE false)"
        ) == [("6", "3", None, None)], form
        assert server.rows(
            "SELECT count(*) FROM t JOIN v USING (a) WHERE f IS NOT DISTINCT FROM a + b"
        ) == [("20000",)], form
        assert server.rows("VERIFY MATERIALIZED VIEW v") == [], form
        server.run("DROP FUNCTION f CASCADE")


def test_statements_call_functions(server):
    server.run(
        "CREATE FUNCTION inverse(x int) RETURNS int LANGUAGE javascript AS $$ if (!x) throw Error('zero'); return 12 / x $$",
        "CREATE FUNCTION chance() RETURNS float8 LANGUAGE javascript AS 'return Math.random()'",
        "CREATE FUNCTION twice(x int) RETURNS int LANGUAGE sql AS 'SELECT 2 * inverse(x)'",
        "CREATE TABLE t (id int PRIMARY KEY, x int)",
        "INSERT INTO t VALUES (0, 0), (inverse(12), inverse(6))",
    )
    assert server.rows(
        "UPDATE t SET x = inverse(x) WHERE x <> 0 AND inverse(x) = 6 RETURNING x, twice(x)"
    ) == [("6", "4")]
    assert server.rows(
        "SELECT CASE WHEN x > 0 THEN inverse(x) END FROM t GROUP BY 1 ORDER BY 1"
    ) == [("2",), (None,)]
    assert (
        server.rows("SELECT inverse(x) FROM t ORDER BY id DESC LIMIT 1")
        == server.rows("SELECT inverse(6)")
        == [("2",)]
    )
    assert server.connection.execute(
        "SELECT inverse(%s), inverse(x) FROM t WHERE id = %s", [4, 1], prepare=True
    ).fetchall() == [(3, 2)]
    assert (
        server.post("/v1/sql", "SELECT twice(1) AS n", "text/plain").text.count("24")
        >= 1
    )
    query = "SELECT chance() AS a, chance() AS b FROM generate_series(1, 50)"
    server.run(
        f"CREATE MATERIALIZED VIEW v AS {query}",
        "CREATE MATERIALIZED VIEW w AS SELECT id, CASE WHEN x > 0 THEN twice(x) END FROM t",
    )
    for rows in [f"({query}) q", "v"]:
        assert server.rows(
            f"SELECT count(DISTINCT a), count(*) FILTER (WHERE a = b) FROM {rows}"
        ) == [("50", "0")]
    assert (
        server.rows("SELECT * FROM w ORDER BY 1"),
        server.rows(server.errors("w")),
    ) == ([("0", None), ("1", "4")], [])
    for statement in [
        "CREATE TABLE u (x int CHECK (inverse(x) > 0))",
        "CREATE TABLE u (x int, y int GENERATED ALWAYS AS (inverse(x)) STORED)",
        "CREATE INDEX ON t (inverse(x))",
        "INSERT INTO t VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET x = inverse(excluded.x)",
    ]:
        assert server.refusal(statement)[0] in ("0A000", "42P17"), statement


@pytest.mark.cluster_sample
def test_table_functions(server):
    flight = FunctionServer("""
        @udtf(input_types="VARCHAR", result_types=["INT", "VARCHAR"])
        def split(text): yield from enumerate((text or "").split())
        @udtf(input_types="INT", result_types="INT")
        def upto_link(n): yield from range(n)
    """)
    words, numbers = (
        "(body text) RETURNS TABLE (n int, word text)",
        "(n int) RETURNS TABLE (i int)",
    )
    server.run(
        f"CREATE FUNCTION words_js{words} LANGUAGE javascript STRICT AS $$ for (const [n, word] of body.split(' ').entries()) yield {{n, word}} $$",
        f"CREATE FUNCTION words_py{words} LANGUAGE python STRICT AS $$def words_py(body): yield from enumerate(body.split())$$",
        f"CREATE FUNCTION words_link{words} AS split USING LINK '{flight.url}'",
        f"CREATE FUNCTION upto_js{numbers} LANGUAGE javascript AS 'for (let i = 0; i < n; i++) yield i'",
        f"CREATE FUNCTION upto_py{numbers} LANGUAGE python AS 'def upto_py(n): return range(n)'",
        f"CREATE FUNCTION upto_link{numbers} USING LINK '{flight.url}'",
        "CREATE TABLE t (id int PRIMARY KEY, body text)",
        "INSERT INTO t VALUES (1, 'a b'), (2, NULL), (3, 'c')",
    )
    for language in ["js", "py", "link"]:
        assert server.rows(f"SELECT i FROM upto_{language}(3)") == [
            ("0",),
            ("1",),
            ("2",),
        ]
        assert server.rows(f"SELECT * FROM upto_{language}(2) WITH ORDINALITY") == [
            ("0", "1"),
            ("1", "2"),
        ]
        assert server.rows(f"SELECT upto_{language}(id - 1) FROM t ORDER BY 1") == [
            ("0",),
            ("0",),
            ("1",),
        ]
        server.run(
            f"CREATE MATERIALIZED VIEW {language}_words AS SELECT id, n, word FROM t LEFT JOIN words_{language}(body) ON true"
        )
    server.run("UPDATE t SET body = 'd e' WHERE id = 3", "DELETE FROM t WHERE id = 1")
    for language in ["js", "py", "link"]:
        assert server.rows(f"SELECT * FROM {language}_words ORDER BY 1, 2") == [
            ("2", None, None),
            ("3", "0", "d"),
            ("3", "1", "e"),
        ]
        assert server.rows(f"VERIFY MATERIALIZED VIEW {language}_words") == []


AGGREGATES = {
    "javascript": [
        """export function create_state() { return new Map() }
           export function accumulate(counts, x) { if (x < 0) throw Error('negative'); return counts.set(x, (counts.get(x) ?? 0) + 1) }
           export function finish(counts) { return [...counts].reduce((sum, [x, count]) => sum + x * count, 0) }""",
        "\nexport function retract(counts, x) { return counts.set(x, counts.get(x) - 1) }",
    ],
    "python": [
        """
        class Sum: value = 0
        def create_state(): return Sum()
        def finish(state): return state.value
        def accumulate(state, x):
            assert x >= 0, 'negative'
            state.value += x
            return state""",
        """
        def retract(state, x):
            state.value -= x
            return state""",
    ],
}


@pytest.mark.cluster_full
@pytest.mark.parametrize("language", AGGREGATES)
def test_aggregates(server, language):
    body, retraction = AGGREGATES[language]
    server.run(
        f"CREATE AGGREGATE recomputed(x int) RETURNS bigint LANGUAGE {language} STRICT AS $${body}$$",
        f"CREATE AGGREGATE incremental(int) RETURNS bigint LANGUAGE {language} STRICT AS $${body}{retraction}$$",
        "CREATE TABLE t (id int PRIMARY KEY, k int, x int)",
    )
    queries = [
        "SELECT k, {}(x) FROM t GROUP BY k",
        "SELECT {}(x) FROM t",
        "SELECT k, count(*), {0}(x) FILTER (WHERE x > 2) AS a, {0}(x + 1) AS b FROM t GROUP BY k HAVING {0}(x) > 3",
        "SELECT k, {}(DISTINCT x) FROM t GROUP BY k",
        "SELECT k, {}(x) FROM t GROUP BY ROLLUP (k)",
        "SELECT id, {}(x) OVER (PARTITION BY k ORDER BY id) FROM t",
        "SELECT id, (SELECT {}(x) FROM t u WHERE u.k = t.id) AS total FROM t",
    ]
    views = {
        f"{name}{at}": (name, query)
        for name in ["recomputed", "incremental"]
        for at, query in enumerate(queries)
    }
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW {view} AS {query.format(name)}"
            for view, (name, query) in views.items()
        )
    )
    for name in ["recomputed", "incremental"]:
        plan = str(
            server.rows(
                f"EXPLAIN CREATE MATERIALIZED VIEW v AS {queries[0].format(name)}"
            )
        )
        assert ("incremental aggregate" in plan) == (name == "incremental")
    changes = [
        "INSERT INTO t SELECT i, nullif(i % 4, 0), nullif(i % 7, 0) FROM generate_series(1, 40) i",
        "UPDATE t SET k = 3 - k, x = x + 1 WHERE id % 3 = 0",
        "DELETE FROM t WHERE id > 15",
        "DELETE FROM t",
    ]
    for change in changes:
        server.run(change, "FLUSH")
        if change.startswith("UPDATE"):
            server.restart()
        for view, (name, query) in views.items():
            # The aggregate of no rows is 0.
            expected = server.rows(query.format("sum"))
            for found in [f"SELECT * FROM {view}", query.format(name)]:
                assert sorted(
                    tuple(value or "0" for value in row) for row in server.rows(found)
                ) == sorted(tuple(value or "0" for value in row) for row in expected), (
                    change,
                    found,
                )
    assert server.rows(
        "SELECT * FROM incremental1 UNION ALL SELECT * FROM recomputed1"
    ) == [("0",), ("0",)]
    server.run("INSERT INTO t VALUES (1, 1, 5), (2, 1, -1), (3, 2, 1)")
    for view in ["recomputed0", "incremental0"]:
        assert server.rows(f"SELECT * FROM {view} ORDER BY k") == [
            ("1", None),
            ("2", "1"),
        ]
        server.expect(
            server.errors(view, "message"),
            lambda rows: rows and "negative" in rows[0][0],
        )
    server.run("DELETE FROM t WHERE id = 2")
    assert (
        server.rows("SELECT * FROM incremental0 ORDER BY k")
        == server.rows("SELECT * FROM recomputed0 ORDER BY k")
        == [("1", "5"), ("2", "1")]
    )
    small = "WITH (memory_limit = '4MB')" if language == "javascript" else ""
    server.run(
        f"CREATE AGGREGATE small(int) RETURNS bigint LANGUAGE {language} AS $${body}$$ {small}"
    )
    assert server.rows("SELECT small(i % 2) FROM generate_series(1, 100000) i") == [
        ("50000",)
    ]
    server.run("DROP AGGREGATE recomputed(int), incremental(int) CASCADE")
    assert server.rows("SELECT name FROM eddy_catalog.jobs") == [("t",)]


FRAGILE = {
    "javascript": """
        export function create_state() { const counter = { n: 0 }; return { counter, all: [counter], days: new Float64Array(1) } }
        export function accumulate(s, day) { s.counter.n++; if (day === Infinity) throw Error(); return s }
        export function retract(s, day) { if (day === null) throw Error(); s.counter.n--; return s }
        export function finish(s) { return s.all[0].n + s.days[0] }""",
    "python": """
        def create_state(): return [0]
        def accumulate(s, day):
            s[0] += 1
            assert day is None or day.year > 1
            return s
        def retract(s, day): return [s[0] - (day.year > 0)]
        def finish(s): return s[0]""",
}


@pytest.mark.parametrize("language", FRAGILE)
def test_the_state_of_an_aggregate_outlasts_failures(server, language):
    without_retraction = "\n".join(
        line for line in FRAGILE[language].splitlines() if "retract" not in line
    )
    server.run(
        f"CREATE AGGREGATE counted(date) RETURNS int LANGUAGE {language} AS $${FRAGILE[language]}$$",
        f"CREATE AGGREGATE appended(date) RETURNS int LANGUAGE {language} APPEND ONLY AS $${without_retraction}$$",
        "CREATE TABLE t (id int PRIMARY KEY, day date)",
        "CREATE TABLE log (day date) APPEND ONLY",
        "CREATE MATERIALIZED VIEW v AS SELECT counted(day) FROM t",
        "CREATE MATERIALIZED VIEW w AS SELECT appended(day) FROM log",
        "INSERT INTO log VALUES (NULL), (NULL)",
    )
    assert server.rows("SELECT * FROM w") == [("2",)]
    for change, expected in [
        (
            "INSERT INTO t VALUES (1, '2026-01-01'), (2, 'infinity'), (3, '0001-01-01'), (4, NULL)",
            None,
        ),
        ("DELETE FROM t WHERE id IN (2, 3)", "2"),
        ("DELETE FROM t WHERE id = 4", None),
        ("DELETE FROM t", "0"),
        ("INSERT INTO t VALUES (1, '2026-01-01')", "1"),
    ]:
        server.run(change)
        assert server.rows("SELECT * FROM v") == [(expected,)], change


@pytest.mark.cluster_sample
def test_replacing_a_function_rebuilds_what_calls_it(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY)",
        "INSERT INTO t VALUES (1), (2)",
        "CREATE FUNCTION f(x int) RETURNS int LANGUAGE javascript AS 'return x + 1'",
        "CREATE FUNCTION g(x int) RETURNS int LANGUAGE sql AS 'SELECT 10 * f(x)'",
        "CREATE VIEW plain AS SELECT id, g(id) FROM t",
        "CREATE MATERIALIZED VIEW v AS SELECT * FROM plain",
        "CREATE MATERIALIZED VIEW total AS SELECT sum(g) FROM v",
        "CREATE ROLE reader",
        "REVOKE EXECUTE ON FUNCTION f FROM PUBLIC",
    )
    assert server.refusal("DROP FUNCTION f")[0] == "2BP01"
    server.run(
        "BEGIN",
        "CREATE OR REPLACE FUNCTION f(x int) RETURNS int LANGUAGE sql AS 'SELECT 0'",
        "ROLLBACK",
    )
    assert (
        server.refusal(
            "CREATE OR REPLACE FUNCTION f(x int) RETURNS text LANGUAGE javascript AS 'return \"\"'"
        )[0]
        == "2BP01"
    )
    assert server.rows("SELECT * FROM total") == [("50",)]
    notices = server.notices(
        "CREATE OR REPLACE FUNCTION f(x int) RETURNS int LANGUAGE python AS 'def f(x): return x + 2'"
    )
    assert (
        '"v" is rebuilt, because function "f(integer)" is part of its plan' in notices
    )
    assert server.rows("SELECT * FROM total") == [("70",)]
    server.run(
        "CREATE OR REPLACE FUNCTION g(x int) RETURNS int LANGUAGE sql AS 'SELECT 100 * f(x)'"
    )
    server.restart()
    server.run("DELETE FROM t WHERE id = 1")
    assert server.rows(
        "SELECT sum, g, has_function_privilege('reader', 'f(int)', 'execute') FROM total, plain"
    ) == [("400", "400", "f")]


def test_definitions(server, tmp_path):
    server.run(
        "CREATE ROLE analyst LOGIN",
        "GRANT CREATE ON SCHEMA public TO analyst",
        "CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE python AS $$\ndef f(x):\n    return x + 1 # t;\n$$ WITH (timeout = '2s')",
        "CREATE FUNCTION IF NOT EXISTS f(x int) RETURNS int LANGUAGE javascript AS 'return 0'",
        f"CREATE AGGREGATE total(x int) RETURNS bigint LANGUAGE javascript AS $${''.join(AGGREGATES['javascript'])}$$",
        "CREATE TABLE t (x int)",
        "CREATE MATERIALIZED VIEW v AS SELECT total(f(x)) FROM t",
    )
    listed = "SELECT proname, lanname, prokind, provolatile FROM pg_proc p JOIN pg_language l ON l.oid = prolang WHERE p.oid > 16000 ORDER BY 1"
    assert server.rows(listed) == [
        ("f", "python", "f", "i"),
        ("total", "javascript", "f", "v"),
    ]
    dump, program = tmp_path / "schema.sql", os.environ["TESTED_PROGRAM"]
    dump.write_bytes(subprocess.check_output([program, "dump", "--url", server.url]))
    copy = Server(tmp_path / "copy", **server.variables)
    run_program(program, "apply", "--url", copy.url, dump)
    copy.run("INSERT INTO t VALUES (1), (2)")
    assert (copy.rows("SELECT * FROM v"), copy.rows(listed)) == (
        [("5",)],
        server.rows(listed),
    )
    dump.write_text(dump.read_text().replace("x + 1", "x + 2"))
    run_program(program, "apply", "--url", copy.url, dump)
    assert copy.rows("SELECT * FROM v") == [("7",)]

    server.run(
        "CREATE FUNCTION lengths(x int) RETURNS int LANGUAGE javascript AS 'return x.map(() => x.length)' WITH (batch = true)",
        "SET check_function_bodies = off",
        "CREATE FUNCTION remote(int) RETURNS int AS other USING LINK 'http://functions.invalid:8815'",
        "RESET check_function_bodies",
        "INSERT INTO t VALUES (1)",
    )
    restored = new_database(server)
    subprocess.run(
        ["psql", "-qvON_ERROR_STOP=1", restored],
        input=subprocess.check_output(["pg_dump", server.url]),
        check=True,
    )
    settings = "SELECT proname, proconfig, prosrc, provolatile FROM pg_proc WHERE prolang > 13563 ORDER BY 1"
    with connect(restored) as other:
        assert (
            texts(other, settings),
            texts(other, "SELECT *, lengths(7) FROM v"),
        ) == (server.rows(settings), [("2", "1")])

    head = "CREATE FUNCTION g(x int) RETURNS int"
    for rest, sqlstate, message in [
        ("LANGUAGE javascript AS 'return x +'", "42P13", "SyntaxError"),
        (
            "LANGUAGE javascript AS 'export function h() {}'",
            "42P13",
            "must define function g",
        ),
        (
            "LANGUAGE javascript AS $$import * as os from 'os'; export function g() {}$$",
            "42P13",
            "could not load module",
        ),
        (
            "LANGUAGE javascript AS 'for (;;); export function g() {}' WITH (timeout = '100ms')",
            "42P13",
            "stopped after 100 ms",
        ),
        ("LANGUAGE python AS 'return x'", "42P13", "SyntaxError"),
        ("LANGUAGE python AS 'def g(): pass'", "42P13", "takes 1 arguments"),
        ("LANGUAGE python AS 'import absent'", "42P13", "No module named 'absent'"),
        ("LANGUAGE javascript AS 'return 1' WITH (async = true)", "0A000", '"async"'),
        (
            "LANGUAGE javascript AS 'return 1' WITH (memory_limit = '1')",
            "22023",
            "memory_limit",
        ),
        ("LANGUAGE javascript SECURITY DEFINER AS 'return 1'", "0A000", "SECURITY"),
        ("LANGUAGE javascript STABLE VOLATILE AS 'return 1'", "42601", "conflicting"),
        ("LANGUAGE rust AS 'x'", "0A000", "rust"),
        ("USING LINK 'ftp://host'", "42P13", "http://host:8815"),
    ]:
        found = server.refusal(f"{head} {rest}")
        assert (found[0], message in found[1]) == (sqlstate, True), (rest, found)
    with connect(server.url.replace("root@", "analyst@")) as analyst:
        for rest in [
            "LANGUAGE python AS 'def g(x): pass'",
            "USING LINK 'http://127.0.0.1:1'",
            "LANGUAGE javascript AS '' WITH (memory_limit = '1GB')",
        ]:
            assert state(analyst, f"{head} {rest}") == "42501"
        assert (
            state(
                analyst,
                "CREATE OR REPLACE FUNCTION f(x int) RETURNS int LANGUAGE javascript AS 'return 0'",
            )
            == "42501"
        )
        analyst.execute(
            f"{head} LANGUAGE javascript AS 'return [typeof fetch, typeof std, typeof os].filter(t => t == `undefined`).length'"
        )
        assert analyst.execute("SELECT f(g(1))").fetchall() == [(4,)]


def test_python_returns_exact_decimals_in_json_and_named_tuples_by_name(server):
    server.run(
        """CREATE FUNCTION document() RETURNS jsonb LANGUAGE python AS $$
def document(): return {"n": [Decimal("0.1234567890123456789012"), "1"]}$$""",
        """CREATE FUNCTION pair(fields text) RETURNS STRUCT<a int, b int> LANGUAGE python AS $$
import collections
def pair(fields): return collections.namedtuple("Pair", fields)(1, 2)$$""",
    )
    assert server.rows("SELECT document(), pair('b a'), pair('x y')") == [
        ('{"n": [0.1234567890123456789012, "1"]}', "(2,1)", "(1,2)")
    ]
