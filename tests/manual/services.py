"""The servers behind the example addresses of the manual. Each starts when a page first names it."""

import contextlib
import os
import re
import subprocess
from functools import cached_property
from pathlib import Path

import requests

from harness import (
    TIMEOUT,
    Broker,
    Cluster,
    Model,
    Postgres,
    Redis,
    Server,
    Web,
    at_scope_exit,
    free_port,
    program_folder,
    spawn,
    until,
)
from harness.brokers import Mosquitto, Nats
from harness.mongodb import MongoDb

S3_URL = "s3://my-bucket/prod?region=eu-west-1"
# The origin of a web page: it is sent as a header, and nothing connects to it.
PAGE_ORIGIN = re.compile(r"(origin:|--http-origins) http://localhost:8000")
ADDRESS = re.compile(
    r"""s3://[^\s'"]*&endpoint=http://([^\s'"&]+)
      | \w+://(?:[^\s/@]*@)?([^\s/'"]+)
      | \bhost(?:name)?\ =\ '([^']*)'(?:,\ port\ =\ '(\d+)')?
      | \b((?:[a-z][\w.-]*|\d+(?:\.\d+){3}):\d{2,5})\b""",
    re.VERBOSE,
)


def addresses(code: str) -> set[str]:
    """The hosts and ports that a block names."""
    # `rsa:3072` is a key size.
    return {
        ":".join(filter(None, groups))
        for groups in ADDRESS.findall(PAGE_ORIGIN.sub("", code))
    } - {"rsa:3072"}


class Services:
    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def localize(self, code: str, server: Server) -> str:
        """Replaces the example addresses in a block, and rejects a block that names any other."""
        replacements = {
            "127.0.0.1:4566": lambda: f"127.0.0.1:{server.port}",
            "127.0.0.1:4567": lambda: server.http.removeprefix("http://"),
            "localhost:4567": lambda: server.http.removeprefix("http://"),
            "broker:9092": lambda: f"127.0.0.1:{self.broker.port}",
            "hostname = 'db.example.com', port = '5432'": lambda: (
                f"hostname = '127.0.0.1', port = '{self.postgres.port}'"
            ),
            "host = 'bi.example.com', port = '5432'": lambda: (
                f"host = '127.0.0.1', port = '{self.postgres.port}'"
            ),
            "redis://cache.example.com:6379/0": lambda: Redis().url,
            "mongodb://db.example.com:27017": lambda: (
                f"mongodb://{self.mongodb.address}"
            ),
            "nats://nats.example.com:4222": lambda: self.nats.url.replace(
                "//", "//ann:first@"
            ),
            "mqtt://mqtt.example.com:1883": lambda: (
                Mosquitto("allow_anonymous true").url
            ),
            "https://example.com/alerts": lambda: Web(lambda *_: (200, {})).url,
            "http://127.0.0.1:8080/v1": lambda: Model(dimensions=384).url,
            S3_URL: lambda: f"{S3_URL}&endpoint={self.s3_endpoint}",
            "/tmp/demo": lambda: str(self.folder / "demo"),
        }
        examples = re.compile(
            "(?:" + "|".join(map(re.escape, replacements)) + r")(?!\w)"
        )
        local = {
            example: replacements[example]() for example in set(examples.findall(code))
        }
        # In one pass: a real port can start with the digits of an example port.
        code = examples.sub(lambda found: local[found[0]], code)
        foreign = addresses(code) - addresses(" ".join(local.values()))
        assert not foreign, f"the test has no server for {foreign}"
        return code

    def database_url(self, name: str) -> str:
        return (
            self.cluster.urls[0]
            if name == "cluster"
            else f"postgres://root@127.0.0.1:{self.postgres.port}/{name}"
        )

    @cached_property
    def cluster(self) -> Cluster:
        return Cluster(
            self.folder / "cluster",
            nodes=("meta-0", "compute-0", "compute-1", "frontend-0"),
        )

    @cached_property
    def broker(self) -> Broker:
        broker = Broker(self.folder / "broker")
        broker.topic(name="orders")
        return broker

    @cached_property
    def mongodb(self) -> MongoDb:
        mongodb = MongoDb()
        mongodb.shop.orders.insert_one({"total": 12.5, "address": {"city": "Porto"}})
        return mongodb

    @cached_property
    def nats(self) -> Nats:
        nats = Nats()
        nats.stream("shop")
        return nats

    @cached_property
    def postgres(self) -> Postgres:
        postgres = Postgres(fsync="off")
        postgres.run(
            "CREATE DATABASE shop",
            "CREATE DATABASE reporting",
            "CREATE USER cdc SUPERUSER",
            "CREATE USER writer SUPERUSER",
        )
        return postgres

    @cached_property
    def s3_endpoint(self) -> str:
        """MinIO with the bucket and keys of the S3 guide. Unlike SeaweedFS, it needs no
        fixed ports.
        """
        program = program_folder("TESTED_MINIO", "minio", "minio-server") / "minio"
        data = self.folder / "minio"
        (data / "my-bucket").mkdir(parents=True)
        address = f"127.0.0.1:{free_port()}"
        variables = {
            "MINIO_ROOT_USER": "my-key-id",
            "MINIO_ROOT_PASSWORD": "my-secret-key",
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        command = [program, "server", "--quiet", "--address", address, data]
        process = spawn(
            command,
            env=os.environ | variables | {"HOME": str(self.folder)},
            stdout=subprocess.DEVNULL,
        )
        at_scope_exit(process.wait)
        at_scope_exit(process.kill)

        def is_ready() -> bool:
            with contextlib.suppress(requests.ConnectionError):
                return requests.get(
                    f"http://{address}/minio/health/cluster", timeout=TIMEOUT
                ).ok
            return False

        until(is_ready, True)
        return f"http://{address}"
