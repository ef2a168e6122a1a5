"""Direct plans give PostgreSQL's rows, in order and without the query engine, while the
tables change.
"""

import json
import os
import random
import re

import pytest

from harness import connect, state, texts
from reads import forum, tpcc
from reads.application import QUERIES, TABLES, USER

pytestmark = pytest.mark.cluster_full

USERS = 200
ROUNDS = int(os.environ.get("READ_ROUNDS", "12"))
EDGE_CASES = [
    f"SELECT min(at), max(amount), count(*) FILTER (WHERE amount > 500), avg(amount) FROM events WHERE user_id = {USER}",
    "SELECT (SELECT min(placed) FROM orders WHERE user_id = u.id), (SELECT max(team) FROM users) FROM users u WHERE id = 'u' || :n",
    f"SELECT status, string_agg(id::text, ',' ORDER BY id DESC), array_agg(DISTINCT total) FROM orders WHERE user_id = {USER} GROUP BY 1 ORDER BY 1",
    f"SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY amount) FROM events WHERE user_id = {USER} HAVING count(*) > 90",
    f"SELECT at, lag(amount) OVER w, rank() OVER w, count(*) OVER () FROM events WHERE user_id = {USER} WINDOW w AS (PARTITION BY kind ORDER BY at) ORDER BY at",
    "SELECT * FROM (SELECT user_id, id, row_number() OVER (PARTITION BY user_id ORDER BY id) r FROM orders) o WHERE user_id = 'u' || :n AND id > 500 ORDER BY r",
    "SELECT * FROM (SELECT id FROM orders WHERE id > :n ORDER BY id LIMIT 9) o WHERE id > :n + 4 ORDER BY id",
    "SELECT id, id NOT IN (SELECT plan FROM users WHERE team = :n / 10), id > ALL (SELECT quantity FROM items WHERE order_id = :n) FROM plans ORDER BY id",
    "SELECT id, nullif(id % 9, 4) IN (SELECT nullif(quantity, :m % 9) FROM items WHERE order_id = :n) FROM orders WHERE id BETWEEN :n AND :n + 60 ORDER BY id",
    "SELECT id FROM orders WHERE id > :n AND id % 7 NOT IN (SELECT quantity FROM items WHERE order_id IN (:n, :m)) ORDER BY id LIMIT 30",
    "SELECT id, (SELECT line FROM items WHERE order_id = nullif(o.id / 3, :n / 3) ORDER BY line OFFSET 1 LIMIT 1) FROM orders o WHERE id BETWEEN :n AND :n + 30 ORDER BY id",
    "SELECT o.id, u.plan FROM orders o JOIN users u ON u.id = user_id WHERE o.id BETWEEN :n AND :n + 90 AND u.plan <> :m % 3 ORDER BY o.id % 7, o.id LIMIT 9 OFFSET 2",
    "SELECT o.id FROM orders o LEFT JOIN items ON order_id = o.id / 2 AND line > 1 WHERE o.id BETWEEN :n AND :n + 40 ORDER BY status, o.id DESC LIMIT 11",
    "SELECT id FROM orders o WHERE id BETWEEN :n AND :n + 30 AND NOT EXISTS (SELECT FROM items WHERE order_id = o.id AND line > o.id % 3) ORDER BY id",
    "SELECT id, (SELECT count(*) FROM orders o WHERE user_id = u.id AND EXISTS (SELECT FROM items WHERE order_id = o.id AND quantity = u.plan)) FROM users u WHERE team = :n / 10 ORDER BY id",
    "SELECT u.id, p.* FROM (SELECT coalesce(name, '') AS name, id + 1 AS next FROM plans) p RIGHT JOIN users u ON next = plan WHERE team = :n / 10 ORDER BY 1",
    "SELECT o.id, i.* FROM orders o LEFT JOIN LATERAL (SELECT 1 AS one, sku FROM items WHERE order_id = o.id ORDER BY line LIMIT 1 OFFSET 2) i ON sku > 's3' WHERE id IN (:n, :m, 3) ORDER BY 1",
    "SELECT * FROM (SELECT id, status FROM orders UNION SELECT order_id, sku FROM items) b WHERE id = :n ORDER BY 2",
    "SELECT k, total FROM unnest(ARRAY[:n, :m, :n, NULL, -1]) k LEFT JOIN orders ON id = k ORDER BY 1",
    "SELECT v.*, sku FROM (VALUES (:n, 1), (:m, 2)) v (a, b) JOIN items ON order_id = a AND line >= b ORDER BY 1, 2, 3",
    "SELECT * FROM items WHERE (order_id = :n OR order_id = :m OR order_id = :n) AND line < 3 ORDER BY 1, 2",
    f"SELECT * FROM orders WHERE id = (SELECT max(id) FROM orders WHERE user_id = {USER})",
    f"SELECT placed FROM orders WHERE user_id = {USER} AND placed > '2024-03-01' ORDER BY placed DESC NULLS LAST LIMIT 4",
    "SELECT at, amount FROM events WHERE at < timestamptz '2024-01-01 UTC' + :m * interval '1 minute' AND kind = 'k1' ORDER BY at DESC LIMIT 300",
    "SELECT count(*) FROM orders WHERE placed = date '2024-01-01' + :n AND id < 900",
    f"SELECT status, total FROM orders WHERE id = :n OR user_id = {USER} OR status = 'open' AND id BETWEEN :n AND :n + 30 ORDER BY id",
    "SELECT p.id, u.id FROM plans p LEFT JOIN users u ON plan = p.id AND (team = :n / 10 OR lower(email) = 'user' || :m || '@example.com') ORDER BY 1, 2",
    "SELECT * FROM items WHERE (order_id, line) IN ((:n, 1), (:m, 2), (:n, 1)) ORDER BY 1, 2",
    "SELECT o.id, line FROM orders o JOIN items ON order_id = o.id WHERE order_id < :n ORDER BY o.id DESC, line DESC LIMIT 9",
    "WITH RECURSIVE r (id, depth) AS (SELECT :n::bigint, 0 UNION ALL SELECT id * 3 + line, depth + 1 FROM r JOIN items ON order_id = id WHERE depth < 3) SELECT * FROM r ORDER BY 1, 2",
    "SELECT id, (WITH RECURSIVE r (k) AS (SELECT u.plan::bigint UNION SELECT (k * 7 + quantity) % 40 FROM r, items WHERE order_id = k) SELECT sum(k) FROM r) FROM users u WHERE team = :n / 10 ORDER BY 1",
]
CHANGES = [
    "DELETE FROM events WHERE user_id IN ('u' || :n, 'u' || :m) AND amount < 700",
    "UPDATE events SET amount = amount + 1, kind = 'k1' WHERE amount % 40 = :n % 40",
    "DELETE FROM items WHERE order_id IN (SELECT id FROM orders WHERE user_id = 'u' || :n) OR order_id % 50 = :m",
    "UPDATE orders SET status = CASE status WHEN 'open' THEN 'done' ELSE 'open' END WHERE id BETWEEN :n AND :n + 20",
    "UPDATE orders o SET placed = NULL, total = (SELECT sum(quantity) FROM items WHERE order_id = o.id) WHERE user_id = 'u' || :n AND id < 500",
    "INSERT INTO items SELECT order_id, line + 4, sku, 9 FROM items WHERE order_id BETWEEN :n AND :n + 9 ON CONFLICT DO NOTHING",
    "UPDATE users SET email = upper(email), team = nullif(:m / 10, team) WHERE id = 'u' || :n",
]


