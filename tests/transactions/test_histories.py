"""Concurrent transactions under kills, checked for the anomalies that their isolation
level forbids. `HISTORY_SECONDS` is the length of a run.

Each transaction reads lists and appends unique numbers to them. The final lists give
the order of versions, and so the dependencies between transactions (Adya, 1999):
write-write, write-read and read-write.
"""

import graphlib
import itertools
import os
import random
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import connect, state, until

SECONDS = float(os.environ.get("HISTORY_SECONDS", "8"))
KEYS = 6
VICTIMS = ("frontend-1", "compute-0", "meta-0", "frontend-0", "meta-1", "meta-2")
ALLOWED = {
    "READ COMMITTED": {"read skew or lost update", "write skew"},
    "REPEATABLE READ": {"write skew"},
    "SERIALIZABLE": set(),
}
DDL_SHARE = 0.1
# None of these changes a list. Each statement is a transaction.
DDL = [
    ["ALTER TABLE {t} ADD c{n} int NOT NULL DEFAULT 4", "ALTER TABLE {t} DROP c{n}"],
    ["CREATE INDEX i{n} ON {t} ((k + 1))", "DROP INDEX i{n}"],
    [
        "ALTER TABLE {t} ADD CONSTRAINT c{n} CHECK (k >= 0)",
        "ALTER TABLE {t} DROP CONSTRAINT c{n}",
    ],
]
# Only for READ COMMITTED: as in PostgreSQL, the new table is empty in an older snapshot.
TABLE_SWAP = """ALTER TABLE {t} RENAME TO old{n}; CREATE TABLE {t} (k int PRIMARY KEY, v int[]);
    INSERT INTO {t} SELECT k, v FROM old{n}; DROP TABLE old{n}"""


def clients(cluster, work, count=6, victims=VICTIMS):
    """Runs `work(connection, chance)` again and again on both frontends while nodes are killed."""
    end = time.monotonic() + SECONDS

    def client(number):
        chance = random.Random(number)
        while time.monotonic() < end:
            try:
                with connect(
                    cluster.urls[number % 2], options="-c lock_timeout=3s"
                ) as connection:
                    while time.monotonic() < end and not connection.broken:
                        work(connection, chance)
            except psycopg.Error:
                time.sleep(0.05)

    def kills():
        for victim in itertools.cycle(victims):
            time.sleep(min(SECONDS / 3, 6))
            if time.monotonic() > end - 1:
                return
            cluster.restart(victim)

    with ThreadPoolExecutor(count + 1) as pool:
        for done in [
            pool.submit(kills),
            *(pool.submit(client, number) for number in range(count)),
        ]:
            done.result()
    connection = connect(cluster.urls[0])
    until(lambda: state(connection, "FLUSH"), None)
    return connection


def has_cycle(edges):
    before = defaultdict(set)
    for first, second in edges:
        if first != second:
            before[second].add(first)
    try:
        graphlib.TopologicalSorter(before).prepare()
    except graphlib.CycleError:
        return True
    return False


def anomalies(history, final):
    """`history`: for each transaction its outcome (None: unknown), appends and reads."""
    found, stored = set(), {number for numbers in final.values() for number in numbers}
    writer = {
        number: at
        for at, (_, appends, _) in enumerate(history)
        for _, number in appends
    }
    dependencies = [
        (writer[a], writer[b])
        for numbers in final.values()
        for a, b in itertools.pairwise(numbers)
    ]
    overwritten = []
    for at, (committed, appends, reads) in enumerate(history):
        applied = {number in stored for _, number in appends}
        if len(applied) > 1 or (committed is not None and applied - {committed}):
            found.add("lost or partial write")
        for key, seen in reads if committed or True in applied else []:
            seen = [number for number in seen if writer[number] != at]
            if seen != final[key][: len(seen)]:
                found.add("dirty read")
            elif seen and any(
                k == key and n > seen[-1] for k, n in history[writer[seen[-1]]][1]
            ):
                found.add("intermediate read")
            dependencies += [(writer[number], at) for number in seen[-1:]]
            overwritten += [
                (at, writer[number])
                for number in final[key][len(seen) :][:1]
                if writer[number] != at
            ]
    # Snapshot isolation forbids every cycle without two read-write dependencies in a row.
    starts = [
        ((first, "commit"), (second, "start"))
        for first, second in dependencies
        if first != second
    ]
    starts += [((at, "start"), (at, "commit")) for at in range(len(history))]
    starts += [((first, "start"), (second, "commit")) for first, second in overwritten]
    cycles = {
        "circular flow": dependencies,
        "read skew or lost update": starts,
        "write skew": dependencies + overwritten,
    }
    return found | {name for name, edges in cycles.items() if has_cycle(edges)}


def test_the_check_finds_each_anomaly():
    assert anomalies(
        [(True, [(0, 1)], [(1, [])]), (True, [(1, 2)], [(0, [])])], {0: [1], 1: [2]}
    ) == {"write skew"}
    assert "read skew or lost update" in anomalies(
        [(True, [(0, 1)], [(0, [])]), (True, [(0, 2)], [(0, [])])], {0: [1, 2]}
    )
    assert anomalies([(False, [(0, 1)], []), (True, [], [(0, [1])])], {0: []}) == {
        "dirty read"
    }
    assert anomalies([(None, [(0, 1), (1, 2)], [])], {0: [1], 1: []}) == {
        "lost or partial write"
    }


