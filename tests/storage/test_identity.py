"""A node starts only with its own store and its newest data directory."""

import shutil
import time

import pytest

from harness import IS_CLUSTER, Cluster, Server, connect, texts, until
from harness.bucket import failure
from harness.nodes import refusal

TABLE = "CREATE TABLE t (n int PRIMARY KEY)"
# Longer than garbage collection needs for its first pass.
GARBAGE_SECONDS = 20
MEMBERS = ["server-0", "server-1", "server-2"]


def contents(folder):
    return sorted(path for path in folder.rglob("*") if path.is_file())


def stop(server):
    server.process.terminate()
    assert server.process.wait() == 0


def test_a_server_refuses_any_store_but_its_own(tmp_path):
    own, typo, data = tmp_path / "own", tmp_path / "typo", tmp_path / "data"
    server = Server(data, EDDYLINE_STORE_URL=str(own))
    server.run(TABLE, "INSERT INTO t VALUES (1)")
    shutil.copytree(own, tmp_path / "old")
    server.run("INSERT INTO t VALUES (2)", "VACUUM FULL")
    stop(server)
    for wrong, flags in [(data / "store", []), (typo, ["--store-url", typo])]:
        message = refusal(["--data-dir", data, *flags])
        assert f"{wrong} has no database" in message and f"belongs to {own}" in message
        assert "--store-url" in message
        assert contents(wrong) == []
    assert "lacks the file" in refusal(
        ["--data-dir", data, "--store-url", tmp_path / "old"]
    )
    own.rename(tmp_path / "moved")
    assert "has no database" in refusal(["--data-dir", data, "--store-url", own])
    server.start(EDDYLINE_STORE_URL=str(tmp_path / "moved"))
    assert server.rows("SELECT sum(n) FROM t") == [("3",)]


@pytest.mark.parametrize("name", ["server-0", "frontend-0"])
@pytest.mark.parametrize("has_disk", [True, False])
def test_a_node_with_a_typo_in_its_store_is_refused(tmp_path, name, has_disk):
    cluster = Cluster(tmp_path, ["server-0", "server-1", "frontend-0"])
    cluster.kill(name)
    if not has_disk:
        shutil.rmtree(tmp_path / name)
    cluster.variables["EDDYLINE_STORE_URL"] = str(tmp_path / "stor")
    message = refusal(cluster.arguments(name))
    assert (
        f"{tmp_path}/stor has no database" in message and f"{tmp_path}/store" in message
    )
    assert contents(tmp_path / "stor") == []


@pytest.mark.parametrize("is_copied_live", [False, True])
def test_an_old_copy_of_a_member_is_refused(tmp_path, is_copied_live):
    cluster = Cluster(tmp_path, MEMBERS)
    client, own = connect(cluster.urls[0]), tmp_path / "server-1"
    client.execute(TABLE)
    if not is_copied_live:
        cluster.stop("server-1")
    shutil.copytree(own, tmp_path / "copy")
    if not is_copied_live:
        cluster.start("server-1")
    cluster.stop("server-2")
    client.execute("INSERT INTO t SELECT generate_series(1, 20)")
    cluster.kill()
    own.rename(tmp_path / "newest")
    (tmp_path / "copy").rename(own)
    message = refusal(cluster.arguments("server-1"))
    assert "an old copy" in message and "empty data directory" in message
    shutil.rmtree(own)
    (tmp_path / "newest").rename(own)
    cluster.start("server-1", "server-2")
    assert texts(connect(cluster.url("server-2")), "SELECT count(*) FROM t") == [
        ("20",)
    ]


def test_a_copy_from_the_same_run_of_a_server_is_refused(tmp_path):
    store = tmp_path / "store"
    server = Server(tmp_path / "data", EDDYLINE_STORE_URL=str(store))
    server.run(TABLE)
    shutil.copytree(server.folder, tmp_path / "copy")
    for n in range(5):
        server.run(f"INSERT INTO t VALUES ({n})")
    stop(server)
    assert "an old copy" in refusal(
        ["--data-dir", tmp_path / "copy", "--store-url", store]
    )


@pytest.mark.cluster_full
@pytest.mark.parametrize("paused", ["PUT", "DELETE"])
def test_a_race_of_backup_and_drop_leaves_no_record(tmp_path, bucket, paused):
    server = Server(tmp_path, EDDYLINE_STORE_URL=bucket.url)
    back_up, drop = "ALTER SYSTEM BACKUP 'b'", "ALTER SYSTEM DROP BACKUP 'b'"
    server.run(back_up)
    respond = bucket.respond

    def interleave(method, target, headers, body):
        is_own = "backups/b" in target or b"backups/b<" in body
        if not is_own or method not in (paused, "POST"):
            return respond(method, target, headers, body)
        bucket.respond = respond
        with connect(server.url) as other:
            if paused == "DELETE":
                other.execute(back_up)
            response = respond(method, target, headers, body)
            if paused == "PUT":
                other.execute(drop)
        return response

    bucket.respond = interleave
    if paused == "PUT":
        assert server.refusal(back_up)[0] == "40001"
    else:
        server.run(drop)
    assert bucket.respond is respond
    # A record without an object would stop garbage collection until it is dropped.
    assert server.refusal(drop)[0] == "42704"


