"""Nested constructs take no exponential time, and planning can be cancelled."""

import contextlib
from pathlib import Path

import pytest

from harness import Server, connect, start_for_fixture, state, texts, until
from limits.constructs import CONSTRUCTS, SCHEMA
from limits.reference_constructs import reference_constructs

pytestmark = pytest.mark.cluster_full

# 2 ** 30 steps would never end.
DEPTH = 30
# Only its planning is slow: its columns are just too shallow to be sealed.
SLOW_TO_PLAN = "SELECT {} FROM t".format(
    ", ".join(
        CONSTRUCTS["arithmetic"]._replace(statement="@", core=f"i * {n}").nested(44)
        for n in range(1000)
    )
)


@pytest.fixture(scope="module")
def shared_server(request, tmp_path_factory):
    server = start_for_fixture(request, lambda: Server(tmp_path_factory.mktemp("nest")))
    server.run(*SCHEMA)
    return server


@pytest.fixture
def client(shared_server):
    with connect(shared_server.url, options="-c statement_timeout=60s") as connection:
        yield connection


def test_nesting_keeps_the_result(client):
    for name, construct in CONSTRUCTS.items():
        expected = texts(client, construct.nested(2))
        assert texts(client, construct.nested(DEPTH)) == expected, name


def test_sealed_expressions_keep_the_result(client):
    for name, construct in CONSTRUCTS.items():
        if "SELECT" not in construct.form:
            expected = texts(client, construct.nested(2))
            assert texts(client, construct.nested(50)) == expected, name


def test_a_sealed_expression_in_each_clause(client):
    deep = "CASE WHEN x <> 0 THEN 10 / x ELSE %(p)s END" + " + 0" * 100
    client.execute("BEGIN; CREATE TABLE d AS SELECT generate_series(0, 2) x")
    queries = {
        f"SELECT {deep} FROM d ORDER BY 1": [(5,), (7,), (10,)],
        f"SELECT x FROM d WHERE x < 2 AND {deep} < 8": [(0,)],
        f"SELECT {deep} FROM d GROUP BY x HAVING {deep} > count(*) + 6": [(10,)],
        f"SELECT (SELECT {deep} + i FROM t) FROM d WHERE x = 2": [(6,)],
        f"UPDATE d SET x = {deep} WHERE x = 1 RETURNING x": [(10,)],
        "SELECT 1" + " + 1" * 100: [(101,)],
    }
    for query, expected in queries.items():
        assert client.execute(query, {"p": 7}).fetchall() == expected, query
    assert state(client, "SELECT 1 / x" + " + 0" * 100 + " FROM d") == "22012"
    client.execute("ROLLBACK")


@pytest.mark.full
def test_every_function_of_the_reference_nests(client):
    constructs = reference_constructs(client)
    assert len(constructs) > 500
    for name, construct in constructs.items():
        expected = texts(client, construct.nested(2))
        assert texts(client, construct.nested(DEPTH)) == expected, name


def large(column):
    """The column, in an expression that is too large to be copied."""
    return f"CASE WHEN k + {' + '.join(['k'] * 70)} >= 0 THEN {column} END"


@pytest.mark.parametrize(
    ("type", "low", "high"),
    [
        ("smallint", "1", "100000"),
        ("numeric(5, 2)", "1.5", "2.125"),
        ("float8", "-0.0", "'NaN'"),
        ("char(3)", "'a'", "'b '"),
        ("interval", "'24 hours'", "'1 month'"),
        ("date", "'2020-01-01'", "timestamp '2020-01-02 03:00'"),
        ("int[]", "'{1}'", "'{2, 3}'"),
        ("jsonb", "'1'", "'[]'"),
    ],
)
def test_a_large_operand_has_the_value_of_a_small_one(client, type, low, high):
    last = "2" if type == "smallint" else high
    client.execute(
        f"BEGIN; CREATE TABLE o (k int PRIMARY KEY, x {type}, y {type});"
        f"INSERT INTO o VALUES (1, {low}, NULL), (2, NULL, {low}), (3, {last}, {low}),"
        " (4, NULL, NULL)"
    )
    forms = [
        f"@ BETWEEN {low} AND {high}",
        f"@ NOT BETWEEN SYMMETRIC {high} AND y",
        "(@, k) > (y, 2)",
        "coalesce(@, y)",
        f"coalesce(y, @, {low})",
    ]
    small, big = (
        f"SELECT k, {', '.join(f'{form} AS c{n}' for n, form in enumerate(forms))} FROM o".replace(
            "@", operand
        )
        for operand in ("x", large("x"))
    )
    expected = texts(client, f"{small} ORDER BY k")
    assert texts(client, f"{big} ORDER BY k") == expected
    assert texts(client, f"{big} WHERE k = 2") == [expected[1]]
    client.execute("ROLLBACK")


