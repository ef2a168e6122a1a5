"""MERGE and data-modifying WITH queries whose steps spill to temporary files."""

import pytest

from changes.test_large_writes import NAMES, TABLES, outcome, spilling
from harness import Server, state

pytestmark = pytest.mark.cluster_full

SERIES = "generate_series(1, 9000) n"
STATEMENTS = [
    # The children come before their parents.
    (
        f"WITH c AS (INSERT INTO child SELECT n, n, 0 FROM {SERIES} RETURNING parent)"
        " INSERT INTO parent SELECT parent, parent, parent % 7 FROM c"
    ),
    (
        f"MERGE INTO parent p USING {SERIES} ON p.id = n + 4000"
        " WHEN NOT MATCHED THEN INSERT VALUES (n + 4000, -n, 1)"
        " WHEN MATCHED AND v = 0 THEN DELETE"
        " WHEN MATCHED AND v = 1 THEN UPDATE SET id = -id"
        " WHEN MATCHED THEN UPDATE SET v = v + 1"
    ),
    f"MERGE INTO log l USING {SERIES} ON l.id = n WHEN NOT MATCHED THEN INSERT VALUES (n, 0)",
    f"MERGE INTO log l USING {SERIES} ON l.id = n % 8000 WHEN MATCHED THEN DELETE",
    f"MERGE INTO log l USING {SERIES} ON l.id = n WHEN MATCHED AND n > 9 THEN UPDATE SET v = n",
    "MERGE INTO parent p USING log l ON p.id = l.id WHEN MATCHED THEN UPDATE SET v = l.v",
    # Later steps read the rows from before the statement.
    (
        "WITH d AS (DELETE FROM log WHERE id % 2 = 0 RETURNING *),"
        " i AS (INSERT INTO log SELECT id, -v FROM d RETURNING v)"
        " SELECT count(*), sum(v), (SELECT sum(v) FROM log) FROM i"
    ),
    (
        "WITH s AS (UPDATE log SET v = 7 WHERE id = 1 RETURNING id),"
        f" i AS (INSERT INTO tree SELECT n, NULL, 'n' || n, 0 FROM {SERIES} RETURNING *)"
        " SELECT id, name, ARRAY[v, up] FROM i UNION ALL SELECT id, NULL, NULL FROM s"
    ),
    f"WITH i AS (INSERT INTO child SELECT -n, 0, 0 FROM {SERIES}) SELECT 1",
    (
        f"WITH u AS (INSERT INTO child SELECT n, NULL, 0 FROM {SERIES}"
        " ON CONFLICT (id) DO UPDATE SET v = child.v + 1 RETURNING v) SELECT sum(v) FROM u"
    ),
    # The cascade comes after the last step.
    (
        "WITH d AS (DELETE FROM parent WHERE id < 3000)"
        " UPDATE child SET parent = NULL WHERE id % 2 = 0"
    ),
]


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN"])
def test_spilled_steps_equal_postgres(tmp_path, postgres, begin):
    server = spilling(tmp_path)
    postgres.run(TABLES, "CREATE INDEX ON parent (v)")
    server.run(TABLES)

    def run(statement):
        expected = outcome(postgres.connection, statement)
        assert outcome(server.connection, statement) == expected, statement
        return expected

    run(begin)
    for statement in STATEMENTS:
        if begin == "BEGIN":
            run("SAVEPOINT s")
        if isinstance(run(statement), str) and begin == "BEGIN":
            run("ROLLBACK TO s")
    run("COMMIT")
    for table in NAMES:
        assert run(f"SELECT * FROM {table}")[1]


@pytest.mark.parametrize("start", [Server, spilling])
@pytest.mark.parametrize("first", [1, 8999])
def test_two_steps_and_one_key(tmp_path, start, first):
    server = start(tmp_path)
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, v int)",
        f"INSERT INTO t SELECT n, 0 FROM {SERIES}",
    )
    twice = f"WITH u AS (UPDATE t SET v = 1 WHERE id >= {first}) DELETE FROM t WHERE id <> 8999"
    assert state(server.connection, twice) == "0A000"
    inserted = (
        f"INSERT INTO t SELECT n, 2 FROM generate_series({first}, 9000) n RETURNING v"
    )
    both = f"WITH i AS ({inserted}), d AS (DELETE FROM t) SELECT sum(v) FROM i"
    assert server.rows(both) == [(str(2 * (9001 - first)),)]
    assert server.rows("SELECT sum(v), min(id) FROM t") == [
        (str(2 * (9001 - first)), str(first))
    ]


@pytest.mark.parametrize("start", [Server, spilling])
@pytest.mark.parametrize("last", [1, 9000])
def test_an_insert_sees_the_keys_of_earlier_steps(tmp_path, postgres, start, last):
    new = f"SELECT n, 1 FROM generate_series(1, {last}) n"
    inserted = f"WITH a AS (INSERT INTO s {new} RETURNING id)"
    deleted = "WITH a AS (DELETE FROM s RETURNING id)"
    moved = "WITH a AS (UPDATE s SET id = 1 RETURNING id)"
    again = "INSERT INTO s SELECT id, 2 FROM a"
    statements = [
        *(f"{first} {again}" for first in (inserted, deleted, moved)),
        *(
            f"{first} {again} ON CONFLICT DO NOTHING"
            for first in (inserted, deleted, moved)
        ),
        f"{inserted} UPDATE s SET id = (SELECT min(id) FROM a)",
    ]
    server = start(tmp_path)
    server.run("SET on_duplicate_key = error")
    for statement in statements:
        outcomes = []
        for each in (server, postgres):
            each.run(
                "CREATE TABLE s (id int PRIMARY KEY, v int)",
                "INSERT INTO s VALUES (0, 0)",
            )
            outcome = state(each.connection, statement)
            outcomes.append((outcome, each.rows("SELECT * FROM s ORDER BY id")))
            each.run("DROP TABLE s")
        assert outcomes[0] == outcomes[1], statement
