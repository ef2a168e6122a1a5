"""Incremental aggregates, panes, index joins, band joins and running windows against
PostgreSQL, under random changes, kills and rescaling.
"""

import math
import os
import random

import psycopg
import pytest

from harness import Server

pytestmark = pytest.mark.long

FIRST, LAST = map(int, os.environ.get("SPEED_SEEDS", "0:1").split(":"))
TABLES = [
    "CREATE TABLE a (id INT PRIMARY KEY, g INT, v INT, x FLOAT8, y FLOAT8, s TEXT, t TIMESTAMP, n NUMERIC(10, 2))",
    "CREATE TABLE b (id INT PRIMARY KEY, g INT, v INT, x FLOAT8, y FLOAT8, s TEXT, t TIMESTAMP, n NUMERIC(10, 2))",
]
INDEXES = [
    "CREATE INDEX a_v ON a (v)",
    "CREATE INDEX b_v ON b (v)",
    "CREATE INDEX b_sg ON b (s, g)",
]
PAIRS = [
    "covar_pop",
    "covar_samp",
    "corr",
    "regr_sxx",
    "regr_syy",
    "regr_sxy",
    "regr_avgx",
    "regr_avgy",
    "regr_slope",
    "regr_intercept",
    "regr_r2",
    "regr_count",
]
WITHIN = [
    "percentile_cont(0.3)",
    "percentile_disc(0.5)",
    "mode()",
    "percentile_disc(ARRAY[0, 0.25, 1])",
    "percentile_cont(ARRAY[0.1, 0.9])",
]
HOP = "(SELECT *, w AS window_start, w + '{1} s' AS window_end FROM a, generate_series(date_bin('{0} s', t, 'epoch'), t - '{1} s'::interval + '1 us', '-{0} s') w) a"
COUNTED = "WITH c AS (SELECT g, window_start, count(*) AS n FROM {} GROUP BY 1, 2) SELECT c.* FROM c JOIN (SELECT window_start, max(n) m FROM c GROUP BY 1) b USING (window_start) WHERE n >= m"


def hops(query, slide, size):
    return query.format(
        f"HOP(a, t, INTERVAL '{slide} s', INTERVAL '{size} s')"
    ), query.format(HOP.format(slide, size))


