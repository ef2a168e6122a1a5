"""Messages that the brokers remove before they are read."""

import itertools
import json
import time

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import OffsetSpec

from harness import Broker, until
from kafka.pipelines import GAPS, expect_health, expect_ids, produce, table

pytestmark = [pytest.mark.full, pytest.mark.cluster_nightly]

QUICKLY_COMPACTED = {
    "cleanup_policy": "compact",
    "segment_ms": "100",
    "min_cleanable_dirty_ratio": "0",
}


def upserts(kafka, topic):
    return f"CREATE TABLE t (id INT PRIMARY KEY) WITH ({kafka.options(topic)}) FORMAT UPSERT ENCODE JSON"


def put(kafka, topic, *ids, is_deleted=False):
    keys = [json.dumps({"id": id}) for id in ids]
    Broker.produce(kafka, topic, [(key, None if is_deleted else key) for key in keys])


def test_retention_that_overtakes_a_paused_reader_is_a_gap(server, kafka):
    topic = kafka.topic(retention_ms="3000")
    server.run(table(kafka.options(topic)))
    produce(kafka, topic, range(10))
    expect_ids(server, range(10))
    server.run("ALTER TABLE t PAUSE", "FLUSH")
    produce(kafka, topic, range(10, 20))
    partition = TopicPartition(topic, 0)
    earliest = {partition: OffsetSpec.earliest()}
    until(lambda: kafka.admin.list_offsets(earliest)[partition].result().offset, 20)
    server.run("ALTER TABLE t RESUME")
    server.expect(GAPS, lambda rows: len(rows) == 1)
    produce(kafka, topic, [20])
    expect_ids(server, range(10), [20])
    expect_health(server, "t", "degraded")


def test_a_tombstone_that_is_compacted_away(server, kafka):
    topic = kafka.topic(delete_retention_ms="1000", **QUICKLY_COMPACTED)
    put(kafka, topic, 1, 2, 3)
    server.run(upserts(kafka, topic))
    expect_ids(server, [1, 2, 3])
    server.run("FLUSH")
    server.kill()
    put(kafka, topic, 2, is_deleted=True)

    def has_key():
        put(kafka, topic, 4)
        time.sleep(0.3)
        return b'{"id": 2}' in dict(Broker.read(kafka, topic))

    until(has_key, False)
    server.start()
    server.expect(GAPS, lambda rows: "delete.retention.ms" in str(rows))
    expect_health(server, "t", "degraded")
    expect_ids(server, [1, 2, 3, 4])
    assert "deleted 1 rows" in server.notices("ALTER TABLE t RESNAPSHOT")
    put(kafka, topic, 5)
    expect_ids(server, [1, 3, 4, 5])


def test_compaction_within_the_retention_is_no_gap(server, kafka):
    topic = kafka.topic(**QUICKLY_COMPACTED)
    put(kafka, topic, 1, 2, 3)
    server.run(upserts(kafka, topic))
    expect_ids(server, [1, 2, 3])
    server.run("FLUSH")
    server.kill()
    put(kafka, topic, 2, is_deleted=True)
    sent = itertools.count(5)

    def removed():
        put(kafka, topic, 4)
        time.sleep(0.3)
        return next(sent) - len(Broker.read(kafka, topic))

    until(removed, lambda count: count > 2)
    server.start()
    expect_ids(server, [1, 3, 4])
    assert server.rows(GAPS) == []


def test_resnapshot_keeps_keys_that_may_have_expired(server, kafka):
    topic = kafka.topic()
    put(kafka, topic, 1, 2)
    server.run(upserts(kafka, topic))
    expect_ids(server, [1, 2])
    for done in kafka.admin.delete_records([TopicPartition(topic, 0, 1)]).values():
        done.result()
    assert "allow_state_loss" in server.refusal("ALTER TABLE t RESNAPSHOT")[1]
    server.run("SET allow_state_loss = on", "ALTER TABLE t RESNAPSHOT")
    expect_ids(server, [2])
