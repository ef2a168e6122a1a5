"""Tables whose snapshots do not say what has changed, and tables that Flink writes."""

from pathlib import Path

import pyarrow.parquet as pq
import pytest

from harness.jvm import run_flink
from harness.lake import batch, deliver, expect, sink, source

pytestmark = pytest.mark.cluster_nightly

KEY = ("db", "t")


@pytest.fixture
def table(server, lake_catalog):
    """With the ids 0 to 3, which the view `v` has read."""
    lake_catalog.namespaces.add("db")
    created = lake_catalog.client().create_table("db.t", batch([]).schema)
    created.append(batch(range(4)))
    server.run(
        f"CREATE SOURCE lake (*) {source(**lake_catalog.options())}",
        "CREATE MATERIALIZED VIEW v AS SELECT id FROM lake",
    )
    expect_ids(server, range(4))
    server.run("FLUSH")
    return created


def expect_ids(server, ids):
    expect(server, "TABLE v", [[id] for id in ids])


def keep_only_the_current_snapshot(catalog, **changes):
    metadata = catalog.tables[KEY]
    current = metadata.current_snapshot().model_copy(update=changes)
    catalog.tables[KEY] = metadata.model_copy(
        update={"snapshots": [current], "snapshot_log": []}
    )


@pytest.mark.cluster_sample
def test_a_truncation_that_has_left_no_trace(server, lake_catalog, table):
    server.kill()
    table.delete()
    table.append(batch([9]))
    keep_only_the_current_snapshot(lake_catalog)
    server.start()
    expect_ids(server, [9])


def test_a_catalog_that_shows_one_snapshot_without_a_parent(
    server, lake_catalog, table
):
    for step in (0, 1):
        server.run("ALTER SOURCE lake PAUSE", "FLUSH")
        table.append(batch([10 + step]))
        table.delete(f"id = {step}")
        keep_only_the_current_snapshot(lake_catalog, parent_snapshot_id=None)
        table.refresh()
        server.run("ALTER SOURCE lake RESUME")
        expect_ids(server, [*range(step + 1, 4), *range(10, 11 + step)])


def test_a_rollback(server, table):
    first = table.current_snapshot().snapshot_id
    table.overwrite(batch([7]), "id < 2")
    expect_ids(server, [2, 3, 7])
    table.manage_snapshots().rollback_to_snapshot(first).commit()
    expect_ids(server, range(4))
    server.restart()
    table.append(batch([8]))
    expect_ids(server, [*range(4), 8])


@pytest.mark.nightly
def test_flinks_equality_deletes_and_flink_as_a_reader(server, folder):
    def flink(*statements):
        catalog = f"CREATE CATALOG lake WITH ('type' = 'iceberg', 'catalog-type' = 'hadoop', 'warehouse' = '{folder}')"
        return run_flink(catalog, *statements)

    def upsert(pairs):
        return f"INSERT INTO lake.db.t VALUES {', '.join(map(str, pairs))}"

    flink(
        "CREATE DATABASE lake.db",
        "CREATE TABLE lake.db.t (id INT, n INT, PRIMARY KEY (id) NOT ENFORCED) WITH ('format-version' = '2', 'write.upsert.enabled' = 'true')",
        upsert([(1, 0), (2, 0), (3, 0), (1, 1)]),
        upsert([(100, 0), (101, 0)]),
    )
    server.run(
        f"CREATE SOURCE lake (*) {source(warehouse__path=folder, table__name='db.t')}",
        "CREATE MATERIALIZED VIEW v AS SELECT * FROM lake",
        f"CREATE SINK s FROM v {sink(warehouse__path=folder, table__name='db.copy', type='upsert', primary_key='id')}",
    )
    expect(server, "TABLE v", [(1, 1), (2, 0), (3, 0), (100, 0), (101, 0)])
    # A delete of other keys has no reason to read this file.
    files = server.rows('SELECT file_path FROM "lake$files"')
    for path in (Path(path.removeprefix("file:")) for (path,) in files):
        if pq.read_table(path).to_pydict() == {"id": [100, 101], "n": [0, 0]}:
            damaged = path
    damaged.write_bytes(b"damaged")
    flink(upsert([(2, 5), (4, 5)]))
    expect(server, "TABLE v", [(1, 1), (2, 5), (3, 0), (4, 5), (100, 0), (101, 0)])
    deliver(server)
    assert flink("SELECT * FROM lake.db.copy") == sorted(server.rows("TABLE v"))
