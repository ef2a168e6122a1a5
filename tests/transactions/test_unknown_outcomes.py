"""A commit that is cancelled may still take effect, so it must keep its row locks."""

import contextlib
import random
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import Server, connect

pytestmark = pytest.mark.cluster_sample


@pytest.mark.parametrize("clients", [1, 3])
def test_a_cancelled_commit_causes_no_lost_update(tmp_path, clients):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="actors_barrier@1=sleep(20)")
    server.run("CREATE TABLE accounts (id int PRIMARY KEY, balance int)", "INSERT INTO accounts SELECT generate_series(0, 200), 0")

    def transfer(client):
        rng, cancelled = random.Random(client), 0
        with connect(server.url) as connection:
            for target in range(1 + client, 40 * clients, clients):
                with contextlib.suppress(psycopg.errors.QueryCanceled):
                    connection.execute(f"SET statement_timeout = {rng.randrange(5, 120)}")
                try:
                    connection.execute(f"UPDATE accounts SET balance = balance + CASE id WHEN 0 THEN -1 ELSE 1 END WHERE id IN (0, {target})")
                except psycopg.errors.QueryCanceled:
                    cancelled += 1
        return cancelled

    with ThreadPoolExecutor() as pool:
        assert sum(pool.map(transfer, range(clients))) > 0
    server.run("FLUSH")
    assert server.rows("SELECT sum(balance), max(balance) FROM accounts") == [("0", "1")]
