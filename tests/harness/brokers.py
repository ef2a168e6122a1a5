"""Real NATS and Mosquitto servers. Their user is `ann`, and `start` applies a new `password`."""

import asyncio
import base64
import getpass
import hashlib
import itertools
import json
import socket
import struct
import subprocess

import nats

from harness.databases import new_folder
from harness.processes import at_scope_exit, free_port, is_listening, spawn
from harness.programs import debian_program
from harness.waiting import TIMEOUT, until


def batches(items, size):
    items = iter(items)
    while batch := list(itertools.islice(items, size)):
        yield batch


def as_bytes(message):
    return message if isinstance(message, bytes) else json.dumps(message).encode()


class ConfiguredBroker:
    """`settings` is more text for the configuration file."""

    def __init__(self, settings=""):
        self.program, self.environment = debian_program(self.package, self.package)
        self.folder, self.port, self.password, self.settings = (
            new_folder(),
            free_port(),
            "first",
            settings,
        )
        self.url = f"{self.scheme}://127.0.0.1:{self.port}"
        self.start()
        at_scope_exit(self.kill)

    def start(self):
        (self.folder / "config").write_text(
            f"{self.configuration()}\n{self.settings}\n"
        )
        self.process = spawn(
            [self.program, "-c", "config"],
            cwd=self.folder,
            env=self.environment,
            stderr=subprocess.DEVNULL,
        )
        until(lambda: is_listening(self.port), True)

    def stop(self):
        self.process.terminate()
        self.process.wait()

    def kill(self):
        self.process.kill()
        self.process.wait()


class Nats(ConfiguredBroker):
    package, scheme, jetstream = "nats-server", "nats", 'store_dir: "."'

    def configuration(self):
        return f'listen: "127.0.0.1:{self.port}"\njetstream {{{self.jetstream}}}\n' + (
            ""
            if "authorization" in self.settings
            else f'authorization {{user: ann, password: "{self.password}"}}'
        )

    def options(self, password="'first'"):
        return f"connector = 'nats', server_url = '{self.url}', username = 'ann', password = {password}"

    def run(self, use):
        async def connected():
            async with await nats.connect(
                self.url, user="ann", password=self.password
            ) as client:
                return await use(client)

        return asyncio.run(connected())

    def api(self, operation, **body):
        found = json.loads(
            self.run(
                lambda client: client.request(
                    f"$JS.API.{operation}", as_bytes(body or b""), TIMEOUT
                )
            ).data
        )
        assert "error" not in found, found
        return found

    def stream(self, name, **config):
        self.api(f"STREAM.CREATE.{name}", name=name, subjects=[f"{name}.>"], **config)

    def publish(self, subject, messages, **options):
        async def publish(client):
            for *others, last in batches(map(as_bytes, messages), 2000):
                for message in others:
                    await client.publish(subject, message, **options)
                await client.jetstream().publish(subject, last, TIMEOUT, **options)

        self.run(publish)

    def read(self, stream):
        async def read(client):
            found, count = (
                [],
                (await client.jetstream().stream_info(stream)).state.messages,
            )
            consumer = await client.jetstream().pull_subscribe(
                "",
                stream=stream,
                config=nats.js.api.ConsumerConfig(
                    ack_policy="none", inactive_threshold=10 * TIMEOUT
                ),
            )
            while len(found) < count:
                found += [
                    json.loads(message.data)
                    for message in await consumer.fetch(
                        min(count - len(found), 5000), TIMEOUT
                    )
                ]
            return found

        return self.run(read)


def string(text):
    return struct.pack(">H", len(text.encode())) + text.encode()


class MqttSession:
    """A blocking client of MQTT 3.1.1, which is many times as fast as Paho. With a
    name, the broker keeps its session.
    """

    def __init__(self, broker, name=""):
        self.socket = socket.create_connection(("127.0.0.1", broker.port), TIMEOUT)
        self.stream = self.socket.makefile("rwb")
        self.send(
            0x10,
            string("MQTT")
            + bytes([4, 0xC0 if name else 0xC2, 1, 0])
            + string(name)
            + string("ann")
            + string(broker.password),
        )
        self.stream.flush()
        assert self.receive()[1][1] == 0

    def send(self, kind, body=b""):
        length, head = len(body), [kind]
        while length > 127:
            head.append(length & 127 | 128)
            length >>= 7
        self.stream.write(bytes([*head, length]) + body)

    def receive(self):
        kind, *digits = self.stream.read(2)
        while digits[-1] > 127:
            digits += self.stream.read(1)
        return kind, self.stream.read(
            sum((digit & 127) << 7 * at for at, digit in enumerate(digits))
        )

    def drain(self):
        """The topics and payloads that arrive before the answer to a ping."""
        self.send(0xC0)
        self.stream.flush()
        found = []
        while (packet := self.receive())[0] != 0xD0:
            if packet[0] >> 4 == 3:
                end = 2 + int.from_bytes(packet[1][:2], "big")
                found.append((packet[1][2:end].decode(), packet[1][end + 2 :]))
                self.send(0x40, packet[1][end : end + 2])
        return found


class Mosquitto(ConfiguredBroker):
    """It saves its sessions at `stop`, and loses them at `kill`."""

    package, scheme = "mosquitto", "mqtt"

    def configuration(self):
        salt = b"twelve bytes"
        parts = [
            base64.b64encode(part).decode()
            for part in (salt, hashlib.sha512(self.password.encode() + salt).digest())
        ]
        (self.folder / "passwords").write_text(f"ann:$6${'$'.join(parts)}\n")
        lines = [
            "password_file passwords",
            "persistence true",
            "max_queued_messages 10000000",
            "max_inflight_messages 200",
            "set_tcp_nodelay true",
        ]
        return "\n".join(
            [f"user {getpass.getuser()}", f"listener {self.port} 127.0.0.1", *lines]
        )

    def options(self, password="'first'"):
        return f"connector = 'mqtt', url = '{self.url}', username = 'ann', password = {password}"

    def publish(self, topic, messages, retain=False):
        session = MqttSession(self)
        for batch in batches(messages, 200):
            for number, message in enumerate(batch, 1):
                session.send(
                    0x32 | retain,
                    string(topic) + struct.pack(">H", number) + as_bytes(message),
                )
            session.drain()

    def read(self, pattern):
        """The retained messages, and those since the last call with this filter."""
        session, found = MqttSession(self, f"reader of {pattern}"), []
        session.send(0x82, b"\0\1" + string(pattern) + b"\1")
        while more := session.drain() + session.drain():
            found += more
        return found
