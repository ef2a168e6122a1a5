"""A commit that is cancelled, times out or loses its client may still take effect, so
it must keep its locks.
"""

import contextlib
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import Cluster, Server, connect

pytestmark = pytest.mark.cluster_full


@pytest.mark.parametrize("clients", [1, 3])
@pytest.mark.cluster_sample
def test_a_cancelled_commit_causes_no_lost_update(tmp_path, clients):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="actors_barrier@1=sleep(20)")
    server.run(
        "CREATE TABLE accounts (id int PRIMARY KEY, balance int)",
        "INSERT INTO accounts SELECT generate_series(0, 200), 0",
    )

    def transfer(client):
        rng, cancelled = random.Random(client), 0
        with connect(server.url) as connection:
            for target in range(1 + client, 40 * clients, clients):
                with contextlib.suppress(psycopg.errors.QueryCanceled):
                    connection.execute(
                        f"SET statement_timeout = {rng.randrange(5, 120)}"
                    )
                try:
                    connection.execute(
                        f"UPDATE accounts SET balance = balance + CASE id WHEN 0 THEN -1 ELSE 1 END WHERE id IN (0, {target})"
                    )
                except psycopg.errors.QueryCanceled:
                    cancelled += 1
        return cancelled

    with ThreadPoolExecutor() as pool:
        assert sum(pool.map(transfer, range(clients))) > 0
    server.run("FLUSH")
    assert server.rows("SELECT sum(balance), max(balance) FROM accounts") == [
        ("0", "1")
    ]


def test_a_cancelled_commit_keeps_its_advisory_locks(tmp_path):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="actors_operator@1=sleep(2000)")
    server.run("CREATE TABLE tickets (number int)")
    issue = "BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO tickets SELECT count(*) FROM tickets"
    with connect(server.url) as first, connect(server.url) as second:
        first.execute(issue)
        threading.Timer(0.3, first.cancel).start()
        with pytest.raises(psycopg.errors.QueryCanceled):
            first.execute("COMMIT")
        second.execute(f"{issue}; COMMIT")
    assert server.rows("SELECT count(*) - count(DISTINCT number) FROM tickets") == [
        ("0",)
    ]


@pytest.mark.parametrize(
    "transaction",
    [
        "UPDATE counter SET n = n + 1; INSERT INTO tickets SELECT n FROM counter",
        "SELECT pg_advisory_xact_lock(1); INSERT INTO tickets SELECT count(*) FROM tickets",
        "SELECT pg_advisory_lock(1); INSERT INTO tickets SELECT count(*) FROM tickets",
    ],
    ids=["row", "transaction", "session"],
)
@pytest.mark.cluster_sample
def test_a_commit_keeps_its_locks_when_its_client_disconnects(tmp_path, transaction):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="actors_operator@1=sleep(200)")
    server.run(
        "CREATE TABLE tickets (number int)", "CREATE TABLE counter AS SELECT 0 AS n"
    )
    for delay in (0.1, 0.01, 0.001, 0.1):
        with contextlib.closing(connect(server.url)) as connection:
            connection.execute(f"BEGIN; {transaction}")
            connection.pgconn.send_query(b"COMMIT")
            time.sleep(delay)
    server.run(f"BEGIN; {transaction}; COMMIT")
    assert server.rows("SELECT count(*) - count(DISTINCT number) FROM tickets") == [
        ("0",)
    ]


def test_advisory_locks_wait_for_a_write_that_is_still_on_its_way(tmp_path):
    cluster = Cluster(
        tmp_path,
        ("meta-0", "compute-0", "frontend-0"),
        EDDYLINE_FAILPOINTS="locks.slow_write=error(1)",
    )
    issue = "BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO tickets SELECT count(*) FROM tickets"
    with contextlib.closing(connect(cluster.urls[0])) as first:
        first.execute("CREATE TABLE tickets (number int)")
        first.execute(issue)
        first.pgconn.send_query(b"COMMIT")
        time.sleep(0.1)
    with connect(cluster.urls[0]) as second:
        second.execute(f"{issue}; COMMIT")
        time.sleep(0.6)
        numbers = second.execute("SELECT number FROM tickets ORDER BY 1").fetchall()
        assert numbers == [(0,), (1,)]


def test_advisory_locks_wait_for_the_commit_of_a_killed_frontend(tmp_path):
    cluster = Cluster(
        tmp_path,
        ("meta-0", "compute-0", "frontend-0", "frontend-1"),
        EDDYLINE_FAILPOINTS="actors_operator@1=sleep(1000)",
    )
    issue = "BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO tickets SELECT count(*) FROM tickets"
    with (
        contextlib.closing(connect(cluster.urls[0])) as first,
        connect(cluster.urls[1]) as second,
    ):
        first.execute("CREATE TABLE tickets (number int)")
        first.execute(issue)
        first.pgconn.send_query(b"COMMIT")
        time.sleep(0.3)
        cluster.processes["frontend-0"].kill()
        second.execute(f"{issue}; COMMIT")
        assert second.execute(
            "SELECT count(*) - count(DISTINCT number) FROM tickets"
        ).fetchone() == (0,)


@pytest.mark.full
def test_a_new_constraint_sees_a_write_that_timed_out(tmp_path):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="actors_operator@2=sleep(65000)")
    server.run(
        "CREATE TABLE t (v int)", "CREATE MATERIALIZED VIEW slow AS SELECT * FROM t"
    )
    with connect(server.url) as connection:
        connection.execute("SET statement_timeout = 0")
        with pytest.raises(psycopg.errors.QueryCanceled):
            connection.execute("INSERT INTO t VALUES (-1)")
        with pytest.raises(psycopg.errors.CheckViolation):
            connection.execute("ALTER TABLE t ADD CHECK (v >= 0)")
