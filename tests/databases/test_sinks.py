"""Sinks into PostgreSQL and MySQL."""

import os
import statistics
import time

import pytest

from harness import MySql, Postgres, connect, start_pgbouncer, until

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]

UPSERT = {"type": "upsert", "primary_key": "id", "create_table_if_not_exists": "true"}
SINKS = "SELECT status, coalesce(last_error, '') FROM eddy_catalog.sinks"


def arrives(server, database, ours, theirs):
    expected = sorted(server.rows(ours), key=repr)
    until(lambda: sorted(database.rows(theirs), key=repr), expected)


@pytest.mark.cluster_sample
def test_every_type_arrives_in_a_table_that_is_created(database, server):
    server.run(
        """CREATE TABLE t (id TEXT PRIMARY KEY, "a `b"" c" BOOLEAN, n NUMERIC(10,2), free NUMERIC, r REAL, d FLOAT8, raw BYTEA, doc JSONB, day DATE,
           at TIMESTAMPTZ, clock TIME, wait INTERVAL, key UUID, list INT[])""",
        r"""INSERT INTO t VALUES ('it''s \ é;--', true, -1.5, 1.25, 1.5, 1e300, '\x00ff', '{"a": "\\"}', '2024-02-29', '2024-02-29 12:00:00.5+02', '01:02:03',
           '1 day', '0f8fad5b-d9cb-469f-a165-70867728950e', '{1,NULL}')""",
        "INSERT INTO t (id) VALUES ('a'), ('A'), ('a '), ('')",
        f"CREATE SINK s FROM t {database.sink('out', **UPSERT)}",
        "DELETE FROM t WHERE id IN ('A', '')",
    )
    if database.connector == "postgres-cdc":
        return arrives(server, database, "SELECT * FROM t", "SELECT * FROM out")
    arrives(server, database, "SELECT id FROM t", "SELECT id FROM `out`")
    assert database.rows("SELECT * FROM `out` WHERE n < 0")[0][1:] == (
        *(
            "1",
            "-1.50",
            "1.25" + "0" * 28,
            "1.5",
            "1e300",
            b"\x00\xff",
            r'{"a": "\\"}',
            "2024-02-29",
            "2024-02-29 10:00:00.500000",
            "01:02:03.000000",
        ),
        *("1 day", "0f8fad5b-d9cb-469f-a165-70867728950e", "{1,NULL}"),
    )


def test_a_target_with_only_key_columns_and_other_types_through_jdbc(database, server):
    database.run(
        "CREATE TABLE pairs (a BIGINT, b VARCHAR(9), since INT DEFAULT 5, PRIMARY KEY (a, b))",
        "INSERT INTO pairs VALUES (1, 'x', 0)",
    )
    scheme = "postgresql" if database.connector == "postgres-cdc" else "mysql"
    url = f"jdbc:{scheme}://127.0.0.1:{database.port}/{database.database}?user=root&useSSL=false"
    server.run(
        "CREATE TABLE t (a INT, b TEXT)",
        "INSERT INTO t VALUES (1, 'x'), (2, 'y'), (3, 'z')",
    )
    server.run(
        f"CREATE SINK s AS SELECT DISTINCT a, b FROM t WITH (connector = 'jdbc', jdbc.url = '{url}', table.name = 'pairs', type = 'upsert', primary_key = 'a,b')"
    )
    server.run("DELETE FROM t WHERE a = 3")
    until(
        lambda: database.rows("SELECT * FROM pairs ORDER BY 1"),
        [("1", "x", "0"), ("2", "y", "5")],
    )


def test_a_rejected_row_names_its_constraint_and_holds_its_whole_checkpoint(
    database, server
):
    database.run(
        "CREATE TABLE parents (id INT PRIMARY KEY)", "INSERT INTO parents VALUES (1)"
    )
    database.run(
        "CREATE TABLE target (id INT PRIMARY KEY, parent INT, CONSTRAINT has_parent FOREIGN KEY (parent) REFERENCES parents (id))"
    )
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, parent INT)",
        f"CREATE SINK s FROM t {database.sink('target', **UPSERT)}",
    )
    server.run(
        "INSERT INTO t SELECT n, CASE n WHEN 70 THEN 2 ELSE 1 END FROM generate_series(1, 100) n"
    )
    server.expect(SINKS, lambda rows: "has_parent" in rows[0][1])
    assert database.value("SELECT count(*) FROM target") == "0"
    server.run("ALTER SINK s SET on_error = 'record'")
    until(lambda: database.value("SELECT count(*) FROM target"), "99")
    server.expect(
        server.errors("s", "kind, row"),
        lambda rows: len(rows) == 1 and "70" in rows[0][1],
    )


