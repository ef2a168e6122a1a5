"""A resource group limits connections, memory and CPU time, and has its own nodes."""

import os
import time

import psycopg
import pytest

from harness import connect, state, texts, until
from harness.cluster import Cluster

pytestmark = pytest.mark.cluster_full

GROUPS = "TABLE eddy_catalog.resource_groups"


def grouped(server, limits):
    server.run(
        f"CREATE RESOURCE GROUP g WITH ({limits})",
        "ALTER USER ann SET RESOURCE_GROUP TO g",
    )
    return server.login("ann")


@pytest.mark.cluster_sample
def test_groups_and_their_members(secured):
    ann = grouped(secured, "cpu_percent = 50, max_connections = 3")
    secured.run(
        "CREATE RESOURCE GROUP IF NOT EXISTS g",
        "ALTER RESOURCE GROUP g SET (cpu_percent = default, memory_percent = 20)",
        "CREATE DATABASE d WITH resource_group = 'g'",
    )
    for statement, code in {
        "CREATE RESOURCE GROUP g": "42710",
        'CREATE RESOURCE GROUP "default"': "42939",
        "CREATE RESOURCE GROUP h WITH (cpu_percent = 0)": "22023",
        "CREATE RESOURCE GROUP h WITH (cpu = 5)": "22023",
        "ALTER RESOURCE GROUP h SET (cpu_percent = 5)": "42704",
        "ALTER USER ann SET RESOURCE_GROUP TO h": "42704",
        "ALTER USER nobody SET RESOURCE_GROUP TO g": "42704",
        "ALTER DATABASE none RESET RESOURCE_GROUP": "3D000",
        "CREATE DATABASE e RESOURCE_GROUP h": "42704",
        "DROP RESOURCE GROUP g": "2BP01",
    }.items():
        assert state(secured.connection, statement) == code, statement
    assert state(ann, "ALTER USER ann RESET RESOURCE_GROUP") == "42501"
    assert state(ann, "CREATE DATABASE e RESOURCE_GROUP g") == "42501"
    secured.restart()
    assert secured.rows(GROUPS) == [("g", None, "20", "3", "ann", "d", "")]
    assert secured.rows("SELECT count(*) FROM pg_database") == [("2",)]
    secured.run("DROP DATABASE d", "DROP SCHEMA own", "DROP USER ann")
    secured.run("DROP RESOURCE GROUP g", "DROP RESOURCE GROUP IF EXISTS g")
    assert secured.rows(GROUPS) == []


def test_the_members_of_a_group_share_its_connections(secured):
    grouped(secured, "max_connections = 2")
    secured.run(
        "CREATE USER bob PASSWORD 'secret'", "ALTER DATABASE dev SET resource_group = g"
    )
    secured.login("bob")
    for user in ("ann", "bob"):
        with pytest.raises(psycopg.OperationalError, match='resource group "g"'):
            secured.login(user)
    secured.login("root")
    secured.run("ALTER DATABASE dev SET RESOURCE_GROUP TO DEFAULT")
    secured.login("bob")


def test_a_group_spills_or_fails_within_its_memory(limited):
    ann = grouped(limited, "memory_percent = 5")
    wide = "SELECT n, repeat(md5(n::text), 30) AS x FROM generate_series(1, 40000) n"
    scroll = f"BEGIN; DECLARE c SCROLL CURSOR FOR {wide}; MOVE ALL FROM c; ROLLBACK"
    limited.run(scroll)
    with pytest.raises(
        psycopg.errors.OutOfMemory, match='26 MiB of resource group "g"'
    ):
        ann.execute(scroll)
    ann.execute("ROLLBACK")
    last = f"SELECT n FROM ({wide} ORDER BY x OFFSET 39999) s WHERE x > ''"
    assert texts(ann, last) == limited.rows(last)
    top = f"SELECT n, x FROM ({wide} ORDER BY x LIMIT 3 OFFSET 39000) s ORDER BY n"
    assert texts(ann, top) == limited.rows(top)


def test_a_group_in_debt_answers_small_queries(secured):
    ann = grouped(secured, "cpu_percent = 1")
    ann.execute("SET statement_timeout = '2s'")
    large = "SELECT max(md5(repeat(n::text, 10000))) FROM generate_series(1, 1000000) n"
    assert state(ann, large) == "57014"
    assert texts(ann, "SELECT 1") == [("1",)]


def cpu_seconds(process):
    with open(f"/proc/{process.pid}/stat") as stat:
        ticks = sum(map(int, stat.read().rpartition(")")[2].split()[11:13]))
    return ticks / os.sysconf("SC_CLK_TCK")


BUSY = {
    "query": "SELECT max(md5(n::text)) FROM generate_series(1, 10000000000) n",
    "view": "INSERT INTO own.t SELECT generate_series(1, 3000)",
}


@pytest.mark.full
@pytest.mark.parametrize("work", BUSY)
def test_a_group_keeps_to_its_share_of_the_cores(secured, work):
    ann = grouped(secured, "cpu_percent = 10")
    ann.execute("CREATE TABLE own.t (n int)")
    ann.execute(
        "CREATE MATERIALIZED VIEW own.v AS SELECT max(md5((n + m)::text))"
        " FROM own.t, generate_series(1, 1000000) m"
    )
    ann.pgconn.send_query(BUSY[work].encode())

    def share():
        """That of the busiest node: each has its own, though here they share cores."""
        start = time.monotonic()
        before = {node: cpu_seconds(node) for node in secured.processes}
        time.sleep(3)
        used = max(cpu_seconds(node) - seconds for node, seconds in before.items())
        return used / (time.monotonic() - start) / len(os.sched_getaffinity(0))

    limited = share()
    assert limited < 0.15
    secured.run("ALTER RESOURCE GROUP g SET (cpu_percent = 100)")
    # Other tests may have the cores for a while.
    assert any(share() > 2 * limited for _ in range(20))


def test_the_jobs_of_a_group_run_on_its_nodes(tmp_path):
    cluster = Cluster(tmp_path, ("meta-0", "compute-0", "compute-1", "frontend-0"))
    cluster.stop("compute-1")
    cluster.start("compute-1", flags=["--resource-group", "g"])
    ordinary, own = (str(cluster.ids()[f"compute-{n}"]) for n in (0, 1))
    root = connect(cluster.urls[0])

    def expect(node):
        query = (
            "SELECT DISTINCT node FROM eddy_catalog.shards s JOIN eddy_catalog.jobs j"
            " ON j.id = s.job WHERE name = 'v' AND operators LIKE '%HashAgg%'"
        )
        until(lambda: texts(root, query), [(node,)])
        until(lambda: state(root, "INSERT INTO t VALUES (1)"), None)
        assert texts(root, "SELECT c FROM v") == texts(root, "SELECT count(*) FROM t")

    root.execute("CREATE TABLE t (k int); CREATE USER ann SUPERUSER")
    root.execute("CREATE MATERIALIZED VIEW v AS SELECT k, count(*) c FROM t GROUP BY k")
    root.execute("ALTER USER ann SET RESOURCE_GROUP TO g")
    assert texts(root, GROUPS) == [("g", None, None, None, "ann", "", own)]
    expect(ordinary)
    root.execute("ALTER MATERIALIZED VIEW v OWNER TO ann")
    expect(own)
    cluster.kill("compute-1")
    expect(ordinary)
