"""Kafka through a join to Kafka, while brokers and nodes fail in turn. `MESSAGES` gives
the size.
"""

import collections
import json
import os
import signal
import time

import pytest
from confluent_kafka import Producer

from harness import TIMEOUT, connect, texts, until
from harness.apache_kafka import ApacheKafka
from harness.network import ProxiedCluster
from kafka.pipelines import JSON

pytestmark = pytest.mark.nightly

MESSAGES, ACCOUNTS = int(os.environ.get("MESSAGES", "200000")), 1000
NODES = ("meta-0", "meta-1", "meta-2", "compute-0", "compute-1", "frontend-0")
FAULT_SECONDS = 12


def faults(kafka, cluster):
    """Pairs of a fault and its end. A broker that is stopped is cut off from all."""

    def freeze(broker, number):
        return lambda: kafka.processes[broker].send_signal(number)

    def kill(name):
        return lambda: cluster.kill(name), lambda: cluster.start(name)

    yield lambda: kafka.kill(2), lambda: kafka.start(2)
    yield kill("compute-0")
    yield freeze(3, signal.SIGSTOP), freeze(3, signal.SIGCONT)
    yield lambda: cluster.cut("compute-1"), cluster.heal
    yield lambda: kafka.kill(3), lambda: kafka.start(3)
    yield kill(cluster.leader())
    yield freeze(2, signal.SIGSTOP), freeze(2, signal.SIGCONT)
    yield lambda: cluster.cut("compute-0"), cluster.heal
    yield kill("compute-1")
    yield lambda: cluster.cut(cluster.leader()), cluster.heal


def test_the_java_consumer_sees_each_result_once(tmp_path):
    kafka, cluster = ApacheKafka(3), ProxiedCluster(tmp_path, NODES)
    replicas = [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
    accounts, payments, results = (
        kafka.topic(replicas, min_insync_replicas="2") for _ in range(3)
    )
    connection = connect(cluster.urls[0])
    connection.execute(
        f"""CREATE SOURCE accounts (id INT, region INT) WITH ({kafka.options(accounts)}) {JSON};
            CREATE SOURCE payments (id INT, account INT) WITH ({kafka.options(payments)}) {JSON};
            CREATE SINK out AS SELECT p.id, region FROM payments p JOIN accounts a ON a.id = account WITH ({kafka.options(results)}) {JSON}"""
    )
    producer, failures = Producer(kafka.config | {"enable.idempotence": True}), []

    def send(topic, messages):
        for message in messages:
            while len(producer) > 90_000:
                producer.poll(0.05)
            producer.produce(
                topic,
                json.dumps(message),
                on_delivery=lambda error, _: error and failures.append(error),
            )

    def pay(share):
        send(payments, ({"id": id, "account": id % ACCOUNTS} for id in share))

    send(accounts, ({"id": id, "region": id % 7} for id in range(ACCOUNTS)))
    shares = (range(first, MESSAGES, 20) for first in range(20))
    for begin, end in faults(kafka, cluster):
        pay(next(shares))
        begin()
        pay(next(shares))
        time.sleep(FAULT_SECONDS)
        end()
        assert (producer.flush(5 * TIMEOUT), failures) == (0, [])
    assert list(shares) == []
    until(lambda: len(kafka.read_with_java(results)) >= MESSAGES, True, 10 * TIMEOUT)
    backlog = "SELECT backlog FROM eddy_catalog.sinks"
    until(lambda: texts(connection, backlog), [("0",)])
    found = collections.Counter(kafka.read_with_java(results))
    found.subtract(
        f'{{"id":{id},"region":{id % ACCOUNTS % 7}}}' for id in range(MESSAGES)
    )
    assert [item for item in found.items() if item[1]][:10] == []
    assert texts(connection, "SELECT message FROM eddy_catalog.errors") == []
