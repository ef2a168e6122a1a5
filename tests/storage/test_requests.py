"""Reads from a bucket are few, concurrent and cached, and survive throttling."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import Server, connect, until
from harness.bucket import failure
from storage.tables import load, value

ROWS = 200_000
TOTAL = sum(k % 100 for k in range(ROWS))


@pytest.fixture
def start(tmp_path, bucket):
    def start_loaded(**variables):
        # Each shard loads its first 65,536 rows at startup. With one shard, most of the
        # table stays cold.
        server = Server(
            tmp_path / "server",
            EDDYLINE_STORE_URL=bucket.url,
            EDDYLINE_PARALLELISM="1",
            **variables,
        )
        load(server.connection, ROWS)
        server.run("VACUUM FULL")
        return server

    return start_loaded


def reads(bucket):
    return bucket.counts("sst/")["GET"]


def read_everything(server):
    assert (
        value(server.connection, "SELECT sum(v + length(padding)) FROM t")
        == TOTAL + 64 * ROWS
    )


@pytest.mark.parametrize("disk_cache", ["auto", "0"])
@pytest.mark.full
def test_cold_reads_take_few_rounds(start, bucket, disk_cache):
    server = start(EDDYLINE_DISK_CACHE=disk_cache)
    for query, rows in [
        ("SELECT * FROM t WHERE k BETWEEN 70000 AND 74999", 5000),
        ("SELECT * FROM t WHERE k BETWEEN 70000 AND 74999 ORDER BY k", 5000),
        (
            f"SELECT * FROM t WHERE k IN ({', '.join(map(str, range(0, ROWS, 1000)))})",
            200,
        ),
        ("SELECT max(padding) FROM t GROUP BY v", 100),
    ]:
        server.restart_cold()
        with bucket.counting_rounds() as rounds:
            assert len(server.rows(query)) == rows
        assert 0 < rounds.count <= 5, query


@pytest.mark.full
def test_cold_prefixes_and_ranges_share_their_rounds(start, bucket):
    server = start()
    server.run(
        "CREATE INDEX by_padding ON t (padding)",
        "CREATE TABLE bound AS SELECT 1000 AS k",
        "CREATE MATERIALIZED VIEW above AS SELECT max(length(padding)), count(*) FROM t WHERE k >= (SELECT max(k) FROM bound)",
        "VACUUM FULL",
    )
    wanted = value(
        server.connection,
        "SELECT string_agg(quote_literal(padding), ', ') FROM t WHERE k < 50",
    )
    server.restart_cold()
    with bucket.counting_rounds() as rounds:
        assert sorted(
            int(k)
            for (k,) in server.rows(f"SELECT k FROM t WHERE padding IN ({wanted})")
        ) == list(range(50))
    assert 0 < rounds.count <= 5
    with bucket.counting_rounds() as rounds:
        server.run("UPDATE bound SET k = 3000")
    assert 0 < rounds.count <= 15
    assert value(server.connection, "SELECT count FROM above") == ROWS - 3000


@pytest.mark.cluster_full
def test_scans_and_backfills_skip_wide_columns(start, bucket):
    server = start()
    for statement in [
        "SELECT sum(v) FROM t",
        "CREATE MATERIALIZED VIEW total AS SELECT sum(v) FROM t",
    ]:
        server.restart_cold()
        # In a cluster the table may still be loading its rows; a write waits for that.
        server.run("INSERT INTO t VALUES (-1, 0, '')")
        requests, sent = reads(bucket), bucket.sent_bytes
        server.run(statement)
        assert 0 < reads(bucket) - requests < 30
        assert (
            bucket.sent_bytes - sent
            < value(server.connection, "SELECT pg_table_size('t')") / 4
        )
    assert value(server.connection, "SELECT * FROM total") == TOTAL


@pytest.mark.cluster_full
@pytest.mark.full
def test_flushed_and_compacted_rows_are_cached_before_they_are_read(start, bucket):
    server = start()
    read_everything(server)
    for step in (1, 2):
        server.run("UPDATE t SET v = v + 1 WHERE k < 100", "VACUUM FULL")
        bucket.is_down = True
        assert (
            value(server.connection, "SELECT sum(v + length(padding)) FROM t")
            == TOTAL + 64 * ROWS + 100 * step
        )
        bucket.is_down = False


@pytest.mark.full
def test_the_disk_cache_survives_a_kill_and_damage_is_a_miss(start, bucket):
    server = start()
    read_everything(server)
    server.restart()
    before = reads(bucket)
    read_everything(server)
    assert reads(bucket) == before
    for damage in [
        lambda data: bytes(len(data) - 300) + data[-300:],
        lambda data: data[:5000],
        lambda data: data.replace(b"abc", b"abd"),
    ]:
        server.restart()
        for file in server.folder.glob("**/cache/*"):
            file.write_bytes(damage(file.read_bytes()))
        before = reads(bucket)
        read_everything(server)
        assert 0 < reads(bucket) - before < 100


@pytest.mark.parametrize("status", [pytest.param(429, marks=pytest.mark.nightly), 503])
@pytest.mark.full
def test_throttling_fails_no_lookup(start, bucket, status):
    server = start(EDDYLINE_DISK_CACHE="0")
    server.restart_cold()
    bucket.quota, bucket.throttle_status = 50, status

    def look_up(seed):
        with connect(server.url) as connection:
            for key in random.Random(seed).sample(range(ROWS), 6):
                assert (
                    value(connection, f"SELECT v FROM t WHERE k = {key}") == key % 100
                )

    with ThreadPoolExecutor(16) as pool:
        list(pool.map(look_up, range(16)))
    assert (
        value(
            server.connection,
            "SELECT sum(throttled) FROM eddy_catalog.object_store WHERE status = 'throttled'",
        )
        > 0
    )


@pytest.mark.full
def test_a_lookup_outlasts_seconds_in_which_every_request_is_throttled(start, bucket):
    server = start(EDDYLINE_DISK_CACHE="0")
    server.restart_cold()
    bucket.quota, bucket.throttle_status = 0, 503
    threading.Timer(5, setattr, [bucket, "quota", None]).start()
    assert (
        value(
            server.connection,
            "SELECT sum(v) FROM t WHERE k IN (1, 2, 3, 4, 5, 6, 7, 8, 9)",
        )
        == 45
    )
    assert bucket.quota is None


@pytest.mark.parametrize(
    ("status", "code"),
    [(400, "ExpiredToken"), (403, "AccessDenied"), (404, "NoSuchBucket")],
)
def test_refused_writes_show_although_reads_succeed(tmp_path, bucket, status, code):
    server = Server(tmp_path, EDDYLINE_STORE_URL=bucket.url)
    execute = bucket.execute
    bucket.execute = lambda method, *rest: (
        failure(status, code) if method == "PUT" else execute(method, *rest)
    )
    server.refusal("ALTER SYSTEM BACKUP")
    server.run("SELECT * FROM eddy_catalog.backups")
    assert server.rows(
        "SELECT status, last_error FROM eddy_catalog.object_store ORDER BY 1"
    )[0][1].startswith(f"PUT returned status {status}")


@pytest.mark.cluster_full
def test_the_catalog_shows_requests_and_the_state_of_the_store(tmp_path, bucket):
    bucket.has_conditional_writes = False
    server = Server(
        tmp_path, EDDYLINE_STORE_URL=bucket.url, EDDYLINE_FLUSH_INTERVAL="0s"
    )
    load(server.connection, 10)
    query = "SELECT sum(writes), sum(lists), sum(monthly_cost) > 0, bool_or(conditional_writes) FROM eddy_catalog.object_store"
    until(
        lambda: server.connection.execute(query).fetchone(),
        lambda row: (
            row == (bucket.counts()["PUT"], bucket.counts()["LIST"], True, False)
        ),
    )
    failing = "SELECT count(*) > 0 FROM eddy_catalog.object_store WHERE status = 'failing' AND last_error LIKE '%503%'"
    for bucket.is_down in (True, False):
        until(lambda: value(server.connection, failing), bucket.is_down)


def test_the_region_of_the_environment_and_the_kms_key_reach_s3(tmp_path, bucket):
    Server(
        tmp_path,
        EDDYLINE_STORE_URL=bucket.url.replace(
            "region=us-east-1", "kms_key_id=alias/state"
        ),
        AWS_REGION="eu-north-1",
    )
    headers = bucket.last_put_headers
    assert "/eu-north-1/s3/" in headers["authorization"]
    assert (
        headers["x-amz-server-side-encryption"],
        headers["x-amz-server-side-encryption-aws-kms-key-id"],
    ) == ("aws:kms", "alias/state")
