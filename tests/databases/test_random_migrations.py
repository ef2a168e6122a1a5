"""Random migrations at the source, under writes, kills and restores. `SEEDS=a-b`
selects the seeds of the nightly run.

Each seed has a table and a view of its own. The seeds of one batch share the servers,
and so the kills and restores.
"""

import contextlib
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from databases.test_migrations import is_postgres, retype
from harness import (
    MariaDb,
    MySql,
    Postgres,
    Server,
    connect,
    server_scope,
    texts,
    until,
)

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]

BATCH = 10
ROUNDS = 3
# Each type with its values, and the types that it can become.
TYPES = {
    "INT": (["7", "-12"], ["BIGINT", "NUMERIC(10,2)", "VARCHAR(30)"]),
    "BIGINT": (["5000000000", "3"], ["VARCHAR(30)"]),
    "NUMERIC(10,2)": (["1.25", "0.01"], ["NUMERIC(12,4)", "INT"]),
    "NUMERIC(12,4)": (["0.0049", "2.5"], ["NUMERIC(10,2)", "VARCHAR(30)"]),
    "VARCHAR(30)": (["'007'", "'é'"], ["VARCHAR(40)"]),
    "VARCHAR(40)": (["'x'", "''"], ["VARCHAR(30)"]),
    "DATE": (["'2020-02-29'"], ["TIMESTAMP"]),
    "TIMESTAMP": (["'2021-01-01 12:30:00'"], ["DATE"]),
}


class RandomTable:
    """Has `id`, `other` and `amount` throughout. `columns` has the types of the rest,
    and of `amount`.
    """

    def __init__(self, database, seed):
        self.database, self.chance, self.name = (
            database,
            random.Random(seed),
            f"t{seed}",
        )
        self.columns, self.key, self.rows, self.history = (
            {"amount": "INT", "a": "NUMERIC(10,2)", "b": "DATE"},
            "id",
            0,
            [],
        )
        self.cursor = database.connect().cursor()
        self.run(
            f"CREATE TABLE {self.name} (id INT PRIMARY KEY, other INT NOT NULL, amount INT, a NUMERIC(10,2), b DATE)"
        )
        self.write()

    def run(self, statement):
        self.history.append(statement)
        self.cursor.execute(
            statement
            if is_postgres(self.database)
            else statement.replace("TIMESTAMP", "DATETIME")
        )

    def alter(self, action):
        self.run(f"ALTER TABLE {self.name} {action}")

    def value(self, kind):
        return self.chance.choice([*TYPES[kind][0], "NULL"])

    def write(self):
        column, kind = self.chance.choice(list(self.columns.items()))
        self.run(
            f"UPDATE {self.name} SET {column} = {self.value(kind)} WHERE id % 3 = {self.chance.randrange(3)}"
        )
        self.run(
            f"DELETE FROM {self.name} WHERE id = {self.chance.randint(0, self.rows)}"
        )
        for _ in range(2):
            self.rows += 1
            values = ", ".join(map(self.value, self.columns.values()))
            self.run(
                f"INSERT INTO {self.name} (id, other, {', '.join(self.columns)}) VALUES ({self.rows}, {-self.rows}, {values})"
            )

    def migrate(self):
        chance = self.chance
        column = chance.choice(list(self.columns))
        free = [name for name in "abcde" if name not in self.columns]
        match chance.choice(
            [
                "add",
                "add",
                "drop",
                "rename",
                "rename",
                "retype",
                "retype",
                "key",
                "rewrite",
                "truncate",
            ]
        ):
            case "add" if free:
                name, kind = chance.choice(free), chance.choice(list(TYPES))
                place = (
                    ""
                    if is_postgres(self.database)
                    else chance.choice(["", "FIRST", f"AFTER {column}"])
                )
                self.alter(
                    f"ADD COLUMN {name} {kind} {chance.choice(['', f'DEFAULT {self.value(kind)}'])} {place}"
                )
                self.columns[name] = kind
            case "drop" if column != "amount":
                self.alter(f"DROP COLUMN {column}")
                del self.columns[column]
            case "rename" if free and column != "amount":
                name = chance.choice(free)
                self.alter(f"RENAME COLUMN {column} TO {name}")
                self.columns[name] = self.columns.pop(column)
            case "key":
                if is_postgres(self.database):
                    self.alter("REPLICA IDENTITY FULL")
                if self.key:
                    self.alter(
                        f"DROP CONSTRAINT {self.name}_pkey"
                        if is_postgres(self.database)
                        else "DROP PRIMARY KEY"
                    )
                self.key = chance.choice(["id", "other", "other, id", None])
                if self.key:
                    self.alter(f"ADD PRIMARY KEY ({self.key})")
            case "rewrite":
                self.alter(
                    "ALTER other TYPE INT USING other - 1000"
                    if is_postgres(self.database)
                    else "FORCE"
                )
            case "truncate":
                self.run(f"TRUNCATE {self.name}")
            case _:
                self.columns[column] = chance.choice(TYPES[self.columns[column]][1])
                self.alter(f"ALTER {column} DROP DEFAULT")
                self.run(retype(self.database, column, self.columns[column], self.name))

    def change(self):
        self.cursor = self.database.connect().cursor()
        for _ in range(self.chance.randint(1, 3)):
            self.write()
            self.migrate()
            self.write()
            time.sleep(self.chance.choice([0, 0.05, 0.5]))
        self.cursor.connection.close()

    def queries(self):
        """Ours and theirs."""
        rows = f"SELECT id, other, {', '.join(self.columns)} FROM {self.name}"
        return [
            (rows, rows),
            (
                f"SELECT * FROM {self.name}_view",
                f"SELECT amount, count(*) FROM {self.name} GROUP BY amount",
            ),
        ]

    def check(self, server, expected, is_lost):
        """`expected` has the source's results for the queries."""
        with connect(server.url) as connection:

            def state():
                # A migration may be under way.
                with contextlib.suppress(
                    psycopg.errors.UndefinedColumn,
                    psycopg.errors.FeatureNotSupported,
                    psycopg.errors.SerializationFailure,
                ):
                    [(status, message)] = texts(
                        connection,
                        f"SELECT status, message FROM eddy_catalog.cdc_tables WHERE name = '{self.name}'",
                    )
                    if status != "streaming":
                        return status, message
                    width = len(
                        connection.execute(f"SELECT * FROM {self.name}").description
                    )
                    return (
                        status,
                        width,
                        [
                            sorted(texts(connection, ours), key=repr)
                            for ours, _ in self.queries()
                        ],
                    )
                return None, None

            try:
                if is_lost:
                    until(
                        state,
                        lambda found: found[0] == "stale" and "RESNAPSHOT" in found[1],
                    )
                    assert (
                        texts(
                            connection,
                            f"SELECT id FROM {self.name} WHERE id = {self.rows}",
                        )
                        == []
                    )
                    assert texts(connection, f"VERIFY TABLE {self.name}") != []
                    return
                until(state, ("streaming", len(self.columns) + 2, expected))
                assert texts(connection, f"VERIFY TABLE {self.name}") == []
            except AssertionError, psycopg.Error:
                print(
                    *[
                        line
                        for line in self.history
                        if not line.startswith(("INSERT", "UPDATE", "DELETE"))
                    ],
                    sep="\n",
                )
                print(
                    texts(connection, f"SHOW CREATE TABLE {self.name}"),
                    texts(
                        connection,
                        "SELECT name, status, last_error FROM eddy_catalog.cdc_sources",
                    ),
                )
                raise


