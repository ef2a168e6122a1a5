"""A source moves as a whole: what cannot be taken back waits while one of its tables
is copied, and keeps its state when a column is widened.
"""

import json

import pytest

from changes.test_apply import apply
from databases.test_migrations import is_postgres, retype
from databases.test_sinks import UPSERT
from harness import Broker, until

pytestmark = pytest.mark.cluster_nightly

FULL = pytest.mark.full
LOOKUP = "SELECT o.id, i.stock FROM orders o JOIN items FOR SYSTEM_TIME AS OF proctime() i ON i.id = o.item"
FAULTS = "SELECT name, reason FROM eddy_catalog.health WHERE status = 'failed'"


def texts(rows):
    return [(str(k), None if v is None else str(v)) for k, v in sorted(rows.items())]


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


@pytest.mark.parametrize("join", ["JOIN", pytest.param("LEFT JOIN", marks=FULL)])
@pytest.mark.parametrize("order", [1, pytest.param(-1, marks=FULL)])
def test_a_temporal_join_survives_the_widening_of_its_keys(
    database, server, join, order
):
    shop(database)
    server.run(database.source())
    server.capture("items")
    server.capture("orders")
    query = LOOKUP.replace("JOIN", join)
    server.run(f"CREATE MATERIALIZED VIEW sold AS {query}")
    sell(database, range(20))
    server.expect("SELECT count(*) FROM sold", [("20",)])
    database.run("UPDATE items SET stock = -1")
    rows = {n: n for n in range(20)}
    for at, (table, column) in enumerate(
        [("orders", "item"), ("items", "id")][::order]
    ):
        database.run(retype(database, column, "BIGINT", table))
        if table == "orders":
            database.run("INSERT INTO orders VALUES (90, 6e9), (91, 7e9)")
            rows |= {90: None, 91: None} if join == "LEFT JOIN" else {}
        new = range(20 + 10 * at, 30 + 10 * at)
        sell(database, new)
        database.run(f"DELETE FROM orders WHERE id % 10 = {at + 2}")
        rows = {
            k: v for k, v in (rows | {n: n for n in new}).items() if k % 10 != at + 2
        }
        server.expect("TABLE sold ORDER BY 1", texts(rows))
    database.run(
        "INSERT INTO items VALUES (5e9, 5)",
        "UPDATE orders SET item = 5e9 WHERE id IN (0, 90)",
    )
    server.expect("TABLE sold ORDER BY 1", texts(rows | {0: 5, 90: 5}))
    database.run("DELETE FROM orders")
    server.expect("TABLE sold", [])
    assert server.rows(FAULTS) == []


@pytest.mark.cluster_full
@pytest.mark.parametrize("order", [1, -1])
def test_the_shards_of_a_temporal_join_follow_its_widened_keys(server, order):
    server.run(
        "SET streaming_parallelism = 3",
        "SET allow_state_loss = on",
        "CREATE TABLE items (n int PRIMARY KEY, id smallint, stock int)",
        "CREATE INDEX ON items (id)",
        "CREATE TABLE orders (id int PRIMARY KEY, item int)",
        "INSERT INTO items SELECT n, nullif(n, 0), n FROM generate_series(0, 300) n",
        f"CREATE MATERIALIZED VIEW sold AS {LOOKUP.replace('JOIN', 'LEFT JOIN')}",
        "INSERT INTO orders VALUES (0, 99999)",
    )
    rows = {0: None}
    for at, column in enumerate(["orders ALTER item", "items ALTER id"][::order]):
        new = range(100 * at + 1, 100 * at + 101)
        server.run(
            f"INSERT INTO orders SELECT n, n FROM generate_series({new[0]}, {new[-1]}) n",
            "UPDATE items SET stock = stock + 1000",
            f"ALTER TABLE {column} TYPE bigint",
            f"DELETE FROM orders WHERE id % 3 = {at + 1}",
        )
        rows |= {n: n + 1000 * at for n in new}
        rows = {k: v for k, v in rows.items() if k % 3 != at + 1}
        server.restart()
        server.run("SET allow_state_loss = on")
        assert server.rows("TABLE sold ORDER BY 1") == texts(rows)
    server.run("DELETE FROM orders")
    assert server.rows("TABLE sold") == []


