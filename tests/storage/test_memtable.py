"""Small checkpoints stay in the replicated memtable until a flush. They are as durable
and as visible as those in SST files.
"""

import random
import re
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from harness import IS_CLUSTER, TIMEOUT, Cluster, Server, connect, state, texts, until

MAX_CHECKPOINT_BYTES, FLUSH_BYTES, MAX_MEMTABLE_BYTES = 256 << 10, 4 << 20, 16 << 20
PADDING_BYTES = 96 << 10
TOTALS = "SELECT k % 3 AS g, count(*), sum(v), max(v) FROM t GROUP BY 1"
SETUP = [
    "CREATE TABLE t (k int PRIMARY KEY, v int, padding bytea)",
    f"CREATE MATERIALIZED VIEW totals AS {TOTALS}",
]


@pytest.fixture
def start(tmp_path, bucket):
    def start_server(flush_interval="1h", **variables):
        server = Server(
            tmp_path / "server",
            EDDYLINE_STORE_URL=bucket.url,
            EDDYLINE_FLUSH_INTERVAL=flush_interval,
            **variables,
        )
        server.run(*SETUP)
        return server

    return start_server


def uploads(bucket):
    return bucket.counts("sst/")["PUT"]


def memtable_bytes(server):
    """The largest value on any node."""
    values = re.findall(
        r"^eddyline_store_memtable_bytes(?:\{.*\})? (\S+)$",
        server.metrics(),
        re.MULTILINE,
    )
    assert values, "no node exports eddyline_store_memtable_bytes"
    return max(map(float, values))


def upsert(connection, keys, value, padding_bytes=0):
    """One commit. The padding of each row is incompressible."""
    padding = [random.Random(f"{key} {value}").randbytes(padding_bytes) for key in keys]
    connection.execute(
        f"INSERT INTO t VALUES {', '.join(f'({key}, {value}, %b)' for key in keys)}",
        padding,
    )
    return dict.fromkeys(keys, value)


def commit_each(connection, keys, value=1):
    for key in keys:
        upsert(connection, [key], value)
    return dict.fromkeys(keys, value)


def check(connection, expected):
    """Scans, lookups and the view have the expected rows."""
    assert connection.execute("SELECT k, v FROM t ORDER BY k").fetchall() == sorted(
        expected.items()
    )
    for key in range(8):
        assert connection.execute(f"SELECT v FROM t WHERE k = {key}").fetchall() == (
            [(expected[key],)] if key in expected else []
        )
    assert sorted(texts(connection, "TABLE totals")) == sorted(
        texts(connection, TOTALS)
    )


def vacuum(server):
    # VACUUM FULL does not reach a compactor in another process, and never returns.
    if not IS_CLUSTER:
        server.run("VACUUM FULL")


