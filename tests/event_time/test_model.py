"""Random views over random out-of-order input, with kills, rescaling and eviction, against a model.

The model decides which rows are late, and what temporal joins and `now()` give. All
else is a batch query of `constructs.py`. TIME_SEEDS=first:end chooses the rounds,
TIME_VIEWS the views of each. With TIME_POSTGRES=url, PostgreSQL answers the batch
queries too.
"""

import datetime
import os
import random
import sqlite3
import time
from collections import Counter

import psycopg
import pytest

from event_time.constructs import Constructs
from harness import Server, until

pytestmark = [pytest.mark.cluster_full, pytest.mark.long]

SEEDS = range(*map(int, os.environ.get("TIME_SEEDS", "0:3").split(":")))
VIEWS = int(os.environ.get("TIME_VIEWS", "60"))
STEPS = 48
COLUMNS = {
    "a": "n INT, k INT, v INT",
    "b": "n INT, k INT, v INT",
    "c": "k INT PRIMARY KEY, w INT",
    "m": "k INT, v INT",
}


def plain(rows):
    """Rows as a bag, with times in seconds."""
    seconds = lambda cell: (
        cell.replace(tzinfo=datetime.UTC).timestamp()
        if isinstance(cell, datetime.datetime)
        else cell
    )
    return Counter(
        tuple(None if cell is None else float(seconds(cell)) for cell in row)
        for row in rows
    )


class BatchView:
    def __init__(self, view, closes):
        self.view, self.closes = view, closes and view.final is not None
        self.query = view.query + " EMIT ON WINDOW CLOSE" * self.closes

    def check(self, run, name):
        batch = f"SELECT {self.view.shown} FROM ({self.view.batch}) result"
        final = self.view.final if self.closes else "TRUE"
        for table, watermark in run.watermarks.items():
            final = final.replace(f":{table}", str(watermark))
        found = run.read(f"SELECT * FROM {name}")
        for oracle in run.oracles:
            expected = plain(oracle.execute(f"{batch} WHERE {final}").fetchall())
            assert found == expected, (
                f"{self.query}\nextra {found - expected}\nmissing {expected - found}\n{run.watermarks}"
            )
        if run.is_over and not self.closes:
            assert run.read(self.view.query) == found, f"SELECT differs: {self.query}"


class TemporalView:
    """Remembers what each copy of a left row matched when it came."""

    def __init__(self, rng):
        self.left, self.is_outer, self.by_index, self.above = (
            rng.choice("am"),
            rng.random() < 0.5,
            rng.random() < 0.4,
            rng.choice([None, 2]),
        )
        on = ("l.v = r.w" if self.by_index else "l.k = r.k") + (
            f" AND r.w > {self.above}" if self.above else ""
        )
        self.query = f"SELECT l.k, l.v, r.k AS rk, r.w FROM {self.left} l {'LEFT' * self.is_outer} JOIN c FOR SYSTEM_TIME AS OF PROCTIME() r ON {on}"
        self.copies = {}

    def follow(self, model):
        key = "n" if self.left == "a" else "id"
        rows, right = (
            set(model.execute(f"SELECT {key}, k, v FROM {self.left}")),
            model.execute("SELECT k, w FROM c").fetchall(),
        )
        self.copies = {
            row: joined for row, joined in self.copies.items() if row in rows
        }
        for row in rows - self.copies.keys():
            _, k, v = row
            wanted = v if self.by_index else k
            found = [
                r
                for r in right
                if wanted is not None
                and r[self.by_index] == wanted
                and r[1] > (self.above or -1)
            ]
            self.copies[row] = [
                (k, v, *r) for r in found or [(None, None)] * self.is_outer
            ]

    def check(self, run, name):
        assert run.read(f"SELECT * FROM {name}") == plain(
            row for joined in self.copies.values() for row in joined
        ), self.query


