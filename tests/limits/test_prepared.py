"""Connections share the plans of prepared statements, and plans are evicted."""

import itertools
import re
from datetime import UTC, datetime
from decimal import Decimal

import psycopg
import pytest

from harness import Server, connect, state, texts

pytestmark = pytest.mark.cluster_full

SCHEMA = [
    "CREATE TABLE users (id int PRIMARY KEY, name text)",
    "CREATE TABLE orders (id int PRIMARY KEY, user_id int, total int)",
    "INSERT INTO users VALUES (1, 'ann'); INSERT INTO orders VALUES (1, 1, 5)",
]
PLAN_BYTES = (
    "SELECT coalesce(sum(bytes), 0) FROM eddy_catalog.memory WHERE kind = 'plan'"
)


def join(number):
    return (
        f"SELECT u.name, sum(o.total) + {number}, count(*) FROM users u"
        " JOIN orders o ON o.user_id = u.id WHERE u.id = $1 AND o.total > 0"
        " GROUP BY u.name ORDER BY 2 DESC LIMIT 10"
    )


def prepare(connection, name, text):
    result = connection.pgconn.prepare(name.encode(), text.encode())
    assert not result.error_message, result.error_message


def execute(connection, name, *values):
    """The first row, or the SQLSTATE."""
    result = connection.pgconn.exec_prepared(
        name.encode(), [v.encode() for v in values]
    )
    if code := result.error_field(ord("C")):
        return code.decode()
    return [result.get_value(0, at).decode() for at in range(result.nfields)]


def evictions(server):
    found = re.search(
        r"^eddyline_prepared_plan_evictions_total (\d+)", server.metrics(), re.MULTILINE
    )
    return int(found[1]) if found else 0


@pytest.fixture
def small(tmp_path):
    """Its cache holds the plans of about a hundred joins."""
    server = Server(tmp_path / "server", EDDYLINE_MEMORY_LIMIT="96MiB")
    server.run(*SCHEMA)
    return server


def evict(server):
    before = evictions(server)
    with connect(server.url) as other:
        for number in range(300):
            prepare(other, f"s{number}", join(1000 + number))
    assert evictions(server) > before


def test_connections_share_plans(server):
    server.run(*SCHEMA)
    sizes = []
    for connection in [connect(server.url) for _ in range(10)]:
        for number in range(20):
            prepare(connection, f"s{number}", join(number))
        assert execute(connection, "s7", "1") == ["ann", "12", "1"]
        sizes.append(int(server.rows(PLAN_BYTES)[0][0]))
    assert 0 < sizes[-1] < 2 * sizes[0]


def test_a_shared_plan_has_nothing_of_another_session(secured):
    secured.run(
        "CREATE TABLE t AS SELECT 'public' AS v; CREATE TABLE own.t AS SELECT 'own' AS v",
        "CREATE SEQUENCE q",
    )
    first, other, temporary, changing = (secured.login("root") for _ in range(4))
    other.execute("SET search_path = own; SET timezone = 'Asia/Tokyo'")
    temporary.execute("CREATE TEMP TABLE t AS SELECT 'temporary' AS v")
    queries = {
        "name": "SELECT v FROM t",
        "zone": "SELECT timestamptz '2020-01-01 00:00Z'::text",
        "pid": "SELECT pg_backend_pid()",
        "tables": "SELECT count(*) FROM pg_class WHERE relname = 'hidden'",
    }
    for connection in (first, other, temporary, changing):
        for name, text in queries.items():
            prepare(connection, name, text)
        assert execute(connection, "pid") == [str(connection.info.backend_pid)]
    changing.execute("BEGIN; CREATE TABLE hidden (a int); ALTER TABLE t RENAME TO u")
    everyone = (changing, first, other, temporary)
    names = [execute(connection, "name") for connection in everyone[1:]]
    assert names == [["public"], ["own"], ["temporary"]]
    assert [execute(one, "tables") for one in everyone[:2]] == [["1"], ["0"]]
    assert execute(changing, "name") == "42P01"
    assert execute(first, "zone") != execute(other, "zone")
    refused = secured.login("ann").pgconn.prepare(b"", queries["name"].encode())
    assert refused.error_field(ord("C")) == b"42501"


def test_an_evicted_statement_is_bound_again(small):
    with connect(small.url) as client:
        prepare(client, "join", join(1))
        prepare(client, "pid", "SELECT pg_backend_pid()")
        prepare(client, "any", "SELECT count(*) FROM users WHERE id = ANY($1)")
        prepare(client, "all", "SELECT * FROM users")
        prepare(client, "end", "ROLLBACK")
        evict(small)
        assert execute(client, "join", "1") == ["ann", "6", "1"]
        assert execute(client, "pid") == [str(client.info.backend_pid)]
        assert execute(client, "any", "{{1},{2}}") == ["1"]
        assert client.execute('EXECUTE "join" (1)').fetchall() == [("ann", 6, 1)]
        small.run("ALTER TABLE users ADD COLUMN age int")
        client.execute("BEGIN")
        assert execute(client, "all") == "0A000"
        assert execute(client, "join", "1") == "25P02"
        assert execute(client, "end") == []
        assert state(client, "SELECT 1") is None


