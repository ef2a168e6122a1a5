"""A wall clock that jumps, or that is wrong at the start."""

import time
from datetime import UTC, datetime

import pytest

from harness import Cluster, Server, connect, texts, until
from harness.clock import Clock
from harness.nodes import refusal

DAY = 86_400
RECENT = "SELECT * FROM events WHERE at > now() - interval '1 hour'"
HEALTH = "SELECT status, reason FROM eddy_catalog.health WHERE name = 'recent'"


def create(server):
    server.run(
        "CREATE TABLE events (id int PRIMARY KEY, at timestamptz)",
        f"CREATE MATERIALIZED VIEW recent AS {RECENT}",
        "INSERT INTO events SELECT generate_series(1, 26), now()",
    )


@pytest.mark.cluster_sample
def test_rows_keep_their_ids_while_the_clock_is_behind(tmp_path):
    clock = Clock(tmp_path / "clock")
    server = Server(tmp_path / "data", **clock.variables)
    server.run("CREATE TABLE t (n int)")
    clock.set(-30)
    # A server that has just started has seen no jump.
    server.restart()
    for number in range(3):
        server.run("INSERT INTO t SELECT generate_series(1, 10000)")
        if number == 0:
            server.run("ALTER TABLE t ADD COLUMN c int")
        else:
            server.restart()
    assert server.rows("SELECT count(*), sum(n) FROM t") == [("30000", "150015000")]


@pytest.mark.cluster_sample
@pytest.mark.parametrize("jump", [DAY, -DAY])
def test_a_jump_that_is_taken_back_is_reported_and_has_no_effect(tmp_path, jump):
    clock = Clock(tmp_path / "clock")
    server = Server(tmp_path / "data", **clock.variables)
    create(server)
    server.run(
        "CREATE TABLE read (n int, at timestamptz AS proctime(), WATERMARK FOR at AS at) APPEND ONLY",
        "CREATE TABLE sent (n int, at timestamptz DEFAULT now(), WATERMARK FOR at AS at - interval '1 hour') APPEND ONLY",
    )
    inserts = [f"INSERT INTO {table} (n) VALUES (1)" for table in ["read", "sent"]]
    clock.set(jump)
    server.run("UPDATE events SET at = at + interval '1 second'", *inserts)
    assert len(server.rows(RECENT)) == 26
    server.expect(HEALTH, [("stalled", "clock")])
    clock.set(0)
    server.run(*inserts)
    for table in ["read", "sent"]:
        near = "at BETWEEN now() - interval '1 hour' AND now() + interval '1 hour'"
        assert server.rows(f"SELECT count(*) FROM {table} WHERE {near}") == [("2",)]
    server.run("UPDATE events SET at = at + interval '1 second'")
    assert server.rows("SELECT count(*) FROM recent") == [("26",)]
    server.expect(HEALTH, lambda rows: rows[0][0] == "healthy")


@pytest.mark.cluster_sample
def test_a_jump_that_was_accepted_can_be_undone(tmp_path):
    clock = Clock(tmp_path / "clock")
    settings = clock.variables | {
        "EDDYLINE_STORE_URL": str(tmp_path / "store"),
        "EDDYLINE_BACKUP_INTERVAL": "200ms",
        "EDDYLINE_BACKUP_RETENTION": "1h",
        "EDDYLINE_TIME_TRAVEL_RETENTION": "1h",
        "EDDYLINE_MAX_CLOCK_SKEW": "0s",
    }
    server = Server(tmp_path / "data", **settings)
    create(server)
    server.kill()
    clock.set(DAY)
    server.start(**settings)
    server.run("INSERT INTO events VALUES (0, '2000-01-01')")
    server.expect("SELECT count(*) FROM recent", [("0",)])
    future = f"SELECT count(*) > 0 FROM eddy_catalog.backups WHERE created_at > timestamptz '{datetime.now(UTC)}' + interval '1 hour'"
    server.expect(future, [("t",)])
    server.kill()
    clock.set(0)
    server.start(**settings)
    server.expect(HEALTH, [("stalled", "clock")])
    assert server.rows(future) == [("t",)]

    server.run("ALTER SYSTEM RESET CLOCK", "INSERT INTO events VALUES (27, now())")
    assert server.rows("SELECT count(*) FROM recent") == [("27",)]
    server.expect(HEALTH, lambda rows: rows[0][0] == "healthy")
    server.expect(future, [("f",)])
    time.sleep(0.1)
    as_of = "SELECT count(*) FROM events FOR SYSTEM_TIME AS OF '{}'"
    moment = datetime.now(UTC).isoformat()
    time.sleep(0.1)
    server.run("DELETE FROM events WHERE id > 10")
    assert server.rows(as_of.format(moment)) == [("28",)]
    assert "RESET CLOCK" in server.refusal(as_of.format("2020-01-01T00:00:00Z"))[1]
    server.kill()
    server.start(**settings | {"EDDYLINE_MAX_CLOCK_SKEW": "5min"})
    assert server.rows("SELECT count(*) FROM recent") == [("10",)]


