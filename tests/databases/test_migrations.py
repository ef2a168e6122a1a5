"""Captured tables follow the DDL of their sources, and copy rows again only when the
log may lack them.
"""

import datetime
import time

import psycopg
import pytest

from changes.test_apply import apply, cli
from databases.test_capture import keyless
from databases.test_sinks import UPSERT
from harness import until

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]

SNAPSHOT = "SELECT status, snapshot_rows, message FROM eddy_catalog.cdc_tables"


def is_postgres(database):
    return database.connector == "postgres-cdc"


def retype(database, column, to, table="t"):
    return f"ALTER TABLE {table} " + (
        f"ALTER {column} TYPE {to} USING {column}::{to}"
        if is_postgres(database)
        else f"MODIFY {column} {to}"
    )


def has_columns(server, table, names):
    server.expect(
        f"SELECT string_agg(column_name, ' ' ORDER BY ordinal_position) FROM information_schema.columns WHERE table_name = '{table}'",
        [(names,)],
    )


def test_new_types_are_followed_under_a_view_and_a_sink(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v NUMERIC(10,2), day DATE, code INT)",
        "INSERT INTO t VALUES (1, 1.5, '2020-01-01', 7), (2, 2, NULL, 8)",
    )
    server.run(database.source())
    server.capture("t")
    server.run(
        "CREATE MATERIALIZED VIEW total AS SELECT sum(v) FROM t",
        "CREATE INDEX ON t (code)",
    )
    server.run(
        f"CREATE SINK s AS SELECT id, v, code FROM t {database.sink('target', auto__schema__change='true', **UPSERT)}"
    )
    for column, to, change in [
        ("v", "NUMERIC(12,4)", "UPDATE t SET v = 0.0049, id = 3 WHERE id = 2"),
        (
            "day",
            "TIMESTAMP" if is_postgres(database) else "DATETIME",
            "UPDATE t SET day = '2020-01-01 12:30:00'",
        ),
        ("code", "TEXT", "UPDATE t SET code = '007' WHERE id = 1"),
        ("id", "BIGINT", "UPDATE t SET id = 5000000000 WHERE id = 1"),
    ]:
        database.run(retype(database, column, to), change)
        server.follows(database, "SELECT * FROM t")
        server.follows(database, "SELECT * FROM total", "SELECT sum(v) FROM t")
        until(
            lambda: database.rows("SELECT * FROM target ORDER BY 1"),
            database.rows("SELECT id, v, code FROM t ORDER BY 1"),
        )
    assert server.verified("t") == []


@pytest.mark.parametrize("is_down", [False, True])
def test_renames_comments_and_nullable_columns_read_no_row(database, server, is_down):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, price INT, name VARCHAR(5), old INT)"
    )
    server.run(
        database.source(),
        "CREATE TABLE fixed (id INT PRIMARY KEY, price INT) WITH (snapshot = 'false') FROM shop TABLE 't'",
    )
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW total AS SELECT sum(price) FROM t")
    if is_down:
        server.kill()
    database.run(
        "INSERT INTO t VALUES (1, 1, 'a', 1)",
        "ALTER TABLE t RENAME COLUMN price TO amount",
        "INSERT INTO t VALUES (2, 2, 'b', 2)",
    )
    database.run(
        "ALTER TABLE t RENAME COLUMN id TO code",
        "ALTER TABLE t DROP COLUMN old",
        retype(database, "name", "VARCHAR(9)"),
    )
    database.run(
        "COMMENT ON TABLE t IS 'x'"
        if is_postgres(database)
        else "ALTER TABLE t COMMENT 'x', ADD INDEX (name)"
    )
    database.run(
        "ALTER TABLE t ADD COLUMN note TEXT",
        "INSERT INTO t VALUES (3, 4, 'long name', 'new')",
    )
    if is_down:
        server.restart()
    has_columns(server, "t", "code amount name note")
    server.follows(database, "SELECT * FROM t")
    server.follows(
        database, "SELECT id, price FROM fixed", "SELECT code, amount FROM t"
    )
    assert (
        server.rows("SELECT * FROM total") == [("7",)]
        and server.verified("t") == server.verified("fixed") == []
    )
    assert server.rows(SNAPSHOT) == [("streaming", "0", None)] * 2


