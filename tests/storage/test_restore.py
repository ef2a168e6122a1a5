"""The bucket alone restores the database: to its last automatic backup, to a time, or
read-only beside the running server.
"""

import os
import shutil
import subprocess

import pytest

from harness import (
    IS_CLUSTER,
    TIMEOUT,
    Bucket,
    Cluster,
    Server,
    Web,
    at_scope_exit,
    connect,
    state,
    until,
)
from harness.nodes import addresses_when_ready, launch
from storage.tables import load, value

KEY = "0123456789" * 6 + "abcd"
NODES = ("meta-0", "frontend-0", *(f"compute-{number}" for number in range(6)))


@pytest.mark.parametrize(
    "seed",
    [0, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 30))],
)
def test_nodes_that_join_during_a_restore_get_their_own_ids(tmp_path, seed):
    bucket = Bucket(seed=seed)
    original = Cluster(tmp_path / "original", ["all-0"], EDDYLINE_STORE_URL=bucket.url)
    with connect(original.urls[0]) as connection:
        for statement in [
            "CREATE TABLE t (k int PRIMARY KEY)",
            "INSERT INTO t VALUES (7)",
            "ALTER SYSTEM BACKUP 'only'",
        ]:
            connection.execute(statement)
    original.kill()
    # The other nodes are already trying to register when the restore ends.
    bucket.has_latency = True
    restored = Cluster(
        tmp_path / "restored",
        NODES,
        EDDYLINE_STORE_URL=bucket.url,
        EDDYLINE_RESTORE="only",
    )
    with connect(restored.urls[0]) as connection:
        connection.execute("INSERT INTO t VALUES (8)")
        assert connection.execute("SELECT sum(k) FROM t").fetchone() == (15,)
        assert connection.execute(
            "SELECT count(*) FROM eddy_catalog.nodes"
        ).fetchone() == (len(NODES),)
    assert restored.leader() == "meta-0"


@pytest.fixture
def start(tmp_path, bucket):
    def start_server(folder="original", interval="200ms", **variables):
        return Server(
            tmp_path / folder,
            EDDYLINE_STORE_URL=bucket.url,
            EDDYLINE_BACKUP_INTERVAL=interval,
            **variables,
        )

    return start_server


def now(server):
    return value(server.connection, "SELECT clock_timestamp()")


def wait_for_backup(server):
    """Returns a time by which all earlier commits are in a backup."""
    since = now(server).timestamp()

    def covered():
        return [
            float(line.split()[1])
            for line in server.metrics().splitlines()
            if line.startswith("eddyline_backup_timestamp_seconds")
        ]

    until(covered, lambda times: max(times, default=0) > since)
    server.run("SELECT pg_sleep(0.01)")
    return now(server).isoformat()


