"""A captured table need not run on its source's node. These tests show that only on a cluster."""

import itertools
import signal

import pytest

from databases.test_sinks import UPSERT
from harness import IS_CLUSTER, Server, until

pytestmark = pytest.mark.cluster_full

TABLES = ("a", "b", "c", "d")
NODES = "SELECT DISTINCT name, node FROM eddy_catalog.shards s JOIN eddy_catalog.jobs j ON j.id = s.job WHERE operators ~ '^(Source|Capture)'"


@pytest.mark.cluster_sample
def test_tables_follow_through_drops_rescales_and_the_loss_of_nodes(postgres, server):
    keys = itertools.count()

    def all_follow(*tables):
        for table in tables:
            postgres.run(f"INSERT INTO {table} VALUES ({next(keys)})")
        for table in tables:
            server.follows(postgres, f"SELECT * FROM {table}")

    # Without a key, a table has no queue for statements, which would be on the source's node.
    postgres.run(
        "CREATE TABLE a (k INT)",
        "ALTER TABLE a REPLICA IDENTITY FULL",
        *(f"CREATE TABLE {table} (k INT PRIMARY KEY)" for table in "bcd"),
    )
    server.run(
        "SET statement_timeout = '60s'",
        "CREATE TABLE ordinary (k INT PRIMARY KEY)",
        postgres.source(),
    )
    for count, table in enumerate(TABLES, 1):
        server.capture(table)
        all_follow(*TABLES[:count])
    nodes = dict(server.expect(NODES, lambda rows: len(rows) == 1 + len(TABLES)))
    remote = [table for table in TABLES if nodes[table] != nodes["shop"]]
    assert bool(remote) == IS_CLUSTER

    dropped = (remote or TABLES)[0]
    server.run(f"DROP TABLE {dropped}")
    all_follow(*(table for table in TABLES if table != dropped))
    server.capture(dropped)
    server.run(
        "CREATE MATERIALIZED VIEW joined AS SELECT count(*) FROM a FULL JOIN b USING (k)",
        "ALTER MATERIALIZED VIEW joined SET PARALLELISM = 3",
    )
    all_follow(*TABLES)
    server.restart()
    all_follow(*TABLES)
    if IS_CLUSTER:
        server.processes[1].kill()
        all_follow(*TABLES)
    server.follows(
        postgres, "SELECT * FROM joined", "SELECT count(*) FROM a FULL JOIN b USING (k)"
    )


@pytest.mark.skipif(not IS_CLUSTER, reason="needs a cluster")
def test_wait_outlasts_the_loss_of_a_node(postgres, server):
    postgres.run("CREATE TABLE a (k INT PRIMARY KEY)", "INSERT INTO a VALUES (1)")
    server.run(postgres.source())
    server.capture("a")
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT k, count(*) FROM a GROUP BY k",
        "ALTER MATERIALIZED VIEW v SET PARALLELISM = 3",
    )
    server.processes[1].send_signal(signal.SIGSTOP)
    server.run("WAIT")
    server.processes[1].kill()
    assert server.rows("TABLE v") == [("1", "1")]


@pytest.mark.skipif(not IS_CLUSTER, reason="needs a cluster")
@pytest.mark.parametrize("keeps_locks", [False, True])
def test_a_migration_ends_after_its_source_has_moved(postgres, server, keeps_locks):
    if keeps_locks:
        # The node with the locks now has more shards, so the source starts on the other.
        server.run("CREATE TABLE ordinary (k INT PRIMARY KEY)")
    postgres.run(
        "CREATE TABLE a (k INT PRIMARY KEY)",
        "ALTER TABLE a REPLICA IDENTITY FULL",
        "INSERT INTO a VALUES (1)",
    )
    server.run(postgres.source())
    server.capture("a")
    node = dict(server.rows(NODES))["shop"]
    server.run("ALTER SOURCE shop PAUSE")
    postgres.run("ALTER TABLE a DROP CONSTRAINT a_pkey")
    # The new table's snapshot waits for this writer.
    with postgres.connect() as writer, writer.transaction():
        writer.execute("INSERT INTO a VALUES (1)")
        server.run("ALTER SOURCE shop RESUME")
        server.expect(
            "SELECT count(*) FROM eddy_catalog.sources s WHERE s::text ~ 'waiting for a transaction'",
            [("1",)],
        )
        server.run(f"ALTER SYSTEM DRAIN NODE {node}")
        until(lambda: dict(server.rows(NODES)).get("shop", node) != node, True)
    server.follows(postgres, "SELECT * FROM a")


@pytest.mark.full
@pytest.mark.cluster_full
def test_a_migration_waits_for_the_deletes_of_a_sink_on_any_node(postgres, server):
    postgres.run(
        *(
            f"CREATE TABLE {table} (id INT PRIMARY KEY, v INT); INSERT INTO {table} VALUES (1, 1), (2, 2)"
            for table in TABLES
        )
    )
    server.run(postgres.source())
    server.capture(*TABLES)
    for table in TABLES:
        server.run(
            f"CREATE SINK {table}_sink FROM {table} {postgres.sink(f'{table}_target', auto__schema__change='true', **UPSERT)}"
        )
        until(
            lambda table=table: postgres.value(f"SELECT count(*) FROM {table}_target"),
            "2",
        )
    for table in TABLES:
        server.run(f"ALTER SINK {table}_sink PAUSE")
        postgres.run(f"DELETE FROM {table} WHERE id = 1")
        server.follows(postgres, f"SELECT * FROM {table}")
        if table == TABLES[-1]:
            server.run("FLUSH")
            server.restart()
        postgres.run(f"ALTER TABLE {table} ALTER v TYPE TEXT")
        server.status(table, "snapshot", "must first deliver")
        server.run(f"ALTER SINK {table}_sink RESUME")
        server.expect(f"SELECT pg_typeof(v) FROM {table}", [("text",)])
        until(lambda table=table: postgres.rows(f"TABLE {table}_target"), [("2", "2")])


@pytest.mark.skipif(not IS_CLUSTER, reason="needs a cluster")
def test_a_sink_that_does_not_report_is_not_taken_for_drained(postgres, tmp_path):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="node.stats=error")
    sink = f"SINK s FROM t {postgres.sink('target', **UPSERT)}"
    server.run("CREATE TABLE t (id INT PRIMARY KEY)", f"CREATE {sink}")
    assert "may drop undelivered changes" in server.notices(f"CREATE OR REPLACE {sink}")
