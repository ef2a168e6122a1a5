"""Change data capture, as it is the same for both databases."""

import random
import threading
import time

import psycopg
import pytest

from harness import Server

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]

DIGITS = "(SELECT 0 d UNION ALL SELECT 1 UNION ALL SELECT 2 UNION ALL SELECT 3 UNION ALL SELECT 4 UNION ALL SELECT 5 UNION ALL SELECT 6 UNION ALL SELECT 7 UNION ALL SELECT 8 UNION ALL SELECT 9)"


def numbers(digits):
    """A subquery with column `n` from 0 to below a power of ten."""
    total = " + ".join(f"{10**place} * d{place}.d" for place in range(digits))
    return f"(SELECT {total} n FROM {', '.join(f'{DIGITS} d{place}' for place in range(digits))}) numbers"


def keyless(database, table):
    if database.connector == "postgres-cdc":
        database.run(f"ALTER TABLE {table} REPLICA IDENTITY FULL")


@pytest.mark.cluster_sample
def test_a_table_and_its_view_follow_every_kind_of_change(database, server):
    database.run(
        "CREATE TABLE t (a INT, b VARCHAR(9), v INT, PRIMARY KEY (b, a))",
        "INSERT INTO t VALUES (1, 'x', 1), (2, 'x', 2), (1, 'y', NULL)",
    )
    server.run(database.source())
    server.capture("t")
    assert server.rows("SELECT count(*) FROM t") == [("3",)]
    server.run(
        "CREATE MATERIALIZED VIEW sums AS SELECT b, sum(v) FROM t GROUP BY b",
        "CREATE INDEX ON t (v)",
    )
    for change in [
        [
            "INSERT INTO t VALUES (3, 'z', 5)",
            "UPDATE t SET v = v + 10",
            "DELETE FROM t WHERE a = 2",
        ],
        ["UPDATE t SET a = a + 100, b = 'w' WHERE b <> 'y'"],
        ["BEGIN", "DELETE FROM t", "ROLLBACK", "INSERT INTO t VALUES (4, 'z', 6)"],
        ["TRUNCATE t", "INSERT INTO t VALUES (9, 'q', 9)"],
    ]:
        database.run(*change)
        server.follows(database, "SELECT * FROM t")
        server.follows(
            database, "SELECT * FROM sums", "SELECT b, sum(v) FROM t GROUP BY b"
        )
        server.restart()
    assert server.verified("t") == []


def test_a_table_without_a_key_keeps_its_duplicates(database, server):
    database.run(
        "CREATE TABLE t (a INT, b TEXT)",
        "INSERT INTO t VALUES (1, 'x'), (1, 'x'), (1, 'x'), (NULL, NULL), (2, 'y')",
    )
    keyless(database, "t")
    one = (
        "LIMIT 1"
        if database.connector == "mysql-cdc"
        else "AND ctid = (SELECT min(ctid) FROM t WHERE a = 1)"
    )
    server.run(database.source())
    server.capture("t")
    for change in [
        [f"DELETE FROM t WHERE a = 1 {one}", "INSERT INTO t VALUES (NULL, NULL)"],
        [
            f"UPDATE t SET a = 2, b = 'y' WHERE a = 1 {one}",
            "UPDATE t SET b = 'z' WHERE a IS NULL",
        ],
        [
            "TRUNCATE t",
            "INSERT INTO t VALUES (2, 'y'), (2, 'y'), (3, 'y')",
            "DELETE FROM t WHERE a = 2",
        ],
    ]:
        database.run(*change)
        server.follows(database, "SELECT * FROM t")
        assert server.verified("t") == []
        server.restart()
    assert server.refusal("INSERT INTO t VALUES (1, 'x')")[0] == "42809"


