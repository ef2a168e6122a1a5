"""What drivers expect of the protocol, and programs of HTTP."""

import asyncio
import gzip
import ipaddress
import socket
import struct
import threading
import urllib.parse

import asyncpg
import psycopg
import pyarrow
import pytest
import requests

from harness import connect, state, until


def message(kind, body=b""):
    return kind + struct.pack("!i", len(body) + 4) + body


class RawClient:
    def __init__(self, server, version=196608):
        self.socket = socket.create_connection(
            ("127.0.0.1", urllib.parse.urlsplit(server.url).port), timeout=20
        )
        self.input = self.socket.makefile("rb")
        self.greeting = self.ask(
            message(b"", struct.pack("!i", version) + b"user\0root\0database\0dev\0\0")
        )

    def ask(self, *messages):
        """The answers up to ReadyForQuery."""
        self.socket.sendall(b"".join(messages))
        answers = []
        while not answers or answers[-1][0] != b"Z":
            kind, length = struct.unpack("!ci", self.input.read(5))
            answers.append((kind, self.input.read(length - 4)))
        return answers

    def query(self, text):
        return self.ask(message(b"Q", text + b"\0"))


def portal(text):
    return message(b"P", b"\0" + text + b"\0\0\0") + message(b"B", b"p\0\0" + bytes(6))


def execute(rows):
    return message(b"E", b"p\0" + struct.pack("!i", rows))


def test_everything_up_to_sync_is_one_transaction(server):
    server.run("CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL)")

    async def batches():
        connection = await asyncpg.connect(server.url)
        with pytest.raises(asyncpg.NotNullViolationError):
            await connection.executemany(
                "INSERT INTO t VALUES ($1, $2)", [(1, 1), (2, None)]
            )
        assert await connection.fetchval("SELECT count(*) FROM t") == 0
        await connection.executemany(
            "INSERT INTO t VALUES ($1, $2)", [(n, n) for n in range(5)]
        )
        await connection.execute("UPDATE t SET v = coalesce($1, v)", None)
        async with connection.transaction():
            cursor = await connection.cursor("SELECT id FROM t ORDER BY id")
            assert await cursor.forward(2) == 2
            assert [row[0] for row in await cursor.fetch(2)] == [2, 3]
            assert [row[0] for row in await cursor.fetch(2)] == [4]
        assert await connection.fetchval(
            "SELECT $1::inet[]", [ipaddress.ip_address("10.0.0.1")]
        ) == [ipaddress.ip_address("10.0.0.1")]
        await connection.execute("SET timezone = 'Europe/Berlin'")
        assert (
            await connection.fetchval("SELECT '2024-07-01 00:30'::timestamptz")
        ).isoformat() == "2024-06-30T22:30:00+00:00"
        await connection.execute(
            "CREATE TYPE mood AS ENUM ('low'); CREATE TYPE pair AS (a int, b text)"
        )
        assert await connection.fetchval("SELECT $1::mood[]", ["low"]) == ["low"]

    asyncio.run(batches())


def test_portals_and_messages_that_end_a_cycle(server):
    client, sync = RawClient(server, version=196610), message(b"S")
    assert client.greeting[0] == (b"v", struct.pack("!ii", 196608, 0))
    assert [
        kind for kind, _ in client.ask(message(b"F", struct.pack("!ihhh", 1, 0, 0, 0)))
    ] == [b"E", b"Z"]
    answers = client.ask(
        portal(b"SELECT generate_series(1, 5)"),
        execute(2),
        execute(2),
        execute(2),
        sync,
    )
    assert (b"C", b"SELECT 1\0") in answers
    client.query(b"BEGIN")
    client.ask(portal(b"SELECT 1"), sync)
    client.query(b"COMMIT")
    assert b"C34000" in client.ask(execute(0), sync)[0][1]
    client.query(b"BEGIN; DECLARE p CURSOR FOR SELECT generate_series(1, 3)")
    assert [kind for kind, _ in client.ask(execute(2), execute(2), sync)] == [
        b"D",
        b"D",
        b"s",
        b"D",
        b"C",
        b"Z",
    ]
    client.query(b"SELECT 1 / 0")
    assert b"C25P02" in client.ask(message(b"P", b"\0SELECT 1\0\0\0"), sync)[0][1]
    client.query(b"ROLLBACK")
    with_nul = message(b"B", b"\0\0" + struct.pack("!hhi", 0, 1, 2) + b"a\0" + bytes(2))
    assert (
        b"C22021"
        in client.ask(message(b"P", b"\0SELECT $1::text\0\0\0"), with_nul, sync)[1][1]
    )


