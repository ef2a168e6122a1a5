"""Slow expressions that a session evaluates inline hold up neither other sessions nor
the heartbeats between nodes.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import connect, state, until

pytestmark = [pytest.mark.full, pytest.mark.cluster_full]

# More than the shared runtime has workers.
SESSIONS = 3
SLOW = r"length(regexp_replace(repeat(body, 300), '(x)', '\1y', 'g'))"
# A much larger value would leave the lookup's direct path.
LARGE_CALLS = ", ".join(
    f"length(to_tsvector(repeat('running dogs ', {200000 + n} * id)))" for n in range(5)
)
STATEMENTS = {
    "check": "INSERT INTO checked SELECT 'xxxx' FROM generate_series(1, 3000)",
    "like": "SELECT repeat('a', 100000 * id) LIKE '%' || repeat('a_', 2000) || 'b%' FROM t WHERE id = 1",
    "one value": "INSERT INTO checked VALUES (repeat('x', 12000))",
    "returning": f"INSERT INTO plain SELECT 'xxxx' FROM generate_series(1, 3000) RETURNING {SLOW}",
    "array containment": "SELECT array_fill(0, ARRAY[20000]) || id @> array_fill(id, ARRAY[20000]) FROM t WHERE id = 1",
    "jsonb containment": "SELECT to_jsonb(array_fill(0, ARRAY[5000]) || id) @> to_jsonb(array_fill(id, ARRAY[5000])) FROM t WHERE id = 1",
    "translate": "SELECT translate(repeat('x', 100000 * id), repeat('y', 8000) || 'x', '') FROM t WHERE id = 1",
    "trim": "SELECT btrim(repeat('x', 900000 * id), repeat('y', 20000) || 'x') FROM t WHERE id = 1",
    "jsonb keys": "SELECT to_jsonb(array_fill('a'::text, ARRAY[5000 * id])) ?| array_fill('b'::text, ARRAY[10000]) FROM t WHERE id = 1",
    "like any": "SELECT repeat('x', 100000 * id) LIKE ANY (array_fill('%x_x_x_x_x_b%'::text, ARRAY[2000])) FROM t WHERE id = 1",
    "large argument": "SELECT length(to_tsvector(repeat('running dogs ', 1000000 * id))) FROM t WHERE id = 1",
    "large arguments in a lookup": f"SELECT {LARGE_CALLS} FROM t WHERE id = 1",
}


@pytest.mark.parametrize(
    "kind",
    [
        kind
        if kind in ("check", "like", "translate")
        else pytest.param(kind, marks=pytest.mark.nightly)
        for kind in STATEMENTS
    ],
)
def test_other_sessions_go_on(server, kind):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, v int)",
        "INSERT INTO t VALUES (1, 0)",
        "CREATE TABLE plain (body text)",
        f"CREATE TABLE checked (body text CHECK ({SLOW} > 0))",
        "BEGIN",
        "UPDATE t SET v = 1",
    )
    clients = [connect(server.url) for _ in range(SESSIONS)]
    active = "SELECT count(*) FROM pg_stat_activity WHERE state = 'active' AND pid <> pg_backend_pid()"
    with ThreadPoolExecutor(SESSIONS) as pool, connect(server.url) as observer:
        running = [pool.submit(state, client, STATEMENTS[kind]) for client in clients]
        until(
            lambda: (
                observer.execute(active).fetchone()[0] == SESSIONS
                or any(one.done() for one in running)
            ),
            True,
        )
        for _ in range(20):
            assert observer.execute("SELECT v FROM t WHERE id = 1").fetchone() == (0,)
        assert not any(one.done() for one in running)
        assert [one.result() for one in running] == [None] * SESSIONS
    server.run("COMMIT")
    assert server.connection.execute("SELECT v FROM t").fetchone() == (1,)


def test_a_write_that_computes_past_its_timeout_is_not_committed(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, body text, v int)",
        "INSERT INTO t VALUES (1, repeat('x', 500), 0)",
    )
    with connect(server.url) as client:
        client.execute("SET statement_timeout = 5")
        assert {
            state(client, f"UPDATE t SET v = {SLOW} WHERE id = 1") for _ in range(10)
        } == {"57014"}
    assert server.connection.execute("SELECT v FROM t FOR UPDATE").fetchone() == (0,)


@pytest.mark.parametrize(
    "query", ["BEGIN; {}", "{}; SELECT 1"], ids=["explicit", "implicit"]
)
def test_a_write_that_computes_past_its_timeout_fails_its_transaction(server, query):
    server.run(f"CREATE TABLE checked (body text CHECK ({SLOW} > 0))")
    with connect(server.url) as client:
        client.execute("SET statement_timeout = 100")
        for _ in range(3):
            assert (
                state(
                    client,
                    query.format("INSERT INTO checked VALUES (repeat('x', 12000))"),
                )
                == "57014"
            )
            client.execute("COMMIT")
    assert (
        server.connection.execute("SELECT 1 FROM checked FOR UPDATE").fetchall() == []
    )
