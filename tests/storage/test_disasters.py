"""The loss of a majority, of the object store, of every node, and of a compactor's
access to the store.
"""

import re
import shutil
import time

import pytest

from harness import (
    IS_CLUSTER,
    ROOT,
    Bucket,
    Cluster,
    Server,
    at_scope_exit,
    connect,
    state,
    texts,
    until,
)
from harness.nodes import launch, refusal

TABLE = "CREATE TABLE t (n int PRIMARY KEY)"
SUM = "SELECT sum(n) FROM t"
MEMBERS = ["all-0", "all-1", "all-2"]


def test_the_last_backup_has_the_asynchronous_commits(tmp_path):
    store = {"EDDYLINE_STORE_URL": str(tmp_path / "store")}
    server = Server(tmp_path / "data", EDDYLINE_CHECKPOINT_INTERVAL="20s", **store)
    server.run(TABLE, "SET synchronous_commit = off", "INSERT INTO t VALUES (7)")
    server.process.terminate()
    server.process.wait()
    assert Server(tmp_path / "new", EDDYLINE_RESTORE="latest", **store).rows(SUM) == [
        ("7",)
    ]


def test_a_restore_says_what_time_it_has_reached(tmp_path):
    store = {"EDDYLINE_STORE_URL": str(tmp_path / "store")}
    server = Server(tmp_path / "data", **store)
    server.run("ALTER SYSTEM BACKUP 'b'")
    server.kill()
    process = launch(["--data-dir", tmp_path / "new", "--restore", "b"], store)
    at_scope_exit(process.kill)
    process.stdout.readline()
    today = time.strftime("%Y-%m-", time.gmtime())
    assert f"Restored  the commits up to {today}" in process.stdout.readline()


def test_a_cluster_is_founded_from_one_surviving_member(tmp_path):
    cluster = Cluster(tmp_path, MEMBERS, EDDYLINE_BACKUP_INTERVAL="1h")
    client = connect(cluster.url("all-1"))
    for statement in [
        TABLE,
        "INSERT INTO t VALUES (1)",
        "VACUUM FULL",
        "CREATE SECRET s AS 'x'",
    ]:
        client.execute(statement)
    cluster.stop("all-1")
    page = (ROOT / "docs/disasters.md").read_text()
    (flags,) = re.findall(
        r"^eddyline meta --config meta.toml (.*)$", page, re.MULTILINE
    )
    forced = [*cluster.arguments("all-1"), *flags.split()]
    assert "the cluster is running" in refusal(forced)
    cluster.start("all-1")
    connect(cluster.url("all-1")).execute("INSERT INTO t VALUES (2)")
    key = (tmp_path / "all-0/secret.key").read_bytes()
    cluster.kill()
    for name in ["all-0", "all-2"]:
        shutil.rmtree(tmp_path / name)

    cluster.start("all-1", flags=flags.split())
    cluster.start("all-0", "all-2")
    client = connect(cluster.url("all-0"))
    client.execute("INSERT INTO t VALUES (4)")
    assert texts(client, SUM) == [("7",)]
    assert {(tmp_path / name / "secret.key").read_bytes() for name in MEMBERS} == {key}
    # The setting was left in place.
    cluster.kill("all-1")
    cluster.start("all-1", EDDYLINE_FORCE_NEW_CLUSTER="true")
    assert texts(connect(cluster.url("all-1")), SUM) == [("7",)]
    assert texts(client, "SELECT count(*) FROM eddy_catalog.nodes") == [("3",)]


@pytest.mark.cluster_sample
def test_a_second_bucket_survives_the_loss_of_the_first(tmp_path):
    first, second = Bucket(), Bucket()
    settings = {
        "EDDYLINE_BACKUP_URL": second.url,
        "EDDYLINE_BACKUP_INTERVAL": "200ms",
        "EDDYLINE_BACKUP_RETENTION": "0s",
    }

    def copied(prefix):
        return {key for key in list(second.objects) if key.startswith(prefix)}

    server = Server(tmp_path / "old", EDDYLINE_STORE_URL=first.url, **settings)
    server.run(
        TABLE,
        "INSERT INTO t VALUES (1)",
        "VACUUM FULL",
        "ALTER SYSTEM BACKUP 'dropped'",
    )
    until(lambda: copied("backups/dropped"), bool)
    replaced = copied("sst/")
    server.run(
        "ALTER SYSTEM DROP BACKUP 'dropped'", "INSERT INTO t VALUES (2)", "VACUUM FULL"
    )
    server.run("ALTER SYSTEM BACKUP 'named'")
    until(lambda: copied("backups/named"), bool)
    until(lambda: copied("backups/dropped") or replaced <= copied("sst/"), False)
    server.run("INSERT INTO t VALUES (4)")
    written_ms = time.time() * 1000
    until(
        lambda: [int(key.split(".")[1]) for key in copied("backups/auto.")],
        lambda times: max(times, default=0) > written_ms + 200 or server.run("FLUSH"),
    )
    server.kill()

    for target, total in [("latest", "7"), ("named", "3")]:
        restored = Server(
            tmp_path / target,
            EDDYLINE_STORE_URL=Bucket().url,
            EDDYLINE_RESTORE=target,
            EDDYLINE_RESTORE_URL=second.url,
        )
        assert restored.rows(SUM) == [(total,)]
        assert restored.rows("VERIFY STORE") == []
        restored.kill()
        own = ["--data-dir", restored.folder, "--backup-url", second.url]
        variables = {"EDDYLINE_STORE_URL": restored.variables["EDDYLINE_STORE_URL"]}
        if not IS_CLUSTER:
            assert "backup_url belongs to another database" in refusal(own, **variables)


def test_the_store_of_another_database_takes_no_copies(tmp_path):
    other = Server(tmp_path / "other")
    backups = tmp_path / "other/store/backups"
    own = ["--data-dir", tmp_path / "own", "--backup-url", backups.parent]
    assert "backup_url belongs to another database" in refusal(own)
    assert not backups.exists()
    assert other.rows("VERIFY STORE") == []


@pytest.mark.full
@pytest.mark.timeout(300)
def test_a_compactor_that_loses_the_store_gives_up_its_lease(tmp_path):
    bucket, view = Bucket(), Bucket()
    view.objects, view.lock = bucket.objects, bucket.lock
    cluster = Cluster(
        tmp_path,
        ["server-0", "compactor-0", "compactor-1"],
        EDDYLINE_STORE_URL=bucket.url,
        EDDYLINE_BACKUP_INTERVAL="1s",
    )
    cluster.kill("compactor-0", "compactor-1")
    cluster.variables["EDDYLINE_STORE_URL"] = view.url
    cluster.start("compactor-0")
    client = connect(cluster.urls[0])

    def has_written(through):
        assert state(client, "INSERT INTO t VALUES (1)") is None
        return through.counts("backups/auto.")["PUT"]

    client.execute(TABLE)
    until(lambda: has_written(view), bool)
    cluster.variables["EDDYLINE_STORE_URL"] = bucket.url
    cluster.start("compactor-1")
    before = has_written(bucket)
    view.denied = {"PUT"}
    until(lambda: has_written(bucket), lambda count: count > before, 45)