def test_a_closed_connection_keeps_no_plan_of_its_own(server):
    with connect(server.url) as client:
        for number in range(50):
            prepare(client, f"s{number}", f"SELECT pg_backend_pid() + {number}")
        held = int(server.rows(PLAN_BYTES)[0][0])
    server.expect(PLAN_BYTES, lambda rows: int(rows[0][0]) < held / 4)


@pytest.mark.full
def test_a_large_pool_with_many_statements(tmp_path):
    server = Server(tmp_path / "server", EDDYLINE_MEMORY_LIMIT="1GiB")
    server.run(*SCHEMA)
    pool = [connect(server.url) for _ in range(200)]
    for connection in pool:
        for number in range(500):
            prepare(connection, f"s{number}", join(number))
    for at, connection in enumerate(pool):
        for number in range(at % 10, 500, 10):
            assert execute(connection, f"s{number}", "1") == [
                "ann",
                str(5 + number),
                "1",
            ]
    print(f"peak: {server.resident_peak() >> 20} MiB")
    assert server.resident_peak() < 1 << 30


def insert(table, cells, rows):
    numbers = itertools.count(1)
    values = (
        f"({', '.join(cell.replace('?', f'${next(numbers)}') for cell in cells)})"
        for _ in range(rows)
    )
    return f"INSERT INTO {table} VALUES {', '.join(values)}"


# A column's type, its cell, and values. Python's types decide those of the parameters.
COLUMNS = [
    ("bigint", "?", [1, 70000, 2**40, None, "5"]),
    ("int", "?::INTEGER", [1.5, 2.5, Decimal("2.5"), -3]),
    ("smallint", "?", [1, 70000]),
    ("float8", "?", [1, 0.1, Decimal("1.25"), float("nan")]),
    ("float8", "?::BIGINT", [1.4, 2]),
    ("numeric(5, 2)", "?", [1, 1.005, Decimal("2.345"), "3.999"]),
    ("numeric(3, 2)", "?", [10]),
    ("text", "?", [1, "a", True, 1.5]),
    ("varchar(3)", "?::VARCHAR", ["abc  ", "a"]),
    ("varchar(3)", "?", ["abcd"]),
    ("char(3)", "?", ["a", "b  "]),
    ("timestamp(0)", "?", ["2020-01-01 00:00:00.6"]),
    ("timestamptz", "?", ["2020-01-01", datetime(2020, 1, 1, tzinfo=UTC)]),
    ("timestamptz", "?", [datetime(2020, 1, 1)]),
    ("timestamptz", "?::TIMESTAMP WITHOUT TIME ZONE", ["2020-01-01"]),
    ("interval day", "?", ["1 day 2 hours"]),
    ("jsonb", "?", ['{"b": 1, "a": 2}']),
    ("int[]", "?", [[1, 2], [2**20]]),
    ("mood", "?", ["sad"]),
    ("mood", "?", ["other"]),
    ("mood", "?::mood", ["sad"]),
    ("positive", "?", [1, 0]),
    ("int NOT NULL", "?", [1, None]),
    ("int", "?", [True]),
]


def test_a_long_insert_of_parameters_equals_postgres(server, postgres):
    def outcomes(connection):
        connection.execute(
            "SET timezone = 'Asia/Tokyo'; CREATE TYPE mood AS ENUM ('sad');"
            "CREATE DOMAIN positive AS int CHECK (VALUE > 0)"
        )
        for number, (of, cell, values) in enumerate(COLUMNS):
            connection.execute(f"CREATE TABLE t{number} (k int, v {of}, id serial)")
            rows = [(at, values[at % len(values)]) for at in range(400)]
            statement = insert(f"t{number}", ["?", cell], len(rows))
            try:
                psycopg.RawCursor(connection).execute(statement, sum(rows, ()))
                yield of, texts(connection, f"SELECT * FROM t{number} ORDER BY k")
            except psycopg.Error as error:
                yield of, error.sqlstate

    pairs = zip(outcomes(server.connection), outcomes(postgres.connection), strict=True)
    for ours, theirs in pairs:
        assert ours == theirs


