"""State that ends: cleanup by watermark and by age, filters by the clock, and windows
in time zones.
"""

import datetime
import time
from zoneinfo import ZoneInfo

import pytest

from harness import until

pytestmark = pytest.mark.cluster_nightly

WINDOWS = "TUMBLE(taps, ts, INTERVAL '10 seconds')"
BOUNDED = {
    "aggregate": f"SELECT window_start, k, count(DISTINCT n), max(n) FROM {WINDOWS} GROUP BY 1, 2",
    "closing": f"SELECT window_start, k, array_agg(n) FROM {WINDOWS} GROUP BY 1, 2 EMIT ON WINDOW CLOSE",
    "distinct": "SELECT DISTINCT k, date_trunc('second', ts) FROM taps",
    "top": f"SELECT DISTINCT ON (window_end, k) n FROM {WINDOWS} ORDER BY window_end, k, n",
    "lag": "SELECT lag(n, 2) OVER (PARTITION BY k ORDER BY ts) FROM taps",
    "range": "SELECT avg(n::float8) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '20 seconds' PRECEDING) FROM taps",
    "session": "SELECT count(*) OVER (PARTITION BY k ORDER BY ts SESSION WITH GAP '2 seconds') FROM taps",
    "interval join": "SELECT a.n FROM taps a FULL JOIN taps b ON a.k = b.k AND b.ts >= a.ts AND b.ts - a.ts < INTERVAL '9 seconds'",
    "window join": f"SELECT a.n FROM {WINDOWS} a JOIN {WINDOWS} b USING (window_start, k)",
    "as of": "SELECT a.n, b.n AS m FROM taps a ASOF JOIN taps b ON a.k = b.k AND a.ts > b.ts",
}
TAPS = "CREATE TABLE taps (n INT, k INT, ts TIMESTAMPTZ, WATERMARK FOR ts AS ts - INTERVAL '5 seconds') APPEND ONLY"
IN_MEMORY = "SELECT coalesce(max(state_rows), 0) FROM eddy_catalog.operators WHERE operator NOT LIKE 'Materialize%'"


def growth(server, query):
    lines = [
        line
        for (line,) in server.rows(f"EXPLAIN CREATE MATERIALIZED VIEW v AS {query}")
    ]
    return [
        line.split("; ")[-1].split()[0]
        for line in lines[lines.index("State tables:") + 1 :]
        if "(materialized)" not in line
    ]


@pytest.mark.parametrize("query", BOUNDED.values(), ids=BOUNDED.keys())
def test_state_below_the_watermark_leaves_memory_and_the_store(server, query):
    server.run(TAPS)
    assert set(growth(server, query)) == {"bounded"}
    server.run(
        f"CREATE MATERIALIZED VIEW v AS {query}",
        "INSERT INTO taps SELECT n, n % 5, to_timestamp(n) FROM generate_series(1, 5000) n",
    )
    is_small = lambda rows: int(rows[0][0]) < 100
    server.expect(IN_MEMORY, is_small)
    # A restart loads small tables whole, so it shows what the store still has.
    time.sleep(0.5)
    server.run("FLUSH")
    server.kill()
    server.start(EDDYLINE_CHECKPOINT_INTERVAL="1h")
    server.expect(
        "SELECT count(*) > 0 FROM eddy_catalog.operators WHERE state_rows > 0", [("t",)]
    )
    assert is_small(server.rows(IN_MEMORY))


def test_explain_names_state_that_grows(server):
    server.run(TAPS)
    for query in [
        "SELECT k, count(*) FROM taps GROUP BY k",
        "SELECT sum(n) OVER (ORDER BY ts) FROM taps",
        "SELECT a.n FROM taps a JOIN taps b ON a.k = b.k AND a.ts > b.ts",
    ]:
        assert growth(server, query).count("unbounded") == 1


def test_rows_of_one_time_that_exceed_the_cache_all_come_once(server):
    server.kill()
    server.start(EDDYLINE_BACKFILL_ROWS="4", EDDYLINE_FAILPOINTS="actors_evict=error")
    server.run(
        TAPS,
        f"CREATE MATERIALIZED VIEW v AS SELECT n, count(*) FROM {WINDOWS} GROUP BY window_start, n EMIT ON WINDOW CLOSE",
    )
    server.run(
        "INSERT INTO taps SELECT n, 0, to_timestamp(n % 3 * 10) FROM generate_series(1, 9000) n"
    )
    server.kill()
    server.start(EDDYLINE_BACKFILL_ROWS="4")
    server.run("INSERT INTO taps VALUES (0, 0, to_timestamp(100))")
    server.expect(
        "SELECT count(*), count(DISTINCT n), max(count) FROM v", [("9000", "9000", "1")]
    )