@pytest.mark.parametrize("level", ALLOWED)
@pytest.mark.parametrize(
    "events",
    [
        "kills",
        "asynchronous commits and DDL",
        pytest.param("kills and DDL", marks=pytest.mark.nightly),
    ],
)
@pytest.mark.full
def test_histories_have_no_anomaly_that_their_level_forbids(cluster, level, events):
    """Asynchronous commits run without kills, which may lose them."""
    ddl, ddl_outcomes = [*DDL, [TABLE_SWAP]] if level == "READ COMMITTED" else DDL, []
    history, numbers, lock = [], itertools.count(1), threading.Lock()
    with connect(cluster.urls[0]) as connection:
        for table in range(2):
            connection.execute(f"CREATE TABLE t{table} (k int PRIMARY KEY, v int[])")
            connection.execute(
                f"INSERT INTO t{table} SELECT k, '{{}}' FROM generate_series({table}, {KEYS - 1}, 2) k"
            )

    def work(connection, chance):
        if "asynchronous" in events:
            connection.execute(
                f"SET synchronous_commit = {chance.choice(['on', 'off', 'off'])}"
            )
        if "DDL" in events and chance.random() < DDL_SHARE:
            names = {"t": f"t{chance.randrange(2)}", "n": next(numbers)}
            ddl_outcomes.extend(
                [
                    state(connection, statement.format(**names))
                    for statement in chance.choice(ddl)
                ]
            )
        appends, reads, committed = [], [], False
        try:
            connection.execute(f"BEGIN ISOLATION LEVEL {level}")
            for key in sorted(chance.choices(range(KEYS), k=chance.randint(1, 4))):
                if chance.random() < 0.4:
                    appends.append((key, next(numbers)))
                    connection.execute(
                        f"UPDATE t{key % 2} SET v = v || {appends[-1][1]} WHERE k = {key}"
                    )
                else:
                    reads.append(
                        (
                            key,
                            connection.execute(
                                f"SELECT v FROM t{key % 2} WHERE k = {key}"
                            ).fetchone()[0],
                        )
                    )
            committed = None
            connection.execute("COMMIT")
            committed = True
        except psycopg.Error as error:
            assert error.sqlstate != "XX000", error
            committed = False if error.sqlstate == "40001" else committed
            state(connection, "ROLLBACK")
        with lock:
            history.append((committed, appends, reads))

    connection = clients(cluster, work, victims=VICTIMS if "kills" in events else ())
    final = dict(
        connection.execute("SELECT k, v FROM t0 UNION ALL SELECT k, v FROM t1")
    )
    found, commits = (
        anomalies(history, final),
        sum(committed is True for committed, _, _ in history),
    )
    print(
        f"{level}: {commits} of {len(history)} transactions committed; found {found or 'nothing'}"
    )
    assert found <= ALLOWED[level] and commits > 10
    if "DDL" in events:
        assert None in ddl_outcomes and "XX000" not in ddl_outcomes


def test_constraints_hold_on_several_frontends(cluster):
    with connect(cluster.urls[0]) as connection:
        connection.execute(
            "CREATE TABLE p (id int PRIMARY KEY, u int UNIQUE); CREATE UNIQUE INDEX ON p ((u % 7)) WHERE id > 4"
        )
        connection.execute(
            "CREATE TABLE kept (id int PRIMARY KEY, p int REFERENCES p DEFERRABLE INITIALLY DEFERRED)"
        )
        connection.execute(
            "CREATE TABLE gone (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE)"
        )
    statements = [
        "INSERT INTO p VALUES ({}, {}) ON CONFLICT (id) DO NOTHING",
        "UPDATE p SET u = {} WHERE id = {}",
        "DELETE FROM p WHERE id = {}",
    ]
    statements += [
        "INSERT INTO kept VALUES ({} % 3, {})",
        "INSERT INTO gone VALUES ({}, {})",
        "DELETE FROM kept WHERE id = {} % 3",
        "UPDATE p SET id = {} WHERE id = {}",
    ]
    violations = """SELECT u FROM p GROUP BY u HAVING count(*) > 1 UNION ALL SELECT u % 7 FROM p WHERE id > 4 GROUP BY 1 HAVING count(*) > 1
        UNION ALL SELECT p FROM (TABLE kept UNION ALL TABLE gone) c WHERE p NOT IN (SELECT id FROM p)"""
    outcomes, seen = defaultdict(int), []

    def work(connection, chance):
        chosen = [
            chance.choice(statements).format(chance.randrange(10), chance.randrange(10))
            for _ in range(chance.randint(1, 2))
        ]
        outcomes[state(connection, "; ".join(chosen))] += 1
        seen.extend(connection.execute(violations))

    assert not clients(cluster, work).execute(violations).fetchall() + seen
    print(dict(outcomes))
    assert (
        outcomes[None]
        and outcomes["23505"]
        and outcomes["23503"]
        and not outcomes["XX000"]
    )
