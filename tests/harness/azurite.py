"""Azurite, Microsoft's emulator of Azure Blob Storage."""

import base64
import email.utils
import hmac
import os
import subprocess

import requests

from environments import node_modules
from harness.processes import at_scope_exit, free_port, spawn
from harness.programs import require
from harness.waiting import TIMEOUT

ACCOUNT, KEY, CONTAINER = "test", b"the key of the emulator", "bucket"


class Azurite:
    """One empty container. `url` is for `--store-url`, and `options` for a connector."""

    def __init__(self, folder):
        require("npm")
        port, key = free_port(), base64.b64encode(KEY).decode()
        command = [
            node_modules("azurite") / ".bin/azurite-blob",
            "--blobHost",
            "127.0.0.1",
            "--blobPort",
            str(port),
        ]
        command += [
            "--inMemoryPersistence",
            "--disableTelemetry",
            "--skipApiVersionCheck",
            "--silent",
        ]
        process = spawn(
            command,
            cwd=folder,
            env=os.environ | {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{key}"},
            stdout=subprocess.PIPE,
            text=True,
        )
        at_scope_exit(process.kill)
        assert any("successfully listens" in line for line in process.stdout), (
            "Azurite ended before it was ready"
        )
        self.endpoint = f"http://127.0.0.1:{port}/{ACCOUNT}"
        self.url = f"azblob://{CONTAINER}/state?endpoint={self.endpoint}&account_name={ACCOUNT}&account_key={key}"
        self.options = f"""connector = 'azblob', azblob.container_name = '{CONTAINER}', azblob.endpoint_url = '{self.endpoint}',
            azblob.credentials.account_name = '{ACCOUNT}', azblob.credentials.account_key = '{key}'"""
        self.create_container()

    def create_container(self):
        headers = {
            "x-ms-date": email.utils.formatdate(usegmt=True),
            "x-ms-version": "2021-08-06",
        }
        # The method, eleven empty standard headers, the others, and the resource.
        lines = [
            "PUT",
            *[""] * 11,
            *(":".join(header) for header in headers.items()),
            f"/{ACCOUNT}/{ACCOUNT}/{CONTAINER}",
            "restype:container",
        ]
        signature = base64.b64encode(
            hmac.digest(KEY, "\n".join(lines).encode(), "sha256")
        ).decode()
        headers["authorization"] = f"SharedKey {ACCOUNT}:{signature}"
        requests.put(
            f"{self.endpoint}/{CONTAINER}?restype=container",
            headers=headers,
            timeout=TIMEOUT,
        ).raise_for_status()