# What EXPLAIN must show, and queries: one text, or ours and PostgreSQL's.
VIEWS = {
    "HashAgg": [
        "SELECT g, var_pop(x), var_samp(x) a, stddev(y), stddev_pop(x::real) FILTER (WHERE v > 9), variance(y) FROM a GROUP BY g",
        *(
            f"SELECT {key}, {', '.join(f'{name}(y, x)' for name in PAIRS)} FROM a GROUP BY 1"
            for key in ("g", "v")
        ),
        *(
            f"SELECT g, max(v), {call} WITHIN GROUP (ORDER BY v) a, {call} WITHIN GROUP (ORDER BY x DESC) FILTER (WHERE v < 3) b FROM a GROUP BY g"
            for call in WITHIN
        ),
        "SELECT mode() WITHIN GROUP (ORDER BY s DESC), percentile_disc(0.7) WITHIN GROUP (ORDER BY n) a, percentile_disc(0) WITHIN GROUP (ORDER BY t) b FROM a",
        "SELECT g, count(DISTINCT v), sum(DISTINCT v) FILTER (WHERE x > 0), count(DISTINCT v) FILTER (WHERE y > 0) c, count(DISTINCT s) d FROM a GROUP BY ROLLUP (g)",
        (
            "SELECT g, max_by(s, id) a, min_by(n, id) b, first_value(t ORDER BY v DESC, id) c, last_value(x ORDER BY s NULLS FIRST, id) d FROM a GROUP BY g",
            "SELECT g, (array_agg(s ORDER BY id DESC))[1], (array_agg(n ORDER BY id))[1], (array_agg(t ORDER BY v DESC, id))[1], (array_agg(x ORDER BY s DESC NULLS LAST, id DESC))[1] FROM a GROUP BY g",
        ),
    ],
    "PartialAgg\n    Project\n    Unnest": [
        hops(
            "SELECT g, window_start, window_end, count(*), sum(v), avg(x) FILTER (WHERE v > 3) FROM {} GROUP BY 1, 2, 3",
            20,
            50,
        ),
        hops(
            "SELECT window_end, v % 2, sum(v % 2), count(s) FROM {} GROUP BY 1, 2",
            30,
            20,
        ),
    ],
    "shared by 2 readers": [hops(COUNTED, 10, 30)],
    "PartialAgg": [
        hops(
            "SELECT g, count(*) FILTER (WHERE t > window_start + INTERVAL '5 s') FROM {} GROUP BY 1",
            10,
            30,
        ),
        "SELECT s, sum(n), count(*) FROM (SELECT s, n FROM a UNION ALL SELECT s, -n FROM b) u GROUP BY s",
    ],
    "IndexJoin": [
        "SELECT a.id, a.s, b.n FROM a JOIN b ON a.v = b.id",
        "SELECT a.id, b.id AS b, a.x + b.x AS x FROM a JOIN b ON a.v = b.v WHERE a.g < 3 AND b.x > -5 AND a.y < b.y",
        "SELECT a.id, b.s FROM a LEFT JOIN b ON a.v = b.id AND a.g <> b.g AND b.x > -9",
        "SELECT a.id, b.id AS b FROM a JOIN b ON a.g = b.g AND a.s = b.s",
        "SELECT c.k, c.n, b.id FROM b JOIN (SELECT v + 1 AS k, count(*) AS n FROM a GROUP BY 1) c ON b.v = c.k",
        "SELECT p.g, count(*), max(q.id) FROM a p JOIN a q ON p.v = q.id JOIN b ON b.v = q.v GROUP BY 1",
    ],
    "HashJoin": [
        "SELECT a.id, b.id AS b FROM a JOIN b ON a.v BETWEEN b.v - 1 AND b.v + 1 AND a.id % 9 = b.id % 9 + 0 * a.id",
        "SELECT a.id, b.id AS b FROM a LEFT JOIN b ON a.t >= b.t AND a.t < b.t + b.g * INTERVAL '1 s'",
        "SELECT a.id, b.id AS b FROM a FULL JOIN b ON a.g = b.g AND a.x > b.x AND a.x <= b.y",
        "SELECT id FROM a WHERE EXISTS (SELECT 1 FROM b WHERE b.n > a.n AND b.n < a.n + 0.05)",
        "SELECT id FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE b.id > a.id + 700)",
    ],
    "Window": [
        f"SELECT id, {call} FROM a"
        for call in [
            "max(v) OVER (ORDER BY id), min(x) OVER (ORDER BY id ROWS UNBOUNDED PRECEDING)",
            "dense_rank() OVER (ORDER BY v), rank() OVER (ORDER BY v)",
            "row_number() OVER (ORDER BY id), count(s) OVER (ORDER BY id), lag(s) OVER (ORDER BY id)",
            "sum(g) OVER (ORDER BY t), max(id) OVER (ORDER BY t)",
            "max(x) OVER (), count(*) OVER ()",
            "min(id) OVER (PARTITION BY g > 0), sum(v) OVER (PARTITION BY g > 0)",
        ]
    ],
}


def values(rng):
    whole = [
        rng.randrange(4),
        rng.randrange(400),
        rng.randrange(-40, 40) / 4,
        rng.randrange(-999, 999) / 8,
        f"'{rng.choice('abcdefg') * rng.randrange(9)}'",
    ]
    whole += [
        f"TIMESTAMP '2024-03-01' + INTERVAL '{rng.randrange(900_000)} ms'",
        rng.randrange(9999) / 100,
    ]
    return dict(
        zip(
            "gvxystn",
            ["NULL" if rng.random() < 0.1 else str(value) for value in whole],
            strict=True,
        )
    )


def insert(rng, table, ids):
    return (
        f"INSERT INTO {table} VALUES "
        + ", ".join(f"({key}, {', '.join(values(rng).values())})" for key in ids)
        + " ON CONFLICT DO NOTHING"
    )


def change(rng):
    table, key = rng.choice("aab"), rng.randrange(1300)
    rows, (column, value) = (
        f"id BETWEEN {key} AND {key + rng.choice([0, 0, 0, 40])}",
        rng.choice(list(values(rng).items())),
    )
    update = f"UPDATE {table} SET {column} = {value} WHERE {rows}"
    return rng.choice(
        [
            update,
            update,
            f"DELETE FROM {table} WHERE {rows}",
            insert(rng, table, range(key, key + rng.choice([1, 30]))),
        ]
    )


def is_close(ours, theirs):
    """Rows of texts, whose numbers may differ by rounding."""
    pairs = [pair for pair in zip(ours, theirs, strict=True) if pair[0] != pair[1]]
    return all(
        None not in pair and math.isclose(*map(float, pair), rel_tol=1e-9, abs_tol=1e-9)
        for pair in pairs
    )


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path / "server", EDDYLINE_PARALLELISM="3")


