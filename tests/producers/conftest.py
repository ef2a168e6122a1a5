"""Servers for tests whose bytes come from outside producers. `tests/it/producers.rs` runs them.

With `TESTED_CLUSTER=1`, every `Server` is a cluster with two compute nodes.
"""

import collections
import contextlib
import http.server
import itertools
import json
import os
import random
import re
import signal
import socket
import subprocess
import threading
import time
import urllib.parse

import psycopg
import pytest
import requests
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic

PATIENCE = 60
NUMBERS = itertools.count()
IS_CLUSTER = bool(os.environ.get("TESTED_CLUSTER"))
# Below those that the system gives to outgoing connections, which could take the port of a node that is down.
NODE_PORTS = itertools.cycle(random.sample(range(12_000, 30_000), 4000))


def free_port():
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return free.getsockname()[1]


def until(probe, expected, seconds=PATIENCE):
    """Waits until the probe gives the value, or one that the function accepts."""
    deadline = time.monotonic() + seconds
    while True:
        found = probe()
        if expected(found) if callable(expected) else found == expected:
            return found
        if time.monotonic() > deadline:
            raise AssertionError(f"found {found}, expected {expected}")
        time.sleep(0.05)


def node_port():
    for port in NODE_PORTS:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port


def launch(arguments, variables):
    command = [os.environ["TESTED_PROGRAM"], "standalone", "--log", os.environ.get("TESTED_LOG", "error"), *arguments]
    command += ["--pg-listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=os.environ | variables)


def addresses_when_ready(process, *schemes):
    addresses = {}
    while not addresses.keys() >= set(schemes):
        line = process.stdout.readline()
        assert line, "the server ended before it was ready"
        addresses.update(re.findall(r"(postgres|http)://(?:root@)?([\d.:]+)", line))
    return addresses


class Nodes:
    """The processes of a cluster, with the methods of one process: they end together."""

    ROLES = ("meta,compactor", "compute", "compute", "frontend")

    def __init__(self, folder, ports, variables):
        shared = ["--meta", f"127.0.0.1:{ports[0]}", "--store-url", f"{folder}/store"]
        self.all = [
            launch([*shared, "--roles", roles, "--listen", f"127.0.0.1:{port}", "--data-dir", f"{folder}/node-{number}"], variables)
            for number, (roles, port) in enumerate(zip(self.ROLES, ports, strict=True))
        ]

    def kill(self):
        for process in self.all:
            process.kill()

    def terminate(self):
        for process in reversed(self.all):
            process.terminate()
            process.wait()

    def wait(self, timeout=PATIENCE):
        """Waits for the first node to end, kills the others, and returns the exit status of the first."""
        ended = until(lambda: [process.returncode for process in self.all if process.poll() is not None], bool, timeout)
        self.kill()
        for process in self.all:
            process.wait()
        return ended[0]


class Server:
    def __init__(self, folder, **variables):
        self.folder = folder
        self.ports = [node_port() for _ in Nodes.ROLES] if IS_CLUSTER else None
        self.start(**variables)

    def start(self, **variables):
        self.process = Nodes(self.folder, self.ports, variables) if IS_CLUSTER else launch(["--data-dir", self.folder], variables)
        *others, frontend = self.processes = self.process.all if IS_CLUSTER else [self.process]
        try:
            self.addresses = [*(addresses_when_ready(node, "http") for node in others), addresses_when_ready(frontend, "postgres", "http")]
        except BaseException:
            self.kill()
            raise
        self.url, self.http = f"postgres://root@{self.addresses[-1]['postgres']}/dev", f"http://{self.addresses[-1]['http']}"
        self.connection = psycopg.connect(self.url, autocommit=True)

    def metrics(self):
        """What Prometheus scrapes from all nodes, with each counter summed over them."""
        lines, counters = [], collections.Counter()
        for node in self.addresses:
            for line in requests.get(f"http://{node['http']}/metrics", timeout=PATIENCE).text.splitlines():
                if counter := re.fullmatch(r"(\w+_total(?:\{.*\})?) (\d+)", line):
                    counters[counter[1]] += int(counter[2])
                else:
                    lines.append(line)
        return "".join(f"{line}\n" for line in [*lines, *(f"{series} {count}" for series, count in counters.items())])

    def kill(self):
        self.process.kill()
        self.process.wait()

    def run(self, *statements):
        for statement in statements:
            self.connection.execute(statement)

    def rows(self, query):
        return texts(self.connection, query)

    def expect(self, query, expected, seconds=PATIENCE):
        try:
            return until(lambda: self.rows(query), expected, seconds)
        except AssertionError:
            print(self.rows("SELECT job, expression, source_position, message FROM eddy_catalog.errors ORDER BY time DESC LIMIT 20"))
            print(self.rows("SELECT name, status, last_error FROM eddy_catalog.sinks"))
            print(self.rows("SELECT name, status, reason FROM eddy_catalog.jobs WHERE reason IS NOT NULL"))
            raise

    def errors(self, relation, columns="expression, message"):
        """The query for a job's error records."""
        return f"SELECT {columns} FROM eddy_catalog.errors WHERE job IN (SELECT id FROM eddy_catalog.jobs WHERE name = '{relation}') ORDER BY 1"

    def refusal(self, statement):
        with pytest.raises(psycopg.Error) as raised:
            self.run(statement)
        return raised.value.sqlstate, str(raised.value)

    def post(self, path, body, kind="application/json", **headers):
        return requests.post(self.http + path, data=body, headers={"content-type": kind} | headers, timeout=PATIENCE)


def texts(connection, query):
    """The rows of a query as the server prints them."""
    result = connection.execute(query).pgresult
    cells = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    return [tuple(None if cell is None else cell.decode() for cell in row) for row in cells]


class Broker:
    def __init__(self, folder):
        self.port, self.folder = free_port(), folder
        self.config = {"bootstrap.servers": f"127.0.0.1:{self.port}", "log_level": 0}
        self.start()

    def start(self):
        command = [os.environ["TESTED_BROKER"], "start", "--only", "kafka", "--kafka-port", str(self.port), "--data-dir", self.folder]
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.admin = AdminClient(self.config)
        self.admin.list_topics(timeout=PATIENCE)

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        self.process.wait()

    def topic(self, partitions=1, name=None, **config):
        name = name or f"topic{next(NUMBERS)}"
        self.admin.create_topics([NewTopic(name, partitions, 1, config=config)])[name].result()
        return name

    def options(self, topic):
        return f"connector = 'kafka', topic = '{topic}', properties.bootstrap.server = '127.0.0.1:{self.port}'"

    def produce(self, topic, messages, **options):
        """Values, or pairs of key and value."""
        producer = Producer(self.config)
        for message in messages:
            key, value = message if isinstance(message, tuple) else (None, message)
            producer.produce(topic, key=key, value=value, **options)
        assert producer.flush(PATIENCE) == 0

    def read(self, topic):
        """The committed keys and values of the first partition."""
        limits = {"receive.message.max.bytes": 100 << 20, "fetch.wait.max.ms": 10}
        consumer = Consumer(self.config | limits | {"group.id": "reader", "enable.partition.eof": True, "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, 0, 0)])
        found = []
        while not (message := consumer.poll(PATIENCE)).error():
            found.append((message.key(), message.value()))
        consumer.close()
        if message.error().code() != KafkaError._PARTITION_EOF:
            raise KafkaException(message.error())
        return found


class Web:
    """An HTTP server that answers with `handle(method, path, headers, body)`: status, JSON, and headers."""

    def __init__(self, handle):
        class Handler(http.server.BaseHTTPRequestHandler):
            def answer(self):
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                status, answer, *headers = handle(self.command, self.path, self.headers, body)
                answer = json.dumps(answer).encode()
                self.send_response(status)
                for header in [("content-type", "application/json"), ("content-length", len(answer)), *headers]:
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(answer)

            do_GET = do_POST = answer

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        threading.Thread(target=self.server.serve_forever, daemon=True).start()


class Registry(Web):
    """The part of Confluent's REST API that its serializers use. It keeps schemas as they are sent, and checks no compatibility."""

    def __init__(self):
        self.schemas, self.subjects, self.hidden = [], {}, set()
        super().__init__(self.handle)
        self.option = f"schema.registry = '{self.url}'"

    def handle(self, method, path, _headers, body):
        match method, [urllib.parse.unquote(part) for part in path.split("?")[0].strip("/").split("/")]:
            case "GET", ["schemas", "ids", number] if 0 < int(number) <= len(self.schemas) and int(number) not in self.hidden:
                return 200, self.schemas[int(number) - 1]
            case "GET", ["subjects", subject, "versions", version] if subject in self.subjects:
                versions = self.subjects[subject]
                return 200, self.version(subject, versions[-1 if version == "latest" else int(version) - 1])
            case "POST", ["subjects", subject, *registers]:
                schema = {name: value for name, value in json.loads(body).items() if value and name in ("schema", "schemaType", "references")}
                if registers and schema not in self.schemas:
                    self.schemas.append(schema)
                number = self.schemas.index(schema) + 1 if schema in self.schemas else None
                if registers and number not in self.subjects.setdefault(subject, []):
                    self.subjects[subject].append(number)
                if number in self.subjects.get(subject, []):
                    # Clients of version 7.0 reject other members.
                    return 200, {"id": number} if registers else self.version(subject, number)
        return 404, {"error_code": 40401, "message": "not found"}

    def version(self, subject, number):
        return self.schemas[number - 1] | {"id": number, "subject": subject, "version": self.subjects[subject].index(number) + 1}


@pytest.fixture
def server(tmp_path):
    started = Server(tmp_path / "server")
    yield started
    started.kill()


@pytest.fixture
def broker(tmp_path):
    started = Broker(tmp_path / "broker")
    yield started
    started.process.kill()
    started.process.wait()


@pytest.fixture
def registry():
    started = Registry()
    yield started
    started.server.shutdown()


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "files").mkdir()
    return tmp_path / "files"
