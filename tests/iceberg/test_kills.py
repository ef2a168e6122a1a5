"""A view with updates and deletes, and a sink for each format, under kills.
`LAKE_SECONDS` sets the length of the nightly runs.
"""

import os
import random
import statistics
import time

import pytest
from pyiceberg.table import StaticTable

from harness import Bucket, Server
from harness.lake import (
    Spark,
    deliver,
    duck,
    metadata_file,
    ordered,
    sink,
    source,
    tuples,
)

VERSIONS = (2, 3)
KEYS = 20_000


class ChangingView:
    def __init__(self, tmp_path, bucket=None):
        self.server = Server(tmp_path / "server", EDDYLINE_TIME_TRAVEL_RETENTION="5min")
        self.folder, self.bucket, self.chance = tmp_path, bucket, random.Random(5)
        self.samples, self.properties = {version: [] for version in VERSIONS}, {}
        self.server.run(
            "CREATE TABLE t (id int PRIMARY KEY, n int)",
            f"INSERT INTO t SELECT i, i FROM generate_series(1, {KEYS}) i",
        )
        self.server.run(
            "CREATE MATERIALIZED VIEW v AS SELECT id / 2 AS k, sum(n) AS total, max(n) % 3 AS part FROM t GROUP BY 1"
        )
        warehouse = bucket.url if bucket else tmp_path
        for version in VERSIONS:
            table = {"warehouse.path": warehouse, "table.name": f"db.v{version}"}
            options = sink(
                type="upsert",
                format_version=version,
                partition_by="part",
                snapshot_expiration_max_age_millis=60_000,
                **table,
            )
            self.server.run(
                f"CREATE SINK s{version} FROM v {options}",
                f"CREATE TABLE back{version} (*) {source(**table)}",
            )
        if bucket:
            host = f"127.0.0.1:{bucket.server_port}"
            self.properties = {
                "s3.endpoint": f"http://{host}",
                "s3.access-key-id": "a",
                "s3.secret-access-key": "b",
                "s3.region": "us-east-1",
            }
            duck().execute(
                f"CREATE OR REPLACE SECRET (TYPE s3, KEY_ID 'a', SECRET 'b', ENDPOINT '{host}', URL_STYLE 'path', USE_SSL false)"
            )
        deliver(self.server)

    def change(self, seconds):
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            keys = self.chance.sample(range(KEYS), 30)
            self.server.run(
                f"INSERT INTO t SELECT i, i + {keys[0]} FROM unnest(ARRAY{keys[:20]}) i",
                f"DELETE FROM t WHERE id IN {tuple(keys[20:])}",
            )
            time.sleep(0.05)

    def check(self, version, spark=None):
        if self.bucket:
            prefix = f"db/v{version}/metadata"
            file = f"s3://bucket/{prefix}/v{int(self.bucket.objects[f'{prefix}/version-hint.text'].data)}.metadata.json"
        else:
            file = metadata_file(self.folder / f"db/v{version}")
        table = StaticTable.from_metadata(file, self.properties)
        epoch = max(
            int(snapshot.summary.get("eddyline.epoch") or 0)
            for snapshot in table.snapshots()
        )
        expected = ordered(
            self.server.connection.execute(
                f"SELECT * FROM v FOR SYSTEM_TIME AS OF {epoch}"
            )
        )
        start = time.monotonic()
        rows = duck().execute(f"FROM iceberg_scan('{file}')").fetchall()
        seconds, current = time.monotonic() - start, table.current_snapshot()
        assert ordered(rows) == expected and tuples(table.scan().to_arrow()) == expected
        assert (
            not spark
            or spark.sql(
                f"SELECT * FROM db.v{version} VERSION AS OF {current.snapshot_id}"
            )
            == expected
        )
        files = int(current.summary["total-data-files"]) + int(
            current.summary["total-delete-files"]
        )
        assert (
            files <= 36
            and len(current.manifests(table.io)) <= 12
            and current.summary["total-equality-deletes"] == "0"
        )
        self.samples[version].append((files, round(seconds * 1000)))

    def run(self, seconds, kills, spark=None):
        for kill in range(kills):
            for _ in range(checks := int(seconds / kills / 20) + 1):
                self.change(seconds / kills / checks)
                for version in VERSIONS:
                    self.check(version, spark)
            for version in VERSIONS if spark and kill == kills // 2 else ():
                deliver(self.server)
                assert (
                    spark.sql(
                        f"CALL system.rewrite_data_files(table => 'db.v{version}', options => map('rewrite-all', 'true'))"
                    )[0][0]
                    > 0
                )
            self.change(0.5 + self.chance.random())
            self.server.restart()
        for version, samples in self.samples.items():
            self.server.expect(
                f"TABLE back{version} ORDER BY k",
                self.server.rows("TABLE v ORDER BY k"),
            )
            self.check(version, spark)
            halves = samples[: len(samples) // 2], samples[len(samples) // 2 :]
            print(
                f"format {version}, median files and milliseconds of each half:",
                [
                    list(map(statistics.median, zip(*half, strict=True)))
                    for half in halves
                ],
            )


@pytest.mark.cluster_full
@pytest.mark.full
def test_readers_get_the_view_of_each_snapshots_epoch(tmp_path):
    ChangingView(tmp_path).run(6, kills=2)


@pytest.mark.nightly
@pytest.mark.cluster_nightly
@pytest.mark.parametrize("store", ["folder", "bucket"])
def test_ten_minutes(tmp_path, store):
    spark, bucket = (
        (Spark(tmp_path), None)
        if store == "folder"
        else (None, Bucket(has_latency=True))
    )
    ChangingView(tmp_path, bucket).run(
        int(os.environ.get("LAKE_SECONDS", "600")), kills=5, spark=spark
    )
