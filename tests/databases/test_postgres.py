"""Change data capture from PostgreSQL: its types, its snapshots, and the ways in which
its log can fail us.
"""

import re
import shutil
import subprocess
import threading
import time
from pathlib import Path

import pytest

from harness import POSTGRES_USER, Postgres, until

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]

# Types and values from chapter 8 of PostgreSQL's manual.
TYPES = {
    "smallint": "-32768", "integer": "2147483647", "bigint": "-9223372036854775808", "numeric(10,2)": "-12345678.90", "numeric": "0.000000000000000000012",
    "numeric(60,40)": "1.5", "real": "1.1", "double precision": "NaN", "money": "12.34", "varchar(5)": "é'\"\\", "text": "a\nb\tc", '"char"': "x",
    "name": "n", "bytea": "\\x00ff5c", "timestamp": "0044-03-15 12:00:00.000001 BC", "timestamptz": "infinity", "date": "5874897-12-31", "time": "24:00",
    "timetz": "04:05:06-08", "interval": "1 year -2 mons 3 days -04:05:06.7", "boolean": "yes", "mood": "happy", "point": "(1,2)", "line": "{1,2,3}",
    "box": "(1,1),(0,0)", "polygon": "((0,0),(1,1),(1,0))", "circle": "<(0,0),1>", "cidr": "10.1/16", "inet": "::ffff:1.2.3.0/120", "macaddr": "08:00:2b:01:02:03",
    "bit(3)": "101", "varbit": "1", "tsvector": "a:1 fat:2", "tsquery": "fat & rat", "uuid": "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11",
    "jsonb": '{"b": [1, null], "a": "é"}', "int[]": "{1,NULL}", "text[]": '{"a,b","NULL",NULL,""}', "int[][]": "{{1,2},{3,4}}", "mood[]": "{sad}",
    "box[]": "{(1,1),(0,0);(2,2),(1,1)}", "numeric(4,1)[]": "{1.5}", "timestamptz[]": '{"2020-01-01 00:00+02"}', "pair": '(1,"a b")', "int4range": "[1,5]",
    "tstzrange": "empty", "positive": "5", "positive[]": "{5}", "oid": "4294967295", "pg_lsn": "16/B374D848", "xid8": "1",
}  # fmt: skip
LARGE = "(SELECT string_agg(md5(g::text || {}), '') FROM generate_series(1, 200) g)"


def test_every_type_reads_as_it_does_there(postgres, server):
    postgres.run(
        "CREATE TYPE mood AS ENUM ('sad', 'happy')",
        "CREATE TYPE pair AS (a INT, b TEXT)",
        "CREATE DOMAIN positive AS INT CHECK (VALUE > 0)",
    )
    columns = ", ".join(f'"C {at}" {name}' for at, name in enumerate(TYPES))
    values = ", ".join("'" + value.replace("'", "''") + "'" for value in TYPES.values())
    postgres.run(
        f'CREATE TABLE "Odd.""name" (id INT PRIMARY KEY, {columns})',
        f'INSERT INTO "Odd.""name" VALUES (1, {values})',
    )
    for setting in [
        "DateStyle = German",
        "IntervalStyle = iso_8601",
        "bytea_output = escape",
        "extra_float_digits = -3",
        "TimeZone = 'Asia/Tokyo'",
    ]:
        postgres.run(f"ALTER DATABASE {postgres.database} SET {setting}")
    server.run(
        postgres.source(),
        """CREATE TABLE t (*) FROM shop TABLE 'public."Odd.""name"'""",
    )
    postgres.run(
        f'INSERT INTO "Odd.""name" VALUES (2, {values})',
        'INSERT INTO "Odd.""name" (id) VALUES (3)',
    )
    server.follows(postgres, "SELECT * FROM t", 'SELECT * FROM "Odd.""name"')
    assert server.verified("t") == []


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL", "USING INDEX other"])
def test_unchanged_large_values_are_kept_also_during_the_snapshot(
    postgres, server, identity
):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT NOT NULL, v INT, big TEXT)",
        "CREATE UNIQUE INDEX other ON t (n)",
    )
    postgres.run(
        f"ALTER TABLE t REPLICA IDENTITY {identity}",
        f"INSERT INTO t SELECT i, i, 0, {LARGE.format('i')} FROM generate_series(1, 300) i",
    )
    server.run(postgres.source(source_rate_limit=100), "SET background_ddl = on")
    server.capture("t")
    server.expect("SELECT count(*) > 0 FROM t", [("t",)])
    # Rows that are not copied yet change, and move to where the snapshot has been.
    postgres.run(
        "UPDATE t SET v = 1 WHERE id = 290",
        "UPDATE t SET id = -id, n = -n WHERE id > 295",
        "UPDATE t SET id = id - 100, n = n - 100 WHERE id = -300",
    )
    server.status("t", "snapshot")
    server.run("WAIT")
    postgres.run(
        "BEGIN",
        f"INSERT INTO t VALUES (500, 500, 0, {LARGE.format(0)})",
        "UPDATE t SET v = 2 WHERE id IN (500, 7)",
    )
    postgres.run(
        "UPDATE t SET id = id + 1000, n = n + 1000 WHERE id IN (500, 8)",
        "UPDATE t SET id = 8, n = 8 WHERE id = 1500",
        "COMMIT",
    )
    server.follows(postgres, "SELECT id, n, v, md5(big) FROM t")
    assert server.rows(server.errors("t")) == server.verified("t") == []


