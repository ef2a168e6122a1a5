"""A copy or a target that may be wrong says so, until a statement resolves it."""

import shutil
import time

import pytest

from databases.test_capture import numbers
from databases.test_migrations import is_postgres
from databases.test_postgres import LARGE
from databases.test_sinks import SINKS, UPSERT, arrives
from harness import IS_CLUSTER, MariaDb, MySql, Postgres, Server, program_folder, until

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]


@pytest.mark.parametrize(
    "kind",
    [
        Postgres,
        pytest.param(MySql, marks=pytest.mark.nightly),
        pytest.param(MariaDb, marks=pytest.mark.nightly),
    ],
)
def test_a_restored_source_is_lost_until_resnapshot(kind, server):
    database = kind()
    database.use("shop")
    database.run("CREATE TABLE t (id INT PRIMARY KEY)")
    server.run(database.source())
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW total AS SELECT sum(id) FROM t")
    for is_down in [False, True]:
        database.save_disk()
        database.run("INSERT INTO t VALUES (-1)")
        server.follows(database, "SELECT * FROM t")
        server.run("FLUSH")
        if is_down:
            server.kill()
        database.restore_disk()
        if not is_down:
            server.source_status("lost")
        database.run(
            *["DELETE FROM t", f"INSERT INTO t SELECT n FROM {numbers(3)}"] * 5
        )
        server.restart()
        server.source_status("lost", "restored")
        time.sleep(1)
        server.status("t", "stale", "RESNAPSHOT")
        assert '"t" is stale' in server.notices("SELECT * FROM total")
        server.run("ALTER SOURCE shop RESNAPSHOT")
        server.follows(database, "SELECT * FROM t")
        server.run("WAIT")


@pytest.mark.full
def test_a_promoted_standby_is_not_lost(server):
    programs = program_folder("TESTED_PGVECTOR", "pgvector", "pgvector", "postgresql")
    primary = Postgres(folder_of_programs=programs)
    primary.run(
        "CREATE TABLE t (id INT PRIMARY KEY)", "CREATE PUBLICATION p FOR TABLE t"
    )
    standby = Postgres(copy_of=primary, folder_of_programs=programs)
    server.run("SET background_ddl = on", standby.source(publication__name="p"))
    server.capture("t")
    until(
        lambda: (
            primary.run("SELECT pg_log_standby_snapshot()")
            or server.rows("SELECT status FROM eddy_catalog.cdc_tables")
        ),
        [("streaming",)],
    )
    standby.run("SELECT pg_promote()")
    for number in range(3):
        standby.run(f"INSERT INTO t VALUES ({number})")
        server.follows(standby, "SELECT * FROM t")
        server.run("FLUSH")
        server.restart()
    assert server.verified("t") == []


def test_resnapshot_passes_a_change_that_the_server_cannot_send(server):
    postgres = Postgres()
    postgres.run("CREATE DATABASE raw ENCODING SQL_ASCII TEMPLATE template0")
    postgres.database = "raw"
    postgres.connection = postgres.connect(client_encoding="utf8")
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY, v TEXT)")
    server.run(postgres.source())
    server.capture("t")
    postgres.run(r"INSERT INTO t VALUES (1, E'\xff')", "UPDATE t SET v = 'fine'")
    server.source_status("retrying", "RESNAPSHOT")
    server.run("ALTER SOURCE shop RESNAPSHOT")
    server.follows(postgres, "SELECT * FROM t")


def test_a_value_that_we_cannot_hold_costs_only_that_value(database, server):
    bad = (
        {"JSON": "[" * 200 + "]" * 200, "INT[]": "{{1,2},{3,4}}"}
        if is_postgres(database)
        else {"DATE": "0000-00-00"}
    )
    columns = [f"c{at}" for at in range(len(bad))]
    database.run(
        f"CREATE TABLE t (id INT PRIMARY KEY, v INT, {', '.join(f'c{at} {name}' for at, name in enumerate(bad))})",
        "INSERT INTO t (id) VALUES (1)",
    )
    server.run(database.source())
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW total AS SELECT sum(v) FROM t")
    database.run(*[] if is_postgres(database) else ["SET sql_mode = ''"])
    database.run(
        "UPDATE t SET v = 5, "
        + ", ".join(f"c{at} = '{value}'" for at, value in enumerate(bad.values()))
    )
    server.status("t", "degraded", "eddy_catalog.errors")
    server.restart()
    assert server.rows("SELECT * FROM t") == [
        ("1", "5", *[None] * len(bad))
    ] and "lacks values" in server.notices("SELECT * FROM total")
    assert server.rows(server.errors("t", "expression")) == [
        (name,) for name in columns
    ]
    assert [kind for kind, _ in server.verified("t")] == ["unreadable"]
    database.run("UPDATE t SET " + ", ".join(f"{name} = NULL" for name in columns))
    server.run("ALTER TABLE t RESNAPSHOT")
    assert server.verified("t") == []
    server.status("t", "streaming")


def test_any_number_of_large_values_is_kept(postgres, server):
    postgres.run(
        f"CREATE TABLE t (id INT PRIMARY KEY, v INT, {', '.join(f'c{at} TEXT' for at in range(150))})"
    )
    postgres.run(
        f"INSERT INTO t (id, c0, c62, c63, c149) VALUES (0, {', '.join(LARGE.format(at) for at in range(4))})"
    )
    server.run(postgres.source())
    server.capture("t")
    for change in [
        "UPDATE t SET v = 1",
        "UPDATE t SET c0 = NULL, c63 = NULL; UPDATE t SET id = 2; UPDATE t SET v = 3",
    ]:
        postgres.run(change)
        server.follows(postgres, "SELECT * FROM t")
    assert server.rows(server.errors("t")) == []


def test_a_recreated_target_stops_its_sink(database, server):
    sink = f"SINK s FROM t {database.sink('target', **UPSERT)}"
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
        f"CREATE {sink}",
    )
    arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")
    database.run("DROP TABLE target")
    server.run("INSERT INTO t VALUES (2)")
    server.expect(SINKS, lambda rows: "no longer exists" in rows[0][1])
    time.sleep(1)
    database.run("CREATE TABLE target (id INT PRIMARY KEY)")
    server.expect(SINKS, lambda rows: "was recreated" in rows[0][1])
    database.run("INSERT INTO target VALUES (2)")
    server.restart()
    server.expect(SINKS, lambda rows: "CREATE OR REPLACE SINK" in rows[0][1])
    server.run(f"CREATE OR REPLACE {sink}")
    arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")


@pytest.mark.skipif(IS_CLUSTER, reason="it copies the directory of one process")
def test_a_target_that_is_ahead_stays_so(postgres, tmp_path):
    (tmp_path / "own").mkdir()
    server = Server(tmp_path / "own")
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        f"CREATE SINK s FROM t {postgres.sink('target', **UPSERT)}",
        "FLUSH",
    )
    server.kill()
    shutil.copytree(tmp_path / "own", tmp_path / "saved")
    server.restart()
    server.run("INSERT INTO t VALUES (1), (2)")
    arrives(server, postgres, "SELECT * FROM t", "SELECT * FROM target")
    server.kill()
    shutil.rmtree(tmp_path / "own")
    (tmp_path / "saved").rename(tmp_path / "own")
    for start in (10, 20):
        server.restart()
        server.expect(SINKS, lambda rows: "ahead" in rows[0][1])
        server.run(
            f"INSERT INTO t SELECT generate_series({start}, {start} + 5)", "FLUSH"
        )
    assert "remains stopped" in server.notices("ALTER SINK s RESUME")
    assert postgres.value("SELECT count(*) FROM target") == "2"