class ClockView:
    """`due` lies within seconds of the start, so rows come and go while the round runs."""

    def __init__(self, rng):
        self.low, self.high, self.flag = (
            rng.choice([None, 0, 2]),
            rng.choice([None, 0, 1]),
            rng.choice([None, 2]),
        )
        self.low = 1 if self.low is None and self.high is None else self.low
        parts = [f"due > now() - INTERVAL '{self.low} seconds'"] * (
            self.low is not None
        )
        parts += [f"due <= now() + INTERVAL '{self.high} seconds'"] * (
            self.high is not None
        )
        self.query = f"SELECT k, v, due FROM m WHERE ({' AND '.join(parts)}){f' OR v > {self.flag}' if self.flag else ''}"

    def check(self, run, name):
        rows = run.oracles[0].execute("SELECT k, v, due FROM m").fetchall()

        def passes(now, v, due):
            in_time = (
                due is not None
                and (self.low is None or due > now - self.low)
                and (self.high is None or due <= now + self.high)
            )
            return in_time or (self.flag is not None and (v or 0) > self.flag)

        def is_current():
            before, found, after = (
                time.time(),
                run.read(f"SELECT * FROM {name}"),
                time.time(),
            )
            return any(
                found == plain(row for row in rows if passes(now, *row[1:]))
                for now in (before, after)
            )

        until(is_current, True, 20)


