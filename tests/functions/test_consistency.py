"""Views over functions that give another result each time, and that fail, under
changes, kills, rescaling and outages.

The results of `f` depend on a generation, which a file holds and the test advances.
Each row records the generation of its arguments, so PostgreSQL can compute what must be
stored. The results of `chance` are random, so its views are checked only for what must
always hold.
"""

import os
import random
import re

import pytest

from harness.functions import FunctionServer

SEEDS = range(int(os.environ.get("FUNCTION_SEEDS", "12")))

# `f(a)` is a call with the version of a row of `a`, and `f(a, b)` one with those of two rows.
QUERIES = [
    "SELECT id, note, f(a) FROM a",
    "SELECT id, CASE WHEN k > 1 THEN f(a) ELSE -1 END AS r, coalesce(nullif(k, 0), f(a)) AS s FROM a",
    "SELECT id FROM a WHERE f(a) > 1 OR k = 0",
    "SELECT f(a) AS r, count(*), max(id) FROM a GROUP BY 1",
    "SELECT k, sum(f(a)), count(DISTINCT f(a)) AS n FROM a GROUP BY ROLLUP (k)",
    "SELECT DISTINCT f(a) AS r FROM a",
    "SELECT id FROM a ORDER BY f(a), id LIMIT 3",
    "SELECT id, rank() OVER (PARTITION BY f(a) ORDER BY id) FROM a",
    "SELECT a.id, b.id AS other FROM a JOIN b ON f(a) = f(b)",
    "SELECT a.id, b.id AS other FROM a JOIN b ON a.k = b.k AND f(a, b) > 1",
    "SELECT a.id, b.id AS other FROM a LEFT JOIN b ON a.k = b.k AND f(a, b) > 1 AND f(b) > 0",
    "SELECT a.id, b.id AS other FROM a RIGHT JOIN b ON a.k = b.k AND f(a, b) > 1",
    "SELECT a.id, b.id AS other FROM a FULL JOIN b ON a.k = b.k AND f(a, b) > 1",
    "SELECT id FROM a WHERE NOT EXISTS (SELECT FROM b WHERE a.k = b.k AND f(a, b) > 1)",
    "SELECT id, EXISTS (SELECT FROM b WHERE a.k = b.k AND f(a, b) > 1) AS found FROM a",
    "SELECT id FROM a WHERE k NOT IN (SELECT k FROM b WHERE f(a, b) = 1) OR EXISTS (SELECT FROM b WHERE f(a, b) = 3 AND b.k = 0)",
    "SELECT id, f(a) FROM a WHERE f(a) > 0 ORDER BY id LIMIT 30",
    "SELECT id, i FROM (SELECT id, f(a) AS r FROM a) s, generate_series(1, r) i",
    "SELECT f(a) AS r FROM (SELECT version, generation FROM a UNION ALL SELECT version, generation FROM a) a",
]
RANDOM_QUERIES = [
    "SELECT id, chance(version) FROM a",
    "SELECT chance(version) AS r, count(*) FROM a WHERE chance(id) > 0 GROUP BY 1",
    "SELECT k, count(*) FROM a GROUP BY k HAVING chance(count(*)::int) > 0",
    "SELECT a.id, b.id AS other FROM a FULL JOIN b ON a.k = b.k AND chance(a.id + b.id) > 1",
    "SELECT id, n FROM a, chances(k) n",
    "SELECT k, chance_sum(version) FROM a GROUP BY k",
    "SELECT id, r, (SELECT count(*) FROM generate_series(1, r)) AS n FROM (SELECT id, chance(k) AS r FROM a) s",
    "SELECT r, count(*) FROM (SELECT coalesce(chance(k), -1) AS r FROM a) s GROUP BY ROLLUP (r)",
]
INVARIANTS = [
    "SELECT (SELECT count(*) FROM random0) = (SELECT count(*) FROM a)",
    "SELECT (SELECT count(DISTINCT id) FROM random3) = (SELECT count(*) FROM a)",
    "SELECT count(*) = (SELECT count(*) FROM a) AND count(*) = count(*) FILTER (WHERE n = coalesce(r, 0)) FROM random6",
    "SELECT coalesce(sum(count) FILTER (WHERE r IS NOT NULL), 0) = sum(count) FILTER (WHERE r IS NULL) FROM random7",
]


def source(path):
    return f"""
def f(x):
    mixed = (x * 7919 + int(open('{path}').read()) * 104729) % 1009
    assert mixed % 6
    return mixed % 4
"""


def with_calls(query, call):
    def replaced(match):
        tables = match[1].split(", ")
        return call(
            " * 31 + ".join(f"{table}.version" for table in tables),
            f"greatest({', '.join(f'{table}.generation' for table in tables)})",
        )

    return re.sub(r"\bf\(([ab, ]+)\)", replaced, query)