def test_what_expired_during_a_stop_is_retracted_over_several_epochs(server):
    server.run(
        "SET streaming_parallelism = 1", "CREATE TABLE taps (n INT, ts TIMESTAMPTZ)"
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM taps WHERE ts > now()"
    )
    # Enough rows for several checkpoints, which are all that a cluster's frontend sees.
    server.run(
        "INSERT INTO taps SELECT n, now() + INTERVAL '2 seconds' + n * INTERVAL '1 microsecond' FROM generate_series(1, 8000) n"
    )
    server.kill()
    time.sleep(2)
    server.start(EDDYLINE_BACKFILL_ROWS="1")
    seen = set()
    until(
        lambda: seen.add(int(server.rows("SELECT * FROM v")[0][0])) or 0 in seen, True
    )
    assert len(seen) > 3


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("ts > now() - INTERVAL '1 hour' OR flag", "2,3,4,5"),
        ("now() - ts < INTERVAL '1 hour'", "2,3,4"),
        ("ts + INTERVAL '1 hour' > current_timestamp AND 6 / n > 1", "2,3"),
        ("ts BETWEEN now() - INTERVAL '1 month' AND now()", "1,2,3"),
        ("NOT ts >= now()", "1,2,3"),
        ("ts::date > current_date + 1", "4"),
        (
            "date_trunc('year', ts - INTERVAL '400 days') = date_trunc('year', now() - INTERVAL '400 days') AND n = 2",
            "2",
        ),
        ("ts::timestamp > localtimestamp - INTERVAL '1 day'", "2,3,4"),
        (
            "extract(epoch FROM ts)::bigint * 1000 > extract(epoch FROM now()) * 1000 - 60000",
            "2,3,4",
        ),
    ],
)
@pytest.mark.parametrize("zone", ["UTC", "America/New_York"])
def test_a_filter_by_the_clock_gives_what_select_gives(
    server, condition, expected, zone
):
    server.run(
        f"SET timezone = '{zone}'",
        "CREATE TABLE taps (n INT, ts TIMESTAMPTZ, flag BOOL)",
    )
    server.run(f"CREATE MATERIALIZED VIEW v AS SELECT n FROM taps WHERE {condition}")
    server.run(
        "INSERT INTO taps VALUES (1, now() - INTERVAL '2 days', NULL), (2, now() - INTERVAL '1 second', NULL), (3, now() - INTERVAL '1 second', true), "
        "(4, now() + INTERVAL '3 days', false), (5, NULL, true)"
    )
    for rows in ["v", f"taps WHERE {condition}"]:
        assert server.rows(
            f"SELECT string_agg(n::text, ',' ORDER BY n) FROM {rows}"
        ) == [(expected,)]


@pytest.mark.full
def test_an_idle_view_of_the_clock_takes_no_barriers_until_a_row_is_due(server):
    server.run(
        "CREATE TABLE taps (ts TIMESTAMPTZ)",
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM taps WHERE ts > now()",
    )
    server.run(
        "INSERT INTO taps VALUES (now() + INTERVAL '5 seconds'), (now() + INTERVAL '1 day')"
    )
    epoch = "SELECT max(epoch) FROM eddy_catalog.barriers"
    time.sleep(2.5)
    before = server.rows(epoch)
    time.sleep(1.2)
    assert (server.rows(epoch), server.rows("SELECT * FROM v")) == (before, [("2",)])
    server.expect("SELECT * FROM v", [("1",)])


def test_retention_removes_rows_from_a_table_and_its_index_but_not_from_views(server):
    server.run(
        "CREATE TABLE taps (n INT, seen TIMESTAMPTZ AS proctime()) APPEND ONLY WITH (retention_seconds = 2)",
        "CREATE INDEX ON taps (n)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM taps",
        "INSERT INTO taps VALUES (1), (2)",
    )
    assert server.rows(
        "SELECT count(*) FROM taps WHERE seen BETWEEN now() - INTERVAL '1 minute' AND now()"
    ) == [("2",)]
    assert len(server.rows("SELECT * FROM taps")[0]) == 2
    server.kill()
    server.start()
    server.expect("SELECT * FROM taps", [])
    server.run(
        "ALTER TABLE taps ADD COLUMN note TEXT", "INSERT INTO taps VALUES (3, 'new')"
    )
    assert server.rows("SELECT n, note FROM taps") == [("3", "new")]
    server.expect(
        "SELECT (SELECT count(*) FROM taps), (SELECT count(*) FROM taps WHERE n = 3), count FROM v",
        [("0", "0", "3")],
    )


