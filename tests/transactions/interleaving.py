"""Runs interleaved statements of several sessions.

A script has one step per line, and starts with the tables of `TABLES` that it names:

    a: SQL                  session `a` runs a query, which must succeed
    a: SQL => 1 10, 2 20    its rows in any order, or `no rows`, or `error 40001`
    a: SQL => waits         it must not finish yet
    a: ... => 1 10          it now finishes; the result is optional
    a: COPY .. <<< 1,10     the input of COPY
    a: prepared SQL         a named statement of the extended protocol, which is parsed only once
"""

import re
from concurrent.futures import ThreadPoolExecutor, wait

import psycopg

from harness import TIMEOUT, connect, unique_name

# On a loaded machine a missing lock can go unnoticed in this time. No expected result
# depends on it.
WAIT_SECONDS = 0.1
TABLES = {
    "t": "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 10), (2, 20)",
    "spare": "CREATE TABLE spare (id int PRIMARY KEY, v int)",
    "child": "CREATE TABLE child (parent int REFERENCES t ON DELETE CASCADE)",
    "events": "CREATE TABLE events (id int PRIMARY KEY, at timestamptz DEFAULT now())",
}


def execute(connection, statement):
    try:
        if statement.startswith("COPY"):
            command, _, line = statement.partition(" <<< ")
            with connection.cursor().copy(command) as copy:
                copy.write(f"{line}\n")
            return "no rows"
        cursor = connection.execute(
            statement.removeprefix("prepared "),
            prepare=statement.startswith("prepared "),
        )
        return (
            ", ".join(
                sorted(
                    " ".join(map(str, row))
                    for row in (cursor if cursor.description else [])
                )
            )
            or "no rows"
        )
    except psycopg.Error as error:
        print(f"{statement}: {error}")
        return f"error {error.sqlstate}"


class Sessions:
    """Named connections to a new schema."""

    def __init__(self, url):
        self.url, self.schema = url, unique_name("script")
        self.connections, self.pending, self.pool = {}, {}, ThreadPoolExecutor(4)
        self["a"].execute(f"CREATE SCHEMA {self.schema}")

    def __getitem__(self, name):
        if name not in self.connections:
            options = f"-c search_path={self.schema} -c statement_timeout={TIMEOUT}s -c lock_timeout=10s"
            self.connections[name] = connect(
                self.url, options=options, prepare_threshold=1000
            )
        return self.connections[name]

    def run(self, script):
        for table, setup in TABLES.items():
            if re.search(rf"\b{table}\b", script):
                self["a"].execute(setup)
        for line in script.strip().splitlines():
            self.step(line.strip())
        assert not self.pending

    def step(self, line):
        name, statement, expected = re.fullmatch(
            r"(\w+): (.*?)(?: => (.*))?", line
        ).groups()
        if statement != "...":
            self.pending[name] = self.pool.submit(execute, self[name], statement)
        if expected == "waits":
            assert not wait([self.pending[name]], WAIT_SECONDS).done, (
                f"{line}, but it ended with {self.pending[name].result()}"
            )
            return
        found = self.pending.pop(name).result()
        assert found == expected if expected else not found.startswith("error"), (
            f"{line}, but found {found}"
        )

    def close(self):
        # Idle sessions go first, since the others wait for their locks.
        for name in sorted(self.connections, key=lambda name: name in self.pending):
            if name in self.pending:
                wait([self.pending[name]])
            self[name].close()
        self.pool.shutdown()
