"""A source moves as a whole: what cannot be taken back waits while one of its tables
is copied, and keeps its state when a column is widened.
"""

import pytest

from changes.test_apply import apply
from databases.test_migrations import is_postgres, retype
from databases.test_sinks import UPSERT
from harness import until

pytestmark = pytest.mark.cluster_nightly

LOOKUP = "SELECT o.id, i.stock FROM orders o JOIN items FOR SYSTEM_TIME AS OF proctime() i ON i.id = o.item"
FAULTS = "SELECT name, reason FROM eddy_catalog.health WHERE status = 'failed'"


def shop(database):
    database.run(
        "CREATE TABLE items (id INT PRIMARY KEY, stock INT)",
        "CREATE TABLE orders (id INT PRIMARY KEY, item INT)",
    )


def sell(database, numbers):
    for n in numbers:
        database.run(
            "BEGIN",
            f"INSERT INTO items VALUES ({n}, {n})",
            f"INSERT INTO orders VALUES ({n}, {n})",
            "COMMIT",
        )


def test_a_widening_keeps_a_temporal_join_and_a_history(database, server):
    shop(database)
    server.run(database.source())
    server.capture("items")
    server.capture("orders")
    server.run(
        f"CREATE MATERIALIZED VIEW sold AS {LOOKUP}",
        "CREATE MATERIALIZED VIEW versions AS SELECT * FROM history(items)",
    )
    sell(database, range(10))
    server.expect("SELECT count(*) FROM sold", [("10",)])
    database.run(retype(database, "stock", "BIGINT", "items"))
    sell(database, range(10, 40))
    database.run("UPDATE items SET stock = 5000000000 WHERE id = 1")
    server.expect("SELECT count(*), max(stock) FROM versions", [("41", "5000000000")])
    server.expect("SELECT count(*), sum(stock) FROM sold", [("40", "780")])
    assert server.rows(FAULTS) == []


def test_a_temporal_join_waits_for_the_first_snapshot(postgres, server):
    shop(postgres)
    postgres.run(
        "INSERT INTO items SELECT n, n FROM generate_series(1, 1000) n",
        "INSERT INTO orders TABLE items",
    )
    statements = [
        postgres.source(),
        "CREATE TABLE orders (*) FROM shop TABLE 'orders'",
        "CREATE TABLE items (*) WITH (snapshot.batch_size = 50) FROM shop TABLE 'items'",
        f"CREATE MATERIALIZED VIEW sold AS {LOOKUP}",
    ]
    assert "create sold" in apply(server, {"shop.sql": ";".join(statements)})
    server.expect("SELECT count(*) FROM sold", [("1000",)])


def test_a_new_column_changes_no_row_without_a_key(database, server):
    database.run("CREATE TABLE t (v INT)", "INSERT INTO t VALUES (1), (1), (2)")
    if is_postgres(database):
        database.run("ALTER TABLE t REPLICA IDENTITY FULL")
    server.run(database.source())
    server.capture("t")
    database.run("ALTER TABLE t ADD note TEXT")
    server.follows(database, "SELECT * FROM t")
    database.run("UPDATE t SET note = 'a' WHERE v = 1", "DELETE FROM t WHERE v = 2")
    server.follows(database, "SELECT * FROM t")
    database.run("UPDATE t SET note = NULL", "INSERT INTO t VALUES (1, NULL)")
    server.follows(database, "SELECT * FROM t")
    assert server.rows("SELECT message FROM eddy_catalog.cdc_tables") == [(None,)]


def test_a_column_that_takes_the_name_of_another(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, amount INT, next INT)",
        "INSERT INTO t VALUES (1, 30, 36)",
    )
    server.run(
        database.source(),
        "CREATE TABLE fixed (id INT PRIMARY KEY, amount INT) FROM shop TABLE 't'",
    )
    server.capture("t")
    total = "CREATE OR REPLACE MATERIALIZED VIEW total AS SELECT sum(amount) FROM t"
    server.run(total, "CREATE MATERIALIZED VIEW ids AS SELECT id FROM t")
    database.run(
        "ALTER TABLE t RENAME COLUMN amount TO old",
        "ALTER TABLE t RENAME COLUMN next TO amount",
    )
    server.expect("SELECT amount FROM fixed", [("36",)])
    server.expect(FAULTS, [("total", "renamed_column")])
    server.run(total)
    server.expect(FAULTS, [])
    assert server.rows("TABLE total") == [("36",)]


def test_a_target_that_was_outgrown_stops_its_sink(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v NUMERIC(10,2))",
        "INSERT INTO t VALUES (1, 1)",
    )
    server.run(database.source())
    server.capture("t")
    options = database.sink("target", **UPSERT)
    server.run(f"CREATE SINK s FROM t {options}")
    until(lambda: database.rows("SELECT v FROM target"), [("1.00",)])
    database.run(retype(database, "v", "NUMERIC(12,4)"), "UPDATE t SET v = 0.0049")
    until(
        lambda: str(server.rows("SELECT cause FROM eddy_catalog.health")),
        lambda causes: 'would round a value of column "v"' in causes,
    )
    assert database.rows("SELECT v FROM target") == [("1.00",)]


@pytest.mark.parametrize("change", ["ADD n INT DEFAULT 5", "DROP junk", "widen"])
def test_rows_without_a_key_are_not_silently_repriced(database, server, change):
    database.run(
        "CREATE TABLE prices (id INT PRIMARY KEY, price INT)",
        "CREATE TABLE t (item INT, junk INT)",
        *(["ALTER TABLE t REPLICA IDENTITY FULL"] if is_postgres(database) else []),
        "INSERT INTO prices VALUES (1, 10)",
        "INSERT INTO t VALUES (1, 1)",
    )
    server.run(database.source())
    server.capture("prices")
    server.capture("t")
    server.run(
        """CREATE MATERIALIZED VIEW priced AS SELECT price
        FROM t JOIN prices FOR SYSTEM_TIME AS OF PROCTIME() ON item = id"""
    )
    database.run("UPDATE prices SET price = 20")
    server.follows(database, "SELECT * FROM prices")
    is_widening = change == "widen"
    database.run(
        retype(database, "junk", "BIGINT") if is_widening else f"ALTER TABLE t {change}"
    )
    server.status("t", "stale", "has no key")
    assert server.rows("TABLE priced") == [("10",)]
    server.run("ALTER TABLE t RESNAPSHOT")
    server.follows(database, "SELECT * FROM t")
    server.status("t", "streaming")


def test_a_view_of_a_dropped_column_is_degraded(postgres, server):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY, a INT)")
    server.run(postgres.source())
    server.capture("t")
    server.run(
        "CREATE MATERIALIZED VIEW total AS SELECT sum(a) AS a FROM t",
        "CREATE MATERIALIZED VIEW above AS SELECT a FROM total",
        "CREATE MATERIALIZED VIEW ids AS SELECT id FROM t",
    )
    postgres.run("ALTER TABLE t DROP a")
    unwell = "SELECT name, at_fault, reason FROM eddy_catalog.health WHERE status <> 'healthy' ORDER BY 1"
    server.expect(
        unwell, [(name, "total", "dropped_column") for name in ("above", "total")]
    )
    postgres.run("ALTER TABLE t ADD a INT")
    server.expect(unwell, [])
