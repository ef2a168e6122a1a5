"""Flink SQL and Kafka Connect, from Maven Central."""

import collections
import subprocess
from pathlib import Path

from harness.databases import new_folder
from harness.processes import at_scope_exit, free_port, spawn
from harness.programs import conda_environment, java_command

FLINK_SECONDS = 300
# Kryo reads the private fields of these packages.
OPENED = ("lang", "nio", "util")


def run_flink(*statements):
    """The rows that the changes of all queries add up to, as sorted tuples of text."""
    # Hadoop's client does not run on a later Java.
    java = conda_environment("openjdk=21") / "lib/jvm/bin/java"
    done = subprocess.run(
        [
            *java_command("flink", java),
            *(f"--add-opens=java.base/java.{of}=ALL-UNNAMED" for of in OPENED),
            Path(__file__).with_name("FlinkScript.java"),
            *statements,
        ],
        capture_output=True,
        text=True,
        timeout=FLINK_SECONDS,
        check=False,
    )
    assert done.returncode == 0, done.stderr[-5000:]
    rows = collections.Counter()
    for line in done.stdout.splitlines():
        if line.startswith("row "):
            rows[tuple(line[7:-1].split(", "))] += 1 if line[4] == "+" else -1
    assert min(rows.values(), default=0) >= 0
    return sorted(rows.elements())


class KafkaConnect:
    """A standalone worker with connectors, each given by its properties."""

    def __init__(self, kafka, *connectors):
        self.folder, converter = (
            new_folder(),
            "org.apache.kafka.connect.json.JsonConverter",
        )
        worker = {
            "bootstrap.servers": kafka.address,
            "listeners": f"http://127.0.0.1:{free_port()}",
            "key.converter": converter,
            "value.converter": converter,
            "offset.storage.file.filename": self.folder / "offsets",
            "offset.flush.interval.ms": 1000,
            "plugin.discovery": "service_load",
        }
        self.files = []
        for number, properties in enumerate([worker, *connectors]):
            self.files.append(self.folder / f"{number}.properties")
            self.files[-1].write_text(
                "".join(f"{name}={value}\n" for name, value in properties.items())
            )
        self.start()
        at_scope_exit(self.kill)

    def start(self):
        main = "org.apache.kafka.connect.cli.ConnectStandalone"
        self.process = spawn([*java_command("kafka_connect"), main, *self.files])

    def kill(self):
        self.process.kill()
        self.process.wait()
