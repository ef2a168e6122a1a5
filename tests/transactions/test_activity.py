"""A statement is active, can be cancelled and can time out for as long as its rows are being read."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import asyncpg
import pytest

from harness import connect, state, until

pytestmark = pytest.mark.cluster_sample

ENDLESS = "SELECT count(md5(n::text)) FROM generate_series(1, 9000000000) n"
# Its first rows come at once.
ENDLESS_TAIL = "SELECT n FROM generate_series(1, 9000000000) n WHERE n < 200000 OR md5(n::text) = ''"
ABORTED = "idle in transaction (aborted)"


def state_of(server, pid):
    return server.connection.execute("SELECT state FROM pg_stat_activity WHERE pid = %s", [pid]).fetchone()[0]


def cancel_active(server, statement):
    def active():
        return server.connection.execute("SELECT pid FROM pg_stat_activity WHERE state = 'active' AND query = %s", [statement]).fetchall()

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


def test_a_rest_query_is_active_until_its_last_row(server):
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(server.post, "/v1/sql", ENDLESS, "text/plain")
        cancel_active(server, ENDLESS)
        assert "57014" in running.result().text


@pytest.mark.parametrize("statement", ["SELEC", "SELECT missing", "SELECT 1 / (100000 - n) FROM generate_series(1, 100000) n"])
def test_any_error_shows_the_transaction_as_aborted(server, statement):
    with connect(server.url) as client:
        client.execute("BEGIN")
        assert state(client, statement)
        assert state_of(server, client.info.backend_pid) == ABORTED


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
            await asyncio.gather(cursor.fetch(1000000), asyncio.to_thread(cancel_active, server, ENDLESS_TAIL))

    with_asyncpg(server, use)