def startup_error(folder, bucket, *arguments):
    command = [
        os.environ["TESTED_PROGRAM"],
        "--data-dir",
        folder,
        "--store-url",
        bucket.url,
        *arguments,
    ]
    ports = {"EDDYLINE_PG_LISTEN": "127.0.0.1:0", "EDDYLINE_HTTP_LISTEN": "127.0.0.1:0"}
    done = subprocess.run(
        command,
        env=os.environ | ports,
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert done.returncode != 0
    return done.stderr


@pytest.mark.cluster_sample
def test_a_lost_data_directory_needs_no_manual_backup(start):
    server = start(interval="auto")
    load(server.connection, 20_000)
    server.run(
        "CREATE MATERIALIZED VIEW totals AS SELECT v, count(*) FROM t GROUP BY v",
        "INSERT INTO t VALUES (-1, 1)",
    )
    wait_for_backup(server)
    server.kill()
    restored = start("restored", EDDYLINE_RESTORE="latest")
    restored.run("INSERT INTO t VALUES (-2, 1)")
    assert value(restored.connection, "SELECT sum(count) FROM totals") == 20_002


@pytest.mark.cluster_sample
def test_a_restore_goes_back_to_a_time(start, bucket, tmp_path):
    server = start()
    load(server.connection, 20_000)
    before_the_drop = wait_for_backup(server)
    server.run("DROP TABLE t", "VACUUM FULL", "ALTER SYSTEM BACKUP 'empty'")
    wait_for_backup(server)
    assert server.rows(
        "SELECT name FROM eddy_catalog.backups WHERE kind = 'manual'"
    ) == [("empty",)]
    assert "no backup from" in startup_error(
        tmp_path / "early", bucket, "--restore", "2020-01-01 00:00"
    )
    assert "2020-13-01" in startup_error(
        tmp_path / "wrong", bucket, "--restore", "2020-13-01 00:00"
    )
    for folder, target in [("first", before_the_drop), ("second", "latest")]:
        server.kill()
        server = start(folder, EDDYLINE_RESTORE=target)
        assert value(server.connection, "SELECT count(*) FROM t") == 20_000
        wait_for_backup(server)


def test_backups_expire_and_go_when_they_are_turned_off(start):
    server, query = (
        start(EDDYLINE_BACKUP_RETENTION="1s"),
        "SELECT kind FROM eddy_catalog.backups ORDER BY 1",
    )
    for statement in [
        "ALTER SYSTEM BACKUP 'kept'",
        "CREATE SCHEMA a",
        "CREATE SCHEMA b",
    ]:
        server.run(statement)
        wait_for_backup(server)
    server.expect(query, [("automatic",), ("manual",)])
    server.variables["EDDYLINE_BACKUP_INTERVAL"] = "0s"
    server.restart()
    server.expect(query, [("manual",)])


@pytest.mark.skipif(IS_CLUSTER, reason="the meta log of a cluster is replicated")
def test_a_shutdown_takes_a_last_backup(start):
    server = start(interval="1h")
    server.run("ALTER SYSTEM BACKUP 'within-the-same-second'")
    load(server.connection, 10)
    server.process.terminate()
    assert server.process.wait(TIMEOUT) == 0
    assert (
        value(
            start("restored", EDDYLINE_RESTORE="latest").connection,
            "SELECT count(*) FROM t",
        )
        == 10
    )


@pytest.mark.cluster_full
def test_a_backup_opens_read_only_beside_the_running_server(start, tmp_path, bucket):
    server = start()
    load(server.connection, 20_000)
    server.run(
        "CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM t",
        "CREATE SEQUENCE s",
        "ALTER SYSTEM BACKUP 'trial'",
        "DELETE FROM t",
    )
    trial = launch(
        [
            "--data-dir",
            tmp_path / "trial",
            "--store-url",
            bucket.url,
            "--restore",
            "trial",
            "--read-only",
        ],
        {},
    )
    at_scope_exit(trial.kill)
    with connect(
        f"postgres://root@{addresses_when_ready(trial, 'postgres')['postgres']}/dev"
    ) as connection:
        assert (
            value(connection, "SELECT * FROM total")
            == value(connection, "SELECT count(*) FROM t")
            == 20_000
        )
        assert connection.execute("VERIFY STORE").fetchall() == []
        connection.execute("SET default_transaction_read_only = off")
        writes = [
            "DELETE FROM t",
            "DROP TABLE t CASCADE",
            "CREATE USER u",
            "CREATE TEMP TABLE x (a int)",
            "SELECT nextval('s')",
        ]
        for statement in [
            *writes,
            "VACUUM FULL",
            "ALTER SYSTEM BACKUP",
            "ALTER SYSTEM DROP BACKUP 'trial'",
        ]:
            assert state(connection, statement) == "25006", statement
        assert (
            value(connection, "SELECT writes + deletes FROM eddy_catalog.object_store")
            == 0
        )
    server.run("INSERT INTO t VALUES (1)")
    wait_for_backup(server)


@pytest.mark.cluster_full
def test_secrets_survive_with_the_key_of_the_setting(start, bucket, tmp_path):
    server, target = start(EDDYLINE_SECRET_KEY=KEY), Bucket()
    load(server.connection, 3)
    server.run(
        "CREATE SECRET id WITH (backend = 'meta') AS 'restored-id'",
        "ALTER SYSTEM BACKUP",
    )
    assert server.rows(
        "SELECT value FROM eddy_catalog.settings WHERE name = 'secret_key'"
    ) == [("***",)]
    server.kill()
    for key, message in [("f" * 64, "not the key"), ("abc", "64 hexadecimal digits")]:
        assert message in startup_error(
            tmp_path / "trial",
            bucket,
            "--restore",
            "latest",
            "--read-only",
            "--secret-key",
            key,
        )
    (tmp_path / "key").write_text(f"\ufeff{KEY.upper()} \r\n")
    restored = start(
        "restored", EDDYLINE_RESTORE="latest", EDDYLINE_SECRET_KEY=f"@{tmp_path}/key"
    )
    restored.run(f"""CREATE SINK k FROM t WITH (connector = 's3', s3.bucket_name = 'bucket', type = 'append-only', force_append_only = 'true',
        s3.endpoint_url = 'http://127.0.0.1:{target.server_port}', s3.credentials.access = SECRET id, s3.credentials.secret = 'x')
        FORMAT PLAIN ENCODE JSON""")
    assert "Credential=restored-id/" in target.last_put_headers["authorization"]


def test_a_restore_that_cannot_start_leaves_the_running_server_alone(
    start, bucket, tmp_path
):
    server = start()
    server.run("CREATE SECRET s AS 'x'", "ALTER SYSTEM BACKUP")
    bucket.objects["backups/.DS_Store"] = next(iter(bucket.objects.values()))._replace(
        modified=4e9
    )
    for arguments, message in [
        (["--secret-key", KEY], "not the key"),
        (["--pg-listen", f"127.0.0.1:{server.port}"], "nothing was restored"),
        (["--tls-cert", "missing.pem", "--tls-key", "missing.pem"], "missing.pem"),
    ]:
        assert message in startup_error(
            tmp_path / "mistake", bucket, "--restore", "latest", *arguments
        )
        server.run("ALTER SYSTEM BACKUP 'still-the-owner'")


def test_a_leftover_restore_setting_does_not_roll_back_a_running_cluster(
    tmp_path, bucket
):
    cluster = Cluster(
        tmp_path, ["meta-0", "meta-1", "all-0"], EDDYLINE_STORE_URL=bucket.url
    )
    with connect(cluster.urls[0]) as connection:
        connection.execute("ALTER SYSTEM BACKUP 'old'")
        cluster.stop("meta-0")
        shutil.rmtree(tmp_path / "meta-0")
        connection.execute("CREATE TABLE t (k int)")
        metas = [f"127.0.0.1:{port}" for port, _ in cluster.ports.values()]
        arguments = [
            "--roles",
            "meta",
            "--meta",
            ",".join(metas),
            "--listen",
            metas[0],
            "--restore",
            "old",
        ]
        assert "the cluster is running" in startup_error(
            tmp_path / "meta-0", bucket, *arguments
        )
        connection.execute("ALTER SYSTEM BACKUP 'still-the-owner'")


def test_a_server_without_its_mark_changes_no_backup(start, bucket):
    server = start()
    server.run("ALTER SYSTEM BACKUP 'kept'")
    with bucket.lock:
        del bucket.objects[
            next(key for key in bucket.objects if key.startswith("cluster/"))
        ]
    for statement in ["ALTER SYSTEM BACKUP 'late'", "ALTER SYSTEM DROP BACKUP 'kept'"]:
        assert "cluster/" in server.refusal(statement)[1]


def test_a_restore_can_be_undone_without_retention(start):
    server = start(EDDYLINE_BACKUP_RETENTION="0s")
    server.run(
        "CREATE TABLE t (k int)",
        "ALTER SYSTEM BACKUP 'old'",
        "INSERT INTO t VALUES (1)",
    )
    for target, rows in [("old", 0), (wait_for_backup(server), 1)]:
        server.kill()
        server = start(
            f"with-{rows}", EDDYLINE_RESTORE=target, EDDYLINE_BACKUP_RETENTION="0s"
        )
        assert value(server.connection, "SELECT count(*) FROM t") == rows
        wait_for_backup(server)


@pytest.mark.cluster_full
def test_sinks_and_feeds_do_not_mistake_new_commits_for_lost_ones(start, postgres):
    keys = {}
    receiver = Web(
        lambda _method, _path, headers, body: (
            200,
            len(keys.setdefault(headers["idempotency-key"], body)),
        )
    )
    server = start()
    for name in ("ahead", "level"):
        postgres.run(f"CREATE TABLE {name} (k int)")
        server.run(
            f"CREATE TABLE {name} (k int) APPEND ONLY",
            f"CREATE SINK to_{name} FROM {name} {postgres.sink(name, type='append-only')}",
        )
    server.run(
        f"CREATE SINK hook FROM ahead WITH (connector = 'http', url = '{receiver.url}')",
        "CREATE SUBSCRIPTION changes FROM ahead WITH (retention = '1 day')",
        "DECLARE c CURSOR FOR SUBSCRIBE ahead WITH (snapshot = false)",
        "INSERT INTO level VALUES (1)",
        "INSERT INTO ahead VALUES (1)",
        "ALTER SYSTEM BACKUP 'one'",
        "INSERT INTO ahead VALUES (2)",
    )
    kept, lost = (server.rows("FETCH 1 FROM c")[0][0] for _ in range(2))
    until(lambda: (len(keys), len(postgres.rows("TABLE ahead"))), (2, 2))
    server.kill()
    server = start("restored", EDDYLINE_RESTORE="one")
    for rows in (3, 5):
        server.run(
            "INSERT INTO ahead VALUES (10), (20)", "INSERT INTO level VALUES (10), (20)"
        )
        until(lambda: (len(keys), len(postgres.rows("TABLE level"))), (rows + 1, rows))
        server.restart()
    server.expect(
        "SELECT name FROM eddy_catalog.sinks WHERE last_error LIKE '%target is ahead%'",
        [("to_ahead",)],
    )
    assert len(postgres.rows("TABLE ahead")) == 2
    resume = "DECLARE c CURSOR FOR SUBSCRIBE ahead WITH (snapshot = false) AS OF {}"
    assert server.refusal(resume.format(lost))[0] == "72000"
    server.run(resume.format(kept))
