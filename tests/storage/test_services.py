"""S3, Azure Blob Storage and GCS, as the store and for files."""

import pytest

from harness import IS_CLUSTER, Azurite, Server, until
from storage.tables import load, value

APPENDS = "type = 'append-only', force_append_only = 'true', rollover_seconds = 0"


def round_trip(server, scheme, options):
    load(server.connection, 1000)
    server.run(
        f"CREATE SINK k FROM t WITH ({options}, {scheme}.path = 'out', {APPENDS}) FORMAT PLAIN ENCODE PARQUET",
        f"CREATE TABLE copy (k bigint) WITH ({options}, match_pattern = 'out/*.parquet') FORMAT PLAIN ENCODE PARQUET",
    )
    server.expect("SELECT count(*) FROM copy", [("1000",)])
    server.restart()
    server.run("INSERT INTO t VALUES (1000)")
    server.expect("SELECT count(*), sum(k) FROM copy", [("1001", "500500")])


@pytest.mark.cluster_sample
def test_files_are_written_to_and_read_from_s3(server, bucket):
    keys = "s3.credentials.access = 'a', s3.credentials.secret = 'b'"
    round_trip(
        server,
        "s3",
        f"connector = 's3', s3.bucket_name = 'bucket', s3.endpoint_url = 'http://127.0.0.1:{bucket.server_port}', {keys}",
    )


@pytest.mark.nightly
def test_files_are_written_to_and_read_from_azure(server, tmp_path):
    round_trip(server, "azblob", Azurite(tmp_path).options)
    assert "account_key = '***'" in server.rows("SHOW CREATE SINK k")[0][1]


@pytest.mark.nightly
def test_a_source_on_a_missing_container_says_so(server, tmp_path):
    options = Azurite(tmp_path).options.replace("'bucket'", "'missing'")
    server.run(f"CREATE TABLE t (k int) WITH ({options}) FORMAT PLAIN ENCODE JSON")
    server.expect(
        "SELECT reason LIKE '%container does not exist%' FROM eddy_catalog.jobs",
        [("t",)],
    )


@pytest.mark.nightly
def test_state_on_azure_is_compacted_collected_and_restored(tmp_path):
    variables = {
        "EDDYLINE_STORE_URL": Azurite(tmp_path).url,
        "EDDYLINE_BACKUP_RETENTION": "0s",
    }
    server = Server(tmp_path / "original", **variables)
    load(server.connection, 300_000)
    server.run(
        "CREATE MATERIALIZED VIEW totals AS SELECT v, max(padding) FROM t GROUP BY v"
    )
    server.restart_cold()
    server.run("DELETE FROM t WHERE k % 3 = 0", "VACUUM FULL", "ALTER SYSTEM BACKUP")
    assert server.rows(
        "SELECT DISTINCT status, conditional_writes FROM eddy_catalog.object_store"
    ) == [("ok", "t")]
    # A cluster keeps dead files for ten minutes.
    if not IS_CLUSTER:
        garbage = "SELECT stored_bytes - (SELECT sum(size_bytes) FROM eddy_catalog.sst_files) FROM eddy_catalog.object_store"
        until(lambda: value(server.connection, garbage), 0, 120)
    server.kill()
    restored = Server(tmp_path / "restored", EDDYLINE_RESTORE="latest", **variables)
    assert value(restored.connection, "SELECT count(*) FROM t") == 200_000
    assert (
        restored.rows("VERIFY STORE")
        == restored.rows("VERIFY MATERIALIZED VIEW totals")
        == []
    )


def test_no_service_uses_the_identity_of_the_machine_by_default(server):
    for options in [
        "connector = 'gcs', gcs.bucket_name = 'b', gcs.service_account = 'default'",
        "connector = 'azblob', azblob.container_name = 'c', azblob.credentials.account_name = 'a'",
        "connector = 's3', s3.bucket_name = 'b', s3.assume_role = 'role'",
        "connector = 'file', path = 'gcs://b/*.json?credential='",
    ]:
        # A source without a view opens nothing.
        sqlstate, message = server.refusal(
            f"CREATE SOURCE s (k int) WITH ({options}) FORMAT PLAIN ENCODE JSON"
        )
        assert (sqlstate, "--cloud-identity" in message) == ("42501", True), options