class Round:
    def __init__(self, seed, folder):
        self.rng = rng = random.Random(seed)
        self.time_type = rng.choice(
            ["TIMESTAMP", "TIMESTAMPTZ", "TIMESTAMPTZ", "BIGINT"]
        )
        self.constructs, self.views, self.is_over = (
            Constructs(rng, self.time_type),
            {},
            False,
        )
        self.variables = {
            "EDDYLINE_BACKFILL_ROWS": rng.choice(["3", "16", "4096"]),
            "EDDYLINE_FAILPOINTS": rng.choice(
                ["", "actors_evict=error;actors_spill_early=error"]
            ),
        }
        self.server = Server(folder, **self.variables)
        self.oracles = [sqlite3.connect(":memory:")]
        if url := os.environ.get("TIME_POSTGRES"):
            self.oracles.append(
                psycopg.connect(
                    url, autocommit=True, prepare_threshold=None, options="-c jit=off"
                )
            )
        self.delays = {"a": rng.randint(0, 8), "b": rng.randint(0, 8)}
        self.watermarks, self.late = {"a": 0, "b": 0}, {"a": [], "b": []}
        self.clock, self.numbers, self.started = 1000, 0, int(time.time())
        for table, columns in COLUMNS.items():
            columns += ", id INT" * (table == "m")
            due = ", due {}" * (table == "m")
            for oracle in self.oracles:
                oracle.execute(
                    f"CREATE TEMP TABLE {table} ({columns}, ts BIGINT{due.format('BIGINT')})"
                )
            watermark = (
                f", WATERMARK FOR ts AS ts - {self.constructs.span(self.delays[table])}"
                if table in self.delays
                else ""
            )
            options = (
                "APPEND ONLY WITH (watermark.idle_timeout = 'off')" if watermark else ""
            )
            self.server.run(
                f"CREATE TABLE {table} ({columns}, ts {self.time_type}{due.format('TIMESTAMPTZ')}{watermark}) {options}"
            )
        self.server.run("CREATE INDEX ON c (w)")

    def read(self, query):
        return plain(self.server.connection.execute(query).fetchall())

    def values(self, rows, times=(-1,)):
        """As SQL for us, and for the oracles. `times` are the positions of times."""

        def cell(row, at, is_ours):
            if row[at] is None:
                return "NULL"
            is_time = (
                is_ours
                and at - len(row) in times
                and (
                    self.time_type != "BIGINT"
                    or (len(times) > 1 and at == len(row) - 1)
                )
            )
            return (
                f"'{datetime.datetime.fromtimestamp(row[at], datetime.UTC)}'"
                if is_time
                else str(row[at])
            )

        return [
            ", ".join(
                f"({', '.join(cell(row, at, is_ours) for at in range(len(row)))})"
                for row in rows
            )
            for is_ours in (True, False)
        ]

    def change(self, ours, theirs=None):
        self.server.run(ours)
        for oracle in self.oracles if theirs != "" else []:
            oracle.execute(theirs or ours)
        for view in self.views.values():
            if isinstance(view, TemporalView):
                view.follow(self.oracles[0])

    def maybe(self, value):
        return None if self.rng.random() < 0.05 else value

    def row(self):
        self.numbers += 1
        return (
            self.numbers,
            self.maybe(self.rng.randint(0, 3)),
            self.maybe(self.rng.randint(0, 5)),
            self.maybe(self.clock + self.rng.randint(-12, 4)),
        )

    def append(self, table):
        rows, watermark = (
            [self.row() for _ in range(self.rng.randint(1, 9))],
            self.watermarks[table],
        )
        accepted = [row for row in rows if row[3] is None or row[3] >= watermark]
        self.late[table] += [row[:1] for row in rows if row not in accepted]
        self.watermarks[table] = max(
            [watermark]
            + [row[3] - self.delays[table] for row in rows if row[3] is not None]
        )
        insert = f"INSERT INTO {table} VALUES "
        self.change(
            insert + self.values(rows)[0],
            insert + self.values(accepted)[1] if accepted else "",
        )

    def modify(self):
        rng, (_, k, v, ts) = self.rng, self.row()
        match rng.randint(0, 6):
            case 0 | 1:
                ours, theirs = self.values([(rng.randint(0, 4), v or 0, ts)])
                upsert = "INSERT INTO c VALUES {} ON CONFLICT (k) DO UPDATE SET w = excluded.w, ts = excluded.ts"
                self.change(upsert.format(ours), upsert.format(theirs))
            case 2:
                self.change(f"DELETE FROM {rng.choice('cm')} WHERE k = {k or 0}")
            case 3:
                self.change(
                    f"UPDATE m SET v = (v + 1) % 6 WHERE id % 3 = {rng.randint(0, 2)}"
                )
            case _:
                due = self.maybe(int(time.time()) + rng.randint(-3, 4))
                rows = [
                    (k, v, self.row()[0], ts, due) for _ in range(rng.randint(1, 2))
                ]
                rows += [
                    (k, v, n, ts, due) for n, k, v, ts in (self.row() for _ in range(3))
                ]
                self.change(
                    *(
                        f"INSERT INTO m VALUES {values}"
                        for values in self.values(rows, (-1, -2))
                    )
                )

    def create(self):
        name, choice = (
            f"v{len(self.views)}",
            self.rng.randrange(len(Constructs.ALL) + 2),
        )
        if choice < len(Constructs.ALL):
            view = BatchView(
                Constructs.ALL[choice](self.constructs), self.rng.random() < 0.6
            )
        elif choice == len(Constructs.ALL):
            view = ClockView(self.rng)
        else:
            view = TemporalView(self.rng)
            view.follow(self.oracles[0])
        self.server.run(
            f"CREATE MATERIALIZED VIEW {name} {self.names(view.query)} AS {view.query}"
        )
        self.views[name] = view

    def names(self, query):
        width = len(
            self.server.connection.execute(
                f"SELECT * FROM ({query.removesuffix('EMIT ON WINDOW CLOSE')}) q LIMIT 0"
            ).description
        )
        return f"({', '.join(f'c{at}' for at in range(width))})"

    def check(self, share):
        for name, view in self.views.items():
            if self.rng.random() < share:
                view.check(self, name)

    def run(self):
        rng = self.rng
        births = sorted(rng.choice([0, rng.randrange(STEPS)]) for _ in range(VIEWS))
        kills, rescalings = rng.sample(range(STEPS), 2), rng.sample(range(STEPS), 3)
        for step in range(STEPS):
            for _ in range(births.count(step)):
                self.create()
            self.clock += rng.choice([0, 1, 2, 3, 15])
            self.append(rng.choice("aab")) if rng.random() < 0.7 else self.modify()
            if step in kills:
                self.server.kill()
                self.server.start(**self.variables)
            if step in rescalings:
                for name in rng.sample(["a", "b", "c", "m", *self.views], 4):
                    self.server.run(
                        f"ALTER {'MATERIALIZED VIEW' if name in self.views else 'TABLE'} {name} SET PARALLELISM = {rng.randint(1, 4)}"
                    )
            self.check(0.03)
        self.is_over = True
        self.check(1)
        for table, late in self.late.items():
            assert self.read(
                self.server.errors(table, "(row::jsonb ->> 'n')::int")
            ) == plain(late)
        assert self.read("SELECT count(*) FROM eddy_catalog.errors") == plain(
            [(sum(map(len, self.late.values())),)]
        )


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.full
def test_views_equal_the_model(seed, tmp_path):
    run = Round(seed, tmp_path / "server")
    try:
        run.run()
    finally:
        run.server.kill()