@pytest.mark.parametrize("key", [", PRIMARY KEY (k)", ""])
def test_a_snapshot_beside_a_writer_survives_a_kill(database, server, key):
    # Neither collation sorts as bytes do.
    collation = 'COLLATE "und-x-icu"' if database.connector == "postgres-cdc" else ""
    database.run(f"CREATE TABLE t (k VARCHAR(20) {collation}, v INT {key})")
    database.run(
        f"INSERT INTO t SELECT concat(CASE n % 4 WHEN 0 THEN 'a' WHEN 1 THEN 'B' WHEN 2 THEN 'é' ELSE '_' END, n), n FROM {numbers(4)}"
    )
    if not key:
        keyless(database, "t")
        database.run("CREATE INDEX k ON t (k)")
    stop = threading.Event()

    def write():
        cursor, chance = database.connect().cursor(), random.Random(1)
        for step in range(10**9):
            n = chance.randrange(10_000)
            row = f"WHERE k = '{'aBé_'[n % 4]}{n}'"
            changes = [
                f"UPDATE t SET v = v + 1 {row}",
                f"DELETE FROM t {row}",
                f"UPDATE t SET k = '{chance.choice('Az')}-{step}' {row}",
            ]
            cursor.execute(
                chance.choice([*changes, f"INSERT INTO t VALUES ('Y{step}', 0)"])
            )
            # It slows down: no chunk is copied while the reader is far behind the log.
            if stop.wait(0.002 * (1 + step // 500)):
                return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        server.run(database.source(source_rate_limit=3000), "SET background_ddl = on")
        server.capture("t")
        progress = "SELECT snapshot_rows FROM eddy_catalog.cdc_tables"
        server.expect(progress, lambda rows: int(rows[0][0]) > 4000)
        server.run("FLUSH")
        server.restart()
        if key:
            assert (
                int(server.expect(progress, lambda rows: rows[0][0] != "0")[0][0])
                > 4000
            ), "it resumes"
        server.run("ALTER SOURCE shop SET source_rate_limit = default")
        assert server.verified("t") == []
    finally:
        stop.set()
        writer.join()
    server.follows(database, "SELECT * FROM t")


def test_verify_names_the_keys_and_resnapshot_emits_only_them(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        f"INSERT INTO t SELECT n, n FROM {numbers(3)}",
    )
    server.run(database.source())
    server.capture("t")
    server.run(
        "UPDATE t SET v = 0 WHERE id = 5",
        "DELETE FROM t WHERE id = 6",
        "INSERT INTO t VALUES (-1, 1)",
    )
    assert sorted(server.verified("t")) == [
        ("different", "(id)=(5)"),
        ("extra", "(id)=(-1)"),
        ("missing", "(id)=(6)"),
    ]
    server.run(
        "CREATE TABLE seen (id INT, v INT) APPEND ONLY",
        "CREATE SINK s INTO seen FROM t WITH (force_append_only = 'true')",
    )
    server.expect("SELECT count(*) FROM seen", [("1000",)])
    server.run("ALTER TABLE t RESNAPSHOT")
    assert server.verified("t") == []
    server.follows(database, "SELECT * FROM t")
    server.expect("SELECT count(*) FROM seen", [("1002",)])


def test_added_and_dropped_columns_are_followed_also_while_we_are_down(
    database, server
):
    database.run(
        "CREATE TABLE t (old INT, id INT PRIMARY KEY, v INT)",
        "INSERT INTO t VALUES (1, 1, 1), (2, 2, 2)",
    )
    server.run(
        database.source(),
        "CREATE TABLE fixed (id INT PRIMARY KEY, old BIGINT) FROM shop TABLE 't'",
    )
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW total AS SELECT sum(v) FROM t")
    database.run(
        "ALTER TABLE t ADD COLUMN n INT DEFAULT 7", "INSERT INTO t VALUES (3, 3, 3, 3)"
    )
    server.follows(database, "SELECT * FROM t")
    server.kill()
    default = "5" if database.connector == "mysql-cdc" else "random() * 1000"
    database.run(
        "INSERT INTO t VALUES (4, 4, 4, 4)",
        "ALTER TABLE t DROP COLUMN old",
        "INSERT INTO t VALUES (5, 5, 5)",
    )
    database.run(
        f"ALTER TABLE t ADD COLUMN r INT DEFAULT {default}",
        "UPDATE t SET v = 0 WHERE id = 1",
    )
    server.restart()
    server.follows(database, "SELECT * FROM t")
    server.expect("SELECT * FROM total", [("14",)])
    server.status("fixed", "streaming", '"old" no longer exists')
    assert server.rows("SELECT * FROM fixed WHERE id = 5") == [("5", None)]
    database.run("ALTER TABLE t DROP COLUMN v", "INSERT INTO t VALUES (6, 6, 6)")
    server.status("t", "streaming", '"v" no longer exists')
    server.follows(database, "SELECT id, n, r FROM t")


def test_a_schema_is_imported_whole_or_not_at_all(database, server):
    schema = "public" if database.connector == "postgres-cdc" else database.database
    database.run(
        "CREATE TABLE a (id INT PRIMARY KEY)",
        "CREATE TABLE b (id INT PRIMARY KEY)",
        "CREATE TABLE c (id INT PRIMARY KEY)",
    )
    database.run("INSERT INTO b VALUES (1)", "CREATE VIEW v AS SELECT 1 one")
    server.run(database.source(), "CREATE SCHEMA copy", "CREATE TABLE copy.c (x INT)")
    assert (
        server.refusal(f"IMPORT FOREIGN SCHEMA {schema} FROM SERVER shop INTO copy")[0]
        == "42P07"
    )
    server.run(f"IMPORT FOREIGN SCHEMA {schema} EXCEPT (c) FROM SERVER shop INTO copy")
    assert server.rows(
        "SELECT name, status FROM eddy_catalog.cdc_tables ORDER BY 1"
    ) == [("a", "streaming"), ("b", "streaming")]
    assert server.rows("SELECT * FROM copy.b") == [("1",)]


def test_without_a_snapshot_only_later_changes_arrive(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v TEXT)",
        "INSERT INTO t VALUES (1, 'a'), (2, 'b')",
    )
    server.run(
        database.source(),
        "CREATE TABLE t (id INT PRIMARY KEY, v INT) WITH (snapshot = 'false') FROM shop TABLE 't'",
    )
    database.run(
        "DELETE FROM t WHERE id = 1", "INSERT INTO t VALUES (3, 'three'), (4, '4')"
    )
    server.expect("SELECT * FROM t ORDER BY 1", [("3", None), ("4", "4")])
    server.expect(
        server.errors("t"),
        [("v", 'column "v": invalid input syntax for type integer: "three"')],
    )
    assert [kind for kind, _ in server.verified("t")] == ["unreadable", "unreadable"]


@pytest.mark.nightly
def test_a_transaction_larger_than_memory_is_seen_whole(database, tmp_path):
    limit = 256 << 20
    server = Server(tmp_path, EDDYLINE_MEMORY_LIMIT=f"{limit >> 20}MiB")
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, filler TEXT)", "CREATE TABLE u (n INT)"
    )
    keyless(database, "u")
    server.run(database.source())
    server.capture("t", "u")
    server.run("CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM t")
    database.run(
        "BEGIN",
        f"INSERT INTO u SELECT n FROM {numbers(5)}",
        f"INSERT INTO t SELECT n, repeat(concat(n, '-'), 500) FROM {numbers(5)}",
        "COMMIT",
    )
    counts, has_killed = "SELECT (SELECT * FROM v), count(*) FROM u", False
    deadline = time.monotonic() + 240
    while time.monotonic() < deadline:
        server.run(f"SET statement_timeout = {240_000 if has_killed else 1500}")
        try:
            found = server.rows(counts)
        except psycopg.errors.QueryCanceled:
            assert server.resident_peak() < limit * 1.1
            server.restart()
            has_killed = True
            continue
        if found != [("0", "0")]:
            break
    assert found == [("100000", "100000")] and has_killed
    assert server.resident_peak() < limit * 1.1
    assert server.verified("u") == []


