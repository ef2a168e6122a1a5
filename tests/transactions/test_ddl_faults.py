"""A failure or a kill at any step of a catalog change leaves everything as before or as
after. `DDL_SEEDS=from:to` chooses the runs.
"""

import os
import random
import shutil
import threading
import time

import psycopg
import pytest

from harness import Cluster, Server, connect, state, texts, until

pytestmark = pytest.mark.long

SEEDS = range(*map(int, os.environ.get("DDL_SEEDS", "0:60").split(":")))

SETUP = """
CREATE SCHEMA s; CREATE TYPE mood AS ENUM ('low'); CREATE ROLE ann; CREATE SEQUENCE q;
CREATE TABLE p (id serial PRIMARY KEY, code text UNIQUE, n int);
CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE, v int CHECK (v > 0), w text);
CREATE TABLE s.keyless (a int, b text);
INSERT INTO p VALUES (1, 'a', 1), (2, 'b', 2); INSERT INTO c VALUES (1, 1, 5, '5'), (2, 2, 6, '6'); INSERT INTO s.keyless VALUES (1, 'x'), (2, 'y');
CREATE INDEX c_v ON c (v);
CREATE MATERIALIZED VIEW m AS SELECT n, count(*) AS k FROM p GROUP BY n;
CREATE MATERIALIZED VIEW other AS SELECT n, sum(id) AS k FROM p GROUP BY n;
CREATE VIEW over_m AS SELECT n FROM m
"""

CHANGES = [
    "CREATE TABLE n (id serial PRIMARY KEY, u text UNIQUE, p int REFERENCES p, CHECK (id > 0))",
    "CREATE TABLE n AS SELECT * FROM c",
    "CREATE TABLE n (LIKE c INCLUDING ALL)",
    "CREATE MATERIALIZED VIEW n AS SELECT v FROM c",
    "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT n, count(*) + 1 AS k FROM p GROUP BY n",
    "CREATE OR REPLACE VIEW over_m AS SELECT n + 1 AS n FROM m",
    "CREATE UNIQUE INDEX ON c (lower(w)) WHERE v > 5",
    "CREATE SOURCE n (a int) WITH (connector = 'datagen')",
    "CREATE SINK n FROM m WITH (connector = 'blackhole')",
    "CREATE FUNCTION f(a int) RETURNS int LANGUAGE sql AS 'SELECT a'",
    "CREATE SCHEMA more AUTHORIZATION ann",
    "CREATE DATABASE more",
    "ALTER TABLE c ADD x int NOT NULL DEFAULT 7",
    "ALTER TABLE c ADD x serial, DROP w, ALTER v SET NOT NULL",
    "ALTER TABLE c DROP v",
    "ALTER TABLE c ALTER w TYPE int USING w::int",
    "ALTER TABLE c ADD UNIQUE (w), DROP CONSTRAINT c_v_check",
    "ALTER TABLE c RENAME v TO u",
    "ALTER TABLE s.keyless ADD PRIMARY KEY (a)",
    "ALTER TABLE s.keyless ADD FOREIGN KEY (a) REFERENCES p",
    "ALTER TABLE p RENAME TO n",
    "ALTER MATERIALIZED VIEW m SWAP WITH other",
    "ALTER TYPE mood ADD VALUE 'high'",
    "ALTER SEQUENCE q RENAME TO n",
    "COMMENT ON TABLE c IS 'text'",
    "GRANT SELECT ON ALL TABLES IN SCHEMA public TO ann",
    "TRUNCATE p, c RESTART IDENTITY",
    "DROP TABLE p CASCADE",
    "DROP SCHEMA s CASCADE",
    "DROP INDEX c_v",
    "BEGIN; ALTER TABLE p ADD x int; UPDATE p SET x = id, n = 0; ALTER TABLE p ALTER x SET NOT NULL; DELETE FROM c WHERE id = 1; COMMIT",
    "BEGIN; CREATE TABLE n (id int PRIMARY KEY); INSERT INTO n SELECT id FROM c; DROP TABLE c; INSERT INTO p VALUES (3, 'c', 1); COMMIT",
    "BEGIN; ALTER TABLE c RENAME TO old; CREATE TABLE c AS SELECT id FROM old; CREATE MATERIALIZED VIEW n AS SELECT count(*) FROM c; COMMIT",
]

STEPS = [
    f"transaction.step@{step}"
    for step in (
        "statement",
        "staging",
        "reserving",
        "load",
        "rows of new tables",
        "commit",
        "rows",
        "catalog",
    )
]
META = ["meta.before_write", "meta.log_appended", "meta.after_write"]

CATALOG = [
    "SELECT nspname FROM pg_namespace",
    "SELECT datname FROM pg_database",
    "SELECT oid::regclass, relkind, relacl, obj_description(oid, 'pg_class'), pg_get_viewdef(oid) FROM pg_class WHERE oid >= 16384",
    "SELECT attrelid::regclass, attnum, attname, atttypid, attnotnull, atthasdef FROM pg_attribute",
    "SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint",
    "SELECT indexdef FROM pg_indexes",
    "SELECT enumlabel FROM pg_enum",
    "SELECT proname FROM pg_proc WHERE oid >= 16384",
]