def compare(server, postgres, views):
    server.run("FLUSH")
    for name, query in views.items():
        ours, theirs = (
            sorted(rows, key=repr)
            for rows in (server.rows(f"SELECT * FROM {name}"), postgres.rows(query))
        )
        assert len(ours) == len(theirs), query
        assert [
            pair for pair in zip(ours, theirs, strict=True) if not is_close(*pair)
        ] == [], query


def both(server, postgres, *statements):
    server.run(*statements)
    postgres.run(*statements)


def explained(server, query):
    return "\n".join(
        row[0] for row in server.rows(f"EXPLAIN CREATE MATERIALIZED VIEW e AS {query}")
    )


@pytest.mark.parametrize("seed", range(FIRST, LAST))
@pytest.mark.parametrize("plan", VIEWS)
@pytest.mark.full
def test_views_equal_postgresql(server, postgres, plan, seed):
    rng, views = random.Random(seed), {}
    both(
        server,
        postgres,
        *TABLES,
        *INDEXES,
        insert(rng, "a", range(1300)),
        insert(rng, "b", range(0, 900, 2)),
    )
    for number, query in enumerate(VIEWS[plan]):
        ours, views[f"v{number}"] = (query, query) if isinstance(query, str) else query
        assert plan in explained(server, ours) and "GroupAgg" not in explained(
            server, ours
        ), explained(server, ours)
        server.run(f"CREATE MATERIALIZED VIEW v{number} AS {ours}")
    for step in range(24):
        compare(server, postgres, views)
        both(
            server,
            postgres,
            "BEGIN",
            *(change(rng) for _ in range(rng.choice([1, 1, 6]))),
            "COMMIT",
        )
        if step == 8:
            server.restart()
        if step == 16:
            server.run(
                f"ALTER TABLE a SET PARALLELISM = {rng.choice([1, 2, 5])}",
                "ALTER MATERIALIZED VIEW v0 SET PARALLELISM = 2",
            )
    compare(server, postgres, views)


@pytest.mark.full
def test_an_index_join_is_backfilled_while_both_sides_change(server, postgres):
    rng, query = (
        random.Random(1),
        "SELECT a.g, count(*), sum(a.id), sum(b.id) AS b FROM a JOIN b ON a.v = b.v GROUP BY 1",
    )
    fill = (
        "INSERT INTO {} (id, g, v) SELECT n, n % 4, n / 2 FROM generate_series(0, {}) n"
    )
    both(
        server,
        postgres,
        *TABLES,
        fill.format("a", 300_000),
        fill.format("b", 200_000),
        *INDEXES,
    )
    server.run("SET background_ddl = true", f"CREATE MATERIALIZED VIEW v AS {query}")
    for _ in range(60):
        both(
            server,
            postgres,
            f"UPDATE {rng.choice('ab')} SET v = v + 1 WHERE id IN ({', '.join(str(rng.randrange(200_000)) for _ in range(40))})",
        )
    server.run("WAIT")
    compare(server, postgres, {"v": query})


def test_an_index_join_keeps_all_rows_of_a_side_with_large_values(server, postgres):
    side = "(SELECT id, v, length(repeat(s, g)) AS size FROM {0}) {0}"
    query = f"SELECT count(*), sum(a.size + b.size) FROM {side.format('a')} JOIN {side.format('b')} ON a.v = b.v"
    fill = "INSERT INTO {} (id, v, g, s) SELECT n, n, 200, repeat('x', 1000) FROM generate_series(1, 400) n"
    both(server, postgres, *TABLES, *INDEXES, fill.format("a"), fill.format("b"))
    assert "IndexJoin" in explained(server, query)
    server.run(f"CREATE MATERIALIZED VIEW v AS {query}")
    for statement in ["UPDATE a SET g = 201", "UPDATE b SET g = 202"]:
        both(server, postgres, statement)
        compare(server, postgres, {"v": query})


def test_a_shared_index_can_be_dropped_and_its_table_altered(server, postgres):
    rng, query = random.Random(2), "SELECT a.id, b.s FROM a JOIN b ON a.v = b.v"
    both(
        server,
        postgres,
        *TABLES,
        *INDEXES,
        insert(rng, "a", range(200)),
        insert(rng, "b", range(200)),
    )
    assert "shares index a_v and index b_v" in explained(server, query)
    server.run("SET streaming_enable_delta_join = false")
    assert "IndexJoin" not in explained(server, query)
    server.run(
        "RESET streaming_enable_delta_join", f"CREATE MATERIALIZED VIEW v AS {query}"
    )
    indexes = "SELECT indexname FROM pg_indexes WHERE schemaname = 'public' ORDER BY 1"
    for statement in [
        "ALTER TABLE b ADD COLUMN z INT DEFAULT 7",
        "DROP INDEX a_v",
        INDEXES[0],
        "ALTER TABLE a DROP COLUMN y",
        "DROP INDEX b_v",
        "TRUNCATE b",
    ]:
        both(
            server,
            postgres,
            statement,
            "INSERT INTO b (id, v, s) SELECT id + 1000, v, 'z' FROM a ON CONFLICT DO NOTHING",
            "UPDATE a SET v = v + 1 WHERE id < 50",
        )
        compare(server, postgres, {"v": query})
        assert server.rows(indexes) == postgres.rows(indexes), statement
    with pytest.raises(psycopg.errors.DependentObjectsStillExist):
        server.run("ALTER TABLE b DROP COLUMN s")
    server.restart()
    compare(server, postgres, {"v": query})
    retired = "SELECT count(*) FROM eddy_catalog.jobs WHERE name LIKE 'eddy_retired%'"
    assert server.rows(retired) == [("2",)]
    server.run("DROP MATERIALIZED VIEW v")
    assert server.rows(retired) == [("0",)]


