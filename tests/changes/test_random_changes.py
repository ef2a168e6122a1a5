"""Random changes of random pipelines, under writes, reads and kills. `SEEDS=first-end`
selects the seeds.
"""

import contextlib
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import Server, connect, state, texts, until

pytestmark = pytest.mark.cluster_full

KEYS = range(12)
# Each has a row for every key. `a` and `b` are inputs, and `c` is a constant.
SHAPES = [
    (
        "SELECT {columns} FROM (SELECT k, v + {c} AS v FROM {a}) q",
        lambda k, a, _b, c: a[k] + c,
    ),
    (
        "SELECT {columns} FROM (SELECT k, max(v) % ({c} + 2) AS v FROM {a} GROUP BY k) q",
        lambda k, a, _b, c: a[k] % (c + 2),
    ),
    (
        "SELECT {columns} FROM (SELECT x.k, min(x.v + y.v) AS v FROM {a} x JOIN {b} y ON y.k = x.k / 2 GROUP BY x.k) q",
        lambda k, a, b, _c: a[k] + b[k // 2],
    ),
    (
        "SELECT {columns} FROM (SELECT k, max(v) AS v FROM (SELECT k, v FROM {a} UNION ALL SELECT k, v FROM {b}) u GROUP BY k) q",
        lambda k, a, b, _c: max(a[k], b[k]),
    ),
    (
        "SELECT {columns} FROM (SELECT k, max(v) OVER (PARTITION BY k % 3) AS v FROM {a}) q",
        lambda k, a, _b, _c: max(a[j] for j in KEYS if j % 3 == k % 3),
    ),
]
COLUMNS = ["k, v", "v, k", "k, v * 2 AS more, v", "'x' AS more, k, v"]


class Pipeline:
    def __init__(self, server, seed):
        self.server, self.random = server, random.Random(seed)
        self.views, self.models, self.tags = (
            [f"m{number}" for number in range(self.random.randint(2, 4))],
            {},
            iter(range(1000)),
        )
        server.run(
            "DROP TABLE IF EXISTS t, orders CASCADE",
            "CREATE TABLE t (k int PRIMARY KEY, v int, unused int)",
            "CREATE TABLE orders (k int) APPEND ONLY",
        )
        server.run(
            f"INSERT INTO t SELECT k, k, 0 FROM generate_series(0, {KEYS[-1]}) k",
            *map(self.definition, self.views),
        )
        self.watched = self.random.choice(["t", *self.views])
        server.run(
            f"CREATE INDEX ON {self.random.choice(self.views)} (v)",
            "CREATE MATERIALIZED VIEW keyed AS SELECT k, max(v) AS v FROM "
            + self.watched
            + " GROUP BY k",
            "CREATE MATERIALIZED VIEW versions AS SELECT k, v, valid_from, valid_to FROM history(keyed)",
            "CREATE MATERIALIZED VIEW sold AS SELECT o.k, t.v FROM orders o JOIN t FOR SYSTEM_TIME AS OF proctime() ON o.k = t.k",
            "INSERT INTO orders SELECT k FROM t; FLUSH",
        )
        self.versions = set()

    def definition(self, view):
        """The alias of its subquery tells which definition a view has after a kill."""
        query, model = self.random.choice(SHAPES)
        a, b = self.random.choices(["t", *self.views[: self.views.index(view)]], k=2)
        c, tag = self.random.randrange(3), f"q{next(self.tags)}"
        self.models[tag] = lambda rows: {k: model(k, rows[a], rows[b], c) for k in KEYS}
        query = (
            query.format(
                columns=self.random.choice(COLUMNS), a=a, b=b, c=c
            ).removesuffix("q")
            + tag
        )
        return f"SET streaming_parallelism = {self.random.randint(1, 3)}; CREATE OR REPLACE MATERIALIZED VIEW {view} AS {query}"

    def change(self):
        choices = [
            f"ALTER TABLE t ALTER unused TYPE {self.random.choice(['bigint', 'numeric', 'int'])}",
            f"ALTER TABLE t ADD c{next(self.tags)} int DEFAULT 1",
            *map(self.definition, self.views),
        ]
        statements = self.random.sample(choices, self.random.choice([1, 1, 2]))
        return f"BEGIN; {'; '.join(statements)}; {self.random.choice(['COMMIT'] * 5 + ['ROLLBACK'])}"

    def traffic(self, stop, is_killed, statement, expected):
        with (
            contextlib.suppress(*[psycopg.Error] * is_killed),
            connect(self.server.url) as client,
        ):
            while not stop.wait(0.005):
                assert texts(client, statement) == expected

    def step(self):
        change, is_killed, stop = (
            self.change(),
            self.random.random() < 0.04,
            threading.Event(),
        )
        print(change, "with a kill" * is_killed)
        write = f"UPDATE t SET v = (v * 7 + 3) % 100 WHERE k % 3 = {self.random.randrange(3)}"
        read = " UNION ".join(
            f"SELECT count(*) FROM {view}" for view in [*self.views, "keyed", "sold"]
        )
        with ThreadPoolExecutor() as pool:
            clients = [
                pool.submit(self.traffic, stop, is_killed, *work)
                for work in [(write, []), (read, [(str(len(KEYS)),)])]
            ]
            try:
                if is_killed:
                    pool.submit(state, self.server.connection, change)
                    time.sleep(self.random.random() * 0.1)
                    stop.set()
                    self.server.restart()
                else:
                    self.server.run(change)
            finally:
                stop.set()
            for client in clients:
                client.result()

    def read(self, relation):
        return sorted(
            (int(k), int(v))
            for k, v in self.server.rows(f"SELECT k, v FROM {relation}")
        )

    def check(self):
        until(lambda: state(self.server.connection, "FLUSH"), None)
        rows = {"t": dict(self.read("t"))}
        for view in self.views:
            rows[view] = self.models[
                self.server.rows(f"SHOW CREATE MATERIALIZED VIEW {view}")[0][1].split()[
                    -1
                ]
            ](rows)
            assert self.read(view) == list(rows[view].items()), view
            assert self.read(f"{view} WHERE v = {rows[view][0]}") == [
                row for row in rows[view].items() if row[1] == rows[view][0]
            ], view
        assert self.read("sold") == [(k, k) for k in KEYS]
        assert self.read("versions WHERE valid_to IS NULL") == list(
            rows[self.watched].items()
        )
        earlier, self.versions = (
            self.versions,
            set(self.server.rows("SELECT k, v, valid_from FROM versions")),
        )
        assert earlier <= self.versions


@pytest.mark.timeout(7200)
@pytest.mark.parametrize(
    "seeds", ["0-8", pytest.param("0-2000", marks=pytest.mark.nightly)]
)
@pytest.mark.parametrize(
    "fail_points", ["", "store.spill_early=error"], ids=["whole", "parts"]
)
@pytest.mark.cluster_nightly
@pytest.mark.full
def test_views_equal_their_models_and_keep_their_state(tmp_path, seeds, fail_points):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS=fail_points)
    for seed in range(*map(int, os.environ.get("SEEDS", seeds).split("-"))):
        print("seed", seed)
        pipeline = Pipeline(server, seed)
        pipeline.check()
        for _ in range(3):
            pipeline.step()
            pipeline.check()
    server.run("DROP TABLE t, orders CASCADE")
    server.expect("SELECT count(*) FROM eddy_catalog.sst_files", [("0",)])
