"""Rows that are on time stay on time: beside idle inputs, through sinks into tables,
and with times that the engine stamps.
"""

import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from event_time.test_watermarks import (
    COLUMNS,
    COUNTS,
    LATE,
    QUICK,
    at,
    closed,
    events,
    insert,
    watermark,
)
from harness import IS_CLUSTER, Server

pytestmark = pytest.mark.cluster_nightly

HOUR, DAY = 3600, 86400


def create(server, name, columns):
    server.run(f"CREATE TABLE {name} ({columns}) APPEND ONLY WITH ({QUICK})")


def lagging(seconds):
    return f"{COLUMNS} - INTERVAL '{seconds} seconds'"


def wait_until_idle(server, *tables):
    for table in tables:
        server.expect(watermark(table, "status", table), [("idle",)])
    server.run("FLUSH")


def value(server, view, relation, expected):
    server.expect(watermark(view, "value", relation), [(str(expected),)])


def test_an_idle_input_of_a_join_that_closes_nothing_stays_where_it_is(server):
    for table in "ab":
        create(server, table, lagging(HOUR))
    create(server, "days", "d DATE, WATERMARK FOR d AS d")
    views = {
        "near": "SELECT a.n FROM a JOIN b ON a.n = b.n AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1 minute'",
        "daily": "SELECT a.n FROM a JOIN days ON a.ts::date = days.d",
        "united": "SELECT * FROM a UNION ALL SELECT * FROM b",
        "twice": "SELECT ts FROM united GROUP BY ts HAVING count(*) = 2",
    }
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW {name} AS {query}"
            for name, query in views.items()
        )
    )
    times = range(0, 100 * HOUR, HOUR)
    server.run(insert("a", *times))
    wait_until_idle(server, "a", "b", "days")
    server.run(
        insert("b", *times),
        "INSERT INTO days SELECT DATE '1970-01-01' + n FROM generate_series(0, 4) n",
    )
    assert [
        server.rows(f"SELECT count(*) FROM {name}")
        for name in ("near", "daily", "twice")
    ] == [[("100",)]] * 3
    assert server.rows(LATE) == [("0",)]


def test_a_date_and_a_timestamp_follow_each_other_in_their_own_units(server):
    create(server, "a", COLUMNS)
    create(server, "days", "d DATE, WATERMARK FOR d AS d - 1")
    query = "SELECT x.day, count(*) AS n, count(d) AS known FROM (SELECT ts::date AS day FROM a) x LEFT JOIN days ON x.day = days.d GROUP BY x.day"
    server.run(
        f"CREATE MATERIALIZED VIEW daily AS {query} EMIT ON WINDOW CLOSE",
        insert("a", 5, 9 * DAY + 5, 10 * DAY + 5),
    )
    server.expect("SELECT * FROM daily", [("1970-01-01", "1", "0")])
    value(server, "daily", "days", 9)
    server.run("FLUSH")
    server.kill()
    server.start()
    server.run("INSERT INTO days VALUES ('1970-01-10'), ('1970-01-21')")
    server.expect(
        "SELECT * FROM daily ORDER BY 1",
        [("1970-01-01", "1", "0"), ("1970-01-10", "1", "1"), ("1970-01-11", "1", "0")],
    )
    value(server, "daily", "a", 19 * DAY * 10**6)
    assert server.rows(LATE) == [("0",)]


def test_seconds_follow_a_timestamp_in_their_own_unit(server):
    create(server, "taps", COLUMNS)
    create(server, "rare", "s BIGINT, WATERMARK FOR s AS s - 20")
    both = "SELECT ts FROM taps UNION ALL SELECT to_timestamp(s)::timestamp FROM rare"
    server.run(
        f"CREATE MATERIALIZED VIEW counts AS WITH u AS ({both}) {COUNTS.format('u')}",
        insert("taps", 1, 45),
    )
    closed(server, {10: 1})
    value(server, "counts", "rare", 20)


