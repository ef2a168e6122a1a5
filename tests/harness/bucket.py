"""A mock of an S3 bucket, with S3's latency, request counts, throttling and outages."""

import collections
import contextlib
import email.utils
import http.server
import random
import threading
import time
import urllib.parse
import uuid
from typing import NamedTuple
from xml.etree import ElementTree
from xml.sax.saxutils import escape

from harness.mocks import serve

MEDIAN_SECONDS = {
    "GET": 0.025,
    "PUT": 0.060,
    "LIST": 0.040,
    "DELETE": 0.020,
    "HEAD": 0.020,
}
LOG_NORMAL_SIGMA = 0.3
SLOW_SHARE, SLOW_FACTOR = 0.01, 6
BYTES_PER_SECOND = 80e6
KEYS_PER_PAGE = 1000
# A round of requests is complete when no further one has arrived for this long.
ROUND_SECONDS = 0.3


class StoredObject(NamedTuple):
    data: bytes
    modified: float


class Response(NamedTuple):
    status: int
    body: bytes = b""
    headers: tuple = ()


def element(name, *children, **fields):
    content = "".join(
        f"<{field}>{escape(str(value))}</{field}>" for field, value in fields.items()
    )
    return f"<{name}>{content}{''.join(children)}</{name}>"


def failure(status, code):
    return Response(status, element("Error", Code=code, Message=code).encode())


def request_kind(method, query):
    """The kind under which S3 bills a request."""
    if "list-type" in query:
        return "LIST"
    if method == "POST":
        return "DELETE" if "delete" in query else "PUT"
    return method


class Rounds:
    """Counts requests that depend on each other, by answering all that are in flight together."""

    def __init__(self):
        self.count, self.waiting, self.last_arrival, self.changed = (
            0,
            0,
            0,
            threading.Condition(),
        )

    def wait(self):
        with self.changed:
            own, self.last_arrival = self.count, time.monotonic()
            self.waiting += 1
            if self.waiting == 1:
                while (
                    left := self.last_arrival + ROUND_SECONDS - time.monotonic()
                ) > 0:
                    self.changed.wait(left)
                self.count, self.waiting = own + 1, 0
                self.changed.notify_all()
            self.changed.wait_for(lambda: self.count > own)


