"""Keys use SQL equality, and rows keep what was written."""

from decimal import Decimal

import pytest

from harness import until
from sql_types.oracle import agree, views_agree

pytestmark = pytest.mark.cluster_full

EQUAL = [
    ("numeric", "1.50", "1.5", "2"),
    ("interval", "24:00:00", "1 day", "2 days"),
    ("jsonb", "[1.0]", "[1]", "2"),
    ("numrange", "[1.0,)", "[1,)", "empty"),
]


@pytest.mark.parametrize(("of", "one", "same", "other"), EQUAL)
def test_constraints(postgres, server, of, one, same, other):
    server.run("SET on_duplicate_key = 'error'")
    agree(
        postgres,
        server,
        f"""CREATE TABLE t (k {of} PRIMARY KEY, u {of} UNIQUE, n int)
        CREATE TABLE child (k {of} REFERENCES t ON DELETE CASCADE)
        INSERT INTO t VALUES ('{one}'), ('{same}')
        INSERT INTO t VALUES ('{one}', '{one}'), ('{other}', '{other}')
        INSERT INTO t VALUES ('{same}')
        UPDATE t SET u = '{same}' WHERE k = '{other}'
        UPDATE t SET k = '{same}' WHERE k = '{other}'
        INSERT INTO t VALUES ('{same}') ON CONFLICT (k) DO UPDATE SET n = 1 RETURNING *
        INSERT INTO child VALUES ('{same}'), ('{one}')
        CREATE UNIQUE INDEX ON child (k)
        CREATE UNIQUE INDEX ON child (coalesce(k, k))
        ALTER TABLE child ADD PRIMARY KEY (k)
        SELECT * FROM t WHERE k = '{same}'
        SELECT * FROM t WHERE u IN ('{same}', '{other}') ORDER BY u LIMIT 1
        SELECT * FROM t WHERE k BETWEEN '{same}' AND '{same}'
        ALTER TABLE t ADD COLUMN more int
        UPDATE t SET k = '{same}', u = '{same}' WHERE k = '{one}'
        SELECT * FROM t JOIN child ON t.k = child.k
        DELETE FROM t WHERE k = '{one}' RETURNING *
        SELECT * FROM child""",
    )


@pytest.mark.parametrize(("of", "one", "same", "other"), EQUAL)
def test_upserts_groups_and_joins(postgres, server, of, one, same, other):
    server.run(
        f"CREATE TABLE u (k {of} PRIMARY KEY)",
        "CREATE MATERIALIZED VIEW m AS SELECT * FROM u",
        f"INSERT INTO u VALUES ('{same}')",
    )
    agree(
        postgres,
        server,
        f"CREATE TABLE t (id int PRIMARY KEY, k {of}); INSERT INTO t VALUES (1, '{one}'), (2, '{same}'), (3, '{other}')",
    )
    queries = [
        "SELECT CASE WHEN count(*) = 1 THEN k END, count(*) FROM t GROUP BY k",
        "SELECT count(*) FROM t GROUP BY ROLLUP (k)",
        "SELECT count(*) FROM (SELECT DISTINCT ARRAY[k] FROM t) d",
        "SELECT count(*) FROM (SELECT k FROM t UNION SELECT k FROM t) d",
        "SELECT count(DISTINCT k), cardinality(array_agg(DISTINCT k)) FROM t",
        "SELECT k FROM t WHERE id = 1 EXCEPT SELECT k FROM t WHERE id = 2",
        "SELECT * FROM t a JOIN t b ON a.k = b.k",
        "SELECT id, rank() OVER (ORDER BY k), count(*) OVER (PARTITION BY k), (SELECT max(id) FROM t b WHERE b.k <= t.k) FROM t",
        "SELECT DISTINCT ON (k) * FROM t ORDER BY k, id",
    ]
    views_agree(
        postgres,
        server,
        queries,
        ["DELETE FROM t WHERE id = 2", f"UPDATE t SET k = '{same}' WHERE id = 1"],
    )
    server.run(f"INSERT INTO u VALUES ('{one}')")
    assert server.rows("SELECT * FROM u") == server.rows("SELECT * FROM m") == [(one,)]


def test_numbers_of_any_scale_are_looked_up_by_key(server):
    server.run(
        "CREATE TABLE t (k numeric PRIMARY KEY, p numeric, d numeric(9,2))",
        "CREATE INDEX ON t (p)",
        "CREATE INDEX ON t (d)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW m AS SELECT p, count(*) FROM t GROUP BY p",
        "INSERT INTO t VALUES (1.50, 1.50, 1.50)",
    )
    for rest in [
        "t WHERE k = {}",
        "t WHERE p = {}",
        "m WHERE p = {}",
        "t WHERE k >= {} ORDER BY k LIMIT 1",
        "t WHERE d = {}",
    ]:
        query = f"SELECT p FROM {rest}"
        assert server.rows(f"EXPLAIN {query.format('1.500')}")[-1][0].endswith(
            (" = 1.5", " = 1.50", "Range scan: t by k")
        ), query
        assert server.rows(query.format("1.500")) == [("1.50",)]
        assert [
            str(p)
            for (p,) in server.connection.execute(query.format("%s"), [Decimal("1.5")])
        ] == ["1.50"]
    server.run("CREATE TABLE e (n numeric(5,3)) APPEND ONLY")
    server.run(
        "CREATE MATERIALIZED VIEW j AS SELECT k FROM e JOIN t FOR SYSTEM_TIME AS OF PROCTIME() ON k = n",
        "INSERT INTO e VALUES (1.5)",
    )
    assert server.rows("SELECT * FROM j") == [("1.50",)]


def test_a_sink_keeps_a_row_whose_key_changes_its_scale(postgres, server):
    server.run(
        "CREATE TABLE t (k numeric PRIMARY KEY, n int)",
        "CREATE TABLE copied (k numeric PRIMARY KEY, n int)",
    )
    postgres.run("CREATE TABLE copied (k numeric PRIMARY KEY, n int)")
    server.run(
        "CREATE SINK here INTO copied FROM t",
        f"CREATE SINK there FROM t {postgres.sink('copied', type='upsert', primary_key='k')}",
    )
    for n, key in enumerate(["1.0", "1.00", "1", "1.000", "1.0"]):
        server.run(f"INSERT INTO t VALUES ({key}, {n})")
    server.expect("SELECT * FROM copied", [("1.0", "4")])
    until(lambda: postgres.rows("SELECT n FROM copied"), [("4",)])


@pytest.mark.parametrize("envelope", ["UPSERT", "DEBEZIUM"])
def test_a_key_keeps_its_row_through_kafka_when_its_scale_changes(
    server, broker, envelope
):
    options = broker.options(broker.topic(3))
    server.run(
        "CREATE TABLE t (k numeric PRIMARY KEY, n int)",
        f"CREATE SINK s FROM t WITH ({options}, primary_key = 'k') FORMAT {envelope} ENCODE JSON",
        f"CREATE TABLE back (k numeric PRIMARY KEY, n int) WITH ({options}) FORMAT {envelope} ENCODE JSON",
    )
    for scale in [2, 1, 3, 0]:
        server.run(
            f"INSERT INTO t SELECT round(g, {scale}), {scale} FROM generate_series(1, 20) g"
        )
        server.expect(
            "SELECT * FROM back ORDER BY k", server.rows("SELECT * FROM t ORDER BY k")
        )