def test_an_idle_input_keeps_its_lateness_and_the_open_window(server):
    create(server, "taps", lagging(5))
    create(server, "rare", lagging(60))
    both = "SELECT * FROM taps UNION ALL SELECT * FROM rare"
    server.run(
        f"CREATE MATERIALIZED VIEW plain AS {both}",
        f"CREATE MATERIALIZED VIEW stacked AS {COUNTS.format('plain')}",
    )
    server.run(
        f"CREATE MATERIALIZED VIEW counts AS WITH u AS ({both}) {COUNTS.format('u')}",
        insert("taps", 1, 51, 115),
    )
    for view in ("counts", "stacked"):
        closed(server, {10: 1}, view)
    wait_until_idle(server, "taps", "rare")
    server.run(insert("rare", 49, 50, 56), insert("taps", 120))
    for view in ("counts", "stacked"):
        closed(server, {10: 1, 60: 3}, view)
        assert server.rows(server.errors(view, "row::jsonb ->> 'ts'")) == [
            ("1970-01-01T00:00:49",)
        ]


def test_the_range_of_a_join_puts_no_idle_input_ahead(server):
    for table in "ab":
        create(server, table, COLUMNS)
    query = "SELECT a.n, a.ts, b.n AS m FROM a LEFT JOIN b ON b.ts BETWEEN a.ts AND a.ts + INTERVAL '100 seconds'"
    server.run(
        f"CREATE MATERIALIZED VIEW pairs AS {query} EMIT ON WINDOW CLOSE",
        insert("a", 1, 200),
    )
    server.expect("SELECT n, m FROM pairs", [("1", None)])
    server.run(insert("b", 200), insert("a", 400))
    server.expect("SELECT n, m FROM pairs ORDER BY n", [("1", None), ("200", "200")])
    assert server.rows(LATE) == [("0",)]


def test_alter_table_sets_the_options_of_a_watermark(server):
    create(server, "taps", COLUMNS)
    server.run(
        f"CREATE MATERIALIZED VIEW counts AS {COUNTS.format('taps')}",
        "CREATE INDEX ON taps (n)",
        insert("taps", 1, 8),
    )
    wait_until_idle(server, "taps")
    server.run(
        "ALTER TABLE taps SET (watermark.idle_timeout = 'off', watermark.max_ahead = 'off')",
        "INSERT INTO taps VALUES (0, 'infinity')",
    )
    server.expect(watermark("taps"), [("8", "active", "taps", "INSERT")])
    assert server.rows("SELECT count(*) FROM taps") == [("3",)]
    server.run("ALTER TABLE taps RENAME TO renamed", "FLUSH")
    server.kill()
    server.start()
    assert (
        """ALTER TABLE "renamed" SET (watermark.idle_timeout = 'off'"""
        in server.rows("SHOW CREATE TABLE renamed")[0][-1]
    )
    assert (
        "idle timeout"
        in server.refusal(
            "ALTER TABLE renamed SET watermark.advance_when_idle = 'true'"
        )[1]
    )
    server.run(f"ALTER TABLE renamed SET ({QUICK}, watermark.advance_when_idle = true)")
    closed(server, {10: 2})


@pytest.mark.parametrize("kind", ["SOURCE", "TABLE"])
def test_altered_options_reach_a_running_reader(server, broker, kind):
    topic = broker.topic(2)
    options = f"{broker.options(topic)}, watermark.idle_timeout = 'off'"
    server.run(
        f"CREATE {kind} taps ({COLUMNS}) {'APPEND ONLY' * (kind == 'TABLE')} WITH ({options}) FORMAT PLAIN ENCODE JSON"
    )
    server.run(
        f"CREATE MATERIALIZED VIEW counts AS {COUNTS.format('taps')}",
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM taps",
    )
    broker.produce(topic, events(1, 15), partition=0)
    server.expect("SELECT * FROM total", [("2",)])
    assert server.rows("SELECT * FROM counts") == []
    server.run(
        f"ALTER {kind} taps SET ({QUICK}"
        + ", source_rate_limit = 1000" * (kind == "TABLE")
        + ")"
    )
    closed(server, {10: 1})


