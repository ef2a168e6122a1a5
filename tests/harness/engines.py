"""The real engines of ClickHouse and OpenSearch, and a proxy that adds a password and
faults to them.
"""

import base64
import json
import os
import shutil
import subprocess
from pathlib import Path

import requests

from environments import python_environment
from harness.databases import POSTGRES_USER, new_folder
from harness.mocks import Web
from harness.processes import at_scope_exit, free_port, is_listening, spawn
from harness.programs import program_folder
from harness.waiting import TIMEOUT, until


class PasswordProxy(Web):
    """Its user is `ann`. `intercept(body, forward)` gives the response."""

    def __init__(self, target):
        self.target, self.password, self.intercept = (
            target,
            "first",
            lambda _, forward: forward(),
        )
        super().__init__(self.handle)

    def handle(self, method, path, headers, body):
        def forward():
            response = requests.request(
                method,
                self.target + path,
                data=body,
                headers={"content-type": headers["content-type"]},
                timeout=TIMEOUT,
            )
            return (
                response.status_code,
                response.content,
                *(
                    header
                    for header in response.headers.items()
                    if header[0].startswith("x-")
                ),
            )

        is_known = (
            headers["authorization"]
            == "Basic " + base64.b64encode(f"ann:{self.password}".encode()).decode()
        )
        return self.intercept(body, forward) if is_known else (401, b"Unauthorized")


class ClickHouse:
    def __init__(self):
        port = free_port()
        command = [
            python_environment("clickhouse") / "bin/python",
            "-P",
            Path(__file__).with_name("clickhouse_driver.py"),
            new_folder(),
            str(port),
        ]
        at_scope_exit(spawn(command).kill)
        until(lambda: is_listening(port), True)
        self.url = f"http://127.0.0.1:{port}"

    def run(self, statement):
        response = requests.post(self.url, data=statement.encode(), timeout=TIMEOUT)
        assert response.ok, response.text
        return response.content

    def rows(self, query):
        return [
            tuple(json.loads(line))
            for line in self.run(f"{query} FORMAT JSONCompactEachRow").splitlines()
        ]


class OpenSearch:
    def __init__(self):
        root = program_folder("TESTED_OPENSEARCH", "opensearch", "opensearch").parent
        # It refuses to run as root, and writes into its own folders.
        home, installed, port = (
            new_folder(POSTGRES_USER),
            root / "libexec/opensearch",
            free_port(),
        )
        for name in ("bin", "config"):
            shutil.copytree(installed / name, home / name)
        for name in ("plugins", "extensions", "logs"):
            (home / name).mkdir()
        for path in home.rglob("*") if POSTGRES_USER else []:
            shutil.chown(path, POSTGRES_USER)
        for path in installed.iterdir():
            if not (home / path.name).exists():
                (home / path.name).symlink_to(path)
        settings = [
            "discovery.type=single-node",
            "network.host=127.0.0.1",
            f"http.port={port}",
            f"transport.port={free_port()}",
        ]
        settings += ["cluster.routing.allocation.disk.threshold_enabled=false"]
        variables = {
            "OPENSEARCH_JAVA_HOME": str(root / "lib/jvm"),
            "OPENSEARCH_JAVA_OPTS": "-Xms1g -Xmx1g -XX:TieredStopAtLevel=1",
            "OPENSEARCH_TMPDIR": str(home),
        }
        command = [home / "bin/opensearch", *(f"-E{setting}" for setting in settings)]
        process = spawn(
            command,
            user=POSTGRES_USER,
            cwd=home,
            env=os.environ | variables,
            stdout=subprocess.DEVNULL,
        )
        at_scope_exit(process.kill)
        until(
            lambda: is_listening(port) or process.poll() is not None, True, 5 * TIMEOUT
        )
        self.url = f"http://127.0.0.1:{port}"
        self.call("GET", "_cluster/health?wait_for_status=yellow")

    def call(self, method, path, **body):
        response = requests.request(
            method, f"{self.url}/{path}", json=body or None, timeout=TIMEOUT
        )
        assert response.ok, response.text
        return response.json()

    def documents(self, index, **search):
        """By ID."""
        self.call("POST", f"{index}/_refresh")
        found, page = (
            {},
            self.call(
                "POST", f"{index}/_search?scroll=1m", size=10_000, sort="_doc", **search
            ),
        )
        while page["hits"]["hits"]:
            found |= {hit["_id"]: hit["_source"] for hit in page["hits"]["hits"]}
            page = self.call(
                "POST", "_search/scroll", scroll="1m", scroll_id=page["_scroll_id"]
            )
        self.call("DELETE", "_search/scroll/_all")
        return found
