"""Queries and views that are large enough for statistics, row groups, runtime filters
and spilling give PostgreSQL's rows.
"""

import os
import random
import re

import pytest

from harness import Server

ROUNDS = int(os.environ.get("READ_ROUNDS", "12"))
TABLES = """
CREATE TABLE facts (id int, line int, a int, b bigint, c text, v int, day date, price numeric, PRIMARY KEY (id, line));
CREATE TABLE heads (id int PRIMARY KEY, a int, b bigint, c text, v int);
CREATE TABLE tags (id bigint PRIMARY KEY, a smallint, b int, c text, v int);
CREATE TABLE kinds (id int, a int, b int, c text, v int);
CREATE INDEX ON heads (a);
INSERT INTO facts SELECT n / 4, n % 4, nullif(n % 9001, 7), n % 20011 - 50, 'c' || n % 30011, n % 101, date '2020-01-01' + n / 100,
    CASE n % 5000 WHEN 0 THEN 1e40 + n ELSE nullif(n % 77, 3) * 0.5 END FROM generate_series(0, 119999) n;
INSERT INTO heads SELECT n * 2, n * 7 % 6007, nullif(n % 5003, 1), 'c' || n, n % 97 FROM generate_series(0, 11999) n;
INSERT INTO tags SELECT n, nullif(n % 2003, 2), n * 3 - 20, nullif('c' || n * 5, 'c0'), n % 89 FROM generate_series(0, 5999) n;
INSERT INTO kinds SELECT n % 150, n % 150 * 9, nullif(n % 150, 4), 'c' || n % 150, n % 50 FROM generate_series(0, 199) n
"""


def load(server, postgres):
    server.run(*TABLES.split(";"), "VACUUM FULL")
    postgres.run(TABLES, "ANALYZE", "SET jit = off")


def change(rng, *sides):
    n = rng.randrange(90)
    for side in sides:
        side.run(
            f"DELETE FROM facts WHERE id % 499 = {n}",
            f"UPDATE facts SET v = v + 1, a = a + 1, day = day + 30 WHERE id % 211 = {n}",
        )
        side.run(
            f"UPDATE heads SET v = v - 1, b = b + 1 WHERE v = {n}",
            f"DELETE FROM tags WHERE id % 307 = {n}",
        )


def random_input(rng, table):
    grouped = f"(SELECT id, min(a) a, max(b) b, min(c) c, count(*) v FROM {table} GROUP BY id)"
    first = f"(SELECT id, a, b, c, v FROM {table} ORDER BY 1, 2, 3, 4, 5 LIMIT 5500)"
    tests = [
        f"v < {rng.randrange(60)}",
        f"v = {rng.randrange(60)}",
        f"a BETWEEN 3 AND {rng.randrange(20)}",
        "c LIKE '%1'",
    ]
    return rng.choice(
        [table] * 4
        + [grouped, first]
        + [f"(SELECT * FROM {table} WHERE {test})" for test in tests]
    )


def random_condition(rng, own, others):
    other = f"t{rng.randrange(others)}"
    keys = ["id", "id", "a", "b"]
    equality = (
        f"{own}.c = {other}.c"
        if rng.random() < 0.15
        else f"{own}.{rng.choice(keys)} = {other}.{rng.choice(keys)}"
    )
    third = f"t{rng.randrange(others)}"
    return equality + rng.choice(
        ["", "", "", f" AND {own}.v <= {third}.v", f" AND {own}.v % 3 = {third}.v % 3"]
    )


def random_join(rng):
    tables = rng.sample(
        ["facts", "heads", "heads", "tags", "tags", "kinds"], rng.randint(2, 5)
    )
    sql = f"{random_input(rng, tables[0])} t0"
    for at in range(1, len(tables)):
        kind = rng.choice(["INNER"] * 8 + ["LEFT", "RIGHT", "FULL"])
        sql += f" {kind} JOIN {random_input(rng, tables[at])} t{at} ON {random_condition(rng, f't{at}', at)}"
    if test := rng.choice(["", "EXISTS", "NOT EXISTS"]):
        sql += f" WHERE {test} (SELECT FROM {random_input(rng, rng.choice(tables))} s WHERE {random_condition(rng, 's', len(tables))})"
    sums = ", ".join(f"sum(t{at}.id + t{at}.v) s{at}" for at in range(len(tables)))
    return f"SELECT t1.v % 5 k, count(*), {sums} FROM {sql} GROUP BY 1"


def explained(server, statement):
    return "\n".join(line for (line,) in server.rows(f"EXPLAIN {statement}"))


