"""Tables of change events, commit times, and transactions that PostgreSQL streams."""

import pytest

from databases.test_capture import keyless
from harness import Postgres, until

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]


def test_every_operation_is_one_event(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v TEXT)",
        "INSERT INTO t VALUES (0, 'earlier')",
    )
    keyless(database, "t")
    server.run(
        database.source(),
        "CREATE TABLE events (*) WITH (events = 'true', retention_seconds = 3600) FROM shop TABLE 't'",
    )
    server.run(
        "CREATE TABLE seen (n BIGINT) APPEND ONLY",
        "CREATE SINK s INTO seen AS SELECT event_id FROM events",
    )
    database.run(
        "BEGIN",
        "INSERT INTO t VALUES (1, 'a')",
        "UPDATE t SET v = NULL WHERE id = 1",
        "DELETE FROM t WHERE id = 1",
        "COMMIT",
    )
    server.kill()
    database.run(
        "ALTER TABLE t RENAME COLUMN v TO w",
        "INSERT INTO t VALUES (2, 'b')",
        "ALTER TABLE t DROP COLUMN w",
        "TRUNCATE t",
    )
    server.restart()
    expected = [
        ("insert", None, '{"v": "a", "id": 1}'),
        ("update", '{"v": "a", "id": 1}', '{"v": null, "id": 1}'),
        ("delete", '{"v": null, "id": 1}', None),
        ("insert", None, '{"w": "b", "id": 2}'),
        ("truncate", None, None),
    ]
    server.expect(
        "SELECT operation, before, after FROM events ORDER BY event_id", expected
    )
    server.expect("SELECT count(*), sum(n) FROM seen", [("5", "15")])
    assert server.rows(
        "SELECT count(DISTINCT transaction_id) FROM events WHERE now() - commit_time BETWEEN '0s' AND '5min'"
    ) == [("3",)]
    assert (
        server.refusal("INSERT INTO events (event_id) VALUES (9)")[0]
        == server.refusal("VERIFY TABLE events")[0]
        == "42809"
    )


def test_a_row_has_the_time_of_its_last_commit(database, server):
    database.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    server.run(
        database.source(),
        "CREATE TABLE t (*) INCLUDE TIMESTAMP AS at FROM shop TABLE 't'",
    )
    database.run("ALTER TABLE t ADD COLUMN v INT", "INSERT INTO t VALUES (2, 2)")
    server.expect(
        "SELECT id, now() - at BETWEEN '0s' AND '5min' FROM t ORDER BY 1",
        [("1", None), ("2", "t")],
    )
    before = server.rows("SELECT * FROM t ORDER BY 1")
    server.run("ALTER TABLE t RESNAPSHOT", "WAIT")
    assert server.rows("SELECT * FROM t ORDER BY 1") == before
    server.run("UPDATE t SET v = 9", "ALTER TABLE t RESNAPSHOT", "WAIT")
    assert server.rows("SELECT count(at) FROM t") == [("0",)]
    assert server.verified("t") == []


def test_streamed_transactions_interleave_and_roll_back(server):
    postgres = Postgres(logical_decoding_work_mem="64kB")
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY, v INT)")
    server.run(postgres.source())
    server.capture("t")
    kept, undone = (
        postgres.connect(autocommit=False),
        postgres.connect(autocommit=False),
    )
    insert = "INSERT INTO t SELECT generate_series({0}, {0} + 4999)".format
    kept.execute(f"SAVEPOINT a; {insert(10_000)}")
    undone.execute(insert(20_000))
    postgres.run("INSERT INTO t VALUES (1)")
    server.expect("SELECT count(*) FROM t", [("1",)])
    undone.rollback()
    kept.execute(
        f"ROLLBACK TO a; {insert(30_000)}; SAVEPOINT b; ALTER TABLE t DROP v; {insert(40_000)}; ROLLBACK TO b; UPDATE t SET v = 1"
    )
    kept.commit()
    server.follows(postgres, "SELECT count(*), sum(id), sum(v) FROM t")
    until(
        lambda: postgres.value("SELECT stream_txns > 0 FROM pg_stat_replication_slots"),
        "t",
    )
    server.restart()
    assert server.verified("t") == [] and server.rows(
        "SELECT status, message FROM eddy_catalog.cdc_tables"
    ) == [("streaming", None)]
