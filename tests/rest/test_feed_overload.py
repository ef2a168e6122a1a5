"""Change feeds that are opened while the server has no request slot free."""

import contextlib
import http.client
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from harness import TIMEOUT

pytestmark = pytest.mark.cluster_full

REQUEST_SLOTS = 256
SUPERUSER_SLOTS = 16
WAITING = "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT pg_advisory_xact_lock(1)'"


@contextlib.contextmanager
def overloaded(server):
    server.run("SELECT pg_advisory_lock(1)")
    with contextlib.ExitStack() as stack:
        for taken in range(1, REQUEST_SLOTS + SUPERUSER_SLOTS + 1):
            connection = stack.enter_context(
                contextlib.closing(
                    http.client.HTTPConnection(server.http.removeprefix("http://"))
                )
            )
            connection.request(
                "POST",
                "/v1/sql",
                "SELECT pg_advisory_xact_lock(1)",
                {"content-type": "text/plain"},
            )
            if taken >= REQUEST_SLOTS:
                server.expect(WAITING, [(str(taken),)])
        yield
    server.run("SELECT pg_advisory_unlock(1)")


def events(response):
    """Each event's ID and data."""
    fields = {}
    for line in response.iter_lines(chunk_size=1, decode_unicode=True):
        if line:
            fields.update([line.split(": ", 1)])
        else:
            yield fields.pop("id", None), json.loads(fields.pop("data"))


def test_an_event_source_gets_a_stream_that_it_can_resume(server):
    def follow(headers, table="t"):
        return requests.get(
            f"{server.http}/v1/tables/{table}/changes?from=now",
            headers={"accept": "text/event-stream"} | headers,
            stream=True,
            timeout=TIMEOUT,
        )

    server.run("CREATE TABLE t (n int PRIMARY KEY)")
    with follow({}) as feed:
        position, _ = next(events(feed))
    server.run("INSERT INTO t VALUES (1)")
    resuming, browser = {"last-event-id": position}, {"cache-control": "no-cache"}
    with overloaded(server), ThreadPoolExecutor() as pool:
        resumed, new, plain, other_type = pool.map(
            follow, [resuming, browser, {}, resuming | {"accept": "*/*"}]
        )
    assert (plain.status_code, other_type.status_code) == (503, 503)
    for response, expected in [(resumed, position), (new, None)]:
        assert (response.status_code, response.headers["content-type"]) == (
            200,
            "text/event-stream",
        )
        assert [
            (at, data["event"], data["error"]["code"]) for at, data in events(response)
        ] == [(expected, "end", "53300")]
    with follow(resuming) as feed:
        assert next(
            data["changes"] for _, data in events(feed) if data["event"] != "progress"
        ) == [{"op": "insert", "row": {"n": 1}}]
    assert follow(resuming, "missing").status_code == 404
