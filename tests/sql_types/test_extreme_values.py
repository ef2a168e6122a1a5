"""Values at the ends of their ranges give PostgreSQL's result, or an error. In the
`dev` build, any overflow on the way is a panic.
"""

import json
import struct

import pytest

from harness import Server
from sql_types.oracle import agree, views_agree

MAX = 2**63 - 1
FILES = "connector = 'file', path = '{}/*.json'"


def test_functions(postgres, server):
    sizes = [
        0,
        10239,
        10240,
        10485247,
        10485248,
        -10485248,
        2**40 * 10240,
        MAX,
        -MAX - 1,
    ]
    agree(
        postgres,
        server,
        [
            f"SELECT pg_size_pretty('{size}'::{kind})"
            for size in sizes
            for kind in ("bigint", "numeric")
        ],
    )
    agree(
        postgres,
        server,
        f"""SELECT pg_size_pretty(1024.5), pg_size_pretty(1e30), pg_size_pretty(NULL::numeric)
        SELECT '1e{MAX}'::jsonb
        SELECT '1e{-MAX - 1}'::jsonb
        SELECT split_part('a', '', (-2147483648)::int)
        SELECT abs(-0.1::real), @ 0.1::real, pg_typeof(abs(1::real))::text
        SELECT asinh(1e308::float8), asinh(-1e308::float8), acosh(1e308::float8), asinh('-inf'::float8), acosh('inf')
        SELECT to_date('2020', 'IYYY'), to_date('2021 10:30', 'IYYY HH24:MI')
        SELECT '100000 days'::interval / 1.5, '7 months 3 days 1 second'::interval / 49
        SELECT timestamptz '290000-01-31' + interval '1 month', timestamp '290000-01-31' - interval '1 day'
        SELECT t - interval '7000 years' FROM (VALUES (timestamp '2020-01-01'), ('infinity')) v (t)
        SELECT timezone('America/New_York', '262143-01-15'::timestamptz), timezone('Asia/Tokyo', '290000-01-15'::timestamp)""",
    )
    # The time of our intervals ends at 292 years, and this rounds past it.
    assert (
        server.refusal("SELECT '2562047:47:16.854775'::interval::interval(0)")[0]
        == "22008"
    )


@pytest.mark.full
def test_a_long_like_pattern(server):
    query = "SELECT repeat('ba', n) LIKE repeat('%a', 20000) FROM unnest(ARRAY[19999, 20000]) n"
    assert server.rows(query) == [("f",), ("t",)]
    assert server.rows("SELECT 'abc' LIKE repeat('%a_', 20000)") == [("f",)]


@pytest.mark.cluster_sample
@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (
            f"SELECT id FROM t ORDER BY id OFFSET 1 FETCH FIRST {MAX} ROWS WITH TIES",
            "234",
        ),
        (
            f"SELECT x.id FROM t, LATERAL (SELECT u.id FROM t u WHERE u.id > t.id ORDER BY u.id LIMIT {MAX} OFFSET 1) x",
            "344",
        ),
    ],
)
def test_the_largest_limit_after_an_offset(server, query, expected):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1), (2), (3), (4)",
        f"CREATE MATERIALIZED VIEW v AS {query}",
    )
    server.run(f"PREPARE p (bigint) AS {query.replace(str(MAX), '$1')}")
    for statement in [query, "TABLE v", f"EXECUTE p ({MAX})"]:
        assert sorted(server.rows(statement)) == [(digit,) for digit in expected], (
            statement
        )


@pytest.mark.parametrize(
    ("micros", "is_valid"),
    [(0, True), (86_400_000_000, True), (-1, False), (MAX, False)],
)
def test_a_binary_time_lies_within_a_day(either, micros, is_valid):
    connection = either.connection if isinstance(either, Server) else either.connect()
    result = connection.pgconn.exec_params(
        b"SELECT $1::time", [struct.pack(">q", micros)], [1083], [1]
    )
    assert result.error_field(ord("C")) == (None if is_valid else b"22008")


def test_a_huge_exponent_in_a_file_costs_only_its_row(server, folder):
    (folder / "a.json").write_text(f'{{"id": 1, "v": 1e{MAX}}}\n{{"id": 2, "v": 1}}\n')
    server.run(
        f"CREATE TABLE t (id INT, v JSONB) WITH ({FILES.format(folder)}) FORMAT PLAIN ENCODE JSON"
    )
    server.expect("SELECT id FROM t WHERE v IS NOT NULL", [("2",)])
    server.expect(server.errors("t", "count(*)"), [("1",)])


