"""A source's position through what happens to a topic on one broker."""

import signal

import pytest
from confluent_kafka import TopicPartition
from confluent_kafka.admin import NewPartitions

from harness import until
from kafka.pipelines import (
    GAPS,
    JSON,
    begin,
    expect_health,
    expect_ids,
    produce,
    send,
    table,
    values,
)

pytestmark = [pytest.mark.full, pytest.mark.cluster_nightly]


def test_messages_of_the_java_producer(server, kafka):
    topic = kafka.topic([[1]] * 3)
    kafka.produce_with_java(topic, values(range(1000)))
    server.run(table(kafka.options(topic)))
    expect_ids(server, range(1000))


@pytest.mark.parametrize("interruption", ["stall", "kill"])
def test_a_topic_that_is_recreated_and_filled_past_the_offset(
    server, kafka, interruption
):
    topic = kafka.topic()
    produce(kafka, topic, range(10))
    server.run(table(kafka.options(topic)))
    expect_ids(server, range(10))
    server.run("FLUSH")
    for process in server.processes:
        process.send_signal(signal.SIGSTOP)
    kafka.delete(topic)
    produce(kafka, kafka.topic(name=topic), range(100, 130))
    if interruption == "kill":
        server.restart()
    for process in server.processes:
        process.send_signal(signal.SIGCONT)
    expect_ids(server, range(10), range(100, 130))
    [(gap,)] = server.rows(GAPS)
    assert "recreated after offset 10" in gap
    expect_health(server, "t", "degraded")


def test_only_the_id_tells_of_a_topic_that_was_recreated(server, kafka):
    """The log is empty at the start, so no message identifies it."""
    topic = kafka.topic()
    produce(kafka, topic, range(10))
    for done in kafka.admin.delete_records([TopicPartition(topic, 0, 10)]).values():
        done.result()
    server.run(table(f"{kafka.options(topic)}, scan.startup.mode = 'latest'"))
    server.kill()
    kafka.delete(topic)
    produce(kafka, kafka.topic(name=topic), range(100, 130))
    server.start()
    expect_ids(server, range(100, 130))
    assert len(server.rows(GAPS)) == 1


def test_a_paused_view_does_not_join_a_reader_of_the_new_topic(server, kafka):
    topic = kafka.topic()
    produce(kafka, topic, range(10))
    server.run(
        table(kafka.options(topic)),
        table(kafka.options(topic)).replace("TABLE t", "TABLE other"),
    )
    for relation in ("t", "other"):
        expect_ids(server, range(10), relation=relation)
    server.run("ALTER TABLE t PAUSE")
    kafka.delete(topic)
    produce(kafka, kafka.topic(name=topic), range(100, 110))
    expect_ids(server, range(10), range(100, 110), relation="other")
    server.run("ALTER TABLE t RESUME")
    expect_ids(server, range(10), range(100, 110))


@pytest.mark.parametrize("kind", ["table", "view"])
def test_latest_is_stored_with_create(server, kafka, kind):
    topic = kafka.topic([[1]] * 4)
    for partition in range(4):
        produce(kafka, topic, [-1], partition)
    options = f"{kafka.options(topic)}, scan.startup.mode = 'latest'"
    view = f"CREATE SOURCE s (id INT) WITH ({options}) {JSON}; CREATE MATERIALIZED VIEW t AS TABLE s"
    assert server.notices(view if kind == "view" else table(options)) == ""
    server.kill()
    for partition in range(4):
        produce(kafka, topic, [partition], partition)
    server.start()
    expect_ids(server, range(4))


@pytest.mark.parametrize("end", ["commit", "abort"])
def test_an_open_transaction_is_lag(server, kafka, end):
    topic = kafka.topic([[1]] * 2)
    produce(kafka, topic, range(5), partition=1)
    server.run(
        table(kafka.options(topic)),
        "CREATE MATERIALIZED VIEW v WITH (freshness = '3 seconds') AS TABLE t",
    )
    expect_ids(server, range(5))
    producer = begin(kafka, topic, transaction_timeout_ms=300_000)
    send(producer, topic, [-1], partition=1)
    produce(kafka, topic, range(5, 105), partition=1)
    holder = f'an open transaction holds partition 1 of topic "{topic}" at offset 5'
    expect_health(server, "v", "lagging", holder)
    lag = "SELECT sum(lag) FROM eddy_catalog.sources"
    server.expect(lag, [("101",)])
    getattr(producer, f"{end}_transaction")()
    expect_ids(server, range(105), [-1] * (end == "commit"))
    server.expect(lag, [("0",)])
    expect_health(server, "v", "healthy")


def test_a_transaction_that_times_out_is_skipped(server, kafka):
    topic = kafka.topic()
    server.run(table(kafka.options(topic)))
    producer = begin(kafka, topic, transaction_timeout_ms=5000)
    send(producer, topic, [-1])
    produce(kafka, topic, range(10))
    expect_ids(server, range(10))
    assert server.rows(GAPS) == []


def test_messages_that_are_deleted_before_they_are_read_are_a_gap(server, kafka):
    topic = kafka.topic()
    produce(kafka, topic, range(10))
    server.run(table(kafka.options(topic)))
    expect_ids(server, range(10))
    server.run("FLUSH")
    server.kill()
    produce(kafka, topic, range(10, 30))
    for done in kafka.admin.delete_records([TopicPartition(topic, 0, 25)]).values():
        done.result()
    server.start()
    expect_ids(server, range(10), range(25, 30))
    assert server.rows(GAPS) == [("messages 10 to 24 are no longer kept",)]


def test_added_partitions_are_read_from_their_start(server, kafka):
    topic = kafka.topic()
    server.run(table(f"{kafka.options(topic)}, scan.startup.mode = 'latest'"))
    kafka.admin.create_partitions([NewPartitions(topic, 4)])[topic].result()
    until(lambda: kafka.leaders(topic), [1] * 4)
    for partition in range(4):
        produce(kafka, topic, [partition], partition)
    expect_ids(server, range(4))


def test_a_missing_acl_is_named(server, kafka):
    topic = kafka.topic()
    produce(kafka, topic, [1])
    create = table(kafka.user_options(topic))
    for operation in ("DESCRIBE", "READ"):
        lacks = f'the Kafka user lacks the ACL {operation} on topic "{topic}"'
        assert server.refusal(create) == ("42501", lacks)
        kafka.grant(operation, "TOPIC", topic)
    server.run(create)
    expect_ids(server, [1])
    kafka.revoke("READ", "TOPIC", topic)
    expect_health(server, "t", "stalled", lacks)
    produce(kafka, topic, [2])
    kafka.grant("READ", "TOPIC", topic)
    expect_ids(server, [1, 2])
    expect_health(server, "t", "healthy")