def fallbacks(server):
    return sum(
        map(
            float,
            re.findall(
                r"^eddyline_direct_plan_fallbacks_total (\S+)",
                server.metrics(),
                re.MULTILINE,
            ),
        )
    )


def plan_of(server, query):
    return "\n".join(line for (line,) in server.rows(f"EXPLAIN {query}")).partition(
        "Direct plan:"
    )[2]


@pytest.mark.cluster_nightly
def test_rows_equal_those_of_postgres(server, postgres):
    rng = random.Random(0)
    server.run(*TABLES.format(users=USERS).split(";"))
    postgres.run(
        "SET timezone = 'UTC'", TABLES.format(users=USERS).replace("MATERIALIZED ", "")
    )
    queries = [*QUERIES.values(), *EDGE_CASES]

    def filled(text, n):
        return re.sub(
            r":([nm])\b", lambda name: str(n if name[1] == "n" else n * 7 % 300), text
        )

    assert [query for query in queries if not plan_of(server, filled(query, 1))] == []
    for number in range(ROUNDS):
        n, is_open = rng.randrange(USERS + 10), number % 3 == 2
        if number % 4 == 1:
            server.run("VACUUM FULL")
        for change in ["BEGIN"] * is_open + [
            filled(change, n) for change in rng.sample(CHANGES, 3)
        ]:
            assert (
                server.connection.execute(change).rowcount
                == postgres.connection.execute(change).rowcount
            ), change
        before = fallbacks(server)
        # A transaction does not see its own changes in a materialized view.
        for query in (
            filled(query, n)
            for query in queries
            if not (is_open and "by_kind" in query)
        ):
            assert server.rows(query) == postgres.rows(query), query
            assert is_open or fallbacks(server) == before, query
        server.run("COMMIT")
        postgres.run("COMMIT")