def test_windows_of_processing_time_close(server):
    generated = "connector = 'datagen', datagen.rows.per.second = 200, fields.n.kind = 'sequence', fields.n.start = 1, fields.n.end = 500"
    columns = "n INT, seen TIMESTAMPTZ AS proctime(), WATERMARK FOR seen AS seen"
    server.run(
        f"CREATE TABLE taps ({columns}) APPEND ONLY WITH ({generated}, retention_seconds = 600) FORMAT PLAIN ENCODE JSON"
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM TUMBLE(taps, seen, INTERVAL '1 second') GROUP BY window_end EMIT ON WINDOW CLOSE"
    )
    server.expect("SELECT sum(count), count(*) > 1 FROM v", [("500", "t")])


@pytest.mark.parametrize(
    "zone", ["Europe/Berlin", "America/Havana", "Australia/Lord_Howe", "Asia/Kathmandu"]
)
def test_days_in_a_zone_are_those_of_its_calendar(server, zone):
    server.run(TAPS)
    days = f"TUMBLE(taps, ts, INTERVAL '1 day', timezone => '{zone}')"
    server.run(
        f"CREATE MATERIALIZED VIEW v AS SELECT window_start, window_end, count(*) FROM {days} GROUP BY 1, 2 EMIT ON WINDOW CLOSE"
    )
    first, step, by_day = 1704067200, 900, {}
    for part in range(4):
        server.run(
            f"INSERT INTO taps SELECT n, 0, to_timestamp({first} + n * {step}) FROM generate_series({part * 8784}, {part * 8784 + 8783}) n"
        )
    for n in range(4 * 8784):
        instant = datetime.datetime.fromtimestamp(first + n * step, datetime.UTC)
        by_day.setdefault(instant.astimezone(ZoneInfo(zone)).date(), []).append(instant)
    starts = [instants[0] for instants in by_day.values()]
    expected = [
        (start, end, len(instants))
        for start, end, instants in zip(
            starts, starts[1:], by_day.values(), strict=False
        )
    ]
    assert (
        server.connection.execute("SELECT * FROM v ORDER BY 1").fetchall()[1:]
        == expected[1:]
    )


def test_offsets_and_months_of_windows(server):
    server.run(TAPS, "INSERT INTO taps VALUES (1, 0, '2024-03-01 03:00+00')")
    for windows, expected in [
        (
            "TUMBLE(taps, ts, INTERVAL '1 day', INTERVAL '6 hours')",
            [("2024-02-29 06:00", "2024-03-01 06:00")],
        ),
        (
            "TUMBLE(taps, ts, INTERVAL '1 month', timezone => 'America/New_York')",
            [("2024-02-01 05:00", "2024-03-01 05:00")],
        ),
        (
            "TUMBLE(taps, ts, INTERVAL '1 hour', timezone => 'Asia/Kolkata')",
            [("2024-03-01 02:30", "2024-03-01 03:30")],
        ),
        (
            "HOP(taps, ts, INTERVAL '1 month', INTERVAL '2 months', INTERVAL '-1 day')",
            [
                ("2024-01-31 00:00", "2024-03-31 00:00"),
                ("2024-02-29 00:00", "2024-04-30 00:00"),
            ],
        ),
    ]:
        assert (
            server.rows(
                f"SELECT left(window_start::text, 16), left(window_end::text, 16) FROM {windows} ORDER BY 1"
            )
            == expected
        )


def test_definitions_over_windows_and_lookups_follow_a_rename(server):
    server.run(
        TAPS,
        "CREATE TABLE cards (k INT PRIMARY KEY)",
        "INSERT INTO taps VALUES (1, 2, now())",
        "INSERT INTO cards VALUES (2)",
    )
    query = "SELECT taps.n, cards.k FROM TUMBLE(taps, taps.ts, ('1 minute')) JOIN cards FOR SYSTEM_TIME AS OF PROCTIME() ON taps.k = cards.k"
    server.run(
        f"CREATE MATERIALIZED VIEW v AS {query}",
        "ALTER TABLE taps RENAME TO old_taps",
        "ALTER TABLE cards RENAME TO old_cards",
    )
    definition = server.rows("SHOW CREATE MATERIALIZED VIEW v")[0][-1]
    server.run("DROP MATERIALIZED VIEW v", definition)
    assert server.rows("SELECT * FROM v") == [("1", "2")]
