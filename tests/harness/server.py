"""An Eddyline server with a connection to it. With `TESTED_CLUSTER=1`, every `Server`
is a cluster with two compute nodes.
"""

import collections
import contextlib
import os
import re
import shutil
from pathlib import Path

import psycopg
import pytest
import requests

from harness.cluster import NodeGroup
from harness.nodes import addresses_when_ready, launch
from harness.processes import at_scope_exit, free_port
from harness.sql import connect, texts
from harness.waiting import TIMEOUT, until

IS_CLUSTER = bool(os.environ.get("TESTED_CLUSTER"))


class Server:
    def __init__(self, folder, **variables):
        self.folder, self.variables = folder, variables
        self.ports = [free_port() for _ in NodeGroup.ROLES] if IS_CLUSTER else None
        self.start(**variables)
        at_scope_exit(self.kill)

    def start(self, **variables):
        self.process = (
            NodeGroup(self.folder, self.ports, variables)
            if IS_CLUSTER
            else launch(["--data-dir", self.folder], variables)
        )
        *others, frontend = self.processes = (
            self.process.all if IS_CLUSTER else [self.process]
        )
        try:
            self.addresses = [
                *(addresses_when_ready(node, "http") for node in others),
                addresses_when_ready(frontend, "postgres", "http"),
            ]
        except BaseException:
            self.kill()
            raise
        self.url, self.http = (
            f"postgres://root@{self.addresses[-1]['postgres']}/dev",
            f"http://{self.addresses[-1]['http']}",
        )
        # It prepares nothing: a prepared `SELECT *` fails when its table gets a column,
        # as in PostgreSQL.
        self.connection = connect(self.url)
        self.port = self.connection.info.port

    def restart(self):
        """Kills the server, and starts it with the variables that it was created with."""
        self.kill()
        self.start(**self.variables)

    def restart_cold(self):
        """Restarts without the disk caches."""
        self.kill()
        for cache in list(Path(self.folder).glob("**/cache")):
            shutil.rmtree(cache)
        self.start(**self.variables)

    def metrics(self):
        """What Prometheus scrapes from all nodes, with each counter summed over them."""
        lines, counters = [], collections.Counter()
        for node in self.addresses:
            for line in requests.get(
                f"http://{node['http']}/metrics", timeout=TIMEOUT
            ).text.splitlines():
                if counter := re.fullmatch(r"(\w+_total(?:\{.*\})?) (\d+)", line):
                    counters[counter[1]] += int(counter[2])
                else:
                    lines.append(line)
        return "".join(
            f"{line}\n"
            for line in [
                *lines,
                *(f"{series} {count}" for series, count in counters.items()),
            ]
        )

    def kill(self):
        self.process.kill()
        self.process.wait()

    def run(self, *statements):
        for statement in statements:
            self.connection.execute(statement)

    def rows(self, query):
        return texts(self.connection, query)

    def expect(self, query, expected, seconds=TIMEOUT):
        try:
            return until(lambda: self.rows(query), expected, seconds)
        except AssertionError:
            print(
                self.rows(
                    "SELECT job, expression, source_position, message FROM eddy_catalog.errors ORDER BY time DESC LIMIT 20"
                )
            )
            print(self.rows("SELECT name, status, last_error FROM eddy_catalog.sinks"))
            print(
                self.rows(
                    "SELECT name, status, reason FROM eddy_catalog.jobs WHERE reason IS NOT NULL"
                )
            )
            print(
                self.rows("SELECT * FROM eddy_catalog.cdc_sources"),
                self.rows("SELECT * FROM eddy_catalog.cdc_tables"),
            )
            raise

    def errors(self, relation, columns="expression, message"):
        """The query for a job's error records."""
        return f"SELECT {columns} FROM eddy_catalog.errors WHERE job IN (SELECT id FROM eddy_catalog.jobs WHERE name = '{relation}') ORDER BY 1"

    def refusal(self, statement):
        with pytest.raises(psycopg.Error) as raised:
            self.run(statement)
        return raised.value.sqlstate, str(raised.value)

    def post(self, path, body, kind="application/json", **headers):
        return requests.post(
            self.http + path,
            data=body,
            headers={"content-type": kind} | headers,
            timeout=TIMEOUT,
        )

    def capture(self, *tables, options=""):
        self.run(
            *(
                f"CREATE TABLE {table} (*) {options} FROM shop TABLE '{table}'"
                for table in tables
            )
        )

    def notices(self, statement):
        found = []
        self.connection.add_notice_handler(
            lambda notice: found.append(notice.message_primary)
        )
        self.run(statement)
        return " ".join(found)

    def status(self, table, expected, message=""):
        """Waits until a captured table has a status, and a message that contains a text."""
        query = f"SELECT status, coalesce(message, '') FROM eddy_catalog.cdc_tables WHERE name = '{table}'"
        self.expect(
            query, lambda rows: rows[0][0] == expected and message in rows[0][1]
        )

    def source_status(self, expected, error=""):
        query = "SELECT status, coalesce(last_error, '') FROM eddy_catalog.cdc_sources"
        self.expect(query, lambda rows: rows[0][0] == expected and error in rows[0][1])

    def follows(self, database, query, theirs=None):
        """Waits until a query has the rows that it has in the other database."""
        expected = sorted(database.rows(theirs or query), key=repr)
        for _ in range(3):
            # A column may be added between the query's Parse and its Execute.
            with contextlib.suppress(psycopg.errors.FeatureNotSupported):
                with contextlib.suppress(AssertionError):
                    self.expect(query, lambda rows: sorted(rows, key=repr) == expected)
                break
        assert sorted(self.rows(query), key=repr) == expected

    def verified(self, table):
        self.run("WAIT")
        return self.rows(f"VERIFY TABLE {table}")

    def resident_peak(self):
        """Of the largest process."""
        lines = [
            line
            for process in self.processes
            for line in Path(f"/proc/{process.pid}/status").read_text().splitlines()
        ]
        return max(
            int(line.split()[1]) << 10 for line in lines if line.startswith("VmHWM")
        )
