"""A captured table need not run on its source's node. These tests show that only on a cluster."""

import itertools
import signal

import pytest

from harness import IS_CLUSTER

pytestmark = pytest.mark.cluster_sample

TABLES = ("a", "b", "c", "d")
NODES = "SELECT DISTINCT name, node FROM eddy_catalog.shards s JOIN eddy_catalog.jobs j ON j.id = s.job WHERE operators ~ '^(Source|Capture)'"


def test_tables_follow_through_drops_rescales_and_the_loss_of_nodes(postgres, server):
    keys = itertools.count()

    def all_follow(*tables):
        for table in tables:
            postgres.run(f"INSERT INTO {table} VALUES ({next(keys)})")
        for table in tables:
            server.follows(postgres, f"SELECT * FROM {table}")

    # Without a key, a table has no queue for statements, which would be on the source's node.
    postgres.run("CREATE TABLE a (k INT)", "ALTER TABLE a REPLICA IDENTITY FULL", *(f"CREATE TABLE {table} (k INT PRIMARY KEY)" for table in "bcd"))
    server.run("SET statement_timeout = '60s'", "CREATE TABLE ordinary (k INT PRIMARY KEY)", postgres.source())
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
    server.run("CREATE MATERIALIZED VIEW joined AS SELECT count(*) FROM a FULL JOIN b USING (k)", "ALTER MATERIALIZED VIEW joined SET PARALLELISM = 3")
    all_follow(*TABLES)
    server.restart()
    all_follow(*TABLES)
    if IS_CLUSTER:
        server.processes[1].kill()
        all_follow(*TABLES)
    server.follows(postgres, "SELECT * FROM joined", "SELECT count(*) FROM a FULL JOIN b USING (k)")


@pytest.mark.skipif(not IS_CLUSTER, reason="needs a cluster")
def test_wait_outlasts_the_loss_of_a_node(postgres, server):
    postgres.run("CREATE TABLE a (k INT PRIMARY KEY)", "INSERT INTO a VALUES (1)")
    server.run(postgres.source())
    server.capture("a")
    server.run("CREATE MATERIALIZED VIEW v AS SELECT k, count(*) FROM a GROUP BY k", "ALTER MATERIALIZED VIEW v SET PARALLELISM = 3")
    server.processes[1].send_signal(signal.SIGSTOP)
    server.run("WAIT")
    server.processes[1].kill()
    assert server.rows("TABLE v") == [("1", "1")]