def test_wrong_statements_are_refused_by_name(database, server):
    database.run("CREATE TABLE t (id INT PRIMARY KEY, v INT)")
    server.run(database.source())
    for statement, state, part in [
        (database.source("s", port=1), "08006", "connection to 127.0.0.1:1 failed"),
        (database.source("s", username="nobody"), "28000", "nobody"),
        (database.source("s", hostnam="x"), "22023", '"hostnam"'),
        (
            database.source("s", debezium__snapshot__mode="never"),
            "0A000",
            "debezium.snapshot.mode",
        ),
        (database.source("s (a INT)"), "42809", "without columns"),
        ("CREATE TABLE x (*) FROM shop TABLE 'nothing'", "42P01", "nothing"),
        (
            "CREATE TABLE x (id INT, v INT PRIMARY KEY) FROM shop TABLE 't'",
            "42P16",
            "PRIMARY KEY (id)",
        ),
        (
            "CREATE TABLE x (id INT PRIMARY KEY, w INT) FROM shop TABLE 't'",
            "42703",
            '"w"',
        ),
        (
            "CREATE TABLE x (*) WITH (paused = 'true') FROM shop TABLE 't'",
            "22023",
            '"paused"',
        ),
        ("CREATE TABLE x (*) APPEND ONLY FROM shop TABLE 't'", "0A000", "APPEND ONLY"),
        (
            "CREATE MATERIALIZED VIEW x AS SELECT * FROM shop",
            "42809",
            "no rows of its own",
        ),
    ]:
        found = server.refusal(statement)
        assert found[0] == state and part in found[1], (statement, found)


def test_a_renamed_source_is_named_by_its_tables(database, server):
    database.run("CREATE TABLE t (id INT PRIMARY KEY)")
    server.run(database.source())
    server.capture("t")
    server.run("ALTER SOURCE shop RENAME TO store", "ALTER TABLE t RENAME TO u")
    assert 'FROM "store" TABLE' in server.rows("SHOW CREATE TABLE u")[0][1]
    database.run("INSERT INTO t VALUES (1)")
    server.expect("SELECT * FROM u", [("1",)])