def test_a_target_that_hangs_times_out_and_is_tried_again(database, server):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        "INSERT INTO t VALUES (1, 1)",
        f"CREATE SINK s FROM t {database.sink('target', timeout='2s', **UPSERT)}",
    )
    arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")
    blocker = database.connect(autocommit=False)
    blocker.cursor().execute("SELECT * FROM target FOR UPDATE")
    server.run("UPDATE t SET v = 2")
    server.expect(SINKS, lambda rows: "timeout" in rows[0][1])
    blocker.rollback()
    arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")


def test_a_checkpoint_of_many_batches_is_one_transaction(database, server):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        f"CREATE SINK s FROM t {database.sink('target', **UPSERT)}",
        "INSERT INTO t SELECT generate_series(1, 150000)",
    )
    assert (
        until(
            lambda: database.value("SELECT count(*) FROM target"),
            lambda count: count != "0",
        )
        == "150000"
    )


def test_targets_that_cannot_work_are_refused(database, server):
    database.run(
        "CREATE TABLE loose (id INT, v INT)", "CREATE TABLE narrow (id INT PRIMARY KEY)"
    )
    server.run("CREATE TABLE t (id INT PRIMARY KEY, v INT)")
    for table, options, part in [
        (
            "absent",
            {"type": "upsert", "primary_key": "id"},
            "create_table_if_not_exists",
        ),
        ("loose", UPSERT, "unique"),
        ("narrow", UPSERT, "v"),
        ("narrow", {"type": "upsert"}, "primary_key"),
        ("narrow", UPSERT | {"port": 1}, "connection to"),
        ("narrow", UPSERT | {"tabel": 1}, "tabel"),
    ]:
        assert (
            part
            in server.refusal(
                f"CREATE SINK s FROM t {database.sink(table, **options)}"
            )[1]
        )


@pytest.mark.parametrize("kind", [Postgres, MySql])
@pytest.mark.full
def test_each_change_arrives_once_through_kills_and_an_outage(kind, server):
    """`SINK_OUTAGE_SECONDS` makes it longer."""
    database = kind()
    database.use("bi")
    server.run(
        "CREATE TABLE events (n BIGINT) APPEND ONLY WITH (connector = 'datagen', fields.n.kind = 'sequence', datagen.rows.per.second = 2000) FORMAT PLAIN ENCODE JSON",
        "CREATE MATERIALIZED VIEW totals AS SELECT n % 100 id, count(*) n FROM events GROUP BY 1 HAVING count(*) % 7 <> 0",
        f"CREATE SINK upserts FROM totals {database.sink('totals', **UPSERT)}",
        f"CREATE SINK appends FROM events {database.sink('events', type='append-only', create_table_if_not_exists='true')}",
    )

    def freshness(seconds):
        """How long a view beside the sinks shows the same rows, in milliseconds."""
        waits, until_time = [], time.monotonic() + seconds
        while (began := time.monotonic()) < until_time:
            before = server.rows("SELECT sum(n) FROM totals")
            while server.rows("SELECT sum(n) FROM totals") == before:
                time.sleep(0.005)
            waits.append(1000 * (time.monotonic() - began))
        return round(statistics.median(waits)), round(max(waits))

    outage = float(os.environ.get("SINK_OUTAGE_SECONDS", "3"))
    usual = freshness(outage / 3)
    for pause in (1.3, 1.05, 1.7):
        time.sleep(pause)
        server.restart()
    database.kill()
    print(
        "freshness, median and maximum:",
        usual,
        "and during the outage",
        freshness(outage),
    )
    database.start()
    time.sleep(1)
    server.restart()
    server.run("ALTER TABLE events PAUSE", "FLUSH")
    arrives(server, database, "SELECT * FROM totals", "SELECT * FROM totals")
    arrives(
        server,
        database,
        *["SELECT count(*), count(DISTINCT n), sum(n) FROM events"] * 2,
    )