@pytest.mark.parametrize(
    "form",
    [
        "nullif(@::numeric, 0) = 1",
        "(@, 1) IN ((2, 1), (1, 1))",
        "map_access(map_insert(MAP {0::bigint: 0}, @, 7), 1) = 7",
        "map_access(MAP {1: @}, 1) = 1",
    ],
)
def test_a_volatile_argument_is_evaluated_once(client, form):
    client.execute("CREATE SEQUENCE once")
    call = form.replace("@", "nextval('once')")
    assert client.execute(f"SELECT {call} FROM t").fetchone() == (True,)
    assert client.execute("SELECT nextval('once')").fetchone() == (2,)
    client.execute("DROP SEQUENCE once")


def test_a_view_with_nested_coalesce(client):
    nested = "x"
    for _ in range(DEPTH):
        nested = f"coalesce({nested}, nullif(10 / y, 5))"
    client.execute("CREATE TABLE n (k int PRIMARY KEY, x int, y int)")
    client.execute(f"CREATE MATERIALIZED VIEW v AS SELECT k, {nested} AS c FROM n")
    client.execute("INSERT INTO n VALUES (1, 7, 0), (2, NULL, 2), (3, NULL, 5)")
    rows = client.execute("SELECT c FROM v ORDER BY k").fetchall()
    assert rows == [(7,), (None,), (2,)]


def test_coalesce_evaluates_a_volatile_argument_once(client):
    client.execute("CREATE SEQUENCE q")
    assert texts(client, "SELECT coalesce(nextval('q'), 0) FROM t") == [("1",)]
    odd = "nullif(nextval('q') % 2, 0)"
    query = f"SELECT coalesce({odd}, -nextval('q')) FROM generate_series(1, 1)"
    assert texts(client, query) == [("-3",)]
    assert texts(client, f"SELECT coalesce({odd}, {odd}, 7)") == [("1",)]
    coin = "nullif(random() > 0.5, true)"
    query = f"SELECT count(coalesce({coin}, true)) FROM generate_series(1, 1000)"
    assert texts(client, query) == [("1000",)]


def test_a_string_is_not_the_name_of_an_argument(client):
    assert state(client, "SELECT make_interval('days' => 1)") == "42601"


@pytest.mark.parametrize(
    "statement",
    [SLOW_TO_PLAN, f"CREATE MATERIALIZED VIEW slow AS {SLOW_TO_PLAN}"],
    ids=["query", "view"],
)
def test_a_timeout_ends_planning(client, statement):
    client.execute("SET statement_timeout = 300")
    assert state(client, statement) == "57014"
    assert texts(client, "SELECT i FROM t") == [("1",)]


SLOW_PATTERN = "'%' || repeat('a_', 50000) || 'b%'"
SLOW_CALL = "translate(repeat(n::text, 20000), repeat('abc', 20), 'x')"


@pytest.mark.parametrize(
    "statement",
    [
        f"SELECT length(md5({SLOW_CALL})) FROM generate_series(1, 1000000) n",
        f"SELECT n % 2, max(md5({SLOW_CALL})) FROM generate_series(1, 1000000) n GROUP BY 1",
        "SELECT a @> a FROM (SELECT array_agg(n) a FROM generate_series(1, 300000) n) s",
        "SELECT a @> a FROM (SELECT jsonb_agg(n) a FROM generate_series(1, 100000) n) s",
        "SELECT translate(repeat('a', 1000000 * i), repeat('b', 100000), '') FROM t",
        f"SELECT count(*) FROM generate_series(1, 3) n WHERE repeat('a', 999999 + n) ILIKE {SLOW_PATTERN}",
        f"SELECT repeat('a', 1000000) LIKE {SLOW_PATTERN}",
    ],
    ids=["projection", "aggregate", "array", "jsonb", "text", "like", "constant like"],
)
def test_a_timeout_ends_an_evaluation(shared_server, client, statement):
    client.execute("SET statement_timeout = '2s'")
    assert state(client, statement) == "57014"
    until(lambda: computing_threads(shared_server), 0, 20)


