"""A cursor that is left in the middle of a read blocks nobody."""

import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import Server, connect
from storage.tables import load, value

ROWS = 30_000


@pytest.mark.cluster_full
@pytest.mark.parametrize("start", ["SINCE begin()", "FULL"])
def test_a_cancelled_fetch_does_not_block_other_sessions(tmp_path, bucket, start):
    server = Server(tmp_path, EDDYLINE_STORE_URL=bucket.url, EDDYLINE_DISK_CACHE="0")
    server.run(
        "CREATE TABLE t (k bigint, v bigint, padding text) APPEND ONLY",
        "CREATE SUBSCRIPTION s FROM t",
    )
    load(server.connection, ROWS)
    server.run("VACUUM FULL")
    server.restart_cold()
    respond, requested, released = bucket.respond, threading.Event(), threading.Event()

    def respond_late(method, target, *rest):
        if method == "GET" and "/sst/" in target:
            requested.set()
            released.wait(60)
        return respond(method, target, *rest)

    with connect(server.url) as reader, ThreadPoolExecutor() as pool:
        reader.execute(f"DECLARE c SUBSCRIPTION CURSOR FOR s {start}")
        bucket.respond = respond_late
        fetch = pool.submit(reader.execute, "FETCH ALL FROM c")
        assert requested.wait(60)
        reader.cancel()
        with pytest.raises(psycopg.errors.QueryCanceled):
            fetch.result()
        released.set()

        server.run("SET statement_timeout = '30s'")
        assert (
            value(server.connection, "SELECT sum(length(padding)) FROM t") == 64 * ROWS
        )
        server.run(f"INSERT INTO t VALUES ({ROWS})")
        assert sorted(row[0] for row in reader.execute("FETCH ALL FROM c")) == list(
            range(ROWS + 1)
        )
