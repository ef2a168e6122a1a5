"""Ordinary changes of a source or a target have a way forward."""

import itertools

import pytest

from databases.test_migrations import is_postgres
from databases.test_sinks import UPSERT
from harness import MariaDb, MySql, Postgres, program_folder, until

pytestmark = pytest.mark.cluster_nightly

TABLE = ("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")


def captured(server, database):
    database.run(*TABLE)
    server.run(database.source())
    server.capture("t")


@pytest.mark.parametrize("is_down", [False, True])
def test_a_renamed_table_is_followed(database, server, is_down):
    captured(server, database)
    if is_down:
        server.kill()
    again = (
        "ALTER TABLE u RENAME TO v" if is_postgres(database) else "RENAME TABLE u TO v"
    )
    database.run("ALTER TABLE t RENAME TO u", "INSERT INTO u VALUES (2)", again)
    database.run("DELETE FROM v WHERE id = 1")
    if is_down:
        server.restart()
    server.follows(database, "SELECT * FROM t", "SELECT * FROM v")
    server.status("t", "streaming")
    server.restart()
    database.run("INSERT INTO v VALUES (3)")
    server.follows(database, "SELECT * FROM t", "SELECT * FROM v")
    assert server.verified("t") == []
    database.run(TABLE[0])
    server.status("t", "stale", "another table has its name")
    server.run("ALTER TABLE t RESNAPSHOT")
    database.run("INSERT INTO v VALUES (4)")
    server.follows(database, "SELECT * FROM t", "SELECT * FROM v")


def test_a_source_is_copied_again_without_a_table_that_is_gone(database, server):
    captured(server, database)
    database.run("CREATE TABLE gone (id INT PRIMARY KEY)")
    server.capture("gone")
    database.run("DROP TABLE gone")
    server.status("gone", "stale")
    assert 'table "gone" stays stale' in server.notices("ALTER SOURCE shop RESNAPSHOT")
    assert server.refusal("ALTER TABLE gone RESNAPSHOT")[0] == "42P01"
    server.status("t", "streaming")


def test_a_publication_gets_another_owner(postgres, server):
    captured(server, postgres)
    name = postgres.value("SELECT pubname FROM pg_publication")
    postgres.run(
        "CREATE ROLE heir SUPERUSER", f"ALTER PUBLICATION {name} OWNER TO heir"
    )
    server.status("t", "streaming", "copied again")
    postgres.run("INSERT INTO t VALUES (2)")
    server.follows(postgres, "SELECT * FROM t")


def test_a_target_that_takes_null_keys_gets_them(postgres, server):
    postgres.run(
        "CREATE TABLE target (a INT, b TEXT, n INT, UNIQUE NULLS NOT DISTINCT (a, b))"
    )
    options = postgres.sink("target", type="upsert", primary_key="a,b")
    server.run(
        "CREATE TABLE t (a int, b text)",
        f"CREATE SINK s AS SELECT a, b, count(*) AS n FROM t GROUP BY 1, 2 {options}",
    )
    for change in [
        "INSERT INTO t VALUES (NULL, 'x'), (1, NULL), (NULL, NULL), (1, 'x')",
        "INSERT INTO t VALUES (NULL, 'x')",
        "DELETE FROM t WHERE b IS NULL",
    ]:
        server.run(change)
        expected = server.rows(
            "SELECT a, b, count(*) FROM t GROUP BY 1, 2 ORDER BY 1, 2"
        )
        until(lambda: postgres.rows("TABLE target ORDER BY 1, 2"), expected)


def test_a_row_above_the_packet_limit_is_recorded(server):
    mysql = MySql(max_allowed_packet=1 << 20)
    mysql.use("shop")
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, v text)",
        "INSERT INTO t SELECT n, repeat('x', n * 450000) FROM generate_series(1, 3) n",
        f"CREATE SINK s FROM t {mysql.sink('target', on_error='record', **UPSERT)}",
    )
    until(lambda: mysql.rows("SELECT id FROM target ORDER BY 1"), [("1",), ("2",)])
    server.expect(
        "SELECT message LIKE '%max_allowed_packet%' FROM eddy_catalog.errors", [("t",)]
    )