@pytest.mark.parametrize(
    "clauses",
    [
        "ON CONFLICT DO NOTHING RETURNING k, v",
        "ON CONFLICT (k) DO UPDATE SET v = t.v || excluded.v WHERE t.k % 3 = 0 RETURNING *",
        "RETURNING id",
        "RETURNING nothing",
    ],
)
def test_the_clauses_of_a_long_insert_equal_postgres(server, postgres, clauses):
    def outcomes(connection):
        connection.execute(
            "DROP TABLE IF EXISTS t; CREATE TABLE t (k int PRIMARY KEY, v varchar(9),"
            " id serial, twice int GENERATED ALWAYS AS (2 * k) STORED)"
        )
        batches = [range(400), range(900, 200, -1), [7, 1000] * 200]
        for keys in batches if "CONFLICT" in clauses else batches[:1]:
            statement = f"{insert('t', ['?', '?'], len(keys))} {clauses}"
            values = [cell for key in keys for cell in (key, str(key))]
            try:
                yield (
                    psycopg.RawCursor(connection).execute(statement, values).fetchall()
                )
            except psycopg.Error as error:
                yield error.sqlstate, error.diag.statement_position
        yield texts(connection, "SELECT * FROM t ORDER BY k")

    assert list(outcomes(server.connection)) == list(outcomes(postgres.connection))


@pytest.mark.parametrize("clause", ["", " ON CONFLICT DO NOTHING", " RETURNING a"])
def test_28000_parameters_fit(tmp_path, clause):
    server = Server(tmp_path / "server", EDDYLINE_MEMORY_LIMIT="128MiB")
    server.run("CREATE TABLE t (a bigint PRIMARY KEY, b text, c float8, d boolean)")
    statement = insert("t", ["?::BIGINT", "?::VARCHAR", "?", "?"], 7000) + clause
    values = [cell for n in range(7000) for cell in (n, str(n), n / 2, n % 2 == 0)]
    assert (
        psycopg.RawCursor(server.connection).execute(statement, values).rowcount == 7000
    )
    same = "SELECT count(*) FROM t WHERE b = a::text AND 2 * c = a AND d = (a % 2 = 0)"
    assert server.rows(same) == [("7000",)]


CHAR_STATEMENTS = [
    "SELECT $1 = 'a', length($1), $1 || '|', $1",
    "SELECT id FROM c WHERE padded = $1",
    "SELECT id FROM c WHERE plain = $1",
    "INSERT INTO c VALUES (3, $1, $1) RETURNING padded, plain",
]
CHAR_ARRAY_STATEMENTS = [
    "SELECT id FROM c WHERE padded = ANY ($1)",
    "SELECT id FROM c WHERE plain = ANY ($1)",
    "SELECT $1, $1[1], length($1[1]), $1[1] = 'a', $1[1] || '|', $1::text, pg_typeof($1)",
    "SELECT $1::text[], $1::varchar[], $1::char(3)[], $1::char(3)[]::text[]",
    "SELECT u, length(u) FROM unnest($1) u",
    "SELECT unnest($1), ARRAY[$1[1], 'b  '::bpchar], pg_typeof(ARRAY[$1[1]])",
    "SELECT $1 @> ARRAY['a'::bpchar], 'a' = ANY ($1), 'a' LIKE ANY ($1)",
    "INSERT INTO c VALUES (3, $1[1], $1[1], $1) RETURNING padded, plain, many",
]


@pytest.mark.parametrize(
    ("declared", "oid", "value", "statements"),
    [
        ("char(3)", 1042, "a ", CHAR_STATEMENTS),
        ("char(3)[]", 1014, '{"a "}', CHAR_ARRAY_STATEMENTS),
    ],
    ids=["scalar", "array"],
)
def test_the_blanks_of_a_char_parameter_are_padding(
    server, postgres, declared, oid, value, statements
):
    def answers(connection, statement):
        for setup in (
            "DROP TABLE IF EXISTS c",
            "CREATE TABLE c (id int, padded char(4), plain text PRIMARY KEY, many text[])",
            "INSERT INTO c VALUES (1, 'a', 'b'), (2, 'b', 'a ')",
            f"PREPARE p ({declared}) AS {statement}",
        ):
            connection.execute(setup)
        executed = texts(connection, f"EXECUTE p('{value}')")
        connection.execute("DEALLOCATE p; DELETE FROM c WHERE id = 3")
        sent = connection.pgconn.exec_params(
            statement.encode(), [value.encode()], [oid]
        )
        assert not sent.error_message
        rows, columns = range(sent.ntuples), range(sent.nfields)
        return executed, [[sent.get_value(r, c) for c in columns] for r in rows]

    with connect(server.url) as ours, connect(postgres.url) as theirs:
        assert {one: answers(ours, one) for one in statements} == {
            one: answers(theirs, one) for one in statements
        }