def run_batch(database, server, seeds, faults):
    chance = random.Random(seeds.start)
    tables = [RandomTable(database, seed) for seed in seeds]
    sources = [f"source{seed}" for seed in seeds[::2]]
    server.run(*map(database.source, sources), "SET background_ddl = on")
    server.run(
        *(
            f"CREATE TABLE {table.name} (*) FROM {sources[at // 2]} TABLE '{table.name}'"
            for at, table in enumerate(tables)
        )
    )
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW {table.name}_view AS {table.queries()[1][1]}"
            for table in tables
        ),
        "WAIT",
    )

    def check(is_lost=False):
        expected = [
            [sorted(database.rows(theirs), key=repr) for _, theirs in table.queries()]
            for table in tables
        ]
        list(
            pool.map(
                lambda table, rows: table.check(server, rows, is_lost), tables, expected
            )
        )

    with ThreadPoolExecutor(len(tables)) as pool:
        for fault in chance.sample(faults, ROUNDS):
            for table in tables:
                table.history.append(f"-- {fault}")
            if fault == "restore":
                database.save_disk()
                saved = [(dict(table.columns), table.key) for table in tables]
            if fault == "down":
                server.kill()
            changing = pool.map(RandomTable.change, tables)
            for _ in range(2 if fault == "kills" else 0):
                time.sleep(chance.uniform(0.1, 1))
                server.restart()
            list(changing)
            if fault == "down":
                server.restart()
            if fault == "source kill":
                database.kill()
                database.start()
            check()
            if fault == "restore":
                server.run("FLUSH")
                if chance.random() < 0.5:
                    server.kill()
                database.restore_disk()
                for table, definition in zip(tables, saved, strict=True):
                    table.columns, table.key = definition
                    table.history.append("-- restored")
                for _ in range(2):
                    list(pool.map(RandomTable.change, tables))
                server.restart()
                check(is_lost=True)
                server.run(
                    "SET background_ddl = on",
                    *(f"ALTER SOURCE {name} RESNAPSHOT" for name in sources),
                )
                check()


def run_seeds(kind, folder, seeds, faults):
    for start in seeds[::BATCH]:
        with server_scope():
            database = (
                Postgres(fsync="off")
                if kind is Postgres
                else kind(sync_binlog=0, innodb_flush_log_at_trx_commit=2)
            )
            database.use("shop")
            (folder / str(start)).mkdir()
            run_batch(
                database,
                Server(folder / str(start)),
                range(start, min(start + BATCH, seeds.stop)),
                faults,
            )
        print(f"{kind.__name__}: the batch from seed {start} has passed", flush=True)


@pytest.mark.parametrize("kind", [Postgres, MySql])
@pytest.mark.nightly
def test_a_few_seeds(kind, tmp_path):
    run_seeds(kind, tmp_path, range(4), ["kills", "down", "restore"])


@pytest.mark.nightly
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("kind", [Postgres, MySql, MariaDb])
def test_many_seeds(kind, tmp_path):
    run_seeds(
        kind,
        tmp_path,
        range(*map(int, os.environ.get("SEEDS", "0-500").split("-"))),
        ["none", "kills", "down", "source kill", "restore"],
    )