def test_transactions_apply_in_commit_order_and_one_that_began_before_the_table_is_not_lost(
    postgres, server
):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY)")
    server.run(postgres.source(), "SET background_ddl = on")
    early, late = postgres.connect(autocommit=False), postgres.connect(autocommit=False)
    early.execute("INSERT INTO t VALUES (1)")
    server.capture("t")
    server.status("t", "snapshot", "waiting for a transaction")
    early.commit()
    server.run("WAIT")
    late.execute("INSERT INTO t VALUES (2)")
    postgres.run("INSERT INTO t VALUES (3)")
    server.expect("SELECT * FROM t ORDER BY 1", [("1",), ("3",)])
    server.run("FLUSH")
    server.kill()
    late.commit()
    server.restart()
    server.follows(postgres, "SELECT * FROM t")


def test_a_commit_that_is_in_the_log_and_not_yet_visible_is_not_undone_by_a_chunk(
    server,
):
    postgres = Postgres(synchronous_standby_names="absent", synchronous_commit="local")
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        "INSERT INTO t SELECT i, 0 FROM generate_series(1, 400) i",
    )
    server.run(postgres.source(source_rate_limit=200), "SET background_ddl = on")
    server.capture("t")
    server.expect("SELECT count(*) > 0 FROM t", [("t",)])
    waiting = threading.Thread(
        target=postgres.connect().execute,
        args=["SET synchronous_commit = on; UPDATE t SET v = 1 WHERE id = 399"],
    )
    waiting.start()
    server.expect("SELECT v FROM t WHERE id = 399", [("1",)])
    time.sleep(3)
    assert postgres.value("SELECT v FROM t WHERE id = 399") == "0"
    postgres.run(
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    )
    waiting.join()
    assert server.verified("t") == []


def test_partitions_that_come_and_go_are_reconciled(postgres, server):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT) PARTITION BY RANGE (id)",
        "CREATE TABLE high (v INT, id INT PRIMARY KEY)",
    )
    postgres.run(
        "CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (10)",
        "INSERT INTO t VALUES (1, 1), (2, 2)",
        "INSERT INTO high VALUES (0, 11)",
    )
    server.run(postgres.source())
    server.capture("t")
    for change in [
        "ALTER TABLE t ATTACH PARTITION high FOR VALUES FROM (10) TO (20)",
        "UPDATE t SET id = 12 WHERE id = 2",
        "ALTER TABLE t DETACH PARTITION low",
        "TRUNCATE high",
    ]:
        postgres.run(change)
        server.follows(postgres, "SELECT * FROM t")


def test_a_rewrite_or_a_rename_that_the_log_does_not_show_is_noticed(postgres, server):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 1)"
    )
    server.run(postgres.source())
    server.capture("t")
    for change in [
        "ALTER TABLE t ALTER v TYPE INT USING v * 2",
        "ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (2, 2); ALTER TABLE u RENAME TO t",
    ]:
        postgres.run(change)
        server.follows(postgres, "SELECT * FROM t")


@pytest.mark.parametrize(
    "fault",
    [
        "DROP TABLE t; CREATE TABLE t (id INT PRIMARY KEY)",
        "DROP PUBLICATION p",
    ],
)
def test_a_table_that_the_log_has_left_out_is_stale_until_resnapshot(
    postgres, server, fault
):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    server.run(postgres.source(publication__name="p"))
    server.capture("t")
    postgres.run(fault, "INSERT INTO t VALUES (2)")
    server.status("t", "stale", "RESNAPSHOT")
    server.run("ALTER TABLE t RESNAPSHOT")
    assert server.verified("t") == []
    postgres.run("INSERT INTO t VALUES (3)")
    server.follows(postgres, "SELECT * FROM t")


