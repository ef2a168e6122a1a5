"""Where watermarks come from: splits, idle inputs, ends, restarts. And what happens to
the rows below them.
"""

import datetime
import json
import time

import pytest

from harness import until

pytestmark = pytest.mark.cluster_nightly

COLUMNS = "n INT, ts TIMESTAMP, WATERMARK FOR ts AS ts"
COUNTS = "SELECT extract(epoch FROM window_end)::int AS e, count(*) FROM TUMBLE({}, ts, INTERVAL '10 seconds') GROUP BY window_end EMIT ON WINDOW CLOSE"
QUICK = "watermark.idle_timeout = '1 second'"
LATE = "SELECT count(*) FROM eddy_catalog.errors WHERE kind = 'late'"


def at(seconds):
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).strftime(
        "%Y-%m-%d %H:%M:%S"
    )


def events(*seconds):
    return [json.dumps({"n": second, "ts": at(second)}) for second in seconds]


def insert(table, *seconds):
    return f"INSERT INTO {table} VALUES " + ", ".join(
        f"({second}, '{at(second)}')" for second in seconds
    )


def closed(server, expected, view="counts"):
    server.expect(
        f"SELECT * FROM {view} ORDER BY e",
        [(str(end), str(count)) for end, count in expected.items()],
    )


def watermark(
    name, columns="value / 1000000, status, held_by, held_by_split", relation="taps"
):
    return f"SELECT {columns} FROM eddy_catalog.watermarks WHERE name = '{name}' AND relation = '{relation}'"


def kafka_counts(server, broker, topic, options):
    server.run(
        f"CREATE SOURCE taps ({COLUMNS}) WITH ({broker.options(topic)}, {options}) FORMAT PLAIN ENCODE JSON"
    )
    server.run(f"CREATE MATERIALIZED VIEW counts AS {COUNTS.format('taps')}")


@pytest.mark.cluster_sample
def test_the_slowest_partition_holds_the_watermark_also_after_a_restart(server, broker):
    topic = broker.topic(3)
    kafka_counts(server, broker, topic, "watermark.idle_timeout = 'off'")
    for partition, seconds in enumerate([(1, 95), (2, 15), (3, 55)]):
        broker.produce(topic, events(*seconds), partition=partition)
    closed(server, {10: 3})
    server.expect(watermark("counts"), [("15", "active", "taps", "1")])
    metrics = server.metrics()
    assert (
        'name="counts",input="taps",column="ts",held_by="taps",split="1"} 1' in metrics
    )
    assert (
        'eddyline_watermark_timestamp_seconds{job="2",name="counts",input="taps",column="ts"} 15\n'
        in metrics
    )
    server.run("FLUSH", "ALTER MATERIALIZED VIEW counts SET PARALLELISM = 3")
    server.kill()
    server.start()
    broker.produce(topic, events(14, 16, 70), partition=1)
    closed(server, {10: 3, 20: 2})
    server.expect(watermark("counts"), [("55", "active", "taps", "2")])
    server.expect(server.errors("counts", "kind, row::jsonb ->> 'n'"), [("late", "14")])


def test_an_idle_partition_holds_nobody_back(server, broker):
    topic = broker.topic(3)
    kafka_counts(server, broker, topic, QUICK)
    broker.produce(topic, events(1), partition=1)
    broker.produce(topic, events(2, 25), partition=0)
    closed(server, {10: 2})
    server.expect(watermark("counts"), [("25", "idle", None, None)])
    broker.produce(topic, events(5, 26), partition=2)
    broker.produce(topic, events(31), partition=0)
    closed(server, {10: 2, 30: 2})
    assert server.rows(LATE) == [("1",)]


def test_a_throttled_reader_is_not_idle(server, broker):
    topic = broker.topic(2)
    for partition in range(2):
        broker.produce(topic, events(*range(101)), partition=partition)
    server.run("SET streaming_parallelism = 1")
    kafka_counts(server, broker, topic, f"{QUICK}, source_rate_limit = 40")
    closed(server, {end: 20 for end in range(10, 101, 10)})
    assert server.rows(LATE) == [("0",)]


@pytest.mark.parametrize("interruption", ["pause", "outage"])
def test_a_paused_or_disconnected_reader_does_not_advance_by_the_clock(
    server, broker, interruption
):
    topic = broker.topic()
    kafka_counts(server, broker, topic, f"{QUICK}, watermark.advance_when_idle = true")
    broker.produce(topic, events(1))
    server.expect(watermark("counts", "status"), [("idle",)])
    server.run("ALTER SOURCE taps PAUSE") if interruption == "pause" else broker.stop()
    server.expect(watermark("counts", "status"), [("active",)])
    held = server.rows(watermark("counts"))
    time.sleep(2.5)
    assert server.rows(watermark("counts")) == held


