"""A Kafka-compatible broker: `noida-db`, or the program in `TESTED_BROKER`, which must
take its arguments.
"""

import os
import signal
import subprocess
import sysconfig
from pathlib import Path

from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

from harness.processes import at_scope_exit, free_port, spawn
from harness.sql import unique_name
from harness.waiting import TIMEOUT

# The launcher in `bin` would start this as a child, which outlives it.
PROGRAM = (
    os.environ.get("TESTED_BROKER")
    or Path(sysconfig.get_path("platlib")) / "noida_db/noida-db"
)


class Broker:
    def __init__(self, folder):
        self.port, self.folder = free_port(), folder
        self.config = {"bootstrap.servers": f"127.0.0.1:{self.port}", "log_level": 0}
        self.start()
        at_scope_exit(self.kill)

    def start(self):
        command = [
            PROGRAM,
            "start",
            "--only",
            "kafka",
            "--kafka-port",
            str(self.port),
            "--data-dir",
            self.folder,
        ]
        self.process = spawn(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )
        self.admin = AdminClient(self.config)
        self.admin.list_topics(timeout=TIMEOUT)

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        self.process.wait()

    def kill(self):
        self.process.kill()
        self.process.wait()

    def topic(self, partitions=1, name=None, **config):
        name = name or unique_name("topic")
        self.admin.create_topics([NewTopic(name, partitions, 1, config=config)])[
            name
        ].result()
        return name

    def options(self, topic):
        return f"connector = 'kafka', topic = '{topic}', properties.bootstrap.server = '127.0.0.1:{self.port}'"

    def produce(self, topic, messages, **options):
        """Values, or pairs of key and value."""
        producer = Producer(self.config)
        for message in messages:
            key, value = message if isinstance(message, tuple) else (None, message)
            producer.produce(topic, key=key, value=value, **options)
        assert producer.flush(TIMEOUT) == 0

    def end(self, topic):
        """The next offset of the first partition."""
        partition = TopicPartition(topic, 0)
        offsets = self.admin.list_offsets({partition: OffsetSpec.latest()})
        return offsets[partition].result().offset

    def read(self, topic, start=0):
        """The committed keys and values of the first partition."""
        limits = {"receive.message.max.bytes": 100 << 20, "fetch.wait.max.ms": 10}
        consumer = Consumer(
            self.config
            | limits
            | {
                "group.id": "reader",
                "enable.partition.eof": True,
                "enable.auto.commit": False,
            }
        )
        consumer.assign([TopicPartition(topic, 0, start)])
        found = []
        while not (message := consumer.poll(TIMEOUT)).error():
            found.append((message.key(), message.value()))
        consumer.close()
        if message.error().code() != KafkaError._PARTITION_EOF:
            raise KafkaException(message.error())
        return found