@pytest.mark.parametrize("workload", [forum, tpcc], ids=["forum", "tpcc"])
@pytest.mark.full
def test_the_queries_of_other_applications(server, postgres, workload):
    for side in (server, postgres):
        side.run(*workload.TABLES.format(users=USERS).split(";"))
    for n in (3, 77, 150):
        for query in re.sub(
            r"(?<!:):[nm]\b", str(n), ";".join(workload.QUERIES.values())
        ).split(";"):
            assert plan_of(server, query), query
            assert server.rows(query) == postgres.rows(query), query
            assert fallbacks(server) == 0, query


def test_rest_requests_share_only_plans_that_are_still_right(server):
    def row(sql, **settings):
        return server.post(
            "/v1/sql",
            json.dumps({"sql": f"{sql} FROM t WHERE id > 0", "settings": settings}),
        ).json()["results"][-1]["rows"][0]

    server.run(
        "CREATE SCHEMA s; CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE s.t (id int); INSERT INTO t VALUES (1); INSERT INTO s.t VALUES (2)"
    )
    for _ in range(2):
        assert row("SELECT *") == [1]
        assert row("SELECT *", search_path="s") == [2]
        assert row("CREATE TEMP TABLE t AS SELECT 3 AS id; SELECT *") == [3]
    assert len({row("SELECT pg_backend_pid()")[0] for _ in range(3)}) == 3
    assert row("SELECT *") == [1]
    server.run("ALTER TABLE t ADD v int DEFAULT 7")
    assert row("SELECT *") == [1, 7]


def test_a_parameter_that_selects_half_the_table_falls_back(server):
    server.run(
        "CREATE TABLE t (a int, b int, PRIMARY KEY (a, b))",
        "INSERT INTO t SELECT greatest(n - 50000, 0), n FROM generate_series(1, 100000) n",
    )
    server.run(
        "PREPARE q (int) AS SELECT count(*), sum((SELECT count(*) FROM t u WHERE u.a = t.b)) FROM t WHERE a = $1"
    )
    assert server.rows("EXECUTE q (1)") == [("1", "0")]
    assert fallbacks(server) == 0
    assert server.rows("EXECUTE q (0)") == [("50000", "50000")]
    assert fallbacks(server) == 1
    assert server.refusal("SELECT (SELECT b FROM t WHERE a IN (1, 2))")[0] == "21000"


@pytest.mark.cluster_sample
def test_a_table_keeps_its_distribution_until_it_is_set(server):
    def distribution():
        return server.rows(
            "SELECT distribution FROM eddy_catalog.state_tables WHERE name = 't'"
        )

    load = "INSERT INTO t SELECT n % 10, n FROM generate_series(1, 1000) n"
    server.run("CREATE TABLE t (a int, b int, PRIMARY KEY (a, b))", load)
    server.run("CREATE MATERIALIZED VIEW v AS SELECT a, count(*) FROM t GROUP BY a")
    assert distribution() == [("a",)]
    assert server.refusal("ALTER TABLE t SET DISTRIBUTED BY (b)")[0] == "42P16"
    assert (
        server.refusal("CREATE TABLE u DISTRIBUTED BY (a) AS SELECT 1 AS a")[0]
        == "42P16"
    )
    for columns in ("a, b", "a"):
        server.run(f"ALTER TABLE t SET DISTRIBUTED BY ({columns})")
        assert f"DISTRIBUTED BY ({columns})" in str(server.rows("SHOW DEFINITIONS"))
        for change in (
            "ALTER TABLE t ADD c int",
            "ALTER TABLE t ALTER c TYPE text",
            "TRUNCATE t",
            "ALTER TABLE t DROP c",
        ):
            server.run(change, load, "DELETE FROM t WHERE a = 3 AND b < 500")
            assert distribution() == [(columns,)], change
            assert server.rows(
                "SELECT count(*), (SELECT sum(count) FROM v) FROM t WHERE a = 3"
            ) == [("50", "950")]


LITERALS = {
    "smallint": [
        "1",
        "2",
        "3",
        "70000",
        "3000000000",
        "2.0",
        "2.5",
        "-1",
        "'2'",
        "'3'",
        "' 1 '",
        "'70000'",
        "'x'",
    ],
    "numeric(4, 1)": [
        "1.5",
        "2.50",
        "3.0",
        "1.54",
        "3",
        "4",
        "99999",
        "99999.5",
        "'1.5'",
        "'2.54'",
        "'NaN'",
    ],
    "real": ["1.5", "2.5", "0.1", "1", "16777217", "'0.1'", "'1.5'"],
    "char(3)": ["'a'", "'b '", "'''c'", "'a    '", "'b'", "'abcd'"],
    "varchar(2)": ["'a'", "'ab'", "''", "'abc'", "'ab  '"],
    "mood": ["'sad'", "'ok'", "'happy'", "'angry'"],
    "date": [
        "'2024-01-02'",
        "'2024-02-01'",
        "'01/02/2024'",
        "'2024-01-02 10:00'",
        "'2024-02-30'",
    ],
    "timestamptz(0)": [
        "'2024-01-02 10:00'",
        "'2024-07-01'",
        "'2024-01-02 09:00Z'",
        "'2024-01-02 10:00:00.2'",
        "'2024-03-31 02:30'",
        "'epoch'",
    ],
    "uuid": [f"'{digit * 32}'" for digit in "12aAx"],
    "jsonb": ["'1'", "'[]'", "'1.0'", "'{'"],
    "positive": ["1", "2", "3", "0"],
}


