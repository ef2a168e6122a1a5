"""Functions with side effects run for the rows that PostgreSQL runs them for."""

import pytest

from harness import connect, texts

pytestmark = pytest.mark.cluster_full

TABLE = "CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 30), (2, 10), (3, 20); CREATE TABLE log (k int)"
# A statement, and the locks that it takes.
LOCKS = [
    ("SELECT 1 FROM pg_advisory_lock(1)", [1]),
    ("WITH l AS (SELECT pg_advisory_lock(1)) SELECT k FROM l, t", [1]),
    ("WITH l AS (SELECT pg_advisory_lock(1)) SELECT 1", []),
    ("WITH l AS (SELECT pg_advisory_lock(1)) INSERT INTO log SELECT 1 FROM l", [1]),
    ("SELECT (SELECT count(*) FROM pg_advisory_lock(2))", [2]),
    ("SELECT k FROM t, pg_advisory_lock(k)", [1, 2, 3]),
    ("SELECT k FROM (SELECT k, pg_try_advisory_lock(k) FROM t) a WHERE k = 2", [2]),
    (
        "SELECT count(*) FROM (SELECT k FROM (SELECT k, pg_advisory_lock(k) FROM t) a) b",
        [1, 2, 3],
    ),
    (
        "SELECT count(*) FROM (SELECT pg_try_advisory_lock(1) UNION ALL SELECT pg_try_advisory_lock(3)) a",
        [1, 3],
    ),
    (
        "SELECT count(*) FROM (SELECT pg_advisory_lock(k) FROM t ORDER BY v LIMIT 2) a",
        [2, 3],
    ),
    ("SELECT 1 FROM (SELECT pg_advisory_lock(1) FROM t) a LIMIT 1", [1]),
    ("SELECT * FROM (SELECT pg_advisory_lock(1) FROM t) a LIMIT 1", [1]),
    ("SELECT pg_try_advisory_lock(k) FROM t ORDER BY v LIMIT 1", [2]),
    ("SELECT pg_try_advisory_lock(k) FROM (SELECT k FROM t ORDER BY v) a LIMIT 1", [2]),
    ("SELECT pg_try_advisory_lock(k) FROM t WHERE k = 3 FOR UPDATE", [3]),
    (
        "SELECT a.*, (SELECT count(*) FROM t WHERE t.k < a.k) FROM (SELECT k, pg_try_advisory_lock(k) FROM t) a",
        [1, 2, 3],
    ),
    (
        "SELECT (SELECT count(*) FROM t WHERE t.k < a.k) FROM (SELECT k, pg_try_advisory_lock(k) FROM t) a",
        [1, 2, 3],
    ),
    ("SELECT 1 FROM (VALUES (pg_try_advisory_lock(1))) a", [1]),
    (
        "SELECT 1 FROM (VALUES (pg_try_advisory_lock(1)), (pg_try_advisory_lock(2))) a",
        [1, 2],
    ),
]


def release_locks(client):
    """Yields each key as often as it was locked."""
    for key in [1, 2, 3]:
        while texts(client, f"SELECT pg_advisory_unlock({key})") == [("t",)]:
            yield key


def test_locks_are_taken_once_for_each_row(either):
    either.run(TABLE)
    found = []
    for statement, _ in LOCKS:
        either.run(statement)
        found.append((statement, list(release_locks(either.connection))))
    assert dict(found) == dict(LOCKS)


def test_unused_calls_change_sequences_and_settings(either):
    either.run("CREATE SEQUENCE s", "SELECT count(*) FROM (SELECT setval('s', 100)) a")
    either.connection.execute(
        "SELECT 1 FROM set_config('my.a', %s, false) LIMIT %s", ["set", 1]
    )
    assert either.rows("SELECT nextval('s'), current_setting('my.a')") == [
        ("101", "set")
    ]


def test_only_the_returned_session_is_terminated(either):
    with (
        connect(either.url, application_name="a") as first,
        connect(either.url, application_name="b") as second,
    ):
        query = "SELECT pid, pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name IN ('a', 'b')"
        assert either.rows(f"{query} ORDER BY application_name LIMIT 1") == [
            (str(first.info.backend_pid), "t")
        ]
        assert texts(second, "SELECT 1") == [("1",)]
