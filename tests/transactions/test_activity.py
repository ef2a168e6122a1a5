"""What `pg_stat_activity` shows. A statement is active, and can be cancelled, from its
planning until its last row.
"""

import asyncio
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import pytest

from harness import connect, state, until

pytestmark = pytest.mark.cluster_full

ENDLESS = "SELECT count(md5(n::text)) FROM generate_series(1, 9000000000) n"
# Its first rows come at once.
ENDLESS_TAIL = "SELECT n FROM generate_series(1, 9000000000) n WHERE n < 200000 OR md5(n::text) = ''"
ABORTED = "idle in transaction (aborted)"


def activity(server, client, columns):
    return server.connection.execute(
        f"SELECT {columns} FROM pg_stat_activity WHERE pid = {client.info.backend_pid}"
    ).fetchone()


def state_of(server, pid):
    return server.connection.execute(
        "SELECT state FROM pg_stat_activity WHERE pid = %s", [pid]
    ).fetchone()[0]


def cancel_active(server, statement):
    def active():
        return server.connection.execute(
            "SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query = %s",
            [statement],
        ).fetchall()

    found = until(active, bool)
    # By then it is past its planning.
    time.sleep(0.5)
    assert active() == found
    server.run(f"SELECT pg_cancel_backend({found[0][0]})")


def copy_out(client, statement):
    with client.cursor().copy(statement) as copy:
        list(copy)


def with_asyncpg(server, use):
    async def run():
        client = await asyncpg.connect(server.url)
        try:
            await client.execute("BEGIN")
            await asyncio.wait_for(use(client, client.get_server_pid()), 60)
        finally:
            client.terminate()

    asyncio.run(run())


@pytest.mark.parametrize(
    ("statement", "run"),
    [
        (ENDLESS, lambda client, text: client.execute(text)),
        (ENDLESS, lambda client, text: client.execute(text, prepare=True)),
        (f"COPY ({ENDLESS}) TO STDOUT", copy_out),
    ],
    ids=["simple", "extended", "copy"],
)
def test_a_query_is_active_until_its_last_row(server, statement, run):
    with connect(server.url) as client, ThreadPoolExecutor(1) as pool:
        client.execute("SET statement_timeout = '30s'")
        running = pool.submit(run, client, statement)
        cancel_active(server, statement)
        assert "user request" in str(running.exception())
        assert state_of(server, client.info.backend_pid) == "idle"
        client.execute("SELECT generate_series(1, 100000)")
        assert state_of(server, client.info.backend_pid) == "idle"


@pytest.mark.cluster_sample
def test_a_rest_query_is_active_until_its_last_row(server):
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(server.post, "/v1/sql", ENDLESS, "text/plain")
        cancel_active(server, ENDLESS)
        assert "57014" in running.result().text


@pytest.mark.parametrize(
    "statement",
    [
        "SELEC",
        "SELECT missing",
        "SELECT 1 / (100000 - n) FROM generate_series(1, 100000) n",
    ],
)
def test_any_error_shows_the_transaction_as_aborted(server, statement):
    with connect(server.url) as client:
        client.execute("BEGIN")
        assert state(client, statement)
        assert state_of(server, client.info.backend_pid) == ABORTED


@pytest.mark.full
def test_a_suspended_portal_is_idle(server):
    async def use(client, pid):
        await client.execute("SET statement_timeout = '2s'")
        cursor = await client.cursor(ENDLESS_TAIL)
        assert len(await cursor.fetch(10)) == 10
        assert state_of(server, pid) == "idle in transaction"
        server.run(f"SELECT pg_cancel_backend({pid})")
        await asyncio.sleep(2.2)
        assert len(await cursor.fetch(50000)) == 50000
        with pytest.raises(asyncpg.QueryCanceledError, match="timeout"):
            await cursor.fetch(1000000)
        assert state_of(server, pid) == ABORTED

    with_asyncpg(server, use)


def test_a_resumed_portal_is_active_after_another_statement(server):
    async def use(client, _):
        cursor = await client.cursor(ENDLESS_TAIL)
        await cursor.fetch(10)
        await client.execute("SELECT 1")
        with pytest.raises(asyncpg.QueryCanceledError, match="user request"):
            await asyncio.gather(
                cursor.fetch(1000000),
                asyncio.to_thread(cancel_active, server, ENDLESS_TAIL),
            )

    with_asyncpg(server, use)