def test_notifications_arrive_after_commit_on_every_frontend(cluster):
    listeners, sender = [connect(url) for url in cluster.urls], connect(cluster.urls[0])
    for listener in listeners:
        listener.execute("LISTEN jobs")
    for text in (
        "BEGIN; NOTIFY jobs, 'undone'; ROLLBACK",
        "NOTIFY other",
        "BEGIN; NOTIFY jobs, 'a'; NOTIFY jobs, 'a'; COMMIT",
        "SELECT pg_notify('jobs', 'é')",
    ):
        sender.execute(text)
    for listener in listeners:
        assert [
            (got.payload, got.pid)
            for got in listener.notifies(timeout=20, stop_after=2)
        ] == [(text, sender.info.backend_pid) for text in "aé"]
    sender.execute("SELECT pg_advisory_lock(5)")
    assert listeners[1].execute("SELECT pg_try_advisory_lock(5)").fetchone() == (False,)
    sender.close()
    until(
        lambda: listeners[1].execute("SELECT pg_try_advisory_lock(5)").fetchone(),
        (True,),
    )


def test_a_terminated_session_gives_up_its_locks(server):
    server.run("CREATE TABLE t (id int PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    idle, busy = connect(server.url), connect(server.url)
    idle.execute("BEGIN; DELETE FROM t; CREATE TABLE n (a int)")
    server.run(
        f"SELECT pg_terminate_backend({idle.info.backend_pid})", "UPDATE t SET id = 2"
    )
    assert state(idle, "SELECT 1") == "57P01"
    threading.Timer(
        0.3, server.run, [f"SELECT pg_terminate_backend({busy.info.backend_pid})"]
    ).start()
    assert state(busy, "SELECT pg_sleep(60)") == "57P01"
    server.expect("SELECT name FROM eddy_catalog.jobs", [("t",)])


def copied(connection, statement, data=None):
    with connection.cursor().copy(statement) as copy:
        return copy.write(data) if data else b"".join(copy)


def test_encodings_and_options_of_copy(server):
    server.run("CREATE TABLE t (id serial, a text, b text)")
    latin = connect(server.url, client_encoding="latin1")
    latin.execute("INSERT INTO t (a, b) SELECT %t, 'ü' || %b", ("é", "ñ"))
    for binary in (False, True):
        result = latin.execute('SELECT a AS "ä", ARRAY[b] FROM t', binary=binary)
        assert (result.description[0].name, result.fetchone()) == ("ä", ("é", ["üñ"]))
    assert state(latin, "SELECT chr(8364)") == "22P05"
    own = server.connection
    assert (
        copied(
            own,
            "COPY t (a, b) TO STDOUT (FORMAT csv, ENCODING 'LATIN1', FORCE_QUOTE (a))",
        )
        == b'"\xe9",\xfc\xf1\n'
    )
    copied(
        own,
        "COPY t (a, b) FROM STDIN (FORMAT csv, FORCE_NULL (a), FORCE_NOT_NULL (b), ENCODING 'WIN1252')",
        b'"",\r\x80,x\r',
    )
    copied(own, "COPY t (a, b) FROM STDIN", b"one\\\ntwo\t\\\\\n")
    own.execute("INSERT INTO t (a) VALUES (%b)", [ipaddress.ip_address("10.0.0.1")])
    assert server.rows("SELECT a, b FROM t ORDER BY id")[1:] == [
        (None, ""),
        ("€", "x"),
        ("one\ntwo", "\\"),
        ("10.0.0.1/32", None),
    ]
    assert copied(own, "COPY (SELECT 1, NULL) TO STDOUT CSV FORCE QUOTE *") == b'"1",\n'
    for statement, code in [
        ("COPY t TO STDOUT (QUOTE '\"')", "0A000"),
        ("COPY t TO STDOUT (FORMAT csv, FORCE_QUOTE (z))", "42P10"),
    ]:
        with pytest.raises(psycopg.Error) as raised:
            copied(own, statement)
        assert raised.value.sqlstate == code
    assert state(own, "SET datestyle = German, SQL") == "22023"


def test_policies_for_an_existing_key(server):
    for policy, rows in [
        ("", (None, "b")),
        ("ON CONFLICT DO NOTHING", ("a", None)),
        ("ON CONFLICT DO UPDATE IF NOT NULL", ("a", "b")),
    ]:
        server.run(
            f"CREATE TABLE t (id int PRIMARY KEY, a text, b text) {policy}",
            "INSERT INTO t VALUES (1, 'a', NULL)",
            "INSERT INTO t VALUES (1, NULL, 'b')",
        )
        assert server.rows("SELECT a, b FROM t") == [rows]
        server.run("DROP TABLE t")


def test_only_dbt_leaves_its_first_transaction_block(server):
    for name, status in [("dbt", "IDLE"), ("other", "INTRANS")]:
        connection = connect(server.url, application_name=name)
        connection.execute("BEGIN; SET RW_IMPLICIT_FLUSH TO true")
        assert connection.info.transaction_status.name == status


def raw_http(server, request):
    with socket.create_connection(
        ("127.0.0.1", urllib.parse.urlsplit(server.http).port), timeout=20
    ) as connection:
        connection.sendall(request)
        return connection.makefile("rb").read()


def test_http_as_its_standards_say(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, j jsonb, n inet[])",
        "CREATE MATERIALIZED VIEW m AS SELECT id FROM t",
    )
    rows, body = (
        f"{server.http}/v1/tables/t/rows",
        b'[{"id": 1, "j": {"a": 1}, "n": ["10.0.0.1"]}]',
    )
    assert server.post(
        "/v1/tables/t/rows", gzip.compress(body), **{"content-encoding": "gzip"}
    ).ok
    assert (
        server.post("/v1/tables/t/rows", body, **{"content-encoding": "br"}).status_code
        == 415
    )
    assert (
        server.post(
            "/v1/tables/t/rows",
            gzip.compress(b" " * (80 << 20)),
            **{"content-encoding": "gzip"},
        ).status_code
        == 413
    )
    kind = "application/vnd.apache.arrow.stream"
    answer = requests.get(
        rows, headers={"accept": f"text/csv;q=0, {kind}"}, timeout=20
    ).content
    assert pyarrow.ipc.open_stream(answer).read_all().to_pylist() == [
        {"id": 1, "j": '{"a": 1}', "n": ["10.0.0.1"]}
    ]
    assert server.post("/v1/tables/t/rows", answer, kind).ok and server.rows(
        "SELECT j -> 'a' FROM t"
    ) == [("1",)]
    assert raw_http(
        server, b"GET /v1/views/m/rows HTTP/1.0\r\nAccept: text/csv\r\n\r\n"
    ).partition(b"\r\n\r\n")[2].split() == [b"id", b"1"]
    two = b"HEAD /v1/views/m/changes HTTP/1.1\r\nHost: localhost\r\n\r\nGET /healthz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    assert raw_http(server, two).count(b"HTTP/1.1 200") == 2
    with requests.get(
        f"{server.http}/v1/views/m/changes",
        headers={"connection": "Upgrade", "upgrade": "h2c"},
        stream=True,
        timeout=20,
    ) as feed:
        assert feed.headers["content-type"] == "text/event-stream"
    old = requests.get(
        f"{server.http}/v1/views/m/changes",
        headers={"upgrade": "websocket", "sec-websocket-version": "8"},
        timeout=20,
    )
    assert (old.status_code, old.headers["sec-websocket-version"]) == (426, "13")
    assert (
        requests.delete(
            f"{server.http}/v1/views/m", headers={"if-match": '"wrong"'}, timeout=20
        ).status_code
        == 412
    )
    assert b" 400 " in raw_http(server, b"GET /v1/tables/t/rows?j=%ff HTTP/1.0\r\n\r\n")
    assert (
        "accept-encoding"
        in requests.get(
            f"{server.http}/openapi.json",
            headers={"accept-encoding": "identity"},
            timeout=20,
        ).headers["vary"]
    )