@pytest.mark.parametrize(
    ("query", "options", "rows"),
    [
        (
            "SELECT n, window_start FROM TUMBLE(taps, ts, INTERVAL '1 second') GROUP BY n, window_start EMIT ON WINDOW CLOSE",
            "",
            40000,
        ),
        (
            "SELECT n, ts FROM taps WHERE n % 100 = 0",
            "WITH (sink_rate_limit = 500)",
            400,
        ),
    ],
)
def test_a_sink_into_a_table_reorders_no_row_into_lateness(
    server, query, options, rows
):
    server.run(
        *(f"CREATE TABLE {table} ({COLUMNS}) APPEND ONLY" for table in ("taps", "w")),
        f"CREATE SINK k INTO w AS {query} {options}",
    )
    server.run(
        "INSERT INTO taps SELECT n, to_timestamp(n * 7919 % 40000) FROM generate_series(1, 40000) n",
        insert("taps", 50001),
    )
    server.expect(f"SELECT count(*) + ({LATE}) FROM w", [(str(rows),)])
    assert server.rows(LATE) == [("0",)]
    server.expect(
        watermark("w", "value / 1000000", "w"),
        server.rows("SELECT extract(epoch FROM max(ts))::int FROM w"),
    )


def test_the_backfill_of_a_sink_makes_no_row_late(server):
    server.kill()
    server.start(EDDYLINE_BACKFILL_ROWS="16")
    server.run(
        "CREATE TABLE plain AS SELECT n, to_timestamp(n * 7919 % 20000)::timestamp AS ts FROM generate_series(1, 20000) n"
    )
    server.run(
        f"CREATE TABLE w ({COLUMNS}) APPEND ONLY",
        "CREATE SINK k INTO w AS SELECT * FROM plain WITH (force_append_only = 'true')",
    )
    server.expect(f"SELECT count(*) + ({LATE}) FROM w", [("20000",)])
    assert server.rows(LATE) == [("0",)]


@pytest.mark.parametrize("time_type", ["TIMESTAMP", "TIMESTAMPTZ"])
@pytest.mark.full
def test_a_table_waits_for_the_slowest_split_of_its_sink(server, broker, time_type):
    topic = broker.topic(2)
    server.run(
        f"CREATE SOURCE taps ({COLUMNS}) WITH ({broker.options(topic)}, watermark.idle_timeout = 'off') FORMAT PLAIN ENCODE JSON"
    )
    server.run(
        f"CREATE TABLE w ({COLUMNS.replace('TIMESTAMP', time_type)}) APPEND ONLY",
        "CREATE SINK k INTO w AS SELECT * FROM taps WHERE n <> 200",
    )
    for rows, (partition, second) in enumerate([(0, 100), (1, 5), (1, 7)], 1):
        broker.produce(topic, events(second), partition=partition)
        server.expect(f"SELECT count(*), ({LATE}) FROM w", [(str(rows), "0")])
    value(server, "w", "w", 7 * 10**6)
    broker.produce(topic, events(200), partition=1)
    value(server, "w", "w", 100 * 10**6)


@pytest.mark.full
def test_error_records_are_readable_while_jobs_are_created(server):
    def create_jobs():
        with psycopg.connect(server.url, autocommit=True) as connection:
            for _ in range(200):
                connection.execute("CREATE TABLE brief (n INT)")
                connection.execute("DROP TABLE brief")

    with ThreadPoolExecutor(1) as pool:
        creating = pool.submit(create_jobs)
        while not creating.done():
            assert server.rows(LATE) == [("0",)]
        creating.result()


STAMPED = "CREATE TABLE stamped (n INT, at TIMESTAMPTZ AS {}, WATERMARK FOR at AS at) APPEND ONLY"


def commit_after_a_later_row(server):
    with psycopg.connect(server.url) as slow:
        slow.execute("INSERT INTO stamped VALUES (-1)")
        slow.execute("INSERT INTO stamped VALUES (-1)")
        server.run("INSERT INTO stamped VALUES (-1)")


@pytest.mark.parametrize("stamp", ["proctime()", "proctime() - INTERVAL '1 hour'"])
@pytest.mark.full
def test_rows_stamped_with_proctime_are_never_late(server, stamp):
    server.run(
        STAMPED.format(stamp),
        "CREATE MATERIALIZED VIEW counts AS SELECT at, count(*) FROM stamped GROUP BY at EMIT ON WINDOW CLOSE",
    )

    def write(writer):
        with psycopg.connect(server.url, autocommit=True) as connection:
            for _ in range(60):
                connection.execute(f"INSERT INTO stamped VALUES ({writer})")

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(write, range(6)))
    commit_after_a_later_row(server)
    assert server.rows("INSERT INTO stamped VALUES (9) RETURNING at") == server.rows(
        "SELECT at FROM stamped WHERE n = 9"
    )
    assert server.rows(
        f"SELECT count(*), (SELECT sum(count) FROM counts), ({LATE}) FROM stamped"
    ) == [("364", "363", "0")]