@pytest.mark.full
@pytest.mark.parametrize("is_listed", [False, True])
def test_a_backup_that_seems_to_be_missing_keeps_its_files(tmp_path, bucket, is_listed):
    server = Server(
        tmp_path, EDDYLINE_STORE_URL=bucket.url, EDDYLINE_BACKUP_INTERVAL="0s"
    )
    server.run(
        TABLE, "INSERT INTO t VALUES (1)", "VACUUM FULL", "ALTER SYSTEM BACKUP 'kept'"
    )
    needed = {key for key in list(bucket.objects) if key.startswith("sst/")}
    server.kill()
    if is_listed:
        read = bucket.read
        bucket.read = lambda key, part: (
            failure(404, "NoSuchKey") if key == "backups/kept" else read(key, part)
        )
    else:
        del bucket.objects["backups/kept"]
    server.start(**server.variables)
    server.run("DELETE FROM t", "VACUUM FULL")
    listings = bucket.counts()["LIST"]
    until(lambda: bucket.counts()["LIST"], lambda count: count >= listings + 3)
    time.sleep(1)
    assert needed <= set(bucket.objects)
    server.run("ALTER SYSTEM DROP BACKUP 'kept'")
    bucket.objects.pop("backups/kept", None)
    until(lambda: needed <= set(bucket.objects), False)


@pytest.mark.skipif(IS_CLUSTER, reason="it starts standalone servers")
def test_a_listing_that_omits_the_marks_admits_no_other_directory(tmp_path, bucket):
    store = {"EDDYLINE_STORE_URL": bucket.url}
    server = Server(tmp_path / "data", **store)
    stop(server)
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    server.start(**store)
    server.run(TABLE, "INSERT INTO t VALUES (1)")
    stop(server)
    bucket.unlisted = ("cluster/", "starts/", "progress/", "sst/", "backups/")
    assert "old copy" in refusal(["--data-dir", tmp_path / "copy"], **store)
    assert "another database" in refusal(["--data-dir", tmp_path / "empty"], **store)
    server.start(**store)
    assert server.rows("TABLE t") == [("1",)]


@pytest.mark.full
def test_a_restore_keeps_a_backup_that_the_listing_omits(tmp_path, bucket):
    store = {"EDDYLINE_STORE_URL": bucket.url, "EDDYLINE_BACKUP_RETENTION": "0s"}
    server = Server(tmp_path / "data", **store)
    server.run(TABLE, "INSERT INTO t VALUES (1)", "VACUUM FULL")
    server.run("ALTER SYSTEM BACKUP 'kept'")
    needed = {key for key in list(bucket.objects) if key.startswith("sst/")}
    server.run("DELETE FROM t", "INSERT INTO t VALUES (2)", "VACUUM FULL")
    server.run("ALTER SYSTEM BACKUP 'later'")
    server.kill()
    bucket.unlisted = ("backups/kept",)
    restored = Server(tmp_path / "new", EDDYLINE_RESTORE="later", **store)
    restored.run("DELETE FROM t", "VACUUM FULL")
    time.sleep(GARBAGE_SECONDS)
    assert needed <= set(bucket.objects)


@pytest.mark.parametrize("is_folder_deleted", [False, True])
def test_a_file_sink_replaces_no_file_after_a_restore(
    tmp_path, bucket, is_folder_deleted
):
    def files():
        objects = dict(bucket.objects).items()
        return {key: value[0] for key, value in objects if "_eddyline" not in key}

    store = {"EDDYLINE_STORE_URL": str(tmp_path / "store")}
    server = Server(tmp_path / "data", **store)
    path = bucket.url.replace("?", "/out/?")
    options = f"connector = 'file', path = '{path}', rollover_seconds = 1"
    server.run(
        "CREATE TABLE t (n int) APPEND ONLY",
        f"CREATE SINK s FROM t WITH ({options}) FORMAT PLAIN ENCODE JSON",
        "INSERT INTO t VALUES (1)",
        "ALTER SYSTEM BACKUP 'b'",
    )
    until(files, bool)
    server.run("INSERT INTO t VALUES (2)")
    published = until(files, lambda found: len(found) == 2)
    server.kill()
    if is_folder_deleted:
        for key in set(bucket.objects) - set(published):
            del bucket.objects[key]
    else:
        bucket.unlisted = ("",)
    restored = Server(tmp_path / "new", EDDYLINE_RESTORE="b", **store)
    restored.run("INSERT INTO t VALUES (3)")
    restored.expect(
        "SELECT last_error FROM eddy_catalog.sinks",
        lambda rows: "holds other rows" in str(rows) or "omits its" in str(rows),
    )
    assert files() == published