def test_keys_come_change_and_go(database, server):
    database.run(
        "CREATE TABLE t (a INT, b INT)", "INSERT INTO t VALUES (1, 5), (1, 5), (2, 6)"
    )
    keyless(database, "t")
    server.run(database.source())
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW total AS SELECT sum(b) FROM t")
    drop = "DROP CONSTRAINT t_pkey" if is_postgres(database) else "DROP PRIMARY KEY"
    for change in [
        [
            "DELETE FROM t WHERE a = 1",
            "ALTER TABLE t ADD PRIMARY KEY (a)",
            "INSERT INTO t VALUES (3, 7)",
        ],
        [f"ALTER TABLE t {drop}, ADD PRIMARY KEY (b)", "UPDATE t SET a = 0"],
        [f"ALTER TABLE t {drop}", "UPDATE t SET b = 1"],
        ["ALTER TABLE t ADD COLUMN id SERIAL PRIMARY KEY", "UPDATE t SET b = id"],
    ]:
        database.run(*change)
        server.follows(database, "SELECT * FROM t")
        server.follows(database, "SELECT * FROM total", "SELECT sum(b) FROM t")
        assert server.verified("t") == []


def test_a_column_that_replaces_another_fills_its_views(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 1)"
    )
    server.run(database.source())
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW total AS SELECT sum(v) FROM t")
    database.run(
        "ALTER TABLE t ADD COLUMN w NUMERIC(5,1)",
        "UPDATE t SET w = v + 0.5",
        "ALTER TABLE t DROP COLUMN v",
    )
    until(
        lambda: server.notices("SELECT * FROM total"),
        lambda notices: 'has lost column "v"' in notices,
    )
    database.run("ALTER TABLE t RENAME COLUMN w TO v")
    server.follows(database, "SELECT * FROM t")
    server.expect("SELECT * FROM total", [("1.5",)])


def test_a_view_finds_the_successor_of_a_column_that_was_renamed_away(postgres, server):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT, w INT)",
        "INSERT INTO t VALUES (1, 1, 2)",
    )
    server.run(postgres.source())
    server.capture("t")
    server.run("CREATE MATERIALIZED VIEW total AS SELECT sum(v) FROM t")
    postgres.run("ALTER TABLE t RENAME v TO old; ALTER TABLE t RENAME w TO v")
    has_columns(server, "t", "id old v")
    postgres.run("ALTER TABLE t DROP old")
    server.expect("SELECT * FROM total", [("2",)])


def test_a_rebuilt_sink_deletes_the_keys_that_it_loses(postgres, server):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, v NUMERIC(6,2), doc TEXT)",
        "INSERT INTO t VALUES (1, 1, 1, '[1,2]')",
    )
    server.run(postgres.source())
    server.capture("t")
    server.run(
        f"CREATE SINK s AS SELECT * FROM t WHERE a / 2 = 0 {postgres.sink('target', auto__schema__change='true', **UPSERT)}"
    )
    postgres.run(
        retype(postgres, "v", "FLOAT8"),
        retype(postgres, "doc", "JSONB"),
        "UPDATE t SET v = 0.0049",
    )
    until(
        lambda: postgres.rows("SELECT * FROM target"), postgres.rows("SELECT * FROM t")
    )
    postgres.run(retype(postgres, "a", "NUMERIC"))
    until(lambda: postgres.rows("SELECT * FROM target"), [])


def quarantine_sink(postgres, server):
    """Sink `s` misses a delete from `t`. Returns its definition."""
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        "INSERT INTO t VALUES (1, 1), (2, 2)",
    )
    server.run(postgres.source())
    server.capture("t")
    sink = f"CREATE SINK s FROM t {postgres.sink('target', auto__schema__change='true', **UPSERT)}"
    server.run(sink)
    until(lambda: postgres.value("SELECT count(*) FROM target"), "2")
    [(job,)] = server.rows("SELECT id FROM eddy_catalog.jobs WHERE name = 's'")
    server.kill()
    server.start(EDDYLINE_FAILPOINTS=f"actors_operator@{job}=error")
    postgres.run("DELETE FROM t WHERE id = 1")
    server.expect(
        "SELECT status FROM eddy_catalog.jobs WHERE name = 's'", [("quarantined",)]
    )
    server.run("WAIT")
    return sink