def test_a_table_that_was_unpublished_for_a_while_is_copied_again(postgres, server):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    server.run(postgres.source(publication__name="p"))
    server.capture("t")
    postgres.run(
        "ALTER PUBLICATION p DROP TABLE t; DELETE FROM t; ALTER PUBLICATION p ADD TABLE t",
        "INSERT INTO t VALUES (2)",
    )
    server.follows(postgres, "SELECT * FROM t")
    server.status("t", "streaming", "copied again")


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("SELECT pg_drop_replication_slot('s')", "does not exist"),
        (
            "SELECT pg_replication_slot_advance('s', pg_current_wal_lsn())",
            "past our position",
        ),
    ],
)
def test_a_lost_slot_is_no_silent_gap(postgres, server, fault, reason):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "CREATE TABLE u (n INT)",
        "ALTER TABLE u REPLICA IDENTITY FULL",
    )
    postgres.run(
        "INSERT INTO t VALUES (1), (2)", "INSERT INTO u VALUES (1), (1), (1), (2)"
    )
    server.run(postgres.source(slot__name="s"))
    server.capture("t", "u")
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT (SELECT sum(id) FROM t), (SELECT sum(n) FROM u) n",
        "ALTER SOURCE shop PAUSE",
    )
    until(lambda: postgres.value("SELECT active FROM pg_replication_slots"), "f")
    postgres.run(
        "UPDATE t SET id = 10 WHERE id = 1",
        "DELETE FROM u WHERE ctid IN ('(0,1)', '(0,4)')",
        fault,
    )
    server.run("ALTER SOURCE shop RESUME")
    server.source_status("lost", reason)
    assert sorted(server.verified("t")) == [
        ("extra", "(id)=(1)"),
        ("missing", "(id)=(10)"),
    ]
    server.run("ALTER TABLE t RESNAPSHOT", "WAIT")
    server.status("u", "stale", reason)
    server.run("ALTER SOURCE shop RESNAPSHOT", "WAIT")
    assert server.rows("SELECT * FROM v") == [("12", "2")]


def test_a_failover_without_the_slot_is_reported(server):
    primary = Postgres()
    primary.run("CREATE TABLE t (id INT PRIMARY KEY)")
    server.run(primary.source())
    server.capture("t")
    standby = Postgres(copy_of=primary)
    standby.run("SELECT pg_promote()", "INSERT INTO t VALUES (2)")
    primary.run("INSERT INTO t VALUES (1)")
    server.expect("SELECT * FROM t", [("1",)])
    server.run(f"ALTER SOURCE shop SET port = '{standby.port}'")
    server.source_status("lost", "failed over")
    server.run("ALTER SOURCE shop RESNAPSHOT", "WAIT")
    assert server.rows("SELECT * FROM t") == [("2",)]


def test_the_slot_advances_while_our_tables_are_quiet_and_goes_with_the_source(
    postgres, server
):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY)", "CREATE TABLE other (n INT)")
    server.run(postgres.source())
    server.capture("t")
    postgres.run(
        "INSERT INTO other SELECT generate_series(1, 100000)",
        "UPDATE other SET n = 0 WHERE n = 1",
    )
    end = postgres.value("SELECT pg_current_wal_flush_lsn()")
    until(
        lambda: postgres.value(
            f"SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots"
        ),
        "t",
    )
    server.run("ALTER SOURCE shop PAUSE")
    postgres.run("INSERT INTO other SELECT generate_series(1, 100000)")
    server.expect(
        "SELECT status, lag_bytes > 1e6, retained_bytes >= lag_bytes, lag_seconds > 1 FROM eddy_catalog.cdc_sources",
        [("paused", "t", "t", "t")],
    )
    lines = server.metrics().splitlines()
    assert [
        float(line.split()[1]) > 1e6
        for line in lines
        if line.startswith("eddyline_cdc_retained_log_bytes")
    ] == [True]
    config = Path(__file__).parents[2] / "config"
    used = set(
        re.findall(
            r"eddyline_cdc_\w+",
            (config / "alerts.yml").read_text()
            + (config / "grafana/cdc.json").read_text(),
        )
    )
    assert used == {
        line.partition("{")[0]
        for line in lines
        if line.startswith("eddyline_cdc_") and 'name="shop"' in line
    }
    assert server.refusal("DROP SOURCE shop")[0] == "2BP01"
    server.run("ALTER SOURCE shop RESUME", "DROP TABLE t")
    assert postgres.rows("SELECT * FROM pg_publication_tables") == []
    server.run("DROP SOURCE shop")
    assert (
        postgres.rows(
            "SELECT slot_name FROM pg_replication_slots UNION ALL SELECT pubname FROM pg_publication"
        )
        == []
    )


@pytest.mark.full
def test_a_reader_that_is_held_up_keeps_its_connection(server):
    postgres = Postgres(wal_sender_timeout="2s")
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY, filler TEXT)")
    server.run(postgres.source(source_rate_limit=1000))
    server.capture("t")
    sender = postgres.value("SELECT pid FROM pg_stat_replication")
    for start in range(0, 6000, 500):
        postgres.run(
            f"INSERT INTO t SELECT {start} + i, repeat('x', 10000) FROM generate_series(1, 500) i"
        )
    server.expect("SELECT count(*) FROM t", [("6000",)])
    assert postgres.value("SELECT pid FROM pg_stat_replication") == sender