def test_the_last_window_closes_by_the_clock_only_on_request(server):
    for table, option in [
        ("taps", ", watermark.advance_when_idle = true"),
        ("still", ""),
    ]:
        server.run(
            f"CREATE TABLE {table} ({COLUMNS}) APPEND ONLY WITH ({QUICK}{option})"
        )
        server.run(
            f"CREATE MATERIALIZED VIEW of_{table} AS {COUNTS.format(table)}",
            insert(table, 1, 7),
        )
    closed(server, {10: 2}, "of_taps")
    assert server.rows("SELECT * FROM of_still") == []


def files(folder, *contents):
    folder.mkdir(exist_ok=True)
    for number, seconds in enumerate(contents):
        (folder / f"{number}.json").write_text("\n".join(events(*seconds)) + "\n")
    return f"connector = 'file', path = '{folder}/*.json'"


def test_the_end_of_a_bounded_source_closes_all_windows_and_a_stop_closes_none(
    server, tmp_path
):
    source = files(tmp_path / "in", range(30000, 60000), range(45000), [7])
    for name, option in [("ends", "bounded = true"), ("taps", QUICK)]:
        server.run(
            f"CREATE SOURCE {name} ({COLUMNS}) WITH ({source}, {option}) FORMAT PLAIN ENCODE JSON"
        )
        server.run(f"CREATE MATERIALIZED VIEW of_{name} AS {COUNTS.format(name)}")
    server.expect("SELECT count(*), sum(count) FROM of_ends", [("6000", "75001")])
    server.expect("SELECT count(*), sum(count) FROM of_taps", [("5999", "74991")])
    assert server.rows(watermark("of_ends", "status", "ends")) == [("ended",)]
    server.run("FLUSH")
    server.process.terminate()
    server.process.wait()
    server.start()
    server.expect(watermark("of_taps"), [("59999", "idle", None, None)])
    assert server.rows("SELECT count(*), sum(count) FROM of_taps") == [
        ("5999", "74991")
    ]
    assert server.rows(LATE) == [("0",)]


def test_a_table_with_a_connector_has_the_watermark_of_its_reader(server, broker):
    topic = broker.topic()
    server.run(
        f"CREATE TABLE taps ({COLUMNS}) APPEND ONLY WITH ({broker.options(topic)}, watermark.idle_timeout = 'off') FORMAT PLAIN ENCODE JSON"
    )
    server.run(
        f"CREATE MATERIALIZED VIEW counts AS {COUNTS.format('taps')}",
        insert("taps", 2, 500),
    )
    broker.produce(topic, events(1, 12))
    closed(server, {10: 2})
    assert server.rows(watermark("taps")) == [("12", "active", "taps", "0")]


def test_a_new_view_loads_old_rows_before_any_window_closes(server):
    server.kill()
    server.start(EDDYLINE_BACKFILL_ROWS="50", EDDYLINE_FAILPOINTS="actors_evict=error")
    server.run(f"CREATE TABLE taps ({COLUMNS}) APPEND ONLY")
    server.run(
        "INSERT INTO taps SELECT n, to_timestamp(n * 7919 % 20000) FROM generate_series(1, 20000) n"
    )
    server.run(f"CREATE MATERIALIZED VIEW counts AS {COUNTS.format('taps')}")
    server.expect(
        "SELECT count(*), min(count), max(count) FROM counts", [("1999", "10", "10")]
    )


def test_an_idle_table_follows_those_that_it_shares_windows_with(server):
    server.run(
        *(
            f"CREATE TABLE {table} ({COLUMNS}) APPEND ONLY WITH ({QUICK})"
            for table in ("taps", "rare")
        )
    )
    both = "SELECT * FROM taps UNION ALL SELECT * FROM rare"
    server.run(
        f"CREATE MATERIALIZED VIEW plain AS {both}",
        f"CREATE MATERIALIZED VIEW stacked AS {COUNTS.format('plain')}",
    )
    server.run(
        f"CREATE MATERIALIZED VIEW counts AS WITH u AS ({both}) {COUNTS.format('u')}"
    )
    server.run(f"BEGIN; {insert('rare', 1)}; {insert('taps', 2, 25)}; COMMIT")
    for view in ("counts", "stacked"):
        closed(server, {10: 2}, view)
    server.run(f"BEGIN; {insert('rare', 3, 26)}; {insert('taps', 35)}; COMMIT")
    for view in ("counts", "stacked"):
        closed(server, {10: 2, 30: 2}, view)
        assert server.rows(server.errors(view, "kind, row::jsonb ->> 'ts'")) == [
            ("late", "1970-01-01T00:00:03")
        ]
    assert server.rows("SELECT count(*) FROM plain") == [("6",)]


