"""Sequences, advisory locks and open transactions while nodes come and go."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import Cluster, connect, state, texts, until

NODES = ("meta-0", "compute-0", "compute-1", "frontend-0", "frontend-1")
TRY_LOCK = "SELECT pg_try_advisory_lock(7)"


@pytest.fixture
def nodes(tmp_path):
    return Cluster(tmp_path, NODES, EDDYLINE_NODE_TIMEOUT="2s")


def clients(cluster):
    return [connect(url) for url in cluster.urls]


def queue_node(cluster, client):
    """The compute node that takes the writes and has the locks."""
    query = "SELECT node FROM eddy_catalog.shards WHERE operators ILIKE 'dml%'"
    (number,) = until(lambda: client.execute(query).fetchone(), bool)
    return next(name for name, own in cluster.ids().items() if own == number)


@pytest.mark.parametrize(
    "change",
    ["SELECT setval('t_id_seq', 100)", "ALTER SEQUENCE t_id_seq RESTART WITH 101"],
)
def test_a_sequence_that_is_set_voids_the_blocks_of_all_frontends(nodes, change):
    importer, other = clients(nodes)
    importer.execute("CREATE TABLE t (id serial PRIMARY KEY, who text)")
    other.execute("INSERT INTO t (who) VALUES ('first')")
    importer.execute("INSERT INTO t SELECT generate_series(2, 100), 'imported'")
    other.execute("BEGIN; INSERT INTO t (who) VALUES ('early')")
    importer.execute(change)
    assert state(other, "COMMIT") == "40001"
    other.execute("INSERT INTO t (who) SELECT 'later' FROM generate_series(1, 10)")
    assert texts(
        other, "SELECT who, min(id), count(*) FROM t GROUP BY 1 ORDER BY 2"
    ) == [
        ("first", "1", "1"),
        ("imported", "2", "99"),
        ("later", "101", "10"),
    ]
    other.execute("BEGIN; INSERT INTO t (who) VALUES ('own')")
    other.execute(
        "SELECT setval('t_id_seq', 500); INSERT INTO t (who) VALUES ('own'); COMMIT"
    )
    assert texts(importer, "SELECT max(id) FROM t") == [("501",)]


@pytest.mark.parametrize("event", ["drain", "kill"])
def test_an_advisory_lock_survives_its_compute_node(nodes, event):
    holder, other = clients(nodes)
    holder.execute("CREATE TABLE t (n int); SELECT pg_advisory_lock(7)")
    name = queue_node(nodes, other)
    if event == "drain":
        other.execute(f"ALTER SYSTEM DRAIN NODE {nodes.ids()[name]}")
    else:
        nodes.kill(name)
    until(lambda: state(holder, "INSERT INTO t VALUES (1)"), None)
    assert texts(other, TRY_LOCK) == [("f",)]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(other.execute, "SELECT pg_advisory_lock(7)")
        time.sleep(0.5)
        assert not waiting.done()
        assert texts(holder, "SELECT pg_advisory_unlock(7)") == [("t",)]
        waiting.result()
    assert texts(holder, TRY_LOCK) == [("f",)]


def test_a_holder_whose_frontend_was_lost_commits_nothing(nodes):
    holder, other = clients(nodes)
    holder.execute("CREATE TABLE t (n int); CREATE TABLE log (n int)")
    holder.execute("BEGIN; SELECT pg_advisory_xact_lock(7)")
    nodes.signal("frontend-0", signal.SIGSTOP)
    other.execute("SELECT pg_advisory_lock(7)")
    nodes.signal("frontend-0", signal.SIGCONT)
    assert state(holder, "INSERT INTO t VALUES (1); COMMIT") in {"57P01", "lost"}
    assert texts(other, "SELECT * FROM t") == []
    until(lambda: state(holder, "ROLLBACK") and holder.closed, True)


def test_meta_refuses_a_commit_whose_lock_is_lost_on_its_way(tmp_path):
    cluster = Cluster(
        tmp_path,
        NODES,
        EDDYLINE_NODE_TIMEOUT="30s",
        EDDYLINE_FAILPOINTS="actors_barrier@1=sleep(3000)",
    )
    holder, other = clients(cluster)
    holder.execute("CREATE TABLE t (n int)")
    holder.execute("SELECT pg_advisory_lock(7)")
    with ThreadPoolExecutor() as pool:
        writing = pool.submit(state, holder, "INSERT INTO t VALUES (1)")
        time.sleep(0.3)
        # A node that starts again has lost its locks.
        cluster.restart("frontend-0")
        assert writing.result() == "lost"
    other.execute("SELECT pg_advisory_lock(7)")
    until(lambda: state(other, "INSERT INTO t VALUES (2)"), None)
    assert texts(other, "SELECT n FROM t") == [("2",)]


def test_a_commit_that_was_never_sent_is_known_to_have_failed(nodes):
    client, other = clients(nodes)
    client.execute("CREATE TABLE t (k int PRIMARY KEY)")
    name = queue_node(nodes, other)
    client.execute("BEGIN; INSERT INTO t VALUES (1)")
    nodes.kill(name)
    until(lambda: state(other, "INSERT INTO t VALUES (2)"), None)
    assert state(client, "COMMIT") == "40001"


def test_open_transactions_outlast_a_rebalancing(nodes):
    client, other = clients(nodes)
    client.execute(
        "CREATE TABLE t (k int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)"
    )
    client.execute(
        "CREATE MATERIALIZED VIEW v AS SELECT n % 8, count(*) FROM t GROUP BY 1"
    )
    own = queue_node(nodes, other)
    (spare,) = {"compute-0", "compute-1"} - {own}

    def rebalance():
        nodes.stop(spare)
        nodes.start(spare)
        query = "SELECT count(DISTINCT node) FROM eddy_catalog.shards"
        until(lambda: texts(other, query), [("2",)])
        other.execute(f"ALTER SYSTEM DRAIN NODE {nodes.ids()[own]}")

    commits = 0
    with ThreadPoolExecutor() as pool:
        moving = pool.submit(rebalance)
        while not moving.done():
            for statement in [
                "BEGIN",
                *["UPDATE t SET n = n + 1 WHERE k = 1"] * 2,
                "COMMIT",
            ]:
                client.execute(statement)
                time.sleep(0.01)
            commits += 1
        moving.result()
    assert texts(other, "SELECT n FROM t") == [(str(2 * commits),)]


def test_locks_of_a_transaction_are_free_when_it_is_undone(nodes):
    holder, other = clients(nodes)
    lock = "SELECT pg_advisory_xact_lock(%d)"
    is_free = "SELECT pg_try_advisory_xact_lock(1), pg_try_advisory_xact_lock(2)"
    for _ in range(10):
        holder.execute(f"BEGIN; {lock % 1}; SAVEPOINT s; {lock % 2}; ROLLBACK TO s")
        assert texts(other, is_free) == [("f", "t")]
        assert state(holder, f"{lock % 2}; SELECT 1 / 0") == "22012"
        assert texts(other, is_free) == [("f", "t")]
        holder.execute("ROLLBACK TO s; RELEASE s")
        assert state(holder, "SELECT 1 / 0") == "22012"
        assert texts(other, is_free) == [("t", "t")]
        holder.execute("ROLLBACK")


def test_no_frontend_holds_much_of_a_small_sequence(nodes):
    first, second = clients(nodes)
    warnings = []
    first.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    first.execute("CREATE SEQUENCE small MAXVALUE 5 CYCLE")
    drawn = [texts(client, "SELECT nextval('small')") for client in [first, second] * 3]
    assert [rows[0][0] for rows in drawn] == list("123451")
    first.execute("CREATE SEQUENCE large CACHE 100; CREATE SEQUENCE strict CACHE 1")
    assert [warning.split(":")[0] for warning in warnings] == ["CACHE 1 is ignored"]