def test_what_would_lose_changes_or_break_the_owners_writes_is_refused(
    postgres, server
):
    postgres.run(
        "CREATE TABLE keyless (n INT)",
        "CREATE UNLOGGED TABLE unlogged (id INT PRIMARY KEY)",
        "CREATE TABLE t (id INT PRIMARY KEY)",
    )
    postgres.run(
        "CREATE TABLE deferred (id INT PRIMARY KEY DEFERRABLE)",
        "CREATE USER plain",
        "CREATE USER reader REPLICATION",
        "CREATE PUBLICATION empty",
    )
    server.run(
        postgres.source(slot__name="s"),
        postgres.source("limited", username="reader", publication__name="empty"),
    )
    for statement, state, part in [
        (
            "CREATE TABLE x (*) FROM shop TABLE 'keyless'",
            "55000",
            "REPLICA IDENTITY FULL",
        ),
        ("CREATE TABLE x (*) FROM shop TABLE 'deferred'", "55000", "not deferrable"),
        ("CREATE TABLE x (*) FROM shop TABLE 'unlogged'", "55000", "unlogged"),
        ("CREATE TABLE x (*) FROM limited TABLE 't'", "42501", "Grant the user SELECT"),
        (postgres.source("x", slot__name="s"), "55006", '"shop"'),
        (postgres.source("x", username="plain"), "42501", "REPLICATION"),
        (postgres.source("x", username="reader"), "42501", "CREATE on the database"),
        (
            postgres.source("x", publication__create__enable="false"),
            "55000",
            "does not exist",
        ),
        (postgres.source("x", ssl__mode="required"), "08006", "does not support TLS"),
        (Postgres(wal_level="replica").source("x"), "55000", "wal_level"),
    ]:
        found = server.refusal(statement)
        assert found[0] == state and part in found[1], (statement, found)
    postgres.run("UPDATE keyless SET n = 1", "DELETE FROM deferred")
    server.run("DROP SOURCE limited")
    assert (
        postgres.value("SELECT count(*) FROM pg_publication WHERE pubname = 'empty'")
        == "1"
    )


def test_tls_and_scram(server):
    postgres = Postgres()
    data = postgres.folder / "data"
    for name, more in [
        ("root", []),
        ("other", []),
        (
            "server",
            [
                "-CA",
                "root.crt",
                "-CAkey",
                "root.key",
                "-addext",
                "subjectAltName=DNS:localhost",
                "-addext",
                "basicConstraints=CA:false",
            ],
        ),
    ]:
        command = [
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "rsa:2048",
            "-nodes",
            "-subj",
            f"/CN={name}",
            "-keyout",
            f"{name}.key",
            "-out",
            f"{name}.crt",
        ]
        subprocess.run(
            [shutil.which(command[0]), *command[1:], *more],
            cwd=data,
            user=POSTGRES_USER,
            check=True,
            capture_output=True,
        )
    postgres.run(
        "SET password_encryption = 'scram-sha-256'",
        "CREATE USER cdc SUPERUSER PASSWORD 'pä ss'",
        "ALTER SYSTEM SET ssl = on",
    )
    (data / "pg_hba.conf").write_text(
        "hostssl all cdc all scram-sha-256\nhost all root all trust\n"
    )
    postgres.run(
        "SELECT pg_reload_conf()",
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
    )
    until(lambda: postgres.connect().info.pgconn.ssl_in_use, True)
    login = {
        "username": "cdc",
        "password": "pä ss",
        "ssl__mode": "verify-full",
        "ssl__root__cert": data / "root.crt",
        "hostname": "localhost",
    }
    for wrong, part in [
        ({"password": "x"}, "password"),
        ({"hostname": "127.0.0.1"}, "not valid for name"),
        ({"ssl__root__cert": data / "other.crt"}, "Issuer"),
    ]:
        assert part in server.refusal(postgres.source(**login | wrong))[1]
    server.run(
        postgres.source("any", username="cdc", password="pä ss"),
        postgres.source(
            "ca", **login | {"ssl__mode": "verify-ca", "hostname": "127.0.0.1"}
        ),
    )
    server.run(
        "CREATE SECRET word AS 'pä ss'",
        postgres.source(**login).replace("'pä ss'", "SECRET word"),
    )
    server.capture("t")
    postgres.run("INSERT INTO t VALUES (2)")
    server.follows(postgres, "SELECT * FROM t")
    assert "pä" not in str(server.rows("SHOW CREATE SOURCE ca"))
    postgres.kill()
    assert "pg_drop_replication_slot" in server.notices("DROP SOURCE ca")
