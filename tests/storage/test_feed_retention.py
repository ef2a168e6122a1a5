"""Compaction invalidates a cursor only if a change after its position has expired."""

import time

import pytest

pytestmark = [pytest.mark.nightly, pytest.mark.cluster_nightly]

RETENTION_SECONDS = 20


def declare(cursor):
    return f"DECLARE {cursor} SUBSCRIPTION CURSOR FOR s SINCE last"


def test_a_cursor_outlasts_an_idle_time_longer_than_the_retention(server):
    server.run(
        "CREATE TABLE t (k INT PRIMARY KEY)",
        f"CREATE SUBSCRIPTION s FROM t WITH (retention = '{RETENTION_SECONDS} seconds')",
    )
    server.run(
        declare("behind"), "INSERT INTO t VALUES (1)", declare("caught_up"), "CLOSE ALL"
    )
    # A feed that was read retains its changes for ten minutes.
    time.sleep(600 + RETENTION_SECONDS)
    server.run(
        "INSERT INTO t VALUES (2)",
        "VACUUM FULL",
        "INSERT INTO t VALUES (3)",
        "VACUUM FULL",
        declare("caught_up"),
    )
    assert [row[:2] for row in server.rows("FETCH ALL FROM caught_up")] == [
        ("2", "Insert"),
        ("3", "Insert"),
    ]
    assert server.refusal(declare("behind"))[0] == "72000"