@pytest.mark.parametrize(
    "kind", ["collation", "padding", "scale", "spelling", "rounded text"]
)
def test_keys_that_the_target_would_merge_are_rejected(database, server, kind):
    insensitive = "VARCHAR(9)"
    if database.connector == "postgres-cdc":
        database.run(
            "CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level1', deterministic = false)"
        )
        insensitive += " COLLATE loose"
    cases = {
        "collation": ("TEXT", insensitive, "Rene", "René"),
        "padding": ("TEXT", "CHAR(1)", "a", "a "),
        "scale": ("NUMERIC", "NUMERIC(5,1)", "1.5", "1.51"),
    }
    cases["spelling"] = ("TEXT", "INT", "1", "01")
    cases["rounded text"] = ("TEXT", "TIME(0)", "10:00:00", "10:00:00.2")
    other = {"scale": "7.5", "rounded text": "07:00:00"}.get(kind, "7")
    ours, theirs, first, second = cases[kind]
    database.run(f"CREATE TABLE target (id {theirs} PRIMARY KEY, v INT)")
    server.run(
        f"CREATE TABLE t (id {ours} PRIMARY KEY, v INT)",
        f"INSERT INTO t VALUES ('{first}', 1)",
        f"CREATE SINK s FROM t {database.sink('target', **UPSERT)}",
    )
    arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")
    server.run(f"INSERT INTO t VALUES ('{second}', 2)")
    server.expect(SINKS, lambda rows: "merged with another" in rows[0][1])
    server.run(
        "ALTER SINK s SET on_error = 'record'",
        "DELETE FROM t WHERE v = 2",
        f"INSERT INTO t VALUES ('{other}', 3)",
    )
    arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")


@pytest.mark.parametrize("action", ["CASCADE", "RESTRICT"])
@pytest.mark.full
def test_a_target_that_references_itself_keeps_its_tree(database, server, action):
    database.run(
        f"CREATE TABLE target (id INT PRIMARY KEY, parent INT, FOREIGN KEY (parent) REFERENCES target (id) ON DELETE {action})"
    )
    database.run("CREATE INDEX parents ON target (parent)")
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, parent INT)",
        "INSERT INTO t SELECT n, nullif(n / 2, 0) FROM generate_series(1, 40000) n",
    )
    server.run(
        f"CREATE SINK s FROM t {database.sink('target', on_error='record', **UPSERT)}"
    )
    for change in [
        "DELETE FROM t WHERE id > 30",
        "DELETE FROM t WHERE id = 2; UPDATE t SET parent = 99 WHERE parent = 2; INSERT INTO t VALUES (99, 1)",
        "INSERT INTO t VALUES (50, 51), (-1, 1234), (51, 52), (52, 1)",
    ]:
        arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")
        server.run(f"BEGIN; {change}; COMMIT")
    arrives(server, database, "SELECT * FROM t WHERE id > 0", "SELECT * FROM target")


def test_a_sink_with_four_text_keys_follows_a_new_column(database, server):
    server.run(
        "CREATE TABLE t (a TEXT, b TEXT, c TEXT, d TEXT, PRIMARY KEY (a, b, c, d))",
        "INSERT INTO t VALUES ('a', 'b', 'c', 'd')",
    )
    server.run(
        f"CREATE SINK s FROM t {database.sink('target', auto__schema__change='true', **UPSERT | {'primary_key': 'a,b,c,d'})}"
    )
    for change in [
        "ALTER TABLE t ADD n INT DEFAULT 5",
        "ALTER TABLE t RENAME n TO m",
        "ALTER TABLE t ADD note TEXT",
        "UPDATE t SET a = 'A', note = 'x'",
    ]:
        server.run(change)
        arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")


@pytest.mark.nightly
def test_a_pooled_connection_keeps_its_settings(postgres, server):
    port = start_pgbouncer(postgres)
    other = connect(f"postgresql://root@127.0.0.1:{port}/{postgres.database}")
    settings = "SELECT name, setting FROM pg_settings WHERE name <> 'application_name'"
    before = other.execute(settings).fetchall()
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
        f"CREATE SINK s FROM t {postgres.sink('target', port=port, **UPSERT)}",
    )
    arrives(server, postgres, "SELECT * FROM t", "SELECT * FROM target")
    assert other.execute(settings).fetchall() == before


def test_keys_of_other_types_are_deleted_or_warned_of(database, server):
    database.run(
        "CREATE TABLE dates (id DATE PRIMARY KEY)",
        "INSERT INTO dates VALUES ('2020-01-01')",
    )
    server.run(
        "CREATE TABLE t (id REAL PRIMARY KEY)",
        "CREATE TABLE u (id TEXT PRIMARY KEY)",
        f"CREATE SINK s FROM t {database.sink('target', **UPSERT)}",
    )
    assert "may be one key" in server.notices(
        f"CREATE SINK dates FROM u {database.sink('dates', **UPSERT)}"
    )
    for change in ["INSERT INTO t VALUES (0.1), (2)", "DELETE FROM t WHERE id < 1"]:
        server.run(change)
        arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")