def test_a_timeout_ends_the_returning_clause_of_a_large_write(server):
    server.run(
        "CREATE TABLE r (id int PRIMARY KEY, s text)",
        "INSERT INTO r SELECT n, repeat('a', 20000) FROM generate_series(1, 1500) n",
    )
    slow = "translate(repeat(s, 100), repeat('b', 1000000), '') = ''"
    with connect(server.url) as connection:
        connection.execute("SET statement_timeout = '2s'")
        assert state(connection, f"UPDATE r SET s = s RETURNING {slow}") == "57014"
    server.run("INSERT INTO r VALUES (0, '')")


def test_returning_takes_a_long_chain_of_operators(client):
    total = "+".join(["i"] * 200)
    update = f"UPDATE t SET i = i RETURNING CASE WHEN i > 0 THEN {total} END"
    assert texts(client, update) == [("200",)]


def computing_threads(server):
    """Of those that run queries."""
    tasks = [Path(f"/proc/{process.pid}/task") for process in server.processes]
    stats = [path for folder in tasks for path in folder.glob("*/stat")]
    count = 0
    for path in stats:
        with contextlib.suppress(OSError):
            count += "(query) R" in path.read_text()
    return count


def test_a_timeout_ends_parsing(client):
    client.execute("SET statement_timeout = 1")
    # The syntax error at its end is never reached.
    assert state(client, "SELECT 1 IN (" + "abs(1), " * 50000 + "1 2)") == "57014"


@pytest.mark.parametrize(
    ("step", "expected"),
    [
        ("SELECT a.i + b.i AS i FROM @ a, @ b", 2**20),
        ("SELECT i FROM @ UNION SELECT i + 1 FROM @", 21),
        ("SELECT i + (SELECT max(i) FROM @) AS i FROM @ ORDER BY 1", 2**20),
    ],
)
def test_steps_of_with_that_read_the_last_one_twice(client, step, expected):
    steps = "".join(f", s{n + 1} AS ({step.replace('@', f's{n}')})" for n in range(20))
    query = f"WITH s0 AS (SELECT i FROM t WHERE i = %s){steps} SELECT max(i) FROM s20"
    client.execute("BEGIN READ ONLY")
    assert client.execute(query, [1]).fetchall() == [(expected,)]
    client.execute("ROLLBACK")


def test_a_pattern_from_a_column_in_each_clause(server, postgres):
    setup = """CREATE TEMP TABLE p AS SELECT * FROM (VALUES (1, 'äb', '_b'), (2, 'a%', 'a\\%'),
        (3, 'abc', '%c'), (4, NULL, '%'), (5, 'a', NULL)) v (id, s, pattern)"""
    queries = [
        "SELECT s LIKE pattern, s NOT LIKE pattern, s NOT ILIKE pattern FROM p WHERE id > 1 ORDER BY id",
        "SELECT s LIKE pattern, count(*) FROM p GROUP BY 1 ORDER BY 1",
        "SELECT s LIKE pattern, count(*) FROM p GROUP BY ROLLUP (1) ORDER BY 1, 2",
        "SELECT count(*) FILTER (WHERE s LIKE pattern), bool_and(s LIKE pattern) FROM p",
        "SELECT count(*) OVER (PARTITION BY s LIKE pattern) FROM p ORDER BY s LIKE pattern, id",
        "SELECT a.id, b.id FROM p a JOIN p b ON a.s LIKE b.pattern ORDER BY 1, 2",
        "SELECT id FROM p a WHERE EXISTS (SELECT FROM p WHERE a.s LIKE pattern) ORDER BY 1",
        "SELECT 'abc' LIKE (SELECT pattern FROM p WHERE id = 3), 'abc' LIKE 'a' || '%'",
    ]
    with connect(server.url) as ours, connect(postgres.url) as theirs:
        ours.execute(setup.replace("TEMP", ""))
        theirs.execute(setup)
        assert [texts(ours, q) for q in queries] == [texts(theirs, q) for q in queries]


@pytest.mark.full
@pytest.mark.parametrize("name", ["in subquery", "lateral"])
def test_more_nested_joins_than_a_task_has_budget(client, name):
    nested = CONSTRUCTS[name].nested
    assert texts(client, nested(160)) == texts(client, nested(2))