def test_the_remedy_for_a_quarantined_sink_leaves_no_deleted_row(postgres, server):
    sink = quarantine_sink(postgres, server)
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState) as refused:
        server.run("RECOVER")
    server.run("DROP SINK s", "RECOVER")
    postgres.run("TRUNCATE target")
    server.run(sink)
    until(lambda: postgres.rows("TABLE target"), [("2", "2")])
    assert "empty target" in refused.value.diag.message_hint


def test_a_quarantined_sink_is_not_rebuilt_without_consent(postgres, server):
    quarantine_sink(postgres, server)
    postgres.run(retype(postgres, "v", "BIGINT"))
    server.status("t", "stale", "sink s")
    server.run("SET allow_state_loss = on")
    assert 'sink "s" is quarantined, and drops' in server.notices(
        "ALTER TABLE t RESNAPSHOT"
    )
    postgres.run("UPDATE t SET v = 3")
    until(lambda: postgres.value("SELECT v FROM target WHERE id = 2"), "3")


def test_what_cannot_be_followed_is_stale_and_its_remedy_works(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v NUMERIC(10,2))",
        "INSERT INTO t VALUES (1, 1)",
    )
    server.run(
        database.source(),
        "CREATE TABLE fixed (id INT PRIMARY KEY, v NUMERIC(10,2)) FROM shop TABLE 't'",
    )
    server.capture("t")
    server.run(
        "CREATE MATERIALIZED VIEW versions AS SELECT id, v::text FROM history(t)"
    )
    database.run(retype(database, "v", "NUMERIC(12,4)"), "UPDATE t SET v = 1.0049")
    server.status("fixed", "stale", "RESNAPSHOT")
    server.status("t", "stale", "allow_state_loss")
    until(
        lambda: server.notices("SELECT * FROM versions"),
        lambda notices: '"t" is stale' in notices,
    )
    assert (
        server.verified("fixed") == [("different", "(id)=(1)")]
        and server.refusal("ALTER TABLE t RESNAPSHOT")[0] == "2BP01"
    )
    server.run(
        "ALTER TABLE fixed RESNAPSHOT",
        "SET allow_state_loss = on",
        "ALTER TABLE t RESNAPSHOT",
        "WAIT",
    )
    assert (
        server.rows("SELECT t.v, fixed.v FROM t, fixed") == [("1.0049", "1.0049")]
        and server.notices("SELECT * FROM versions") == ""
    )