@pytest.mark.parametrize(("theirs", "written"), [("CHAR(5)", "1  "), ("INT", "001")])
def test_a_converted_key_keeps_its_row_in_any_spelling(
    database, server, theirs, written
):
    database.run(f"CREATE TABLE target (id {theirs} PRIMARY KEY, v INT)")
    server.run("CREATE TABLE t (id TEXT PRIMARY KEY, v INT)")
    assert (
        server.notices(
            f"CREATE SINK s FROM t {database.sink('target', on_error='record', **UPSERT)}"
        )
        == ""
    )
    for change in [
        f"INSERT INTO t VALUES ('{written}', 1), ('2', 2)",
        "UPDATE t SET v = v + 10",
        "INSERT INTO t VALUES ('1', -1), ('3', 3)",
        "DELETE FROM t WHERE id IN ('1', '3')",
        "UPDATE t SET id = '1', v = 5 WHERE v = 11",
        f"UPDATE t SET id = '{written}', v = 6 WHERE v = 5",
        "DELETE FROM t",
    ]:
        server.run(change)
        arrives(server, database, "SELECT v FROM t WHERE v > 0", "SELECT v FROM target")
    assert len(server.rows(server.errors("s"))) == 1
    assert (
        database.rows(
            "SELECT * FROM eddyline_sink_progress WHERE sink LIKE 'table % %'"
        )
        == []
    )


def test_a_foreign_key_between_two_targets_holds(database, server):
    database.run("CREATE TABLE parents (id INT PRIMARY KEY)")
    deferred = "INITIALLY DEFERRED" if database.connector == "postgres-cdc" else ""
    database.run(
        f"CREATE TABLE children (id INT PRIMARY KEY, parent INT, FOREIGN KEY (parent) REFERENCES parents (id) {deferred})"
    )
    server.run(
        "CREATE TABLE parents (id INT PRIMARY KEY)",
        "CREATE TABLE children (id INT PRIMARY KEY, parent INT)",
    )
    server.run(
        *(
            f"CREATE SINK to_{name} FROM {name} {database.sink(name, **UPSERT)}"
            for name in ["children", "parents"]
        )
    )
    for change in [
        "INSERT INTO children VALUES (1, 1); INSERT INTO parents VALUES (1)",
        "UPDATE parents SET id = 2; UPDATE children SET parent = 2",
        "DELETE FROM parents; DELETE FROM children",
    ]:
        server.run(f"BEGIN; {change}; COMMIT")
        arrives(
            server,
            database,
            *["SELECT id, 0 FROM parents UNION ALL SELECT * FROM children"] * 2,
        )


def test_a_target_that_is_dropped_with_its_progress_table_is_not_refilled(
    database, server
):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
        f"CREATE SINK s FROM t {database.sink('target', **UPSERT)}",
    )
    arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")
    database.run("DROP TABLE target, eddyline_sink_progress")
    server.run("INSERT INTO t VALUES (2)")
    server.expect(SINKS, lambda rows: "was recreated" in rows[0][1])
    assert database.rows("SELECT * FROM target") == []


def test_a_cascade_waits_for_the_sink_that_moves_the_children(database, server):
    database.run(
        *(f"CREATE TABLE {name} (id INT PRIMARY KEY, parent INT)" for name in "abc")
    )
    database.run(
        *(
            f"ALTER TABLE {child} ADD FOREIGN KEY (parent) REFERENCES {parent} (id) ON DELETE CASCADE"
            for child, parent in ["ba", "cb", "ab"]
        )
    )
    for name in "abc":
        server.run(
            f"CREATE TABLE {name} (id TEXT PRIMARY KEY, parent INT)",
            f"CREATE SINK to_{name} FROM {name} {database.sink(name, **UPSERT)}",
        )
    everything = "SELECT {0}, parent FROM a UNION ALL SELECT {0}, parent FROM b UNION ALL SELECT {0}, parent FROM c"
    for change in [
        "INSERT INTO a VALUES ('1', NULL), ('3', 10); INSERT INTO b VALUES ('10', 1); INSERT INTO c VALUES ('100', 10)",
        "UPDATE a SET id = '02' WHERE id = '1'; UPDATE b SET parent = 2",
        "UPDATE a SET id = '2' WHERE id = '02'; INSERT INTO a VALUES ('4')",
    ]:
        server.run(f"BEGIN; {change}; COMMIT")
        arrives(server, database, everything.format("id::int"), everything.format("id"))


def test_the_delete_of_a_rejected_key_deletes_nothing(database, server):
    database.run("CREATE TABLE target (id INT PRIMARY KEY)")
    server.run(
        "CREATE TABLE t (id TEXT PRIMARY KEY)",
        f"CREATE SINK s FROM t {database.sink('target', on_error='record', **UPSERT)}",
    )
    for change in [
        "INSERT INTO t VALUES ('0'), ('abc')",
        "UPDATE t SET id = '1' WHERE id = 'abc'",
    ]:
        server.run(change)
        arrives(
            server, database, "SELECT * FROM t WHERE id < 'a'", "SELECT * FROM target"
        )
