"""An ALTER of a connector is in effect when it returns, whatever runs beside it."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import Server, connect

pytestmark = pytest.mark.cluster_sample

GENERATED = "(id BIGINT) WITH (connector = 'datagen', datagen.rows.per.second = 1000) FORMAT PLAIN ENCODE JSON"
VIEW = "MATERIALIZED VIEW v AS SELECT count(*) FROM s"


def check_paused_and_resume(server, kind="SOURCE"):
    server.run("FLUSH")
    paused = server.rows("TABLE v")
    time.sleep(0.7)
    server.run("FLUSH")
    assert server.rows("TABLE v") == paused
    server.run(f"ALTER {kind} s RESUME")
    server.expect("TABLE v", paused.__ne__)


def test_a_pause_waits_for_a_slow_node(tmp_path):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="node.slow_options=error")
    server.run(f"CREATE SOURCE s {GENERATED}", f"CREATE {VIEW}", "CREATE TABLE t (id INT) APPEND ONLY", "CREATE TABLE copy (id INT)")
    for statements in ["{}", "BEGIN; {}; COMMIT", "BEGIN; INSERT INTO t VALUES (1); {}; COMMIT"]:
        server.run(statements.format("ALTER SOURCE s PAUSE"))
        check_paused_and_resume(server)

    server.run("CREATE SINK k INTO copy FROM t")
    server.expect("TABLE copy", [("1",)])
    server.run("ALTER SINK k PAUSE", "INSERT INTO t VALUES (2)", "FLUSH")
    time.sleep(0.7)
    assert server.rows("TABLE copy") == [("1",)]


@pytest.mark.parametrize("fail_point", ["ddl.slow_create", "actors_slow_build"])
def test_a_pause_reaches_a_view_that_is_being_planned_or_built(tmp_path, fail_point):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS=f"{fail_point}=error")
    server.run(f"CREATE SOURCE s {GENERATED}", f"CREATE SOURCE unread {GENERATED}")
    recreate = f"BEGIN; DROP MATERIALIZED VIEW v; CREATE {VIEW}; COMMIT"
    with ThreadPoolExecutor() as pool, connect(server.url) as other:
        for statement in [f"CREATE {VIEW}", "ALTER MATERIALIZED VIEW v SET PARALLELISM = 3", recreate]:
            running = pool.submit(other.execute, statement)
            time.sleep(0.5)
            server.run("ALTER SOURCE s PAUSE")
            running.result()
            if statement == recreate:
                # That view gets the options with its commit. Any later ALTER waits until the nodes have applied it.
                server.run("ALTER SOURCE unread PAUSE")
            check_paused_and_resume(server)


@pytest.mark.parametrize("kind", ["SOURCE", "TABLE"])
def test_a_transaction_does_not_undo_a_pause(tmp_path, kind):
    server = Server(tmp_path)
    server.run(f"CREATE {kind} s {GENERATED}", f"CREATE {VIEW}")
    with connect(server.url) as other:
        for change in ["ADD COLUMN n INT", "SET source_rate_limit = 500"]:
            server.run("BEGIN", f"ALTER {kind} s {change}")
            other.execute(f"ALTER {kind} s PAUSE")
            assert server.refusal("COMMIT")[0] == "40001"
            check_paused_and_resume(server, kind)


def test_a_pause_beside_a_new_column_takes_effect_only_if_committed(tmp_path):
    server = Server(tmp_path)
    server.run(f"CREATE TABLE s {GENERATED}", f"CREATE {VIEW}")
    statements = ["BEGIN", "ALTER TABLE s PAUSE", "ALTER TABLE s ADD COLUMN n INT", "CREATE MATERIALIZED VIEW w AS SELECT max(n) FROM s"]
    server.run(*statements, "ROLLBACK", "FLUSH")
    server.expect("TABLE v", server.rows("TABLE v").__ne__)
    server.run(*statements, "COMMIT")
    check_paused_and_resume(server, "TABLE")


def test_concurrent_statements_keep_each_others_options(tmp_path):
    def set_limits():
        with connect(server.url) as other:
            for limit in range(1000, 1020):
                other.execute(f"ALTER SOURCE s SET source_rate_limit = {limit}")

    server = Server(tmp_path)
    server.run(f"CREATE SOURCE s {GENERATED}", f"CREATE {VIEW}")
    with ThreadPoolExecutor() as pool:
        setting = pool.submit(set_limits)
        server.run("ALTER SOURCE s PAUSE", *["ALTER SOURCE s RESUME", "ALTER SOURCE s PAUSE"] * 10)
        setting.result()
    assert server.rows("SHOW CREATE SOURCE s")[0][1].count("ALTER") == 41
    check_paused_and_resume(server)
