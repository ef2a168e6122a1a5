"""A server with one connector and its peer. With `SLOW_BUCKET=1`, the server's store is
a bucket with S3's latency.
"""

import functools
import os

from connectors.peers import CapturedPeer, SourcePeer
from harness import TIMEOUT, Bucket, Server, until
from harness.brokers import batches


@functools.cache
def store_url(folder):
    return (
        Bucket(has_latency=True).url
        if os.environ.get("SLOW_BUCKET")
        else str(folder / "store")
    )


def start_server(folder, name="first", **variables):
    """Servers of one folder share their store."""
    return Server(
        folder / name,
        EDDYLINE_STORE_URL=store_url(folder),
        EDDYLINE_SECRET_KEY="7" * 64,
        **variables,
    )


class SourcePipeline:
    def __init__(self, kind, folder):
        self.peer, self.server, self.count = kind(folder), start_server(folder), 0
        self.server.run("CREATE SECRET login AS 'first'")
        self.peer.create(self.server)
        self.relation = (
            "SOURCE shop" if isinstance(self.peer, CapturedPeer) else "TABLE copy"
        )

    def change(self, count):
        for batch in batches(range(self.count, self.count + count), 20_000):
            self.peer.send([{"id": number, "n": number % 1000} for number in batch])
        self.count += count

    def is_complete(self):
        counted = "*" if self.peer.is_exact else "DISTINCT id"
        found = self.server.rows(
            f"SELECT count({counted}), count(DISTINCT id), max(id) + 1 FROM copy WHERE n = id % 1000"
        )
        return found == [(str(self.count),) * 3]


class SinkPipeline:
    relation = "SINK out"

    def __init__(self, kind, folder):
        self.peer, self.server, self.count = kind(folder), start_server(folder), 0
        definition = (
            "(id BIGINT PRIMARY KEY, n INT, v TEXT)"
            if self.peer.is_upsert
            else "(id BIGINT, n INT, v TEXT) APPEND ONLY"
        )
        self.server.run(
            "CREATE SECRET login AS 'first'", f"CREATE TABLE t {definition}"
        )
        self.server.run(
            f"CREATE SINK out FROM t WITH ({self.peer.options}, on_error = 'record') {self.peer.format}"
        )

    def change(self, count):
        """Of upserts, half are inserts, and a quarter each are updates and deletes."""
        first = self.count
        self.count += count // 2 if self.peer.is_upsert else count
        self.server.run(
            f"INSERT INTO t SELECT id, id % 1000, 'v' FROM generate_series({first}, {self.count - 1}) id",
            "FLUSH",
        )
        if self.peer.is_upsert:
            self.server.run(
                f"UPDATE t SET n = n + 1 WHERE id >= {first} AND id % 4 < 2",
                "FLUSH",
                f"DELETE FROM t WHERE id >= {first} AND id % 2 = 0",
                "FLUSH",
            )

    def is_complete(self):
        found = self.peer.read()
        return (
            sorted(found if self.peer.is_exact else set(found))
            == self.server.connection.execute(
                "SELECT id, n FROM t WHERE id >= 0 ORDER BY id"
            ).fetchall()
        )


def start_pipeline(kind, folder):
    return (SourcePipeline if issubclass(kind, SourcePeer) else SinkPipeline)(
        kind, folder
    )


def wait_until_complete(pipeline, seconds=TIMEOUT):
    try:
        until(pipeline.is_complete, True, seconds)
    except AssertionError:
        print(
            pipeline.server.rows("SELECT name, status, cause FROM eddy_catalog.health"),
            pipeline.server.rows("SELECT message FROM eddy_catalog.errors LIMIT 9"),
        )
        raise
