"""Brokers that fail while others go on."""

import pytest
from confluent_kafka import ElectionType, TopicPartition

from harness import start_for_fixture, until
from harness.apache_kafka import ApacheKafka
from harness.guarantees import expect_guarantee
from kafka.pipelines import GAPS, JSON, expect_health, expect_ids, produce, table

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


def test_an_unclean_election_that_truncates_the_log_is_a_gap(server, kafka):
    topic = kafka.topic([[2, 3]], min_insync_replicas="1")

    def in_sync():
        return kafka.admin.list_topics(topic).topics[topic].partitions[0].isrs

    server.run(table(kafka.options(topic)))
    produce(kafka, topic, range(10))
    kafka.kill(3)
    until(in_sync, [2])
    produce(kafka, topic, range(10, 20))
    expect_ids(server, range(20))
    kafka.kill(2)
    try:
        until(lambda: kafka.leaders(topic), [-1])
        kafka.start(3)

        def elect():
            partition = TopicPartition(topic, 0)
            kafka.admin.elect_leaders(ElectionType.UNCLEAN, [partition]).exception()
            return kafka.leaders(topic)

        until(elect, [3])
        produce(kafka, topic, range(100, 130))
        expect_ids(server, range(20), range(100, 130))
        server.expect(GAPS, lambda rows: len(rows) == 1)
        expect_health(server, "t", "degraded")
    finally:
        kafka.start(2)


def test_a_sink_names_unclean_elections(server, kafka):
    topic = kafka.topic([[1, 2]], unclean_leader_election_enable="true")
    server.run("CREATE TABLE t (id INT) APPEND ONLY")
    create = f"CREATE SINK out FROM t WITH ({kafka.options(topic)}) {JSON}"
    assert "unclean.leader.election.enable" in server.notices(create)
    expect_guarantee(server, "out", "best effort", "unclean", is_weakened=True)