def test_verify_finds_what_a_declared_type_has_rounded(database, server):
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v NUMERIC(12,4))",
        "INSERT INTO t VALUES (1, 1.5), (2, 0.0049)",
    )
    server.run(database.source())
    assert "rounds" in server.notices(
        "CREATE TABLE t (id BIGINT PRIMARY KEY, v NUMERIC(10,2)) FROM shop TABLE 't'"
    )
    assert server.verified("t") == [("different", "(id)=(2)")]


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
        "ALTER TYPE mood ADD VALUE 'new'; UPDATE t SET m = 'new'; ALTER TYPE mood RENAME VALUE 'new' TO 'newer'",
        "ALTER TYPE size RENAME VALUE 's' TO 'small'",
        "ALTER TYPE pair ADD ATTRIBUTE more INT",
        "ALTER TYPE size ADD VALUE 'm'; UPDATE t SET p = '({m})'; ALTER TYPE size RENAME VALUE 'm' TO 'medium'",
        "CREATE TABLE two PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2); TRUNCATE two",
        "CREATE TABLE two PARTITION OF t DEFAULT; INSERT INTO t VALUES (2), (3); ALTER TABLE t DETACH PARTITION two; "
        + "DELETE FROM two WHERE id = 2; ALTER TABLE t ATTACH PARTITION two DEFAULT",
        "ALTER TABLE t DROP p; ALTER TABLE t ADD p INT; UPDATE t SET p = 1; ALTER TABLE t RENAME p TO q",
        "BEGIN; ALTER TABLE t DETACH PARTITION one; UPDATE one SET a = 9; ALTER TABLE t ATTACH PARTITION one FOR VALUES IN (1); COMMIT",
        "BEGIN; CREATE TABLE two (LIKE t); INSERT INTO two VALUES (2); ALTER TABLE t ATTACH PARTITION two FOR VALUES IN (2); COMMIT",
        "CREATE TABLE two PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2); DROP TABLE two; UPDATE t SET a = 9",
        "ALTER TABLE t RENAME a TO c; UPDATE t SET c = 9; ALTER TABLE t RENAME b TO a; ALTER TABLE t RENAME c TO b",
        "ALTER TABLE t ADD x INT; UPDATE t SET x = 1; ALTER TABLE t DROP x; ALTER TABLE t ADD x INT",
    ],
)
def test_changes_outside_the_log_are_found_after_a_pause(postgres, server, change):
    postgres.run(
        "CREATE TYPE mood AS ENUM ('sad')",
        "CREATE TYPE size AS ENUM ('s')",
        "CREATE TYPE pair AS (sizes size[])",
    )
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, a INT, b INT, m mood, p pair) PARTITION BY LIST (id)",
        "CREATE TABLE one PARTITION OF t FOR VALUES IN (1)",
    )
    postgres.run("INSERT INTO t VALUES (1, 1, 2, 'sad', '({s})')")
    server.run(postgres.source())
    server.capture("t")
    server.kill()
    postgres.run(*change.split("; "))
    server.restart()
    assert server.verified("t") == []
    server.follows(postgres, "SELECT * FROM t")


@pytest.mark.full
def test_a_year_of_daily_partitions_reads_no_row_twice(postgres, server):
    postgres.run(
        "CREATE TABLE t (day DATE, id INT, PRIMARY KEY (day, id)) PARTITION BY RANGE (day)"
    )
    server.run(postgres.source())
    server.capture("t")
    for number in range(365):
        day = datetime.date(2025, 1, 1) + datetime.timedelta(number)
        postgres.run(
            f"CREATE TABLE day_{number} PARTITION OF t FOR VALUES FROM ('{day}') TO ('{day + datetime.timedelta(1)}')"
        )
        postgres.run(f"INSERT INTO t SELECT '{day}', generate_series(1, 10)")
    server.expect("SELECT count(*) FROM t", [("3650",)])
    assert server.rows(SNAPSHOT) == [("streaming", "0", None)]
    postgres.run(
        "CREATE TABLE old (LIKE t)",
        "INSERT INTO old VALUES ('2020-01-01', 1)",
        "ALTER TABLE t ATTACH PARTITION old DEFAULT",
    )
    server.expect(
        SNAPSHOT, [("streaming", "1", "copied again after a partition was attached")]
    )
    assert server.verified("t") == []


def test_a_parent_has_the_rows_of_its_children(postgres, server):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 1)"
    )
    server.run(
        postgres.source(),
        "CREATE TABLE own (*) WITH (inherit = 'false') FROM shop TABLE 't'",
    )
    server.capture("t")
    postgres.run(
        "CREATE TABLE child (more INT, v INT, id INT NOT NULL)",
        "INSERT INTO child VALUES (0, 2, 1)",
        "ALTER TABLE child INHERIT t",
    )
    server.status("t", "stale", "REPLICA IDENTITY FULL")
    postgres.run(
        "ALTER TABLE t REPLICA IDENTITY FULL", "ALTER TABLE child REPLICA IDENTITY FULL"
    )
    server.run("ALTER TABLE t RESNAPSHOT")
    for change in [
        "UPDATE t SET v = v + 10",
        "TRUNCATE ONLY t",
        "INSERT INTO t VALUES (5, 5)",
        "ALTER TABLE child NO INHERIT t",
    ]:
        postgres.run(change)
        server.follows(postgres, "SELECT * FROM t")
        server.follows(postgres, "SELECT * FROM own", "SELECT * FROM ONLY t")
        assert server.verified("t") == []


