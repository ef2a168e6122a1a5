"""A table's lateness, retention and NOT NULL change under its views."""

import time

import pytest

from changes.test_apply import apply, cli
from loading.test_later_files import FAST, save, watch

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


@pytest.mark.parametrize("retention", ["", ", retention_seconds = 3600"])
def test_a_rewrite_keeps_the_watermark_of_a_connector(server, folder, retention):
    def add(name, rows):
        save(folder, name, "".join(f"2024-01-01 {hour}:00,{v}\n" for hour, v in rows))

    def closed(*rows):
        query = "SELECT extract(hour FROM window_start)::int, v FROM closed ORDER BY 1"
        server.expect(query, [(str(hour), str(v)) for hour, v in rows])

    add("1.csv", [(1, 1), (2, 2), (9, 3)])
    server.run(
        "SET streaming_parallelism = 3",
        f"""CREATE TABLE t (at timestamp, v int, WATERMARK FOR at AS at) APPEND ONLY
        WITH (connector = 'file', path = '{folder}/', {FAST}{retention})
        FORMAT PLAIN ENCODE CSV (without_header = 'true')""",
        """CREATE MATERIALIZED VIEW closed AS SELECT window_start, sum(v) AS v
        FROM TUMBLE(t, at, INTERVAL '1 hour') GROUP BY 1 EMIT ON WINDOW CLOSE""",
        "CREATE MATERIALIZED VIEW total AS SELECT count(*), max(v) FROM t",
    )
    closed((1, 1), (2, 2))
    assert "watermark" in server.refusal("ALTER TABLE t ALTER at TYPE timestamptz")[1]
    assert server.refusal("ALTER TABLE t ALTER v TYPE int USING v + 1")[0] == "2BP01"
    server.run("ALTER TABLE t ALTER v TYPE bigint")
    late = "SELECT count(*) FROM eddy_catalog.errors WHERE kind = 'late'"
    for round in (1, 2):
        add(f"late{round}.csv", [(2, n) for n in range(50)])
        server.expect(late, [(str(50 * round),)])
        server.restart()
    add("2.csv", [(9, 5_000_000_000), (11, 0)])
    closed((1, 1), (2, 2), (9, 5_000_000_003))
    server.expect("TABLE total", [("5", "5000000000")])


@pytest.mark.full
def test_a_rewrite_repeats_no_row_while_rows_expire(server):
    server.run(
        """CREATE TABLE t (n int) APPEND ONLY WITH (connector = 'datagen', retention_seconds = 1,
        fields.n.kind = 'sequence', fields.n.start = '1', fields.n.end = '8000',
        datagen.rows.per.second = '1000') FORMAT PLAIN ENCODE JSON""",
        "CREATE MATERIALIZED VIEW seen AS SELECT n FROM t",
    )
    server.expect("SELECT max(n) > 3000 FROM seen", [("t",)])
    server.run("ALTER TABLE t ALTER n TYPE bigint")
    complete = "SELECT max(n), count(*) = max(n) - min(n) + 1, count(*) = count(DISTINCT n) FROM seen"
    server.expect(complete, [("8000", "t", "t")])
    server.expect("SELECT count(*) FROM t", [("0",)])


@pytest.mark.parametrize("ending", ["ALTER TABLE t ALTER v TYPE smallint", "ROLLBACK"])
def test_a_connector_goes_on_after_a_rewrite_that_is_not_committed(
    server, folder, ending
):
    save(folder, "1.csv", "v\n100000\n")
    watch(server, folder)
    server.expect("SELECT count(*) FROM t", [("1",)])
    if ending == "ROLLBACK":
        server.run("BEGIN", "ALTER TABLE t ALTER v TYPE text")
        # The domain becomes idle.
        time.sleep(2)
        server.run(ending)
    else:
        assert server.refusal(ending)[0] == "22003"
    save(folder, "2.csv", "v\n2\n")
    server.expect("SELECT count(*) FROM t", [("2",)])