@pytest.mark.parametrize("of", LITERALS)
def test_statements_that_share_a_plan_keep_the_meaning_of_their_literals(
    server, postgres, of
):
    def outcome(side, statement):
        return state(side.connection, statement) or sorted(
            texts(side.connection, statement)
        )

    rows = ", ".join(f"({n}, {value})" for n, value in enumerate(LITERALS[of][:3]))
    for side in (server, postgres):
        side.run("SET timezone = 'Europe/Berlin'; SET datestyle = 'ISO, DMY'")
        side.run(
            "CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy'); CREATE DOMAIN positive AS int CHECK (VALUE > 0)"
        )
        side.run(
            f"CREATE TABLE t (id int PRIMARY KEY, v {of}); CREATE INDEX ON t (v); INSERT INTO t VALUES {rows}"
        )
    shapes = [
        f"SELECT * FROM t WHERE v {test}"
        for test in ("= {}", "> {}", "< {}", "IN ({}, NULL)")
    ]
    for shape in [*shapes, "UPDATE t SET v = {} WHERE id = 1 RETURNING v"]:
        for statement in map(shape.format, LITERALS[of]):
            assert outcome(server, statement) == outcome(postgres, statement), statement


@pytest.mark.cluster_sample
def test_cached_plans_follow_the_catalog_and_the_clock(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 10), (2, 20); CREATE ROLE r; GRANT SELECT ON t TO r"
    )
    with connect(server.url) as reader:

        def rows():
            literal = [
                reader.execute(f"SELECT * FROM t WHERE id = {key}").fetchone()
                for key in (1, 2, 1)
            ]
            assert literal == [
                reader.execute("SELECT * FROM t WHERE id = %s", [key]).fetchone()
                for key in (1, 2, 1)
            ]
            return literal[0]

        reader.execute("SET ROLE r")
        assert rows() == (1, 10)
        for now in ("now()", "timestamptz 'now'"):
            assert (
                len(
                    {
                        texts(reader, f"SELECT {now} FROM t WHERE id = 1")[0]
                        for _ in range(4)
                    }
                )
                == 4
            )
        server.run("ALTER TABLE t ALTER v TYPE text, ADD w int DEFAULT 5")
        assert rows() == (1, "10", 5)
        server.run("REVOKE SELECT ON t FROM r")
        assert state(reader, "SELECT * FROM t WHERE id = 2") == "42501"


def test_a_shifted_timestamp_stays_in_range(server):
    server.run(
        "CREATE TABLE t (at timestamp)", "INSERT INTO t VALUES ('4713-01-01 BC')"
    )
    assert server.rows("SELECT at - interval '1 day' FROM t") == [
        ("4714-12-31 00:00:00 BC",)
    ]
    assert server.refusal("SELECT at - interval '400 days' FROM t")[0] == "22008"


def test_case_and_or_guard_a_subquery(server, postgres):
    """Only in a direct plan: see the differences in `docs/sql.md`."""
    for side in (server, postgres):
        side.run(
            "CREATE TABLE orders (id int PRIMARY KEY)",
            "CREATE TABLE items (order_id int, line int, PRIMARY KEY (order_id, line))",
        )
        side.run(
            "INSERT INTO orders SELECT generate_series(0, 99)",
            "INSERT INTO items SELECT id, generate_series(1, id % 7) FROM orders",
        )
    for query in (
        "SELECT id, CASE WHEN id % 3 = 0 THEN -1 WHEN id % 4 > 0 THEN (SELECT max(line) FROM items WHERE order_id = 90 / (o.id % 3) / (o.id % 4)) END FROM orders o WHERE id < 40 ORDER BY id",
        "SELECT id, id % 3 = 0 OR nullif(id % 4, 1) > 0 AND EXISTS (SELECT FROM items WHERE order_id = o.id AND line > 3 / (o.id % 3)) FROM orders o WHERE id < 40 ORDER BY id",
    ):
        assert server.rows(query) == postgres.rows(query), query
