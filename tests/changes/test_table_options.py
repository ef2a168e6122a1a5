"""A table's lateness, retention and NOT NULL change under its views."""

import pytest

from changes.test_apply import apply, cli

pytestmark = pytest.mark.cluster_full

TICKS = "CREATE TABLE t (n int, WATERMARK FOR n AS n - {}) APPEND ONLY".format
COUNTS = """CREATE MATERIALIZED VIEW counts AS SELECT n, count(*) FROM t GROUP BY n
    EMIT ON WINDOW CLOSE"""


def insert(server, *numbers):
    for number in numbers:
        server.run(f"INSERT INTO t VALUES ({number})", "FLUSH")


def test_another_lateness_reopens_no_window(server):
    server.run(TICKS(1), COUNTS)
    insert(server, 5, 10)
    server.run("ALTER TABLE t ALTER WATERMARK FOR n AS n - 100")
    insert(server, 11, 5, 50, 20)
    server.restart()
    insert(server, 5, 21)
    assert server.rows("TABLE counts") == [("5", "1")]
    assert server.rows("SELECT count(*) FROM t") == [("6",)]
    assert "n - 100" in cli(server.url, "dump")
    assert apply(server, {"a.sql": f"{TICKS(2)}; {COUNTS}"}) == ["alter t"]
    insert(server, 51)
    server.expect("SELECT max(n) FROM counts", [("21",)])


def test_another_retention_applies_to_the_rows_that_exist(server):
    server.run("CREATE TABLE t (n int) APPEND ONLY WITH (retention_seconds = 3600)")
    insert(server, 1)
    server.run("CREATE INDEX i ON t (n)")
    assert server.refusal("ALTER TABLE t SET (retention_seconds = 1)")[0] == "2BP01"
    server.run("DROP INDEX i", "ALTER TABLE t SET (retention_seconds = 1)")
    server.expect("SELECT count(*) FROM t", [("0",)])


def test_not_null_is_dropped_under_views(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL)",
        "CREATE MATERIALIZED VIEW known AS SELECT count(v), count(*) FILTER (WHERE v IS NULL) AS nulls FROM t",
        "CREATE MATERIALIZED VIEW versions AS SELECT * FROM history(t)",
        "INSERT INTO t VALUES (1, 1)",
        "UPDATE t SET v = 2",
        "ALTER TABLE t ALTER v DROP NOT NULL",
        "INSERT INTO t VALUES (2, NULL)",
    )
    assert server.rows("TABLE known") == [("1", "1")]
    server.expect("SELECT count(*) FROM versions", [("3",)])


def test_a_replacement_says_that_it_ends_time_travel(server):
    view = "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT n + {} AS n FROM t".format
    server.run("CREATE TABLE t (n int)", view(1))
    assert "earlier times" not in server.notices(view(2))
    server.kill()
    server.start(EDDYLINE_TIME_TRAVEL_RETENTION="1h")
    assert '"v" can no longer be read as of earlier times' in server.notices(view(3))