@FULL
@pytest.mark.parametrize(
    "rows", [1000, pytest.param(5_000_000, marks=pytest.mark.nightly)]
)
def test_a_widening_sends_no_row_again(postgres, server, tmp_path, rows):
    broker = Broker(tmp_path / "broker")
    topic, patience = broker.topic(), 60 + rows / 5000
    shop(postgres)
    postgres.run(f"INSERT INTO items SELECT n, n FROM generate_series(1, {rows}) n")
    server.run(postgres.source())
    server.capture("items")
    server.capture("orders")
    server.run(
        f"CREATE MATERIALIZED VIEW sold AS {LOOKUP}",
        "CREATE MATERIALIZED VIEW versions AS SELECT * FROM history(items)",
        f"CREATE SINK s FROM items WITH ({broker.options(topic)}, primary_key = 'id') FORMAT DEBEZIUM ENCODE JSON",
    )
    postgres.run("INSERT INTO orders SELECT id, id FROM items WHERE id % 10 = 0")
    until(lambda: broker.end(topic) >= rows, True, patience)
    server.expect("SELECT count(*) FROM sold", [(str(rows // 10),)])
    sold = server.rows("SELECT count(*), sum(stock) FROM sold")
    changed, start = [], rows

    def sent():
        messages = [json.loads(value) for _, value in broker.read(topic, start)]
        changes = [message.get("payload", message) for message in messages]
        return [change["after"]["id"] for change in changes]

    postgres.run("INSERT INTO items VALUES (0, 0)")
    until(lambda: 0 in sent(), True, patience)
    start = broker.end(topic)
    for item, column in [(10, "stock"), (20, "id")]:
        postgres.run(
            retype(postgres, column, "BIGINT", "items"),
            f"UPDATE items SET stock = 5e9 WHERE id = {item}",
        )
        changed.append(item)
        until(lambda: changed[-1] in sent(), True, patience)
        server.status("items", "streaming")
        assert sent() == changed
        versions = str(rows + 1 + len(changed))
        assert server.rows("SELECT count(*) FROM versions") == [(versions,)]
        assert server.rows("SELECT count(*), sum(stock) FROM sold") == sold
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


def test_a_view_that_names_a_type_is_rebuilt(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 1)"
    )
    server.run(database.source())
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW types AS SELECT id, pg_typeof(v)::text FROM t")
    database.run(retype(database, "v", "BIGINT"))
    server.expect("TABLE types", [("1", "bigint")])


def test_a_temporal_join_waits_for_writes_under_another_name(postgres, server):
    shop(postgres)
    server.run(postgres.source())
    server.capture("items", "orders")
    server.run(f"CREATE MATERIALIZED VIEW sold AS {LOOKUP}")
    sell(postgres, [0])
    postgres.run("ALTER TABLE items RENAME TO moved")
    server.status("items", "streaming", "renamed")
    sell_again = ["INSERT INTO items VALUES (1, 1)", "INSERT INTO orders VALUES (1, 1)"]
    postgres.run("BEGIN", "ALTER TABLE moved RENAME TO items", *sell_again, "COMMIT")
    server.expect("SELECT count(*) FROM sold", [("2",)])


def test_a_new_feed_of_a_join_waits_for_a_copy(postgres, server):
    shop(postgres)
    server.run(postgres.source())
    server.capture("items", "orders")
    server.run(
        "CREATE MATERIALIZED VIEW orphans AS SELECT count(*) FROM orders WHERE item NOT IN (SELECT id FROM items)"
    )
    server.status("items", "streaming")
    server.status("orders", "streaming")
    server.kill()
    postgres.run(retype(postgres, "stock", "BIGINT", "items"))
    sell(postgres, [1])
    postgres.run("BEGIN", "LOCK items")
    server.restart()
    server.expect("TABLE orphans", [("1",)])
    subscribe = "DECLARE feed CURSOR FOR SUBSCRIBE TO orphans"
    server.run("SET statement_timeout = '2s'")
    assert server.refusal(subscribe)[0] == "57014"
    postgres.run("COMMIT")
    server.run("RESET statement_timeout", subscribe)
    [(*_, count)] = until(lambda: server.rows("FETCH 1 FROM feed"), bool)
    assert count == "0"


def test_ddl_is_applied_once_after_a_kill_while_its_hold_begins(mysql, server):
    mysql.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)", "INSERT INTO t VALUES (1, 1)"
    )
    server.run(mysql.source())
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW v AS SELECT id FROM t", "WAIT")
    server.kill()
    server.start(EDDYLINE_FAILPOINTS="meta.before_write=sleep(200)")
    until(lambda: server.notices("TABLE v"), "")
    mysql.run("ALTER TABLE t ADD c DATE DEFAULT '2020-02-29' AFTER id")
    until(lambda: "being copied" in server.notices("TABLE v"), True)
    server.run("FLUSH")
    server.kill()
    mysql.run("ALTER TABLE t RENAME COLUMN c TO d", "ALTER TABLE t ADD c INT DEFAULT 7")
    server.start()
    columns = "SELECT column_name FROM information_schema.columns WHERE table_name = 't' ORDER BY 1"
    server.expect(columns, [("c",), ("d",), ("id",), ("n",)])
    server.follows(mysql, "SELECT id, n, c, d FROM t")
