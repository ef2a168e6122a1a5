"""Brokers that fail while others go on."""

import pytest

from harness import start_for_fixture, until
from harness.apache_kafka import ApacheKafka
from kafka.pipelines import GAPS, expect_health, expect_ids, produce, table

pytestmark = [pytest.mark.full, pytest.mark.cluster_nightly]


@pytest.fixture(scope="module")
def kafka(request):
    return start_for_fixture(request, ApacheKafka, brokers=3)


def test_a_partition_without_a_leader_is_a_stall(server, kafka):
    topic = kafka.topic([[1], [2]])
    server.run(table(kafka.options(topic)))
    produce(kafka, topic, [0], partition=1)
    expect_ids(server, [0])
    kafka.kill(2)
    try:
        stall = f'partition 1 of topic "{topic}" has no leader'
        expect_health(server, "t", "stalled", stall)
        produce(kafka, topic, [1], partition=0)
        expect_ids(server, [0, 1])
        expect_health(server, "t", "stalled", stall)
    finally:
        kafka.start(2)
    produce(kafka, topic, [2], partition=1)
    expect_ids(server, [0, 1, 2])
    expect_health(server, "t", "healthy")


def test_a_change_of_leader_loses_and_repeats_nothing(server, kafka):
    topic = kafka.topic([[3, 2, 1]])
    server.run(table(kafka.options(topic)))
    produce(kafka, topic, range(100))
    kafka.kill(3)
    try:
        until(lambda: kafka.leaders(topic), lambda leaders: leaders in ([1], [2]))
        produce(kafka, topic, range(100, 200))
        expect_ids(server, range(200))
        expect_health(server, "t", "healthy")
    finally:
        kafka.start(3)
    assert server.rows(GAPS) == []