def force_flush(server):
    """Fills the memtable through another table, and waits for the flush."""
    server.run("CREATE TABLE filler (padding bytea)")
    for number in range(FLUSH_BYTES // PADDING_BYTES + 2):
        server.connection.execute(
            "INSERT INTO filler VALUES (%b)",
            [random.Random(number).randbytes(PADDING_BYTES)],
        )
    until(lambda: memtable_bytes(server), lambda size: size < FLUSH_BYTES / 2)


@pytest.mark.cluster_full
def test_small_commits_upload_nothing_and_survive_kills(start, bucket):
    server = start()
    expected = commit_each(server.connection, range(200))
    check(server.connection, expected)
    assert uploads(bucket) == 0 and memtable_bytes(server) > 0
    for value in (2, 3):
        server.restart()
        check(server.connection, expected)
        expected |= commit_each(server.connection, range(195, 205), value)
    check(server.connection, expected)


def test_an_interval_of_zero_uploads_every_checkpoint(start, bucket):
    server = start("0s")
    check(server.connection, commit_each(server.connection, range(10)))
    assert uploads(bucket) >= 10 and memtable_bytes(server) == 0


@pytest.mark.cluster_full
def test_an_old_memtable_is_flushed(start, bucket):
    server = start("200ms")
    expected = commit_each(server.connection, range(10))
    until(lambda: memtable_bytes(server), 0)
    assert uploads(bucket) > 0
    server.restart()
    check(server.connection, expected)


def test_a_full_memtable_is_flushed_to_one_file(start, bucket):
    server = start()
    expected = commit_each(server.connection, range(10))
    force_flush(server)
    assert uploads(bucket) == 1
    check(server.connection, expected)


def test_a_large_checkpoint_is_uploaded(start, bucket):
    server = start()
    check(server.connection, upsert(server.connection, range(100), 1, PADDING_BYTES))
    assert uploads(bucket) > 0 and memtable_bytes(server) < MAX_CHECKPOINT_BYTES


@pytest.mark.cluster_full
@pytest.mark.parametrize("flush_interval", ["1h", "50ms"])
@pytest.mark.full
def test_the_newest_write_wins_between_memtable_and_files(start, flush_interval):
    server, chance, expected = start(flush_interval), random.Random(flush_interval), {}
    steps = ["small", "large", "small delete", "large delete"] * 8 + [
        "restart",
        "vacuum",
    ] * 2
    chance.shuffle(steps)
    for value, step in enumerate(steps):
        keys = chance.sample(range(8), 3)
        print(step, keys)
        if step == "restart":
            server.restart()
        elif step == "vacuum":
            vacuum(server)
        else:
            with server.connection.transaction():
                expected |= upsert(
                    server.connection,
                    keys,
                    value,
                    MAX_CHECKPOINT_BYTES if "large" in step else 0,
                )
                if "delete" in step:
                    server.run(f"DELETE FROM t WHERE k = {keys[0]}")
                    del expected[keys[0]]
        check(server.connection, expected)


def test_a_backup_holds_unflushed_rows(start, bucket, tmp_path):
    server = start()
    expected = upsert(server.connection, range(8), 0, PADDING_BYTES) | commit_each(
        server.connection, range(5, 15)
    )
    server.run(
        "SET synchronous_commit = off",
        "DELETE FROM t WHERE k = 0",
        "ALTER SYSTEM BACKUP 'unflushed'",
        "DELETE FROM t WHERE k = 6",
    )
    del expected[0]
    server.kill()
    restored = Server(
        tmp_path / "restored",
        EDDYLINE_STORE_URL=bucket.url,
        EDDYLINE_RESTORE="unflushed",
    )
    check(restored.connection, expected)
    check(restored.connection, expected | commit_each(restored.connection, range(3), 2))


@pytest.mark.cluster_sample
def test_time_travel_and_snapshots_span_a_flush(start):
    server, history = start(EDDYLINE_TIME_TRAVEL_RETENTION="1h"), {}
    with connect(server.url) as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        for statement in [
            "INSERT INTO t VALUES (1, 1), (2, 1)",
            "UPDATE t SET v = 2 WHERE k = 1",
            "DELETE FROM t WHERE k = 2",
        ]:
            # Commit times have a resolution of a millisecond.
            server.run("SELECT pg_sleep(0.02)", statement, "SELECT pg_sleep(0.02)")
            history[server.rows("SELECT now()")[0][0]] = server.rows(
                "TABLE t ORDER BY k"
            )
            reader.execute("TABLE t")

        def past():
            return {
                time: server.rows(
                    f"SELECT * FROM t FOR SYSTEM_TIME AS OF '{time}' ORDER BY k"
                )
                for time in history
            }

        assert past() == history
        force_flush(server)
        assert past() == history
        assert reader.execute("SELECT k, v FROM t ORDER BY k").fetchall() == [
            (1, 1),
            (2, 1),
        ]
    server.restart()
    assert past() == history


def fetch(server, cursor, count):
    changes = []
    while len(changes) < count:
        rows = server.rows(
            f"FETCH {count - len(changes)} FROM {cursor} WITH (timeout = '{TIMEOUT}s')"
        )
        assert rows, f"only {changes} arrived"
        changes += [f"{operation} {value}" for _, value, _, operation, _ in rows]
    return changes


@pytest.mark.cluster_sample
def test_a_subscription_spans_a_flush(start):
    server, changes = (
        start(),
        ["Insert 1", "UpdateDelete 1", "UpdateInsert 2", "Delete 2", "Insert 3"],
    )
    declare = "DECLARE reader SUBSCRIPTION CURSOR FOR feed SINCE begin()"
    server.run(
        "CREATE SUBSCRIPTION feed FROM t WITH (retention = '1 day')",
        declare,
        "INSERT INTO t VALUES (1, 1)",
    )
    assert fetch(server, "reader", 1) == changes[:1]
    server.run("UPDATE t SET v = 2")
    force_flush(server)
    server.run("DELETE FROM t", "INSERT INTO t VALUES (1, 3)")
    assert fetch(server, "reader", 4) == changes[1:]
    server.restart()
    server.run(declare)
    assert fetch(server, "reader", 5) == changes


@pytest.mark.cluster_full
def test_ddl_applies_to_unflushed_rows(start):
    server = start()
    server.run(
        "INSERT INTO t VALUES (1, 1)",
        "ALTER TABLE t ADD c int NOT NULL DEFAULT 5",
        "INSERT INTO t VALUES (2, 2, NULL, 6)",
    )
    server.run(
        "ALTER TABLE t ADD d text",
        "ALTER TABLE t DROP padding",
        "INSERT INTO t VALUES (3, 3, 7, 'x')",
    )
    server.run(
        "CREATE TABLE u (k int)",
        "INSERT INTO u VALUES (1)",
        "DROP TABLE u",
        "CREATE TABLE u (k text)",
    )
    server.run(
        "INSERT INTO u VALUES ('old')",
        "TRUNCATE u",
        "INSERT INTO u VALUES ('new')",
        "CREATE MATERIALIZED VIEW late AS TABLE t",
    )
    rows = [("1", "1", "5", None), ("2", "2", "6", None), ("3", "3", "7", "x")]
    for step in (
        lambda: None,
        server.restart,
        lambda: force_flush(server),
        lambda: vacuum(server),
    ):
        step()
        assert (
            server.rows("TABLE t ORDER BY k")
            == server.rows("TABLE late ORDER BY k")
            == rows
        )
        assert server.rows("TABLE u") == [("new",)]
        check(server.connection, {1: 1, 2: 2, 3: 3})


@pytest.mark.cluster_full
@pytest.mark.full
def test_an_outage_fills_the_memtable_and_then_blocks_writers(start, bucket):
    server, expected = start(), {}
    assert memtable_bytes(server) < MAX_CHECKPOINT_BYTES

    def write():
        for key in range(MAX_MEMTABLE_BYTES // PADDING_BYTES + 20):
            expected.update(upsert(server.connection, [key], 1, PADDING_BYTES))

    with ThreadPoolExecutor(1) as pool:
        bucket.is_down = True
        writer = pool.submit(write)
        try:
            until(
                lambda: writer.done() or memtable_bytes(server) >= MAX_MEMTABLE_BYTES,
                True,
            )
            assert not wait([writer], timeout=1).done, (
                f"the writer did not wait: {writer.exception()}"
            )
            assert len(expected) * PADDING_BYTES > MAX_MEMTABLE_BYTES / 2
            assert (
                memtable_bytes(server) <= MAX_MEMTABLE_BYTES + 2 * MAX_CHECKPOINT_BYTES
            )
        finally:
            bucket.is_down = False
        writer.result(TIMEOUT)
    until(lambda: memtable_bytes(server), lambda size: size < FLUSH_BYTES)
    server.restart()
    check(server.connection, expected)


def test_a_kill_during_a_failing_flush_loses_nothing(start, bucket):
    server = start("100ms")
    until(lambda: memtable_bytes(server), 0)
    server.run(f"SET statement_timeout = '{TIMEOUT}s'")
    bucket.is_down, before = True, uploads(bucket)
    expected = commit_each(server.connection, range(10))
    until(lambda: uploads(bucket) > before, True)
    server.kill()
    bucket.is_down = False
    server.restart()
    until(lambda: memtable_bytes(server), 0)
    check(server.connection, expected)


def test_unflushed_rows_survive_the_loss_of_the_leader(tmp_path, bucket):
    cluster = Cluster(
        tmp_path, EDDYLINE_STORE_URL=bucket.url, EDDYLINE_FLUSH_INTERVAL="1h"
    )
    with connect(cluster.urls[0]) as connection:
        connection.execute("; ".join(SETUP))
        expected = commit_each(connection, range(20))
    cluster.processes[cluster.leader()].kill()
    # These nodes can then get the rows only from the new leader.
    cluster.restart("compute-0")
    cluster.restart("frontend-1")
    with connect(cluster.urls[1]) as connection:
        until(lambda: state(connection, "INSERT INTO t VALUES (0, 2)"), None)
        check(connection, expected | {0: 2} | commit_each(connection, range(15, 25), 2))
    assert uploads(bucket) == 0


@pytest.mark.cluster_full
def test_up_to_ends_on_a_table_that_barriers_skip(start):
    server = start()
    server.run("INSERT INTO t VALUES (1, 1)", f"SET statement_timeout = '{TIMEOUT}s'")
    ((epoch,),) = server.rows(
        "SELECT (extract(epoch FROM now()) * 1000 + 300)::bigint << 16"
    )
    assert len(server.rows(f"SUBSCRIBE t UP TO {epoch}")) == 1
