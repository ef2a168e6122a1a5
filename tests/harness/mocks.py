"""HTTP mocks: a webhook receiver, a schema registry and an endpoint with an embedding
and a chat model.
"""

import hashlib
import http.server
import json
import re
import threading
import time
import urllib.parse

from harness.processes import at_scope_exit


def serve(server):
    """Runs a `socketserver` server in a thread until the test ends."""
    threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
    at_scope_exit(server.server_close)
    at_scope_exit(server.shutdown)


class Web:
    """An HTTP server that answers with `handle(method, path, headers, body)`: status,
    JSON or bytes, and headers.

    It closes the connection without an answer if that returns `None`, and between
    `stop` and `start`. `clock` gives the time of its `Date` headers.
    """

    def __init__(self, handle):
        self.is_down, self.clock, web = False, time.time, self

        class Handler(http.server.BaseHTTPRequestHandler):
            def answer(self):
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                is_whole = len(body) == int(self.headers.get("content-length", 0))
                if (
                    web.is_down
                    or not is_whole
                    or not (
                        response := handle(self.command, self.path, self.headers, body)
                    )
                ):
                    return
                status, answer, *headers = response
                answer = (
                    answer if isinstance(answer, bytes) else json.dumps(answer).encode()
                )
                self.send_response(status)
                for header in [
                    ("content-type", "application/json"),
                    ("content-length", len(answer)),
                    *headers,
                ]:
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(answer)

            do_GET = do_POST = do_PUT = do_DELETE = answer

            def date_time_string(self, _timestamp=None):
                return super().date_time_string(web.clock())

            def log_message(self, *_):
                pass

        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        serve(self.server)

    def stop(self):
        self.is_down = True

    def start(self):
        self.is_down = False


class Registry(Web):
    """The part of Confluent's REST API that its serializers use. It keeps schemas as
    they are sent, and checks no compatibility.
    """

    def __init__(self):
        self.schemas, self.subjects, self.hidden = [], {}, set()
        super().__init__(self.handle)
        self.option = f"schema.registry = '{self.url}'"

    def handle(self, method, path, _headers, body):
        match (
            method,
            [
                urllib.parse.unquote(part)
                for part in path.split("?")[0].strip("/").split("/")
            ],
        ):
            case "GET", ["schemas", "ids", number] if (
                0 < int(number) <= len(self.schemas) and int(number) not in self.hidden
            ):
                return 200, self.schemas[int(number) - 1]
            case "GET", ["subjects", subject, "versions", version] if (
                subject in self.subjects
            ):
                versions = self.subjects[subject]
                return 200, self.version(
                    subject, versions[-1 if version == "latest" else int(version) - 1]
                )
            case "POST", ["subjects", subject, *registers]:
                schema = {
                    name: value
                    for name, value in json.loads(body).items()
                    if value and name in ("schema", "schemaType", "references")
                }
                if registers and schema not in self.schemas:
                    self.schemas.append(schema)
                number = (
                    self.schemas.index(schema) + 1 if schema in self.schemas else None
                )
                if registers and number not in self.subjects.setdefault(subject, []):
                    self.subjects[subject].append(number)
                if number in self.subjects.get(subject, []):
                    # Clients of version 7.0 reject other members.
                    return 200, {"id": number} if registers else self.version(
                        subject, number
                    )
        return 404, {"error_code": 40401, "message": "not found"}

    def version(self, subject, number):
        return self.schemas[number - 1] | {
            "id": number,
            "subject": subject,
            "version": self.subjects[subject].index(number) + 1,
        }


def sample(schema):
    """A value of a JSON schema."""
    match schema:
        case {"anyOf": [first, *_]}:
            return sample(first)
        case {"enum": [first, *_]}:
            return first
        case {"properties": fields}:
            return {name: sample(field) for name, field in fields.items()}
        case {"items": element}:
            return [sample(element)]
    return {"boolean": True, "integer": 1, "number": 0.5, "string": "text"}[
        schema["type"]
    ]


class Model(http.server.ThreadingHTTPServer):
    """An endpoint whose vectors count words. The last element differs in every
    response, as the low bits of a real model's do.

    Its chat model answers with the prompt in capitals, or with a sample of the
    requested schema, unless `replies` has the prompt.
    """

    request_queue_size = 64

    def __init__(self, dimensions=8):
        super().__init__(("127.0.0.1", 0), ModelHandler)
        self.dimensions, self.url = (
            dimensions,
            f"http://127.0.0.1:{self.server_port}/v1",
        )
        self.requests, self.fault, self.is_open = [], None, threading.Event()
        self.faults_by_text, self.replies, self.gates_by_text = {}, {}, {}
        self.usage = {"total_tokens": 10}
        self.is_open.set()
        serve(self)
        at_scope_exit(self.is_open.set)

    def vector(self, text):
        counts = [0.0] * (self.dimensions - 1)
        for word in re.findall(r"\w+", text.lower()):
            counts[
                int(hashlib.sha256(word.encode()).hexdigest(), 16) % len(counts)
            ] += 1
        return [*counts, len(self.requests) / 4096]

    def completion(self, request):
        """A reply is the content, or a dictionary of `content`, `refusal` and `finish_reason`."""
        [prompt] = request["input"]
        schema = request.get("response_format", {}).get("json_schema", {}).get("schema")
        reply = self.replies.get(
            prompt, json.dumps(sample(schema)) if schema else prompt.upper()
        )
        message = {"role": "assistant", "content": None, "refusal": None} | (
            reply if isinstance(reply, dict) else {"content": reply}
        )
        return {
            "choices": [
                {
                    "index": 0,
                    "finish_reason": message.pop("finish_reason", "stop"),
                    "message": message,
                }
            ],
            "usage": self.usage,
        }

    def texts(self):
        return [text for request in self.requests for text in request["input"]]

    def options(self, **more):
        return "'" + json.dumps({"api_base": self.url, "model": "words"} | more) + "'"

    def handle_error(self, request, client_address):
        """Clients are killed in the middle of requests."""


class ModelHandler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        is_chat = self.path.endswith("/chat/completions")
        if is_chat:
            request["input"] = [request["messages"][-1]["content"]]
        self.server.requests.append(
            request
            | {
                "path": self.path,
                "key": self.headers["authorization"],
                "at": time.monotonic(),
            }
        )
        self.server.is_open.wait()
        for text in self.server.gates_by_text.keys() & set(request["input"]):
            self.server.gates_by_text[text].wait(60)
        # The index says which text an embedding is for, not the order.
        data = [
            {"index": at, "embedding": self.server.vector(text)}
            for at, text in enumerate(request["input"])
        ][::-1]
        status, headers, body = self.server.fault or (
            200,
            {},
            self.server.completion(request) if is_chat else {"data": data},
        )
        if any("poison" in text for text in request["input"]):
            status, body = (
                400,
                {
                    "error": {
                        "message": "This model's maximum context length is 8192 tokens"
                    }
                },
            )
        for text in self.server.faults_by_text.keys() & set(request["input"]):
            status, body = self.server.faults_by_text[text]
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_):
        """Requests are in `Model.requests`."""
