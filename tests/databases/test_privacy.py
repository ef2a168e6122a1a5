"""Columns and rows that are not ours, and client certificates."""

import shutil
import subprocess

import pytest

from databases.test_migrations import has_columns, is_postgres
from databases.test_postgres import LARGE
from databases.test_sinks import UPSERT, arrives
from harness import POSTGRES_USER, MySql, Postgres, unique_name, until
from harness.databases import new_folder

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]


def test_a_publication_selects_columns_and_rows(postgres, server):
    postgres.run(
        "CREATE TABLE t (id INT PRIMARY KEY, secret TEXT, v TEXT)",
        "CREATE PUBLICATION p FOR TABLE t (id, v) WHERE (id > 0)",
    )
    postgres.run(
        f"INSERT INTO t VALUES (1, 's', 'a'), (-2, 's', 'b'), (-3, 's', {LARGE.format(0)})"
    )
    server.run(postgres.source(publication__name="p"))
    server.capture("t")
    for change in [
        "INSERT INTO t VALUES (4, 's', 'c'), (-5, 's', 'd')",
        "ALTER TABLE t ADD more INT",
        "UPDATE t SET id = -id",
    ]:
        postgres.run(change)
        server.follows(postgres, "SELECT * FROM t", "SELECT id, v FROM t WHERE id > 0")
    assert server.verified("t") == []
    postgres.run("CREATE TABLE other (id INT PRIMARY KEY)")
    server.capture("other")
    with postgres.connect(autocommit=False) as locker:
        locker.execute("LOCK t")
        server.restart()
        postgres.run("INSERT INTO other VALUES (1)")
        server.follows(postgres, "SELECT * FROM other")


def test_column_grants_work_and_other_values_are_not_recorded(database, server):
    user = unique_name("u")[:30]
    database.run(
        "CREATE TABLE t (id INT PRIMARY KEY, secret TEXT, v TEXT, other TEXT, last TEXT)",
        "INSERT INTO t VALUES (1, 'hush', '1', 'x', 'hush')",
    )
    database.run(f"CREATE USER {user}", f"GRANT SELECT (id, v, other) ON t TO {user}")
    if is_postgres(database):
        database.run(
            f"ALTER USER {user} REPLICATION", "CREATE PUBLICATION p FOR TABLE t"
        )
    else:
        database.run(f"GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {user}")
    server.run(
        database.source(
            username=user, **{"publication__name": "p"} if is_postgres(database) else {}
        )
    )
    server.run(
        "CREATE TABLE narrow (id INT PRIMARY KEY, v INT) FROM shop TABLE 't'",
        "CREATE TABLE events (*) WITH (events = 'true') FROM shop TABLE 't'",
    )
    server.capture("t")
    has_columns(server, "t", "id v other")
    database.run("INSERT INTO t VALUES (2, 'hush', 'two', 'x', 'hush')")
    server.follows(database, "SELECT * FROM t", "SELECT id, v, other FROM t")
    server.expect(server.errors("narrow", "row::jsonb"), [('{"v": "two", "id": "2"}',)])
    assert (
        server.rows("SELECT after FROM events")
        == [('{"v": "two", "id": 2, "other": "x"}',)]
        and server.verified("t") == []
    )
    assert server.refusal(
        "CREATE TABLE x (id INT PRIMARY KEY, secret TEXT) FROM shop TABLE 't'"
    )[0] in ("42501", "42703")
    database.run(
        "ALTER TABLE t ADD ssn TEXT", "INSERT INTO t (id, ssn) VALUES (3, 'hush')"
    )
    server.expect(
        "SELECT after FROM events WHERE event_id = 2",
        [('{"v": null, "id": 3, "other": null}',)],
    )
    if is_postgres(database):
        database.run(
            "ALTER TABLE t ADD brief TEXT; INSERT INTO t (id, brief) VALUES (4, 'hush'); ALTER TABLE t DROP brief"
        )
        server.expect(
            "SELECT after FROM events WHERE event_id = 3",
            [('{"v": null, "id": 4, "other": null}',)],
        )
        database.run(f"REVOKE SELECT (other) ON t FROM {user}")
        server.status("t", "stale", 'no longer read column "other"')
        server.run("ALTER TABLE t DROP other")
        server.status("t", "streaming")


@pytest.mark.parametrize("kind", [Postgres, MySql])
def test_a_client_certificate_logs_in(kind, server):
    folder = new_folder(POSTGRES_USER)
    signed = [
        "-CA",
        "ca.crt",
        "-CAkey",
        "ca.key",
        "-addext",
        "basicConstraints=CA:false",
    ]
    for name, more in [("ca", []), ("server", signed), ("cdc", signed)]:
        options = [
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
            [shutil.which("openssl"), *options, *more],
            cwd=folder,
            user=POSTGRES_USER,
            check=True,
            capture_output=True,
        )
    files = {
        "ssl_ca": folder / "ca.crt",
        "ssl_cert": folder / "server.crt",
        "ssl_key": folder / "server.key",
    }
    if kind is Postgres:
        (folder / "hba").write_text(
            "hostssl all cdc all cert\nhost all root all trust\n"
        )
        database = Postgres(
            ssl="on",
            hba_file=folder / "hba",
            **{f"{name}_file": path for name, path in files.items()},
        )
        database.run("CREATE USER cdc SUPERUSER")
    else:
        database = MySql(**files)
        database.run("CREATE USER cdc REQUIRE X509", "GRANT ALL ON *.* TO cdc")
    database.use("shop")
    database.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    assert server.refusal(database.source(username="cdc"))[0] == "28000"
    key = (folder / "cdc.key").read_text()
    assert (
        key.splitlines()[3]
        not in server.refusal(
            database.source(username="cdc", ssl__cert=key, ssl__key=key)
        )[1]
    )
    server.run(
        database.source(
            username="cdc", ssl__cert=(folder / "cdc.crt").read_text(), ssl__key=key
        )
    )
    server.capture("t")
    server.run(
        f"CREATE SINK s FROM t {database.sink('target', user='cdc', ssl__cert=folder / 'cdc.crt', ssl__key__location=folder / 'cdc.key', **UPSERT)}"
    )
    until(lambda: server.rows("SELECT * FROM t"), [("1",)])
    arrives(server, database, "SELECT * FROM t", "SELECT * FROM target")
    assert key.splitlines()[3] not in str(server.rows("SHOW CREATE SOURCE shop"))