@pytest.mark.parametrize("op", [">", ">=", "<", "="])
def test_a_failing_clock_expression_passes_no_row(server, op):
    server.run(
        "CREATE TABLE t (ms BIGINT, is_pinned BOOLEAN)",
        "INSERT INTO t VALUES (1, false), (9000000000000, false)",
    )
    condition = f"ms {op} extract(epoch FROM now())::int * 1000"
    server.run(f"CREATE MATERIALIZED VIEW v AS SELECT ms FROM t WHERE {condition}")
    server.run(
        f"CREATE MATERIALIZED VIEW pinned AS SELECT ms FROM t WHERE {condition} OR is_pinned"
    )
    server.run(
        "INSERT INTO t VALUES (2, true), (3, false)", "DELETE FROM t WHERE ms = 1"
    )
    assert server.rows("SELECT * FROM v") == [] and server.rows(
        "SELECT * FROM pinned"
    ) == [("2",)]
    server.expect(
        server.errors("v", "kind, sqlstate"),
        [("evaluate", "22003")] * (2 if op == "=" else 1),
    )


@pytest.mark.skipif(
    IS_CLUSTER, reason="the stored directory is that of a standalone server"
)
def test_relations_that_release_cabf067_stored(tmp_path):
    """`stored/setup.sql` says how the directory was made."""
    shutil.copytree(Path(__file__).parent / "stored" / "cabf067", tmp_path / "server")
    server = Server(tmp_path / "server")
    try:
        wait_until_idle(server, "a", "b", "days", "seconds")
        server.run(insert("a", *range(20 * DAY, 21 * DAY, HOUR)))
        wait_until_idle(server, "a")
        server.run(
            insert("b", *range(20 * DAY, 21 * DAY, HOUR)),
            "INSERT INTO days VALUES ('1970-01-21')",
            f"INSERT INTO seconds VALUES ({20 * DAY})",
        )
        counts = [
            server.rows(f"SELECT count(*) FROM {view} WHERE ts >= '{at(20 * DAY)}'")
            for view in ("near", "daily", "exact")
        ]
        assert counts == [[("24",)], [("24",)], [("1",)]]
        commit_after_a_later_row(server)
        assert server.rows(f"SELECT count(*), ({LATE}) FROM stamped") == [("3", "0")]
        server.kill()
        server.start()
        server.run("FLUSH")
        resets = "SELECT name FROM eddy_catalog.errors e JOIN eddy_catalog.jobs j ON j.id = e.job WHERE e.kind = 'watermark' ORDER BY 1"
        assert server.rows(resets) == [("daily",), ("exact",)]
    finally:
        server.kill()


def test_a_table_waits_for_the_slowest_of_its_sinks(server):
    server.run(
        *(
            f"CREATE TABLE {table} ({COLUMNS}) APPEND ONLY WITH (watermark.idle_timeout = 'off')"
            for table in "abw"
        )
    )
    server.run(
        insert("a", 90),
        insert("b", 1),
        "BEGIN",
        "CREATE SINK ka INTO w FROM a",
        "CREATE SINK kb INTO w FROM b",
        "COMMIT",
    )
    for rows, (table, second) in enumerate([("a", 100), ("b", 5), ("b", 7)], 3):
        server.run(insert(table, second))
        server.expect(f"SELECT count(*), ({LATE}) FROM w", [(str(rows), "0")])
    value(server, "w", "w", 7 * 10**6)
    server.run("DROP SINK kb", insert("a", 101))
    value(server, "w", "w", 101 * 10**6)


def test_a_table_does_not_wait_for_an_idle_sink(server):
    server.run(
        *(
            f"CREATE TABLE {table} ({COLUMNS}) APPEND ONLY WITH ({QUICK})"
            for table in "abw"
        )
    )
    server.run(
        "CREATE SINK ka INTO w FROM a", "CREATE SINK kb INTO w FROM b", insert("a", 100)
    )
    value(server, "w", "w", 100 * 10**6)