def test_a_view_below_an_index_join_can_be_replaced(server, postgres):
    both(
        server,
        postgres,
        *TABLES,
        insert(random.Random(3), "a", range(200)),
        insert(random.Random(4), "b", range(200)),
    )
    server.run(
        "CREATE MATERIALIZED VIEW m AS SELECT id, v FROM a",
        "CREATE INDEX ON m (v)",
        "CREATE MATERIALIZED VIEW v AS SELECT m.id, s FROM m JOIN b ON m.v = b.id",
    )
    server.run("CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT id, v / 2 AS v FROM a")
    both(server, postgres, "UPDATE b SET s = 'new' WHERE id < 90")
    compare(server, postgres, {"v": "SELECT a.id, b.s FROM a JOIN b ON a.v / 2 = b.id"})


def test_a_retracted_outlier_leaves_statistics_as_they_were(server, postgres):
    query = "SELECT var_samp(x), corr(x, id) FROM a"
    both(
        server,
        postgres,
        TABLES[0],
        "INSERT INTO a (id, x) SELECT n, n * n / 7.0 FROM generate_series(1, 50) n",
    )
    server.run(f"CREATE MATERIALIZED VIEW v AS {query}")
    for outlier in ["1e150", "NaN", "-Infinity"]:
        server.run(f"INSERT INTO a (id, x) VALUES (0, '{outlier}')", "FLUSH")
        assert (server.rows("SELECT * FROM v")[0][0] == "NaN") == (outlier != "1e150")
        server.run("DELETE FROM a WHERE id = 0")
        compare(server, postgres, {"v": query})


@pytest.mark.full
def test_a_hot_join_key_is_named(server):
    server.run(
        *TABLES,
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM a JOIN b ON a.v = b.v",
    )
    server.run(
        "INSERT INTO a (id, v) SELECT n, CASE WHEN n % 2 = 0 THEN 7 ELSE -n END FROM generate_series(1, 540000) n",
        "FLUSH",
    )
    server.run(
        "INSERT INTO b (id, v) SELECT n, 7 FROM generate_series(1, 5) n", "FLUSH"
    )
    assert server.rows("SELECT * FROM v") == [("1350000",)]
    messages = [
        row[0]
        for row in server.rows(
            "SELECT message FROM eddy_catalog.errors WHERE kind = 'skew'"
        )
    ]
    assert any('{"v":7} has' in message for message in messages) and any(
        '{"v":7} multiplies' in message for message in messages
    ), messages


@pytest.mark.full
def test_a_join_that_outgrows_memory_is_quarantined_and_others_go_on(tmp_path):
    server = Server(tmp_path / "server", EDDYLINE_MEMORY_LIMIT="256MiB")
    try:
        server.run(
            *TABLES,
            "CREATE TABLE c (id INT)",
            "CREATE MATERIALIZED VIEW other AS SELECT count(*) FROM c",
        )
        server.run(
            "CREATE MATERIALIZED VIEW v AS SELECT a.id, b.id AS b FROM a JOIN b ON a.v = b.v",
            "INSERT INTO a (id, v) SELECT n, 7 FROM generate_series(1, 30000) n",
        )
        server.run(
            "SET synchronous_commit = off",
            "INSERT INTO b (id, v) SELECT n, 7 FROM generate_series(1, 30000) n",
            "INSERT INTO c VALUES (1)",
        )
        server.expect("SELECT * FROM other", [("1",)])
        server.expect(
            "SELECT coalesce(reason, '') FROM eddy_catalog.jobs WHERE name = 'v'",
            lambda rows: '{"v":7} multiplies' in rows[0][0],
            90,
        )
        assert server.resident_peak() < 1 << 29
    finally:
        server.kill()
