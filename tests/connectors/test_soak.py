"""Many changes through a connector, with five kills and a long outage. `SOAK_CHANGES`
and `SOAK_OUTAGE_SECONDS` set the size.
"""

import os
import random
import time

import pytest

from connectors import peers
from connectors.pipelines import start_pipeline, wait_until_complete

pytestmark = [pytest.mark.nightly, pytest.mark.long]

CHANGES = int(os.environ.get("SOAK_CHANGES", "1000000"))
OUTAGE_SECONDS = int(os.environ.get("SOAK_OUTAGE_SECONDS", "60"))
SOURCES = [peers.MongoSource, peers.NatsSource, peers.MqttSource, peers.KinesisSource]
SINKS = [
    peers.OpenSearchSink,
    peers.NatsSink,
    peers.MqttSink,
    peers.KinesisSink,
    peers.RedisClusterSink,
    peers.ClickHouseSink,
    peers.ClickHouseAppendSink,
]


@pytest.mark.parametrize("kind", SOURCES + SINKS)
def test_nothing_is_lost(kind, folder):
    pipeline, chance = start_pipeline(kind, folder), random.Random(66)
    server = pipeline.server
    progress = (
        "SELECT count(*) FROM copy"
        if kind in SOURCES
        else "SELECT delivered FROM eddy_catalog.sinks"
    )
    for fault in [
        "kill",
        None,
        "kill",
        "kill",
        None,
        "outage",
        "kill",
        None,
        "kill",
        None,
    ]:
        # A fault must meet a backlog that is moving.
        server.run(f"ALTER {pipeline.relation} PAUSE")
        pipeline.change(CHANGES // 10)
        before = server.rows(progress)
        server.run(f"ALTER {pipeline.relation} RESUME")
        server.expect(progress, before.__ne__, 300)
        time.sleep(chance.uniform(0, 1))
        if fault == "kill":
            server.restart()
        elif fault == "outage":
            pipeline.peer.stop()
            time.sleep(OUTAGE_SECONDS)
            pipeline.peer.start()
        elif kind is peers.MqttSink:
            # Mosquitto is slow with a long queue.
            pipeline.peer.read()
    server.expect(
        "SELECT coalesce(sum(backlog), 0) FROM eddy_catalog.sinks", [("0",)], 900
    )
    if kind in SOURCES:
        server.expect(
            "SELECT count(*) FROM copy",
            lambda rows: int(rows[0][0]) >= CHANGES or time.sleep(2),
            900,
        )
    wait_until_complete(pipeline, 300)
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []
    if kind is peers.MongoSource:
        assert server.verified("copy") == []