class Bucket(http.server.ThreadingHTTPServer):
    """Keeps objects in memory and checks no signature. `url` is for `--store-url`.
    While `is_down` is set, every request gets 503.

    Requests beyond `quota` a second get `throttle_status`. Those of a kind in `denied`,
    or with another key than `key_id`, get 403.
    """

    request_queue_size = 1024

    def __init__(self, has_latency=False, seed=0):
        super().__init__(("127.0.0.1", 0), BucketHandler)
        self.url = f"s3://bucket?region=us-east-1&endpoint=http://127.0.0.1:{self.server_port}&access_key_id=key&secret_access_key=secret"
        self.has_latency, self.is_down = has_latency, False
        self.denied, self.key_id = set(), None
        # The prefixes of the keys that listings omit.
        self.unlisted = ()
        self.objects, self.uploads, self.requests = {}, {}, []
        self.has_conditional_writes = self.has_batch_deletes = True
        self.quota, self.throttle_status, self.admitted = None, 429, collections.deque()
        self.rounds, self.sent_bytes, self.last_put_headers = None, 0, {}
        self.chance, self.lock = random.Random(seed), threading.Lock()
        serve(self)

    def counts(self, prefix=""):
        """The requests so far for keys with a prefix, by kind. Refused requests count too."""
        with self.lock:
            return collections.Counter(
                kind for kind, key in self.requests if key.startswith(prefix)
            )

    def stored_bytes(self, prefix):
        with self.lock:
            return sum(
                len(stored.data)
                for key, stored in self.objects.items()
                if key.startswith(prefix)
            )

    @contextlib.contextmanager
    def counting_rounds(self):
        """Counts the rounds of reads of SST files."""
        self.rounds = Rounds()
        try:
            yield self.rounds
        finally:
            self.rounds = None

    def refusal(self):
        if self.is_down:
            return failure(503, "ServiceUnavailable")
        while self.admitted and self.admitted[0] < time.monotonic() - 1:
            self.admitted.popleft()
        if self.quota is not None and len(self.admitted) >= self.quota:
            return failure(self.throttle_status, "SlowDown")
        self.admitted.append(time.monotonic())
        return None

    def latency(self, kind):
        factor = SLOW_FACTOR if self.chance.random() < SLOW_SHARE else 1
        return (
            MEDIAN_SECONDS[kind]
            * self.chance.lognormvariate(0, LOG_NORMAL_SIGMA)
            * factor
        )

    def respond(self, method, target, headers, body):
        path, _, parameters = target.partition("?")
        key = urllib.parse.unquote(path).removeprefix("/bucket").removeprefix("/")
        query = dict(urllib.parse.parse_qsl(parameters, keep_blank_values=True))
        kind = request_kind(method, query)
        if kind in self.denied or (
            self.key_id
            and f"Credential={self.key_id}/" not in headers.get("authorization", "")
        ):
            return failure(403, "AccessDenied")
        with self.lock:
            self.requests.append((kind, key))
            response = self.refusal() or self.execute(method, key, query, headers, body)
            seconds = self.latency(kind)
            self.sent_bytes += len(response.body) if kind == "GET" else 0
        if (rounds := self.rounds) and kind == "GET" and key.startswith("sst/"):
            rounds.wait()
        elif self.has_latency:
            time.sleep(
                seconds
                + len(response.body if method == "GET" else body) / BYTES_PER_SECOND
            )
        return response

    def execute(self, method, key, query, headers, body):
        if "uploads" in query or "uploadId" in query:
            return self.multipart(method, key, query, body)
        match method:
            case "GET" if "list-type" in query:
                return self.list_objects(query)
            case "GET" | "HEAD":
                return self.read(key, headers["range"])
            case "PUT" if (
                headers["if-none-match"] == "*"
                and key in self.objects
                and self.has_conditional_writes
            ):
                return failure(412, "PreconditionFailed")
            case "PUT":
                self.last_put_headers = headers
                self.objects[key] = StoredObject(body, time.time())
                return Response(200)
            case "DELETE":
                self.objects.pop(key, None)
                return Response(204)
            case "POST" if "delete" in query and self.has_batch_deletes:
                names = [
                    found.text
                    for found in ElementTree.fromstring(body).findall(".//{*}Key")
                ]
                for name in names:
                    self.objects.pop(name, None)
                return Response(
                    200,
                    element(
                        "DeleteResult",
                        *(element("Deleted", Key=name) for name in names),
                    ).encode(),
                )
        return failure(501, "NotImplemented")

    def read(self, key, byte_range):
        if key not in self.objects:
            return failure(404, "NoSuchKey")
        data, modified = self.objects[key]
        date = ("last-modified", email.utils.formatdate(modified, usegmt=True))
        if not byte_range:
            return Response(200, data, (date,))
        first, _, last = byte_range.removeprefix("bytes=").partition("-")
        start = int(first) if first else max(len(data) - int(last), 0)
        part = memoryview(data)[start : int(last) + 1 if first and last else None]
        if not part:
            return failure(416, "InvalidRange")
        return Response(
            206,
            part,
            (
                date,
                ("content-range", f"bytes {start}-{start + len(part) - 1}/{len(data)}"),
            ),
        )

    def list_objects(self, query):
        prefix, after = (
            query.get("prefix", ""),
            query.get("continuation-token") or query.get("start-after", ""),
        )
        entries = {}
        for key, (data, modified) in self.objects.items():
            if not key.startswith(prefix) or key.startswith(self.unlisted):
                continue
            if query.get("delimiter") and (end := key.find("/", len(prefix)) + 1):
                entries[key[:end]] = element("CommonPrefixes", Prefix=key[:end])
            else:
                date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(modified))
                entries[key] = element(
                    "Contents", Key=key, Size=len(data), LastModified=date
                )
        names = sorted(name for name in entries if name > after)
        page = names[: int(query.get("max-keys", KEYS_PER_PAGE))]
        paging = (
            {"IsTruncated": "true", "NextContinuationToken": page[-1]}
            if page != names
            else {"IsTruncated": "false"}
        )
        return Response(
            200,
            element(
                "ListBucketResult", *sorted(entries[name] for name in page), **paging
            ).encode(),
        )

    def multipart(self, method, key, query, body):
        upload = query.get("uploadId") or uuid.uuid4().hex
        if "uploads" in query:
            self.uploads[upload] = {}
            return Response(
                200, element("InitiateMultipartUploadResult", UploadId=upload).encode()
            )
        if upload not in self.uploads:
            return failure(404, "NoSuchUpload")
        if method == "PUT":
            self.uploads[upload][int(query["partNumber"])] = body
            return Response(200, headers=(("etag", f'"{query["partNumber"]}"'),))
        parts = self.uploads.pop(upload)
        if method == "DELETE":
            return Response(204)
        self.objects[key] = StoredObject(
            b"".join(parts[number] for number in sorted(parts)), time.time()
        )
        return Response(
            200, element("CompleteMultipartUploadResult", Key=key, ETag=upload).encode()
        )


class BucketHandler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        try:
            super().handle()
        except ConnectionError:
            # Clients are killed in the middle of requests.
            self.close_connection = True

    def answer(self):
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionAbortedError
        response = self.server.respond(self.command, self.path, self.headers, body)
        self.send_response(response.status)
        for header in [("content-length", len(response.body)), *response.headers]:
            self.send_header(*header)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    def log_message(self, *_):
        """Requests are in `Bucket.requests`."""
