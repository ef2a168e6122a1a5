"""Nodes that start while the object store cannot be used."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import Cluster, connect, texts, until
from harness.bucket import failure


@pytest.mark.full
@pytest.mark.parametrize("has_disk", [True, False])
def test_a_node_waits_out_an_outage(tmp_path, bucket, monkeypatch, capfd, has_disk):
    monkeypatch.setenv("TESTED_LOG", "warn")
    cluster = Cluster(tmp_path, ["all-0", "frontend-0"], EDDYLINE_STORE_URL=bucket.url)
    with connect(cluster.url("all-0")) as client:
        client.execute("CREATE TABLE t AS SELECT 1 AS n")
    cluster.stop("frontend-0")
    if not has_disk:
        shutil.rmtree(tmp_path / "frontend-0")
    bucket.is_down = True
    with ThreadPoolExecutor() as pool:
        starting = pool.submit(cluster.start, "frontend-0")
        try:
            until(
                lambda: (
                    starting.done()
                    or "before joining the cluster" in capfd.readouterr().err
                ),
                True,
            )
        finally:
            bucket.is_down = False
        starting.result()
        with connect(cluster.url("frontend-0")) as client:
            assert texts(client, "SELECT n FROM t") == [("1",)]


def test_a_node_exits_if_its_login_is_rejected(tmp_path, bucket, capfd):
    bucket.key_id = "another"
    with pytest.raises(AssertionError, match="ended before it was ready"):
        Cluster(tmp_path, ["all-0"], EDDYLINE_STORE_URL=bucket.url)
    assert "permission denied" in capfd.readouterr().err


@pytest.mark.timeout(120)
@pytest.mark.parametrize(
    ("status", "code"),
    [
        (400, "ExpiredToken"),
        (400, "AuthorizationHeaderMalformed"),
        (301, "PermanentRedirect"),
    ],
)
def test_a_node_exits_if_its_requests_are_rejected(
    tmp_path, bucket, capfd, status, code
):
    bucket.refusal = lambda: failure(status, code)
    with pytest.raises(AssertionError, match="ended before it was ready"):
        Cluster(tmp_path, ["all-0"], EDDYLINE_STORE_URL=bucket.url)
    assert code in capfd.readouterr().err


@pytest.mark.full
@pytest.mark.parametrize(
    ("status", "code"), [(503, "ServiceUnavailable"), (400, "RequestTimeout")]
)
def test_a_new_cluster_waits_until_writes_succeed(
    tmp_path, bucket, monkeypatch, capfd, status, code
):
    monkeypatch.setenv("TESTED_LOG", "warn")
    respond = bucket.respond

    def fail_writes(method, *request):
        if any(
            "before joining the cluster" in line and code in line
            for line in capfd.readouterr().err.splitlines()
        ):
            bucket.respond = respond
        return failure(status, code) if method == "PUT" else respond(method, *request)

    bucket.respond = fail_writes
    cluster = Cluster(tmp_path, ["all-0"], EDDYLINE_STORE_URL=bucket.url)
    with connect(cluster.url("all-0")) as client:
        client.execute("CREATE TABLE t AS SELECT 1 AS n")
        assert texts(client, "SELECT n FROM t") == [("1",)]


def test_a_waiting_node_handles_sigterm(tmp_path, bucket):
    cluster = Cluster(tmp_path, ["all-0"], EDDYLINE_STORE_URL=bucket.url)
    cluster.stop("all-0")
    bucket.is_down = True
    bucket.requests.clear()
    with ThreadPoolExecutor() as pool:
        starting = pool.submit(cluster.start, "all-0")
        until(lambda: bucket.requests, bool)
        cluster.stop("all-0")
        assert "ended before it was ready" in str(starting.exception())