def everything(connection):
    connection.execute("FLUSH")
    relations = texts(
        connection,
        "SELECT oid::regclass FROM pg_class WHERE relkind IN ('r', 'm', 'v') AND oid >= 16384",
    )
    return {
        query: sorted(texts(connection, query), key=repr)
        for query in CATALOG + [f"TABLE {name}" for (name,) in relations]
    }


def jobs(connection):
    return sorted(texts(connection, "SELECT name FROM eddy_catalog.jobs"))


def settled(url):
    """What is visible, once the server answers."""

    def attempt():
        try:
            with connect(url) as connection:
                return everything(connection)
        except psycopg.Error:
            return None

    return until(attempt, bool)


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """A folder before any change, and the states before and after each change."""
    folder = tmp_path_factory.mktemp("before")
    server = Server(folder)
    server.run(SETUP)
    states = {None: everything(server.connection)}
    server.kill()
    return folder, states


@pytest.mark.parametrize("seed", SEEDS)
def test_a_change_is_whole_or_absent(seed, prepared, tmp_path):
    (folder, states), chance, change = (
        prepared,
        random.Random(seed),
        CHANGES[seed % len(CHANGES)],
    )
    if change not in states:
        server = Server(shutil.copytree(folder, tmp_path / "undisturbed"))
        start = time.monotonic()
        server.run(change)
        states[change] = (
            time.monotonic() - start,
            everything(server.connection),
            jobs(server.connection),
        )
        server.kill()
    before, (seconds, after, jobs_after) = states[None], states[change]
    assert before != after
    # A start writes to the meta log too, so the points there are counted from a random hit.
    faults = [
        f"{step}={action}"
        for step in STEPS
        for action in ("error(1)", f"exit({chance.randint(1, 2)})")
    ]
    fault = chance.choice(
        [
            chance.choice(faults),
            chance.choice(faults),
            f"{chance.choice(META)}=exit({chance.randint(3, 14)})",
            None,
        ]
    )
    data = shutil.copytree(folder, tmp_path / "data")
    try:
        server = Server(data, **({"EDDYLINE_FAILPOINTS": fault} if fault else {}))
    except AssertionError, psycopg.Error:
        server = Server(data)
    try:
        if not fault:
            threading.Timer(chance.uniform(0, seconds), server.process.kill).start()
        failure = state(server.connection, change)
        if not fault:
            server.process.wait()
        if fault and "error" in fault:
            server.run("ROLLBACK")
            assert settled(server.url) == (before if failure else after), (
                change,
                fault,
            )
        server.variables = {}
        server.restart()
        found = settled(server.url)
        assert found == after or (failure and found == before), (change, fault, failure)
        if found == before:
            server.run(change)
            assert everything(server.connection) == after, (change, fault)
        until(lambda: jobs(server.connection), jobs_after, 10)
    finally:
        server.kill()


@pytest.mark.full
def test_a_lost_node_leaves_a_change_whole_or_absent(cluster):
    chance = random.Random(SEEDS.start)
    for number in range(max(4, len(SEEDS) // 25)):
        victim = chance.choice(list(cluster.ports))
        change = chance.choice(
            [change for change in CHANGES if "DATABASE" not in change]
        )
        states = []
        for name in (f"whole{number}", f"hit{number}"):
            settled(cluster.urls[0])
            url = cluster.urls[0].replace("/dev", f"/{name}")
            with connect(cluster.urls[0]) as connection:
                connection.execute(f"CREATE DATABASE {name}")
            with connect(url) as connection:
                connection.execute(
                    SETUP
                    if number == 0 and not states
                    else SETUP.replace("CREATE ROLE ann;", "")
                )
                before, start = everything(connection), time.monotonic()
                if states:
                    killer = threading.Timer(
                        chance.uniform(0, states[0]), cluster.restart, [victim]
                    )
                    killer.start()
                    failure = state(connection, change)
                    killer.join()
                else:
                    connection.execute(change)
                    states = [time.monotonic() - start, everything(connection)]
        found = settled(url)
        known = [
            {query: rows for query, rows in one.items() if "pg_database" not in query}
            for one in (found, before, states[1])
        ]
        assert known[0] == known[2] or (failure and known[0] == known[1]), (
            change,
            victim,
            failure,
        )
        with connect(cluster.urls[0]) as connection:
            for name in (f"whole{number}", f"hit{number}"):
                connection.execute(f"DROP DATABASE {name} WITH (FORCE)")


def test_ddl_waits_for_a_writer_while_the_table_restarts(tmp_path):
    cluster = Cluster(
        tmp_path,
        ("meta-0", "compute-0", "frontend-0"),
        EDDYLINE_FAILPOINTS="locks.wait=error(2)",
    )
    with (
        connect(cluster.urls[0]) as writer,
        connect(cluster.urls[0], options="-c lock_timeout=1s") as other,
    ):
        writer.execute("CREATE TABLE t (k int PRIMARY KEY)")
        writer.execute("BEGIN; INSERT INTO t VALUES (1)")
        assert state(other, "ALTER TABLE t RENAME TO old") == "55P03"
