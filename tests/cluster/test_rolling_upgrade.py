"""The rolling upgrade of `docs/cluster.md` under writes. `TESTED_PREVIOUS_PROGRAM`
names the binary of the last release.
"""

import contextlib
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import ROOT, TIMEOUT, Cluster, connect, until

PREVIOUS = os.environ.get("TESTED_PREVIOUS_PROGRAM")
pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(
        not PREVIOUS, reason="TESTED_PREVIOUS_PROGRAM does not name the last release"
    ),
]

NODES = (
    "meta-0",
    "meta-1",
    "meta-2",
    "compute-0",
    "compute-1",
    "frontend-0",
    "frontend-1",
)
SETUP = [
    # Without a key, so that a write that is applied twice shows.
    "CREATE SEQUENCE s",
    "CREATE TABLE events (writer INT, n INT, kind INT)",
    "CREATE TABLE kinds (kind INT PRIMARY KEY, name TEXT)",
    "INSERT INTO kinds SELECT k, 'kind ' || k FROM generate_series(0, 6) k",
]
TOTALS = "SELECT name, count(*), sum(n), max(n) FROM events JOIN kinds USING (kind) GROUP BY name"
LATEST = "SELECT writer, n FROM events ORDER BY n DESC, writer LIMIT 10"


class Writer:
    """Inserts numbered rows through one frontend. It reconnects after an error, and
    never repeats a row.
    """

    def __init__(self, number, url):
        self.number, self.url = number, url
        self.attempted, self.acknowledged = set(), set()

    def run(self, stop):
        numbers = itertools.count(len(self.attempted))
        while not stop.wait(0.1):
            try:
                with connect(
                    self.url,
                    connect_timeout=TIMEOUT,
                    options=f"-c statement_timeout={TIMEOUT}s",
                ) as connection:
                    while not stop.wait(0.01):
                        self.attempted.add(n := next(numbers))
                        connection.execute(
                            f"INSERT INTO events VALUES ({self.number}, {n}, {n % 7})"
                        )
                        self.acknowledged.add(n)
            except psycopg.OperationalError as error:
                print(f"writer {self.number}: {error.sqlstate} {error}")

    def wait_for_progress(self):
        wanted = len(self.acknowledged) + 20
        until(lambda: len(self.acknowledged) >= wanted, True)


@contextlib.contextmanager
def writing(writers):
    stop = threading.Event()
    with ThreadPoolExecutor(len(writers)) as pool:
        running = [pool.submit(writer.run, stop) for writer in writers]
        try:
            yield
        finally:
            stop.set()
            for future in running:
                future.result()


def check(url, writers, views):
    """Every acknowledged row is there once, no other row appears from nowhere, and the
    views equal their queries.
    """
    with connect(url) as connection:
        connection.execute("FLUSH")
        for writer in writers:
            found = [
                n
                for (n,) in connection.execute(
                    f"SELECT n FROM events WHERE writer = {writer.number}"
                )
            ]
            assert len(found) == len(set(found))
            assert writer.acknowledged <= set(found) <= writer.attempted
        for name, query in views.items():
            assert sorted(connection.execute(f"TABLE {name}")) == sorted(
                connection.execute(query)
            ), name
        assert connection.execute(
            "SELECT count(*) FROM eddy_catalog.nodes"
        ).fetchone() == (len(NODES),)


@pytest.mark.parametrize(
    "order", [NODES, NODES[::-1]], ids=["meta first", "frontends first"]
)
def test_no_write_is_lost_or_repeated(order, tmp_path):
    cluster = Cluster(tmp_path, NODES, ROOT / PREVIOUS)
    writers = [Writer(number, url) for number, url in enumerate(cluster.urls)]
    views = {}

    def create_view(name, query):
        with connect(cluster.urls[len(views) % 2]) as connection:
            connection.execute(f"CREATE MATERIALIZED VIEW {name} AS {query}")
        views[name] = query

    def wait_for_writes():
        for writer in writers:
            writer.wait_for_progress()

    with connect(cluster.urls[0]) as connection:
        for statement in SETUP:
            connection.execute(statement)
    create_view("totals", TOTALS)
    create_view("latest", LATEST)

    cluster.program = os.environ["TESTED_PROGRAM"]
    with writing(writers):
        wait_for_writes()
        for step, node in enumerate(order):
            print(f"upgrading {node}")
            cluster.stop(node)
            cluster.start(node)
            wait_for_writes()
            # Plans must pass between the releases too.
            create_view(f"totals_{step}", TOTALS)
            with connect(cluster.urls[step % 2]) as connection:
                connection.execute(
                    f"CREATE TABLE coded_{step} (code TEXT DEFAULT 'A-' || nextval('s'))"
                )
    for url in cluster.urls:
        check(url, writers, views)

    # The new release recovers from what both have written.
    cluster.kill()
    cluster.start(*NODES)
    with writing(writers):
        wait_for_writes()
    check(cluster.urls[0], writers, views)
    with connect(cluster.urls[0]) as connection:
        connection.execute("ALTER SEQUENCE s RENAME TO r; CREATE SEQUENCE s START 500")
        for step in range(len(order)):
            insert = f"INSERT INTO coded_{step} DEFAULT VALUES RETURNING code"
            assert connection.execute(insert).fetchone() == (f"A-{step + 1}",)
