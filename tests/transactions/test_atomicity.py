"""A transaction stays atomic when a step of its commit or rollback is slow."""

import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import Server, connect, until


@pytest.mark.cluster_sample
def test_a_new_column_appears_with_the_rows_of_its_commit(tmp_path):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="meta.install_version=sleep(100)")
    server.run("CREATE TABLE t (id int)")
    with connect(server.url) as reader, ThreadPoolExecutor() as pool:
        commit = pool.submit(
            server.run,
            "BEGIN",
            "ALTER TABLE t ADD c int",
            "INSERT INTO t VALUES (1, 1)",
            "COMMIT",
        )
        result = until(
            lambda: reader.execute("TABLE t", prepare=False),
            lambda result: len(result.description) == 2,
        )
        assert result.fetchall() == [(1, 1)]
        commit.result()


@pytest.mark.parametrize("query", ["TABLE t", "SELECT * FROM t WHERE id = 1"])
def test_a_column_can_be_added_between_binding_and_execution(tmp_path, query):
    delays = "session.execute@select=sleep(1500);session.execute@lookup=sleep(1500)"
    server = Server(tmp_path, EDDYLINE_FAILPOINTS=delays)
    server.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    with connect(server.url) as reader, ThreadPoolExecutor() as pool:
        read = pool.submit(reader.execute, query, prepare=False)
        time.sleep(0.2)
        server.run("ALTER TABLE t ADD c int DEFAULT 2")
        # On a slow machine the ALTER may come after the read.
        assert read.result().fetchall() in ([(1, 2)], [(1,)])


@pytest.mark.full
def test_a_rollback_discards_its_rows_although_a_shard_is_slow_to_stop(tmp_path):
    # The server may retry the commit twice, so all three attempts must fail.
    fail_points = "actors_operator@2=error(3);actors_barrier@2=sleep(200);actors_operator@3=sleep(33000)"
    server = Server(tmp_path, EDDYLINE_PARALLELISM="2", EDDYLINE_FAILPOINTS=fail_points)
    tables = ["t", "failing", "slow"]
    server.run(
        "SET streaming_parallelism = 1",
        *(f"CREATE TABLE {table} (v int PRIMARY KEY)" for table in tables),
    )
    with (
        connect(server.url) as writer,
        pytest.raises(psycopg.errors.SerializationFailure),
    ):
        writer.execute("; ".join(f"INSERT INTO {table} VALUES (1)" for table in tables))
    server.run("INSERT INTO t VALUES (2)")
    assert [server.rows(f"TABLE {table}") for table in tables] == [[("2",)], [], []]
