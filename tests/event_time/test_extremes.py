"""Infinite times, and the first and last values of each type, in every operator that acts on time."""

import pytest

from event_time.test_watermarks import COLUMNS, COUNTS, closed, insert, watermark

pytestmark = pytest.mark.cluster_nightly

TIMESTAMPS = [
    "-infinity",
    "4713-11-24 BC",
    "0001-01-01",
    "1969-12-31 23:59:59.999999",
    "262142-12-31 23:59:59",
    "294246-12-31",
    "infinity",
]
VALUES = {
    "TIMESTAMP": TIMESTAMPS,
    "TIMESTAMPTZ": TIMESTAMPS,
    "DATE": [
        "-infinity",
        "4713-11-24 BC",
        "1969-12-31",
        "262142-12-31",
        "5874897-12-31",
        "infinity",
    ],
    "BIGINT": [-(2**63), -(2**63) + 1, 0, 2**63 - 2, 2**63 - 1],
    "INT": [-(2**31), 0, 2**31 - 1],
}
STOPPED = "SELECT name, reason FROM eddy_catalog.jobs WHERE status <> 'running' OR reason IS NOT NULL"


def queries(kind):
    is_integer = "INT" in kind
    span = "7" if is_integer else "INTERVAL '7 days'"
    step = "7" if kind == "DATE" else span
    closing = [
        "SELECT ts, count(*) FROM a GROUP BY ts",
        f"SELECT ts + {step} AS later, count(*) FROM (SELECT ts FROM a UNION ALL SELECT ts - {step} FROM b) u GROUP BY 1",
        f"SELECT window_start, window_end, count(*) FROM SESSION(a, ts, {span}, n) GROUP BY window_start, window_end",
        f"SELECT ts, sum(n) OVER (ORDER BY ts RANGE BETWEEN {span} PRECEDING AND {span} FOLLOWING) FROM a",
        "SELECT ts, lag(ts) OVER (ORDER BY ts) FROM a",
        f"SELECT a.ts, b.ts AS other FROM a LEFT JOIN b ON a.n = b.n AND b.ts BETWEEN a.ts - {step} AND a.ts + {step}",
        "SELECT a.ts, b.ts AS other FROM a ASOF LEFT JOIN b ON a.n = b.n AND a.ts >= b.ts",
    ]
    if is_integer:
        closing += [
            f"SELECT {bucket} AS bucket, count(*) FROM (SELECT * FROM a UNION ALL SELECT * FROM b) u GROUP BY 1"
            for bucket in ("ts / 10 * 10", "to_timestamp(ts)")
        ]
        clock = "extract(epoch FROM now())::bigint"
    else:
        windows = [
            f"TUMBLE(u, ts, {span})",
            f"TUMBLE(u, ts, {span}, INTERVAL '-1 hour')",
            "TUMBLE(u, ts, INTERVAL '1 month')",
        ]
        windows += [
            f"HOP(u, ts, INTERVAL '3 days', {span})",
            "HOP(u, ts, INTERVAL '1 month', INTERVAL '1 year')",
        ]
        windows += [
            f"TUMBLE(u, ts, {size}, timezone => 'Asia/Tokyo')"
            for size in (span, "INTERVAL '1 hour'")
            if kind == "TIMESTAMPTZ"
        ]
        united = "WITH u AS (SELECT * FROM a UNION ALL SELECT * FROM b)"
        closing += [
            f"{united} SELECT window_end, count(*) FROM {window} GROUP BY window_end"
            for window in windows
        ]
        buckets = [
            "date_trunc('week', ts)",
            "date_trunc('year', ts)",
            f"date_bin({span}, ts, '2001-01-01')",
            "ts::date",
            "extract(epoch FROM ts)::bigint",
        ]
        closing += [
            f"{united} SELECT {bucket} AS bucket, count(*) FROM u GROUP BY 1"
            for bucket in buckets
        ]
        clock = f"now() - {span}"
    return [
        f"{query} {emit}" for query in closing for emit in ("", "EMIT ON WINDOW CLOSE")
    ] + [f"SELECT ts FROM a WHERE ts {op} {clock}" for op in "<>"]


@pytest.mark.parametrize("kind", VALUES)
@pytest.mark.full
def test_no_time_stops_a_view(server, kind):
    server.run("SET streaming_parallelism = 1")
    for table in "ab":
        options = "watermark.idle_timeout = '1 second', watermark.max_ahead = 'off'"
        server.run(
            f"CREATE TABLE {table} (n INT, ts {kind}, WATERMARK FOR ts AS ts) APPEND ONLY WITH ({options})"
        )
    views = queries(kind)
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW v{number} AS {query}"
            for number, query in enumerate(views)
        )
    )
    server.expect(watermark("b", "status", "b"), [("idle",)])
    for value in VALUES[kind]:
        server.run(f"INSERT INTO a VALUES (1, '{value}'), (1, '{value}')")
    server.run(
        "INSERT INTO b VALUES "
        + ", ".join(f"(1, '{value}')" for value in VALUES[kind]),
        "FLUSH",
    )
    assert [
        (views[int(name[1:])], reason) for name, reason in server.rows(STOPPED)
    ] == []
    assert server.rows("SELECT count(*) FROM a") == [(str(2 * len(VALUES[kind])),)]
    for number in range(len(views)):
        server.rows(f"SELECT * FROM v{number}")


def test_an_infinite_time_is_in_no_window_and_advances_nothing(server):
    server.run(
        f"CREATE TABLE taps ({COLUMNS}) APPEND ONLY WITH (watermark.max_ahead = 'off')"
    )
    server.run(
        "CREATE MATERIALIZED VIEW windows AS SELECT n, window_start FROM TUMBLE(taps, ts, INTERVAL '10 seconds')"
    )
    server.run(
        "CREATE MATERIALIZED VIEW sessions AS SELECT n, window_end FROM SESSION(taps, ts, INTERVAL '10 seconds') WHERE n < 0"
    )
    server.run(
        f"CREATE MATERIALIZED VIEW counts AS {COUNTS.format('taps')}",
        "INSERT INTO taps VALUES (-2, '-infinity'), (-1, 'infinity')",
    )
    server.run(insert("taps", 1), insert("taps", 12))
    closed(server, {10: 1})
    assert server.rows("SELECT * FROM windows WHERE n < 0 ORDER BY n") == [
        ("-2", None),
        ("-1", None),
    ]
    assert server.rows("SELECT * FROM sessions ORDER BY n") == [
        ("-2", "-infinity"),
        ("-1", "infinity"),
    ]
    assert set(server.rows(server.errors("windows", "kind, sqlstate"))) == {
        ("evaluate", "22008")
    }
    assert (
        server.refusal("SELECT * FROM TUMBLE(taps, ts, INTERVAL '10 seconds')")[0]
        == "22008"
    )
    assert (
        server.refusal(
            "SELECT window_start FROM TUMBLE(taps, ts, INTERVAL '2000000000 days') WHERE n = 1"
        )[0]
        == "22008"
    )
