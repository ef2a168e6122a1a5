"""Timeouts fit a bucket with S3's latency, also in the unoptimised build."""

import pytest

from harness import Bucket, Server

TOTALS = "SELECT k, count(*), sum(id) FROM t GROUP BY k"


@pytest.mark.cluster_sample
def test_a_view_survives_a_restart_on_a_slow_bucket(tmp_path):
    bucket = Bucket(has_latency=True)
    server = Server(tmp_path, EDDYLINE_STORE_URL=bucket.url)
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, k INT)",
        "INSERT INTO t SELECT n, n % 2 FROM generate_series(1, 10000) n",
    )
    server.run(f"CREATE MATERIALIZED VIEW v AS {TOTALS}", "VACUUM FULL")
    server.restart()
    server.run("DELETE FROM t WHERE id > 100")
    assert sorted(server.rows("TABLE v")) == [("0", "50", "2550"), ("1", "50", "2500")]
    assert bucket.objects