@pytest.mark.cluster_full
def test_processing_time_returns_with_a_reset(tmp_path):
    clock = Clock(tmp_path / "clock")
    server = Server(tmp_path / "data", **clock.variables)
    server.run("CREATE TABLE t (n int, at timestamptz AS proctime())")
    for n, offset in enumerate([DAY, 0]):
        clock.set(offset)
        server.run("ALTER SYSTEM RESET CLOCK")
        near = "at BETWEEN now() - interval '1 hour' AND now() + interval '1 hour'"
        until(
            lambda n=n, near=near: (
                server.run(f"INSERT INTO t VALUES ({n})")
                or server.rows(f"SELECT DISTINCT n FROM t WHERE {near}")
            ),
            [(str(n),)],
        )


def test_a_reset_leaves_nothing_in_the_future_without_a_word(tmp_path):
    clock = Clock(tmp_path / "clock", DAY)
    store = {"EDDYLINE_STORE_URL": str(tmp_path / "store")}
    settings = store | {"EDDYLINE_MAX_CLOCK_SKEW": "0s"}
    server = Server(tmp_path / "data", **settings, **clock.variables)
    create(server)
    server.run(
        "CREATE TABLE copy (id int PRIMARY KEY, at timestamptz)",
        f"CREATE SINK feeds INTO copy AS {RECENT}",
        "CREATE MATERIALIZED VIEW versions AS SELECT * FROM history(events)",
        "ALTER SYSTEM BACKUP 'ahead'",
    )
    server.kill()
    server.start(**settings)
    warnings = server.notices("ALTER SYSTEM RESET CLOCK")
    assert 'view "versions" may have' in warnings
    assert 'sink "feeds" still needs REPAIR' in warnings
    server.expect(HEALTH.replace("recent", "feeds"), [("failed", "needs_rebuild")])
    server.run("DELETE FROM events WHERE id > 3")
    server.process.terminate()
    server.process.wait()
    restored = Server(tmp_path / "new", EDDYLINE_RESTORE="latest", **store)
    assert restored.rows("SELECT count(*) FROM events") == [("3",)]


def test_a_clock_that_is_behind_the_log_stops_the_start(tmp_path):
    server = Server(tmp_path / "data")
    create(server)
    server.kill()
    message = refusal(
        ["--data-dir", server.folder], **Clock(tmp_path / "clock", -DAY).variables
    )
    assert "the clock says" in message and "the meta log has reached" in message
    assert "RESET CLOCK" in message


@pytest.mark.parametrize("skew", [DAY, -DAY])
def test_a_node_with_a_wrong_clock_does_not_join(tmp_path, skew):
    cluster = Cluster(tmp_path, ["all-0", "frontend-0"])
    cluster.stop("frontend-0")
    clock = Clock(tmp_path / "clock", skew)
    message = refusal(cluster.arguments("frontend-0"), **clock.variables)
    assert f"the time of the meta node {cluster.address('all-0')} is" in message
    clock.set(0)
    cluster.start("frontend-0", **clock.variables)
    until(lambda: texts(connect(cluster.url("frontend-0")), "SELECT 1"), [("1",)])