@pytest.mark.cluster_full
def test_random_joins_as_queries_and_views(server, postgres):
    rng = random.Random(0)
    load(server, postgres)
    for _ in range(ROUNDS):
        queries = [random_join(rng) for _ in range(5)]
        server.run(f"CREATE MATERIALIZED VIEW v AS {queries[0]}")
        change(rng, server, postgres)
        for ours, theirs in [
            ("SELECT * FROM v", queries[0]),
            *zip(queries, queries, strict=True),
        ]:
            assert server.rows(f"{ours} ORDER BY 1") == postgres.rows(
                f"{theirs} ORDER BY 1"
            ), theirs
        server.run("DROP MATERIALIZED VIEW v")


@pytest.mark.cluster_full
@pytest.mark.full
def test_a_view_reads_a_large_table_by_its_key_instead_of_copying_it(server, postgres):
    load(server, postgres)
    query = "SELECT t.v, count(*), sum(f.v) FROM facts f JOIN heads h ON h.id = f.id JOIN tags t ON t.id = h.a WHERE t.v < 30 GROUP BY 1"
    create = f"CREATE MATERIALIZED VIEW v AS {query}"

    def state_rows():
        return int(re.search(r"State: (\d+) rows", explained(server, create))[1])

    server.run("SET join_collapse_limit = 1")
    assert 120_000 < state_rows() < 250_000
    server.run("RESET join_collapse_limit")
    assert 12_000 < state_rows() < 25_000
    server.run(create)
    rng = random.Random(0)
    for statement in (
        "ALTER TABLE facts DROP c",
        "ALTER TABLE facts ALTER a TYPE bigint",
        "ALTER TABLE facts ADD n int DEFAULT 1",
        "TRUNCATE facts",
    ):
        server.run(statement)
        postgres.run(statement)
        change(rng, server, postgres)
        assert server.rows("SELECT * FROM v ORDER BY 1") == postgres.rows(
            f"{query} ORDER BY 1"
        ), statement
        server.restart()


@pytest.mark.parametrize(
    "joins",
    [
        "JOIN t y ON x.k = y.k JOIN t z ON z.id IS NOT DISTINCT FROM x.id",
        "JOIN t y ON x.k IS NOT DISTINCT FROM y.k JOIN t z ON z.id = x.id",
        "JOIN t y ON x.id IS NOT DISTINCT FROM y.id WHERE x.k = y.k",
        "LEFT JOIN t y ON x.id IS NOT DISTINCT FROM y.id WHERE x.k = y.k",
        "LEFT JOIN t y ON y.id = x.id * 2 JOIN t z ON z.k IS NOT DISTINCT FROM y.k",
        "LEFT JOIN t w ON w.k = x.k * 2 JOIN t y ON x.k = y.k, LATERAL (SELECT count(*) c FROM t z WHERE z.id = w.k) l WHERE c = 0",
    ],
)
def test_only_the_null_safe_condition_matches_nulls(server, postgres, joins):
    query = f"SELECT count(*) FROM t x {joins}"
    for side in (server, postgres):
        side.run(
            "CREATE TABLE t (id int PRIMARY KEY, k int)",
            "INSERT INTO t SELECT n, CASE WHEN n > 10 THEN n END FROM generate_series(1, 5000) n",
        )
    server.run(f"CREATE MATERIALIZED VIEW v AS {query}")
    assert server.rows(query) == server.rows("TABLE v") == postgres.rows(query)


def test_subqueries_with_repeated_keys_are_grouped(server, postgres):
    for side in (server, postgres):
        side.run(
            "CREATE TABLE t AS SELECT nullif(n % 1000, 3) id, CASE WHEN n % 2 = 0 THEN 1 ELSE nullif(n / 3, 9) END k FROM generate_series(1, 5000) n"
        )
    for condition in ("true", "b.id <> a.id", "a.id + 1 < b.id", "b.id <= a.id"):
        for test in ("EXISTS", "NOT EXISTS", "id = 5 OR EXISTS"):
            query = f"SELECT count(*), sum(id) FROM t a WHERE {test} (SELECT FROM t b WHERE b.k = a.k AND {condition})"
            assert server.rows(query) == postgres.rows(query), query
            assert re.search(r"gby=\[\w", explained(server, f"ANALYZE {query}")), query