def test_a_statement_is_read_in_the_character_set_of_its_client(mysql, server):
    mysql.run(
        "CREATE TABLE `café` (id INT PRIMARY KEY)", "INSERT INTO `café` VALUES (1)"
    )
    server.run(mysql.source(), "CREATE TABLE t (*) FROM shop TABLE 'café'", "WAIT")
    assert server.rows("TABLE t") == [("1",)]
    with mysql.connect(charset="latin1") as client:
        client.query("TRUNCATE `café`")
    server.expect("TABLE t", [])


@pytest.mark.full
def test_a_new_cascade_that_the_log_omits_is_a_fault(server):
    mariadb = MariaDb()
    mariadb.use("shop")
    captured(server, mariadb)
    mariadb.run(
        "CREATE TABLE p (id INT PRIMARY KEY) SELECT 1 AS id",
        "ALTER TABLE t ADD FOREIGN KEY (id) REFERENCES p (id) ON DELETE CASCADE",
    )
    server.status("t", "stale", "cascading foreign key")


@pytest.mark.full
def test_a_standby_gives_the_row_of_a_transaction_from_before_the_publication(server):
    programs = program_folder("TESTED_PGVECTOR", "pgvector", "pgvector", "postgresql")
    primary = Postgres(folder_of_programs=programs)
    primary.run(
        *TABLE,
        "CREATE TABLE u (LIKE t INCLUDING ALL)",
        "CREATE PUBLICATION p FOR TABLE u",
    )
    standby = Postgres(copy_of=primary, folder_of_programs=programs)
    server.run("SET background_ddl = on", standby.source(publication__name="p"))
    server.capture("u")
    until(
        lambda: (
            primary.run("SELECT pg_log_standby_snapshot()")
            or server.rows("SELECT status FROM eddy_catalog.cdc_tables")
        ),
        [("streaming",)],
    )
    with primary.connect() as early:
        early.execute("BEGIN; INSERT INTO t VALUES (2)")
        primary.run("ALTER PUBLICATION p ADD TABLE t")
        until(lambda: standby.value("SELECT count(*) FROM pg_publication_rel"), "2")
        server.capture("t")
        server.status("t", "snapshot", "of the primary")
        early.execute("COMMIT")
    server.follows(primary, "SELECT * FROM t")


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("BIGINT", "{} - 15"),
        ("DATE", "DATE '2025-01-01' + {}"),
        pytest.param(
            "TIMESTAMPTZ",
            "TIMESTAMPTZ '2025-01-01 00:00+05:30' + {} * INTERVAL '1 ms'",
            marks=pytest.mark.full,
        ),
        pytest.param(
            "UUID", "rpad(to_hex({} + 112), 32, '0')::uuid", marks=pytest.mark.full
        ),
    ],
    ids=["bigint", "date", "timestamptz", "uuid"],
)
def test_only_the_range_of_a_removed_partition_is_read(postgres, server, kind, value):
    bounds = ["MINVALUE", *(value.format(n) for n in (10, 20, 30, 40)), "MAXVALUE"]
    postgres.run(
        f"CREATE TABLE t (id INT, at {kind}, PRIMARY KEY (id, at)) PARTITION BY RANGE (at)",
        *(
            f"CREATE TABLE p{n} PARTITION OF t FOR VALUES FROM ({low}) TO ({high})"
            for n, (low, high) in enumerate(itertools.pairwise(bounds))
        ),
        "CREATE TABLE rest PARTITION OF t DEFAULT",
        f"INSERT INTO t SELECT n, {value.format('n')} FROM generate_series(0, 49) n",
    )
    server.run(postgres.source())
    server.capture("t")
    for change, rows_read in [
        ("DROP TABLE p0", 0),
        (f"DROP TABLE p2; INSERT INTO t VALUES (99, {value.format(25)})", 1),
        ("DELETE FROM t WHERE id = 11; ALTER TABLE t DETACH PARTITION p4", 0),
        ("TRUNCATE p3", 0),
        ("DROP TABLE rest", 9),
    ]:
        postgres.run(change)
        server.follows(postgres, "SELECT id FROM t")
        server.expect(
            "SELECT status, snapshot_rows FROM eddy_catalog.cdc_tables",
            [("streaming", str(rows_read))],
        )
    assert server.verified("t") == []