def test_a_stalled_input_is_named_and_only_the_latest_watermark_of_the_others_counts(
    server,
):
    server.run(
        *(
            f"CREATE TABLE {table} ({COLUMNS}) APPEND ONLY WITH (watermark.idle_timeout = 'off')"
            for table in ("taps", "rare")
        )
    )
    server.run(
        f"CREATE MATERIALIZED VIEW counts AS WITH u AS (SELECT * FROM taps UNION ALL SELECT * FROM rare) {COUNTS.format('u')}"
    )
    server.run(insert("rare", 1), *(insert("taps", second) for second in range(2, 40)))
    assert server.rows(watermark("counts", relation="counts", columns="held_by")) == [
        ("rare",)
    ]
    assert server.rows(watermark("counts", relation="rare")) == [
        ("1", "active", "rare", "INSERT")
    ]
    server.run(insert("rare", 100))
    closed(server, {10: 9, 20: 10, 30: 10})


def test_future_and_null_times_advance_nothing(server):
    server.run(
        f"CREATE TABLE taps ({COLUMNS}) APPEND ONLY WITH (watermark.max_ahead = '1 minute')"
    )
    server.run(f"CREATE MATERIALIZED VIEW counts AS {COUNTS.format('taps')}")
    server.run(
        insert("taps", 1, int(time.time()) + 600),
        "INSERT INTO taps VALUES (2, NULL), (3, 'infinity')",
        insert("taps", 4),
    )
    assert server.rows("SELECT n FROM taps ORDER BY n") == [("1",), ("2",), ("4",)]
    assert server.rows(server.errors("taps", "kind")) == [("future",)] * 2
    assert server.rows(watermark("taps", "value / 1000000, late_rows")) == [("4", "2")]
    assert server.rows("SELECT * FROM counts") == []


def test_late_rows_keep_their_values_and_are_all_replayed(server):
    columns = """n BIGINT, "it's" TEXT, price NUMERIC(20, 4), f FLOAT8, raw BYTEA, doc JSONB, wait INTERVAL, day DATE, tags TEXT[], key UUID, ts TIMESTAMPTZ"""
    values = r"""SELECT 9007199254740993, E'a"\\\n\u00e9', 1234567890123456.7891, 'NaN', '\xdead', '{"a": [null]}', '1 mon 2 days 00:00:00.000003', 'infinity',
        '{a,NULL,"b,c"}', '0f8fad5b-d9cb-469f-a165-70867728950e', '2024-01-01 00:00:00.000001+00' FROM generate_series(1, 2500)"""
    server.run(
        f"CREATE TABLE taps ({columns}, WATERMARK FOR ts AS ts) APPEND ONLY",
        *(f"CREATE TABLE {name} ({columns})" for name in ("copy", "replayed")),
    )
    server.run(
        "INSERT INTO taps (ts) VALUES ('2025-01-01')",
        f"INSERT INTO taps {values}",
        f"INSERT INTO copy {values}",
    )
    assert 'eddyline_late_rows_total{job="1",name="taps"} 2500' in server.metrics()
    server.kill()
    server.start()
    server.run("REPLAY LATE ROWS OF taps INTO replayed")
    assert server.rows("SELECT * FROM replayed") == server.rows("SELECT * FROM copy")
    assert server.rows("SELECT count(*) FROM taps") == [("1",)]


def test_a_watermark_keeps_the_zone_of_its_days(server):
    server.run(
        "SET timezone = 'Europe/Berlin'",
        "CREATE TABLE taps (ts TIMESTAMPTZ, WATERMARK FOR ts AS ts - INTERVAL '1 day') APPEND ONLY",
        "SET timezone = 'UTC'",
    )
    definition = server.rows("SHOW CREATE TABLE taps")[0][-1]
    server.run(
        definition.replace("taps", "copy"),
        "ALTER TABLE taps ADD COLUMN n INT",
        "ALTER TABLE taps RENAME COLUMN ts TO seen",
    )
    for table in ("taps", "copy"):
        server.run(f"INSERT INTO {table} VALUES ('2024-03-31 12:00+02')")
        server.expect(
            watermark(table, "watermark", table), [("2024-03-30 11:00:00+00",)]
        )
    assert server.refusal("ALTER TABLE taps DROP COLUMN seen")[0] == "2BP01"


