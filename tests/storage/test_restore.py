"""A new cluster continues from a backup in the bucket."""

import pytest

from harness import Bucket, Cluster, connect

NODES = ("meta-0", "frontend-0", *(f"compute-{number}" for number in range(6)))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(1, 30))])
def test_nodes_that_join_during_a_restore_get_their_own_ids(tmp_path, seed):
    bucket = Bucket(seed=seed)
    original = Cluster(tmp_path / "original", ["all-0"], EDDYLINE_STORE_URL=bucket.url)
    with connect(original.urls[0]) as connection:
        for statement in ["CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (7)", "ALTER SYSTEM BACKUP 'only'"]:
            connection.execute(statement)
    original.kill()
    # The other nodes are already trying to register when the restore ends.
    bucket.has_latency = True
    restored = Cluster(tmp_path / "restored", NODES, EDDYLINE_STORE_URL=bucket.url, EDDYLINE_RESTORE="only")
    with connect(restored.urls[0]) as connection:
        connection.execute("INSERT INTO t VALUES (8)")
        assert connection.execute("SELECT sum(k) FROM t").fetchone() == (15,)
        assert connection.execute("SELECT count(*) FROM eddy_catalog.nodes").fetchone() == (len(NODES),)
    assert restored.leader() == "meta-0"