def test_the_query_is_the_last_that_the_client_sent(either):
    with connect(either.url) as client:
        client.execute("CREATE TABLE t (k int)")
        for statement in [
            "SELEC",
            "SELECT missing",
            "PREPARE p AS SELECT 1",
            "EXECUTE p",
        ]:
            state(client, statement)
            assert activity(either, client, "state, query") == ("idle", statement)
        with client.pipeline():
            client.execute("INSERT INTO t VALUES (1)")
            client.execute("SELECT 2").fetchall()
            assert activity(either, client, "state, xact_start IS NULL") == (
                "active",
                False,
            )
        assert activity(either, client, "state, query, xact_start") == (
            "idle",
            "SELECT 2",
            None,
        )
        with client.cursor().copy("COPY t FROM STDIN"):
            until(
                lambda: activity(either, client, "state, query"),
                ("active", "COPY t FROM STDIN"),
                10,
            )
        assert activity(either, client, "state, query") == ("idle", "COPY t FROM STDIN")


def test_a_failed_statement_shows_no_credentials(server):
    with connect(server.url) as client:
        for statement in [
            "CREATE USR u PASSWORD 'pencil'",
            'CREATE USR u IDENTIFIED BY "pencil"',
            "ALTER USER missing PASSWORD 'pencil'",
            "CREATE SECRET s AS 'pencil",
            "SELECT * FROM read_cvs('s3://bucket/rows?secret_access_key=pencil')",
            "SELECT 1; ALTR USER u PASSWORD 'pencil'",
            "SET s3_key 'pencil'",
            "postgres://user:pencil@host/dev",
        ]:
            assert state(client, statement)
            [query] = activity(server, client, "query")
            assert query.startswith(statement[:10])
            assert "pencil" not in query


def test_times_follow_transactions_and_statements(either):
    with connect(either.url) as client:
        assert activity(
            either, client, "xact_start, query_start, state_change >= backend_start"
        ) == (None, None, True)
        client.execute("BEGIN")
        began, started, _ = client.execute(
            "SELECT now(), statement_timestamp(), pg_sleep(0.2)"
        ).fetchone()
        assert activity(either, client, "xact_start, query_start") == (began, started)
        assert activity(
            either, client, "state_change - query_start >= interval '0.2 seconds'"
        ) == (True,)
        client.execute("COMMIT")
        assert activity(either, client, f"xact_start, query_start > '{started}'") == (
            None,
            True,
        )
        assert activity(
            either,
            either.connection,
            "xact_start = now(), query_start = statement_timestamp()",
        ) == (True, True)


def test_the_client_has_an_address_and_a_port(either):
    with (
        connect(either.url) as client,
        socket.fromfd(client.fileno(), socket.AF_INET, socket.SOCK_STREAM) as stream,
    ):
        address, port = activity(either, client, "client_addr, client_port")
        assert (str(address), port) == stream.getsockname()


def test_planning_that_waits_for_files_can_be_interrupted(server):
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        connect(server.url) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        options = f"region=us-east-1&endpoint=http://127.0.0.1:{silent.getsockname()[1]}&access_key_id=key&secret_access_key=pencil"
        statement = f"SELECT * FROM read_csv('s3://bucket/rows.csv?{options}')"
        running = pool.submit(client.execute, statement)
        _, shown = until(
            lambda: activity(server, client, "state, query"),
            lambda row: row[0] == "active",
            10,
        )
        assert "pencil" not in shown
        cancel_active(server, shown)
        assert "user request" in str(running.exception())
        client.execute("SET statement_timeout = '1s'")
        assert state(client, statement) == "57014"
        assert state(client, f"PREPARE p AS {statement}") == "57014"


def test_a_cursor_that_waits_for_a_lock_times_out(either):
    either.run(
        "CREATE TABLE t (k int PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
        "BEGIN",
        "DELETE FROM t",
    )
    with connect(either.url) as client:
        client.execute("SET statement_timeout = '500ms'; SET lock_timeout = '20s'")
        assert (
            state(
                client,
                "BEGIN; DECLARE c CURSOR FOR SELECT k FROM t FOR UPDATE; FETCH c",
            )
            == "57014"
        )
    either.run("ROLLBACK")