def test_new_tables_are_imported_again_or_by_themselves(database, server):
    schema = "public" if is_postgres(database) else database.database
    names = "SELECT string_agg(name, '' ORDER BY name) FROM eddy_catalog.cdc_tables WHERE status = 'streaming'"
    server.run(database.source())
    for name in "ab":
        database.run(f"CREATE TABLE {name} (id INT PRIMARY KEY)")
        server.run(f"IMPORT FOREIGN SCHEMA {schema} FROM SERVER shop INTO public")
    server.run(
        f"ALTER SOURCE shop SET (auto.import.schema = '{schema}', auto.import.except = 'd')",
        "CREATE TABLE e (n INT)",
    )
    database.run(
        *(f"CREATE TABLE {name} (id INT PRIMARY KEY)" for name in "cde"),
        "INSERT INTO c VALUES (1)",
    )
    server.expect(names, [("abc",)])
    server.source_status("streaming", "e is not imported")
    server.run("FLUSH", "DROP TABLE a, e")
    server.restart()
    server.expect(names, [("bce",)])
    time.sleep(1)
    assert server.rows(names) == [("bce",)] and server.rows("SELECT * FROM c") == [
        ("1",)
    ]


def test_a_join_whose_two_sides_are_retyped_continues_after_a_cast(postgres, server):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY)", "CREATE TABLE u (id INT PRIMARY KEY)"
    )
    server.run(postgres.source())
    server.capture("t", "u")
    server.run(
        "CREATE MATERIALIZED VIEW pairs AS SELECT count(*) FROM t JOIN u ON t.id = u.id"
    )
    postgres.run(
        *(
            f"{retype(postgres, 'id', 'TEXT', name)}; INSERT INTO {name} VALUES ('a')"
            for name in "tu"
        )
    )
    for name in "tu":
        server.status(name, "stale", "a query that fits both")
    assert 'table "u" stays stale' in server.notices("ALTER SOURCE shop RESNAPSHOT")
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW pairs AS SELECT count(*) FROM t JOIN u ON t.id::text = u.id::text"
    )
    server.run("ALTER SOURCE shop RESNAPSHOT")
    server.expect("SELECT * FROM pairs", [("1",)])


def test_files_from_before_a_rename_are_refused(postgres, server):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY, price INT)")
    server.run(postgres.source())
    server.capture("t")
    dump = cli(server.url, "dump")
    postgres.run("ALTER TABLE t RENAME price TO amount")
    has_columns(server, "t", "id amount")
    assert "renamed to amount" in apply(server, {"a.sql": dump})
    assert apply(server, {"a.sql": dump.replace("price", "amount")}) == []


def test_a_table_that_was_briefly_a_partition_is_copied_again(postgres, server):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "CREATE TABLE parent (id INT PRIMARY KEY) PARTITION BY LIST (id)",
    )
    server.run(postgres.source())
    server.capture("t", "parent")
    server.kill()
    postgres.run(
        "ALTER TABLE parent ATTACH PARTITION t DEFAULT",
        "INSERT INTO t VALUES (1)",
        "ALTER TABLE parent DETACH PARTITION t",
    )
    server.restart()
    server.follows(postgres, "SELECT id FROM t UNION ALL SELECT -id FROM parent")


@pytest.mark.full
def test_an_outage_does_not_add_to_the_retry_delay_of_a_migration(mysql, server):
    mysql.run("CREATE TABLE t (id INT, amount INT)", "INSERT INTO t VALUES (1, 7)")
    server.run(mysql.source())
    server.capture("t")
    mysql.run(retype(mysql, "amount", "TEXT"))
    # The kill races with the migration, which may win on an idle machine.
    server.expect(
        "SELECT status = 'snapshot' OR (SELECT pg_typeof(amount)::text FROM t) = 'text' FROM eddy_catalog.cdc_tables",
        [("t",)],
    )
    mysql.kill()
    # Counted as the statement's duration, this would give the longest delay, a minute.
    time.sleep(15)
    mysql.start()
    until(
        lambda: server.rows("SELECT pg_typeof(amount), amount FROM t"),
        [("text", "7")],
        seconds=55,
    )
