"""All consumers at once stay within the memory limit, and give right answers."""

import hashlib
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import texts

LIMIT = 512 << 20
SECONDS = int(os.environ.get("MIX_SECONDS", "1200"))
SEED = int(os.environ.get("MIX_SEED", "1"))
# By table: the length of a row's text, in copies of a digest, and the number of rows.
SIZES = {"small": (3, 200000), "wide": (940, 4000), "huge": (31250, 100)}


def body(table):
    return f"repeat(md5(id::text), {SIZES[table][0]})"


def text_bytes(table):
    return 32 * SIZES[table][0] * SIZES[table][1]


class Client:
    """Each method is one consumer. Updates change only `v`, so the texts are known."""

    def __init__(self, server, seed):
        self.server, self.random = server, random.Random(seed)
        self.connection = server.login("root")

    def one(self, query):
        return int(texts(self.connection, query)[0][0])

    def update(self, table):
        part = self.random.randrange(10)
        self.connection.execute(f"UPDATE {table} SET v = v + 1 WHERE id % 10 = {part}")

    def sort(self, table):
        rows = f"SELECT body FROM {table} ORDER BY body OFFSET 1"
        assert (
            self.one(f"SELECT count(md5(body)) FROM ({rows}) s") == SIZES[table][1] - 1
        )

    def join(self, table):
        pairs = f"{table} a JOIN {table} b USING (id) WHERE a.body = b.body"
        assert self.one(f"SELECT count(*) FROM {pairs}") == SIZES[table][1]

    def window(self, table):
        rows = f"SELECT body, count(*) OVER () n FROM {table} OFFSET 0"
        query = f"SELECT sum(length(body)) FROM ({rows}) s WHERE n = {SIZES[table][1]}"
        assert self.one(query) == text_bytes(table)

    def distinct(self, table):
        assert self.one(f"SELECT count(DISTINCT body) FROM {table}") == SIZES[table][1]

    def cursor(self, table):
        with self.connection.transaction():
            self.connection.execute(
                f"DECLARE c CURSOR FOR SELECT id, body FROM {table}"
            )
            for key, text in texts(self.connection, "FETCH 5 FROM c"):
                assert text == hashlib.md5(key.encode()).hexdigest() * SIZES[table][0]
            time.sleep(self.random.random())

    def read_slowly(self, response):
        with response:
            assert response.status_code in (200, 503)
            for _, _ in zip(range(2), response.iter_content(1 << 16), strict=False):
                time.sleep(self.random.random() / 2)

    def download(self, table):
        query, csv = {"sql": f"TABLE {table}"}, {"accept": "text/csv"}
        self.read_slowly(
            self.server.request(
                "POST", "/v1/sql", "root", json=query, headers=csv, stream=True
            )
        )

    def feed(self, table):
        path = f"/v1/tables/{table}/changes?from=snapshot"
        self.read_slowly(self.server.request("GET", path, "root", stream=True))

    def function(self, _):
        assert self.one(f"SELECT f{self.random.randrange(4)}(1)") == 1

    def prepare(self, table):
        for number in self.random.sample(range(2000), 50):
            query = f"SELECT count(*) + {number} FROM {table} a JOIN small USING (id) WHERE id = %s"
            rows = self.connection.execute(query, [1], prepare=True).fetchall()
            assert rows == [(number + 1,)]

    def views(self, table):
        difference = f"SELECT (SELECT sum(s) FROM {table}_sums) - sum(v) FROM {table}"
        assert self.one(difference) == 0
        first = f"SELECT id FROM {table} ORDER BY v DESC, id LIMIT 5"
        assert self.one(f"SELECT count(*) FROM {table}_top WHERE id IN ({first})") == 5

    def run(self, end):
        """Returns how many actions were answered, and how many got 53200."""
        actions = [
            self.update,
            self.sort,
            self.join,
            self.window,
            self.distinct,
            self.cursor,
        ]
        actions += [self.download, self.feed, self.function, self.prepare, self.views]
        counts = [0, 0]
        while time.monotonic() < end:
            try:
                self.random.choice(actions)(self.random.choice(list(SIZES)))
                counts[0] += 1
            except psycopg.errors.OutOfMemory:
                counts[1] += 1
            except psycopg.errors.DeadlockDetected:
                pass
        return counts


def create(server, folder):
    for table, (_, rows) in SIZES.items():
        server.run(
            f"CREATE TABLE {table} (id int PRIMARY KEY, v int, body text)",
            f"INSERT INTO {table} SELECT id, 0, {body(table)} FROM generate_series(1, {rows}) id",
            f"CREATE MATERIALIZED VIEW {table}_sums AS SELECT id % 100, sum(v) s FROM {table} GROUP BY 1",
            f"CREATE MATERIALIZED VIEW {table}_top AS TABLE {table} ORDER BY v DESC, id LIMIT 5",
            f"CREATE SINK {table}_files FROM {table} WITH (connector = 'file', path = '{folder / table}',"
            " type = 'append-only', force_append_only = 'true') FORMAT PLAIN ENCODE PARQUET",
        )
    for number in range(4):
        server.run(
            f"CREATE FUNCTION f{number}(x int) RETURNS int LANGUAGE javascript AS $$"
            "const table = new Uint8Array(40e6).fill(1);"
            f"export function f{number}(x) {{ return table[x] }} $$"
        )


@pytest.mark.nightly
@pytest.mark.timeout(SECONDS + 600)
def test_a_mix_of_all_consumers(limited, tmp_path):
    create(limited, tmp_path)
    print(f"after the load: {limited.resident_peak() >> 20} MiB")
    clients = [Client(limited, SEED * 100 + number) for number in range(6)]
    end = time.monotonic() + SECONDS
    with ThreadPoolExecutor(len(clients)) as pool:
        counts = list(pool.map(lambda client: client.run(end), clients))
    answered, refused = map(sum, zip(*counts, strict=True))
    print(
        f"{answered} answered, {refused} refused, {limited.resident_peak() >> 20} MiB"
    )
    assert limited.rows("SELECT DISTINCT status FROM eddy_catalog.jobs") == [
        ("running",)
    ]
    assert answered > 4 * refused
    assert limited.resident_peak() < 1.15 * LIMIT