class Workload:
    def __init__(self, server, postgres, path):
        self.server, self.postgres, self.path = server, postgres, path
        self.generation, self.version = 0, 0
        self.advance()

    def advance(self):
        self.generation += 1
        self.path.with_suffix(".new").write_text(str(self.generation))
        self.path.with_suffix(".new").replace(self.path)

    def wait_for_calls(self):
        """A backlog may not show in its view, and must end in its generation. A
        restarted job reports it once it runs and has had a barrier.
        """
        for _ in range(2):
            self.server.run("FLUSH")
            self.server.expect(
                "SELECT name FROM eddy_catalog.jobs WHERE status <> 'running' OR reason IS NOT NULL",
                [],
            )

    def run(self, *statements):
        self.server.run("BEGIN", *statements, "COMMIT")
        self.postgres.run(*statements)

    def change(self, rng):
        statements = []
        for _ in range(rng.randint(1, 6)):
            table, row, k = (
                rng.choice("ab"),
                rng.randrange(12),
                rng.choice(["NULL", 0, 1, 2, 3]),
            )
            self.version += 1
            upsert = (
                f"INSERT INTO {table} VALUES ({row}, {k}, {self.version}, {self.generation}, 0) ON CONFLICT (id) "
                "DO UPDATE SET k = excluded.k, version = excluded.version, generation = excluded.generation"
            )
            others = [
                f"DELETE FROM {table} WHERE id = {row}",
                f"UPDATE {table} SET note = note + 1 WHERE id >= {row}",
            ]
            statements.append(rng.choice([upsert, upsert, upsert, *others]))
        self.run(*statements)


@pytest.mark.long
@pytest.mark.cluster_full
def test_views_equal_their_queries_over_the_stored_results(server, postgres, tmp_path):
    workload = Workload(server, postgres, tmp_path / "generation")
    flight = FunctionServer(source(workload.path) + "served = udf(['INT'], 'INT')(f)")
    columns = "(id int PRIMARY KEY, k int, version int, generation int, note int)"
    workload.run(f"CREATE TABLE a {columns}", f"CREATE TABLE b {columns}")
    postgres.run(
        "CREATE FUNCTION f(x int, generation int) RETURNS int LANGUAGE sql AS "
        "'SELECT CASE WHEN m % 6 > 0 THEN m % 4 END FROM (SELECT ((x::bigint * 7919 + generation::bigint * 104729) % 1009)::int AS m) s'"
    )
    roll = "if (Math.random() < 0.2) throw Error('bad luck'); const n = Math.floor(Math.random() * 4);"
    server.run(
        f"CREATE FUNCTION f(x int) RETURNS int LANGUAGE python AS $${source(workload.path)}$$",
        f"CREATE FUNCTION served(int) RETURNS int AS f USING LINK '{flight.url}'",
        f"CREATE FUNCTION chance(x int) RETURNS int LANGUAGE javascript AS $${roll} return n$$",
        f"CREATE FUNCTION chances(x int) RETURNS SETOF int LANGUAGE javascript AS $${roll} for (let i = 0; i < n; i++) yield i$$",
        f"""CREATE AGGREGATE chance_sum(x int) RETURNS int LANGUAGE javascript AS $$
            export function create_state() {{ return 0 }}
            export function accumulate(sum, x) {{ {roll} return sum + n }}
            export function retract(sum, x) {{ {roll} return sum - n }}$$""",
    )
    views = {f"v{at}": query for at, query in enumerate(QUERIES)}
    for at, (view, query) in enumerate(views.items()):
        name = ["served", "f"][at % 2]
        server.run(
            f"CREATE MATERIALIZED VIEW {view} AS {with_calls(query, lambda x, _, name=name: f'{name}({x})')}"
        )
    randoms = [f"random{at}" for at in range(len(RANDOM_QUERIES))]
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW {view} AS {query}"
            for view, query in zip(randoms, RANDOM_QUERIES, strict=True)
        )
    )

    for seed in SEEDS:
        rng = random.Random(seed)
        is_outage = seed % 12 == 5
        if is_outage:
            flight.kill()
        for _ in range(rng.randint(3, 6) if is_outage else rng.randint(1, 3)):
            workload.change(rng)
        if seed % 12 == 2 or is_outage and rng.random() < 0.5:
            server.restart()
        if seed % 4 == 1:
            server.run(
                f"ALTER MATERIALIZED VIEW {rng.choice([*views, *randoms])} SET PARALLELISM = {rng.randint(1, 3)}"
            )
        if is_empty := seed % 12 == 11:
            workload.run("DELETE FROM a", "DELETE FROM b")
        if is_outage:
            flight.start()
        workload.wait_for_calls()
        for view, query in views.items():
            expected = sorted(
                postgres.rows(
                    with_calls(query, lambda x, generation: f"f({x}, {generation})")
                ),
                key=repr,
            )
            server.expect(
                f"SELECT * FROM {view}",
                lambda rows, expected=expected: sorted(rows, key=repr) == expected,
            )
        for invariant in INVARIANTS:
            server.expect(invariant, [("t",)])
        if is_empty:
            assert [server.rows(f"SELECT * FROM {view}") for view in randoms] == [
                []
            ] * 7 + [[(None, "0")]], seed
        workload.advance()