def test_a_sink_gets_each_window_once_across_kills(server, broker):
    topic = broker.topic()
    generated = "connector = 'datagen', fields.n.kind = 'sequence', fields.n.start = 0, fields.n.end = 59999, datagen.split.num = 3, datagen.rows.per.second = 12000"
    server.run(
        f"CREATE SOURCE taps (n INT, ts TIMESTAMPTZ AS to_timestamp(n / 10), WATERMARK FOR ts AS ts) WITH ({generated}) FORMAT PLAIN ENCODE JSON"
    )
    server.run(
        f"CREATE SINK counts AS {COUNTS.format('taps')} WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON"
    )
    for _ in range(3):
        time.sleep(1.4)
        server.kill()
        server.start()
    windows = lambda: sorted(
        (row["e"], row["count"])
        for row in (json.loads(value) for _, value in broker.read(topic))
    )
    until(windows, [(end, 100) for end in range(10, 6001, 10)])


@pytest.mark.parametrize(
    ("statement", "words"),
    [
        (
            f"CREATE MATERIALIZED VIEW v AS {COUNTS.format('plain')}",
            "WATERMARK FOR ts AS",
        ),
        (
            "CREATE MATERIALIZED VIEW v AS SELECT n, count(*) FROM taps GROUP BY n EMIT ON WINDOW CLOSE",
            "window_start or window_end",
        ),
        (
            "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM taps GROUP BY ts + INTERVAL '1 month' EMIT ON WINDOW CLOSE",
            "when a row of this query is final",
        ),
        (f"CREATE VIEW v AS {COUNTS.format('taps')}", "not materialized"),
        (f"CREATE TABLE t ({COLUMNS})", "APPEND ONLY"),
        (
            "CREATE TABLE t (ts TEXT, WATERMARK FOR ts AS ts) APPEND ONLY",
            "timestamp, date or integer",
        ),
        (
            "CREATE TABLE t (ts TIMESTAMP, WATERMARK FOR at AS ts) APPEND ONLY",
            "does not exist",
        ),
        (
            "CREATE TABLE t (ts TIMESTAMP, at TIMESTAMP, WATERMARK FOR ts AS at) APPEND ONLY",
            "alone",
        ),
        (
            "CREATE TABLE t (ts TIMESTAMP, WATERMARK FOR ts AS ts WITH TTL) APPEND ONLY",
            "WITH TTL",
        ),
        (
            f"CREATE TABLE t ({COLUMNS}) APPEND ONLY WITH (watermark.idle_timeout = 'soon')",
            "positive interval",
        ),
        ("ALTER TABLE taps SET (watermark.idle_timeout = 'soon')", "positive interval"),
        ("ALTER TABLE taps SET (watermark.idle = '1 second')", "does not apply"),
        (
            "ALTER TABLE taps SET (watermark.idle_timeout = 'off', watermark.advance_when_idle = true)",
            "needs a timestamp column and an idle timeout",
        ),
        ("ALTER TABLE taps SET retention_seconds = 5", "cannot be added"),
        ("ALTER TABLE plain SET (watermark.idle_timeout = 'off')", "has no watermark"),
        (
            f"CREATE TABLE t ({COLUMNS}) APPEND ONLY WITH (watermark.idle = '1 second')",
            "does not apply",
        ),
        ("CREATE TABLE t (n INT) WITH (retention_seconds = 5)", "APPEND ONLY"),
        ("CREATE MATERIALIZED VIEW v AS SELECT now() FROM taps", "in WHERE or HAVING"),
        (
            "CREATE MATERIALIZED VIEW v AS SELECT * FROM taps WHERE n > extract(hour FROM now())",
            "plus or minus a constant",
        ),
        (
            "CREATE MATERIALIZED VIEW v AS SELECT proctime() FROM taps",
            "generated column",
        ),
        (
            "CREATE MATERIALIZED VIEW v AS SELECT t.n FROM taps t JOIN plain FOR SYSTEM_TIME AS OF PROCTIME() p ON t.n = p.n",
            "create an index",
        ),
        (
            "CREATE MATERIALIZED VIEW v AS SELECT * FROM plain FOR SYSTEM_TIME AS OF PROCTIME()",
            "right side",
        ),
        ("SELECT * FROM taps t ASOF JOIN plain p ON t.n = p.n", "needs an inequality"),
        (
            "SELECT * FROM taps t ASOF JOIN plain p MATCH_CONDITION (t.ts >= p.ts) ON t.n = p.n",
            "MATCH_CONDITION",
        ),
        ("SELECT * FROM SESSION(taps, ts, INTERVAL '1 month')", "without months"),
    ],
)
def test_what_cannot_work_is_refused_with_a_remedy(server, statement, words):
    server.run(
        f"CREATE TABLE taps ({COLUMNS}) APPEND ONLY",
        "CREATE TABLE plain (n INT, ts TIMESTAMP)",
    )
    assert words in server.refusal(statement)[1]