@pytest.mark.full
def test_skipped_blocks_hide_no_row_and_revive_none(server, postgres):
    rng = random.Random(0)
    load(server, postgres)
    assert re.search(
        r"scanned_rows=(\d+|\d\.\d+ K)\]",
        explained(server, "ANALYZE SELECT sum(price) FROM facts WHERE c = 'c77'"),
    )
    for side in (server, postgres):
        side.run("ALTER TABLE facts ADD late int DEFAULT 5")
    for number in range(ROUNDS):
        change(rng, server, postgres)
        if number % 4 == 3:
            server.run("VACUUM FULL")
        n = rng.randrange(1300)
        day = f"date '2020-01-01' + {n}"
        for test in (
            f"day = {day}",
            f"day > {day} + interval '1 month'",
            f"day <= {day} + interval '1 hour' AND late = 5",
            f"a = {n}",
            f"c = 'c{n}'",
        ):
            query = (
                f"SELECT count(*), sum(v + late), sum(price) FROM facts WHERE {test}"
            )
            assert server.rows(query) == postgres.rows(query), query


def test_statistics_choose_the_index_and_estimate_rows(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int, c int)",
        "CREATE INDEX few ON t (a, b)",
        "CREATE INDEX many ON t (c)",
    )
    server.run(
        "INSERT INTO t SELECT n, n % 2, n % 3, n / 5 FROM generate_series(1, 30000) n"
    )
    assert "many by c" in explained(
        server, "SELECT count(*) FROM t WHERE a = 1 AND b = 1 AND c = 7"
    )
    for rows in (5000, 65000):
        estimate = re.search(
            r"Filter  \(rows=(\d+)",
            explained(server, "SELECT * FROM t WHERE a + b = 3"),
        )
        assert int(estimate[1]) == pytest.approx(rows, rel=0.25)
        server.run("INSERT INTO t SELECT -n, 1, 2 FROM generate_series(1, 60000) n")


@pytest.mark.full
def test_joins_and_distinct_counts_spill(tmp_path, postgres):
    server = Server(tmp_path, EDDYLINE_MEMORY_LIMIT="256MiB")
    for side in (server, postgres):
        side.run("CREATE TABLE t (id int PRIMARY KEY, k int, s text)")
        side.run(
            "INSERT INTO t SELECT n, nullif(n / 2 * 3, 9), repeat(md5(n::text), 6) FROM generate_series(1, 400000) n"
        )
    queries = [
        f"SELECT count(*), count(a.s < b.s OR NULL), sum(a.id), sum(b.id) FROM t a {kind} JOIN t b ON a.k = b.id"
        for kind in ("INNER", "FULL")
    ]
    assert re.search(
        r"HashJoinExec.*spill_count=[1-9]", explained(server, f"ANALYZE {queries[0]}")
    )
    queries += [
        f"SELECT count(*) FROM t a WHERE {test} (SELECT FROM t WHERE k = a.id AND s > a.s)"
        for test in ("EXISTS", "NOT EXISTS")
    ]
    queries += [
        f"SELECT count(*), max(a.s || b.s) FROM t a {kind} JOIN t b ON least(a.id, 9) = b.id"
        for kind in ("LEFT", "FULL")
    ]
    counts = "count(DISTINCT s), avg(k), count(DISTINCT k) FILTER (WHERE id > 9)"
    for query in [
        *queries,
        f"SELECT {counts} FROM t",
        f"SELECT k % 2, {counts} FROM t GROUP BY 1 ORDER BY 1",
    ]:
        assert server.rows(query) == postgres.rows(query), query


@pytest.mark.nightly
def test_verify_of_a_wide_join_spills(tmp_path):
    server = Server(tmp_path, EDDYLINE_MEMORY_LIMIT="256MiB")
    server.run("CREATE TABLE a (id int PRIMARY KEY, k int, w text)")
    for first in range(0, 200_000, 5000):
        server.run(
            f"INSERT INTO a SELECT i, i * 13 % 60000, repeat(md5(i::text), 12) FROM generate_series({first}, {first + 4999}) i"
        )
    server.run(
        "CREATE MATERIALIZED VIEW j AS SELECT a.id, a.w, b.w AS other FROM a JOIN a b ON b.id = a.k"
    )
    assert server.rows("VERIFY MATERIALIZED VIEW j") == []


def test_verify_lists_each_differing_row(server):
    """Rows that expire from a table stay in its views."""
    server.run("CREATE TABLE t (n int) APPEND ONLY WITH (retention_seconds = 1)")
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT n FROM t UNION ALL SELECT count(*) FROM t",
        "INSERT INTO t VALUES (2), (2)",
    )
    server.expect(
        "VERIFY MATERIALIZED VIEW v", [("missing", "0"), *[("extra", "2")] * 3]
    )
