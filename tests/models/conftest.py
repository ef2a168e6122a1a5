"""Vectors, embeddings and features. `tests/it/models.rs` runs these tests from the folder above."""

import hashlib
import http.server
import json
import re
import subprocess
import threading
import time

import pytest
from databases.conftest import cleaned, server  # noqa: F401
from databases.servers import Postgres, new_folder, programs
from producers.conftest import NUMBERS, free_port, until


def start_pgvector(**settings):
    started = Postgres(folder_of_programs=programs("TESTED_PGVECTOR", "pgvector", "pgvector+postgresql"), fsync="off", **settings)
    started.run("CREATE EXTENSION vector")
    return started


@pytest.fixture(scope="session")
def pgvector_server():
    started = start_pgvector()
    yield started
    started.remove()


@pytest.fixture
def pgvector(pgvector_server):
    pgvector_server.use(f"test{next(NUMBERS)}")
    pgvector_server.run("CREATE EXTENSION vector")
    return pgvector_server


class Redis:
    """A real server with a password, which syncs every write."""

    def __init__(self):
        self.programs, self.folder, self.port = programs("TESTED_REDIS", "redis-server", "redis-server"), new_folder(), free_port()
        self.url = f"redis://:p%40ss+word@127.0.0.1:{self.port}/2"
        self.start()

    def start(self):
        options = ["--port", str(self.port), "--bind", "127.0.0.1", "--requirepass", "p@ss+word", "--appendonly", "yes", "--appendfsync", "always"]
        self.process = subprocess.Popen([self.programs / "redis-server", *options], cwd=self.folder, stdout=subprocess.DEVNULL)
        until(lambda: self.text("PING").strip(), '"PONG"')

    def text(self, *words):
        command = [self.programs / "redis-cli", "-p", str(self.port), "--no-auth-warning", "-a", "p@ss+word", "-n", "2", "--json", *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def call(self, *words):
        return json.loads(self.text(*words))

    def all(self, pattern):
        """Strings and hashes by key, read atomically."""
        script = """local all = {} for _, key in ipairs(redis.call('KEYS', ARGV[1])) do
            all[#all + 1] = {key, redis.call(redis.call('TYPE', key).ok == 'hash' and 'HGETALL' or 'GET', key)} end return all"""
        found = self.call("EVAL", script, "0", pattern)
        return {key: dict(zip(value[::2], value[1::2], strict=True)) if isinstance(value, list) else value for key, value in found}

    def kill(self):
        self.process.kill()
        self.process.wait()


@pytest.fixture
def redis():
    started = Redis()
    yield started
    started.kill()


class Model(http.server.ThreadingHTTPServer):
    """An endpoint whose vectors count words. The last element differs in every response, as the low bits of a real model's do."""

    def __init__(self, dimensions=8):
        super().__init__(("127.0.0.1", 0), ModelHandler)
        self.dimensions, self.url = dimensions, f"http://127.0.0.1:{self.server_port}/v1"
        self.requests, self.fault, self.is_open = [], None, threading.Event()
        self.is_open.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def vector(self, text):
        counts = [0.0] * (self.dimensions - 1)
        for word in re.findall(r"\w+", text.lower()):
            counts[int(hashlib.sha256(word.encode()).hexdigest(), 16) % len(counts)] += 1
        return [*counts, len(self.requests) / 4096]

    def texts(self):
        return [text for request in self.requests for text in request["input"]]

    def options(self, **more):
        return "'" + json.dumps({"api_base": self.url, "model": "words"} | more) + "'"

    def handle_error(self, request, client_address):
        """Clients are killed in the middle of requests."""


class ModelHandler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.requests.append(request | {"path": self.path, "key": self.headers["authorization"], "at": time.monotonic()})
        self.server.is_open.wait()
        # The index says which text an embedding is for, not the order.
        data = [{"index": at, "embedding": self.server.vector(text)} for at, text in enumerate(request["input"])][::-1]
        status, headers, body = self.server.fault or (200, {}, {"data": data})
        if any("poison" in text for text in request["input"]):
            status, body = 400, {"error": {"message": "This model's maximum context length is 8192 tokens"}}
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        """Requests are in `Model.requests`."""


@pytest.fixture
def model():
    started = Model()
    yield started
    started.is_open.set()
    started.shutdown()
