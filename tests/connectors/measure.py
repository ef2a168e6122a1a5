"""Messages per CPU-second of each source, beside that system's Python client: `all`, or
some of nats, mqtt, kinesis and mongodb.

Both read the same backlog, decode each message and add up a field. The broker's own CPU
time is not counted.
"""

import json
import os
import sys
import tempfile
import time
from pathlib import Path

import nats
import paho.mqtt.client as paho

from harness import Server, cpu_seconds, server_scope
from harness.aws import Kinesis
from harness.brokers import Mosquitto, Nats, batches
from harness.mongodb import MongoDb

COUNT = int(os.environ.get("MESSAGES", "100000"))
TOTAL = sum(number % 1000 for number in range(COUNT))
COLUMNS = "id BIGINT, n INT, city TEXT, url TEXT"
JSON = "FORMAT PLAIN ENCODE JSON"


def messages():
    return (
        {
            "id": number,
            "n": number % 1000,
            "city": f"city {number % 97}",
            "url": f"https://example.com/products/{number * 7919}",
        }
        for number in range(COUNT)
    )


def pause(server, relation):
    server.run(
        "CREATE MATERIALIZED VIEW total AS SELECT sum(n) FROM t",
        "WAIT",
        f"ALTER {relation} PAUSE",
        "FLUSH",
    )
    return relation


def prepare_nats(server):
    async def read(client):
        consumer = await client.jetstream().pull_subscribe(
            "",
            stream="events",
            config=nats.js.api.ConsumerConfig(
                ack_policy="none", inactive_threshold=600
            ),
        )
        total = 0
        while total < TOTAL:
            total += sum(
                json.loads(message.data)["n"] for message in await consumer.fetch(5000)
            )
        return total

    broker = Nats()
    broker.stream("events")
    server.run(
        f"CREATE SOURCE t ({COLUMNS}) WITH ({broker.options()}, stream = 'events') {JSON}"
    )
    relation = pause(server, "SOURCE t")
    broker.publish("events.a", messages())
    return relation, lambda: broker.run(read)


def prepare_mqtt(server):
    def read():
        client, values = (
            paho.Client(
                paho.CallbackAPIVersion.VERSION2,
                "reader of events",
                clean_session=False,
            ),
            [],
        )
        client.on_message = lambda _client, _data, message: values.append(
            json.loads(message.payload)["n"]
        )
        client.username_pw_set("ann", "first")
        client.connect("127.0.0.1", broker.port)
        while len(values) < COUNT:
            client.loop()
        return sum(values)

    broker = Mosquitto()
    broker.read("events")
    server.run(
        f"CREATE TABLE t ({COLUMNS}) APPEND ONLY WITH ({broker.options()}, topic = 'events') {JSON}"
    )
    relation = pause(server, "TABLE t")
    broker.publish("events", messages())
    return relation, read


def prepare_kinesis(server):
    def read():
        total = 0
        for shard in kinesis.shards:
            iterator = client.get_shard_iterator(
                StreamName="events", ShardId=shard, ShardIteratorType="TRIM_HORIZON"
            )["ShardIterator"]
            while (page := client.get_records(ShardIterator=iterator))["Records"]:
                total += sum(
                    json.loads(record["Data"])["n"] for record in page["Records"]
                )
                iterator = page["NextShardIterator"]
        return total

    kinesis = Kinesis()
    client = kinesis.client()
    server.run(f"CREATE SOURCE t ({COLUMNS}) WITH ({kinesis.options()}) {JSON}")
    relation = pause(server, "SOURCE t")
    kinesis.publish(messages())
    return relation, read


def prepare_mongodb(server):
    mongo = MongoDb()
    mongo.shop.create_collection("t")
    server.run(
        mongo.source(),
        f"CREATE TABLE t (_id TEXT PRIMARY KEY, {COLUMNS}) FROM shop TABLE 't'",
    )
    relation, stream = pause(server, "SOURCE shop"), mongo.shop.t.watch()
    for batch in batches(messages(), 100):
        mongo.shop.t.insert_many(batch)
    return relation, lambda: sum(
        next(stream)["fullDocument"]["n"] for _ in range(COUNT)
    )


SOURCES = {
    "nats": prepare_nats,
    "mqtt": prepare_mqtt,
    "kinesis": prepare_kinesis,
    "mongodb": prepare_mongodb,
}


def measure(name, server):
    relation, read = SOURCES[name](server)
    before = cpu_seconds(server)
    server.run(f"ALTER {relation} RESUME")
    server.expect(
        "SELECT * FROM total",
        lambda rows: rows == [(str(TOTAL),)] or time.sleep(0.3),
        600,
    )
    ours, before = cpu_seconds(server) - before, time.thread_time()
    assert read() == TOTAL
    theirs = time.thread_time() - before
    print(
        f"| {name} | {COUNT / ours:,.0f} | {COUNT / theirs:,.0f} | {theirs / ours:.1f} |"
    )


if __name__ == "__main__":
    for source in SOURCES if sys.argv[1:] == ["all"] else sys.argv[1:]:
        with tempfile.TemporaryDirectory() as folder, server_scope():
            measure(source, Server(Path(folder)))