def test_options(server, folder):
    (folder / "a.json").write_text(json.dumps({"id": 1}) + "\n")
    options = f"{FILES.format(folder)}, poll_interval = '{MAX}s', source_rate_limit = '{2 * MAX + 1}'"
    server.run(f"CREATE TABLE t (id INT) WITH ({options}) FORMAT PLAIN ENCODE JSON")
    server.run(
        f"CREATE SINK s FROM t WITH (connector = 'file', path = '{folder}/out', sink_rate_limit = '{MAX}', force_append_only = 'true') FORMAT PLAIN ENCODE JSON"
    )
    server.expect("TABLE t", [("1",)])
    server.expect("SELECT delivered FROM eddy_catalog.sinks", [("1",)])
    assert (
        server.refusal(f"SELECT * FROM t FOR SYSTEM_TIME AS OF {-MAX // 1000 - 1}")[0]
        == "22023"
    )
    assert (
        "at most"
        in server.refusal(
            "CREATE SOURCE g (id INT) WITH (connector = 'datagen', datagen.split.num = '2147483647')"
        )[1]
    )


FRAMES = [
    "{0} PRECEDING AND {0} FOLLOWING",
    "{0} PRECEDING AND CURRENT ROW",
    "UNBOUNDED PRECEDING AND {0} PRECEDING",
    "{0} PRECEDING AND {0} PRECEDING",
    "{0} FOLLOWING AND UNBOUNDED FOLLOWING",
]
DATES = [
    "-infinity",
    "-infinity",
    "1950-01-01",
    "2020-01-01",
    "2020-01-02",
    "infinity",
    "infinity",
]


@pytest.mark.parametrize(
    ("kind", "offset", "keys"),
    [
        ("timestamp", "interval '100 years'", DATES),
        ("timestamptz", "interval '1 day'", [*DATES, "294246-01-01", "294246-01-02"]),
        ("date", "interval '24 hours'", DATES),
        ("bigint", "2", [-MAX - 1, -MAX, 0, 2, MAX - 1, MAX]),
        ("float8", "1", ["-inf", "-inf", 0, 1, "inf", "inf", "nan"]),
        ("float8", "'inf'", ["-inf", "-inf", 0, 1, "inf", "inf", "nan"]),
        ("numeric", "'inf'", ["-inf", "-inf", 0, 1, "inf", "inf", "nan"]),
    ],
)
@pytest.mark.cluster_full
def test_range_frames_at_the_ends_of_a_type(postgres, server, kind, offset, keys):
    rows = ", ".join(f"({at}, '{key}')" for at, key in enumerate(keys, 1))
    agree(
        postgres,
        server,
        [
            f"CREATE TABLE t (id INT PRIMARY KEY, k {kind})",
            f"INSERT INTO t VALUES {rows}, (20, NULL)",
        ],
    )
    # DataFusion finds the frames of these. We find those of bit_or, and refuse a bound
    # outside the key's type.
    calls = (
        "count(*) OVER w, (first_value(k) OVER w)::text, rank() OVER w"
        + ", bit_or(1 << id) OVER w" * (kind != "bigint")
    )
    windows = [
        f"ORDER BY k {order} RANGE BETWEEN {frame.format(offset)}"
        for frame in FRAMES
        for order in ("ASC", "DESC")
    ]
    queries = [
        f"SELECT id, {calls} FROM t WINDOW w AS ({window})" for window in windows
    ]
    views_agree(
        postgres,
        server,
        queries,
        [
            f"INSERT INTO t VALUES (21, '{keys[0]}'), (22, '{keys[-1]}')",
            "DELETE FROM t WHERE id IN (2, 4)",
        ],
    )
    agree(
        postgres,
        server,
        [
            f"SELECT id, {calls} FROM t WHERE id IN (1, 3, 6, 20, 21, 22) WINDOW w AS ({window})"
            for window in windows
        ],
    )
    agree(
        postgres,
        server,
        [
            f"SELECT n, count(*) FROM (SELECT count(*) OVER ({window}) n FROM t) s GROUP BY n"
            for window in windows
        ],
    )


def test_range_offsets_that_are_refused(postgres, server):
    agree(
        postgres,
        server,
        ["SELECT count(*) OVER (ORDER BY 1.5::float8 RANGE 'NaN' PRECEDING)"],
    )
    late = "SELECT count(*) OVER (ORDER BY k RANGE interval '1 month' PRECEDING) FROM (VALUES (timestamp '280000-01-01')) t (k)"
    assert server.refusal(late)[0] == "22008"


@pytest.mark.parametrize("time", ["infinity", "290000-01-01 00:00:00"])
def test_an_error_record_shows_an_extreme_time(server, time):
    server.run(
        "CREATE TABLE t (n INT PRIMARY KEY, k TIMESTAMP)",
        "CREATE MATERIALIZED VIEW v AS SELECT k, 1 / n FROM t",
    )
    server.run(f"INSERT INTO t VALUES (0, '{time}')")
    server.expect(server.errors("v", "row::jsonb ->> 'k'"), [(time,)])
