"""Compaction returns space by itself, and is shared by the compactors of a cluster."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import IS_CLUSTER, Cluster, Server, connect, state, until
from storage.tables import load, value

LIVE_BYTES = "SELECT sum(size_bytes) FROM eddy_catalog.sst_files"
ROWS = 100_000


@pytest.mark.parametrize(
    "has_batch_deletes", [True, pytest.param(False, marks=pytest.mark.nightly)]
)
def test_the_space_of_deleted_rows_returns(tmp_path, bucket, has_batch_deletes):
    bucket.has_batch_deletes = has_batch_deletes
    server = Server(
        tmp_path,
        EDDYLINE_STORE_URL=bucket.url,
        EDDYLINE_BACKUP_INTERVAL="1s",
        EDDYLINE_BACKUP_RETENTION="0s",
    )
    load(server.connection, ROWS)
    before = value(server.connection, LIVE_BYTES)
    server.run("DELETE FROM t WHERE v >= 10")
    until(lambda: value(server.connection, LIVE_BYTES), lambda size: size < before / 8)
    assert value(server.connection, "SELECT count(*) FROM t") == ROWS / 10
    # A cluster keeps dead files for ten minutes.
    if not IS_CLUSTER:
        until(lambda: bucket.stored_bytes("sst/"), lambda size: size < before / 8)
        assert (bucket.counts("sst/")["DELETE"] == 0) == has_batch_deletes


def test_sizes_include_indexes_only_where_postgres_does(server):
    load(server.connection, 1000)
    server.run("CREATE INDEX by_v ON t (v)", "VACUUM FULL")
    query = "SELECT pg_table_size('t'), pg_relation_size('by_v'), pg_indexes_size('t'), pg_total_relation_size('t')"
    table, index, indexes, total = server.connection.execute(query).fetchone()
    assert 0 < index == indexes == total - table


def test_vacuum_full_needs_a_compactor(tmp_path):
    with connect(Cluster(tmp_path, ["server-0"]).urls[0]) as connection:
        assert state(connection, "VACUUM FULL") == "55000"


@pytest.mark.parametrize("kills", [1, pytest.param(6, marks=pytest.mark.nightly)])
@pytest.mark.full
def test_three_compactors_share_the_work_through_kills(tmp_path, bucket, kills):
    cluster = Cluster(
        tmp_path,
        ["server-0", "compactor-0", "compactor-1", "compactor-2"],
        EDDYLINE_STORE_URL=bucket.url,
    )
    with connect(cluster.urls[0]) as connection, ThreadPoolExecutor(1) as pool:
        load(connection, ROWS)
        for step in range(3 + kills):
            connection.execute("UPDATE t SET v = v + 1 WHERE k % 10 = 0")
            before = bucket.counts("sst/")["GET"]
            vacuum = pool.submit(connection.execute, "VACUUM FULL")
            if step >= 3:
                until(
                    lambda before=before, vacuum=vacuum: (
                        bucket.counts("sst/")["GET"] > before or vacuum.done()
                    ),
                    True,
                )
                cluster.restart(f"compactor-{step % 3}")
            vacuum.result()
            if step == 2:
                assert (
                    value(
                        connection,
                        "SELECT count(DISTINCT node) FROM eddy_catalog.compactions",
                    )
                    == 3
                )
                bucket.has_latency = True
        assert (
            value(connection, "SELECT sum(v - k % 100) FROM t")
            == (3 + kills) * ROWS / 10
        )
        assert value(connection, "SELECT sum(rows) FROM eddy_catalog.sst_files") == ROWS
        assert connection.execute("VERIFY STORE").fetchall() == []
