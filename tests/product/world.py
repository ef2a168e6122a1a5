"""A project on a server, the same rows in PostgreSQL, and the invariant between them:

Every view, target and subscriber equals PostgreSQL's answer, and no consumer ever saw a
row that never existed; or health names the object and a remedy, and that remedy works.
"""

import collections
import itertools
import shutil
import time
from decimal import Decimal

import psycopg

from harness import TIMEOUT, Server, until
from product.consumers import CONSUMERS, Reader
from product.inputs import INPUTS
from product.remedies import REMEDIES
from product.views import QUERIES

# A statement that gets one of these may simply be run again.
TRANSIENT = ("40001", "55P03", "57P03")
STATE_LOSS = "2BP01"
NOT_SUPPORTED = "0A000"
MAX_REMEDIES = 3
UNWELL = "SELECT name, cause FROM eddy_catalog.health WHERE status <> 'healthy'"


def numbers(rows):
    return [tuple(None if v is None else Decimal(v) for v in row) for row in rows]


def quoted(text):
    return "'" + text.replace("'", "''") + "'"


class World:
    """`project` has the consumers of each view."""

    def __init__(self, folder, upstream, oracle, project, patience=TIMEOUT):
        self.folder, self.upstream, self.oracle = folder, upstream, oracle
        self.patience, self.number = patience, itertools.count(1).__next__
        self.has_renamed = False
        self.services, self.settings = (
            {},
            {
                "EDDYLINE_STORE_URL": f"{folder}/store",
                "EDDYLINE_SECRET_KEY": "00" * 32,
                "EDDYLINE_CHECKPOINT_INTERVAL": "200ms",
            },
        )
        self.server = Server(folder / "server", **self.settings)
        tables = {t for view in project for t in QUERIES[view].tables.split()}
        self.inputs = {kind: kind(self) for kind in INPUTS if tables & set(kind.tables)}
        self.constants = dict.fromkeys(project, 0)
        self.consumers = [Reader(self, view) for view in project] + [
            CONSUMERS[kind](self, view)
            for view, kinds in project.items()
            for kind in kinds
        ]
        self.expected, self.existed = {}, collections.defaultdict(set)
        self.record()

    def shared(self, kind, *arguments):
        """The one server of a kind, started when it is first needed."""
        if kind not in self.services:
            self.services[kind] = kind(*arguments)
        return self.services[kind]

    def record(self):
        """Call this after each commit in the oracle."""
        for view, constant in self.constants.items():
            query = QUERIES[view].in_oracle or QUERIES[view].text
            rows = numbers(self.oracle.rows(query.format(c=constant)))
            self.expected[view] = collections.Counter(rows)
            self.existed[view].update(rows)

    def write(self, kind, chance, commits):
        for _ in range(commits):
            self.inputs[kind].write(chance)
            self.record()

    def run(self, statement, transient=TRANSIENT):
        def is_done():
            try:
                self.server.run(statement)
            except psycopg.Error as error:
                if error.sqlstate not in transient:
                    raise
                return False
            return True

        until(is_done, True, self.patience)

    def apply(self):
        """Deploys the project's files. It gives up state only when that is demanded."""
        statements = [
            *(text for one in self.inputs.values() for text in one.definitions()),
            *(
                f"CREATE MATERIALIZED VIEW {view} AS {QUERIES[view].text.format(c=constant)}"
                for view, constant in self.constants.items()
            ),
            *(text for one in self.consumers for text in one.definitions()),
        ]
        files = f"FILES ('project.sql' = {quoted(';'.join(statements))})"
        self.record()
        # The files name another source than a table that follows a passing rename.
        transient = TRANSIENT + (NOT_SUPPORTED,) * self.has_renamed
        try:
            self.run(f"APPLY {files}", transient)
        except psycopg.Error as error:
            if error.sqlstate != STATE_LOSS:
                raise
            self.run(f"APPLY ALLOW STATE LOSS {files}", transient)

    def restore(self, backup):
        self.server.kill()
        shutil.rmtree(self.server.folder)
        self.server.start(**self.settings, EDDYLINE_RESTORE=backup)

    def difference(self, consumer):
        try:
            rows, seen = consumer.read()
        except psycopg.Error as error:
            return f"{consumer.name}: {error}"
        invented = set(numbers(seen)) - self.existed[consumer.view]
        assert not invented, f"{consumer.name} saw rows that never existed: {invented}"
        found, expected = (
            collections.Counter(numbers(rows)),
            self.expected[consumer.view],
        )
        if found == expected:
            return None
        return f"{consumer.name} lacks {list(expected - found)} and has {list(found - expected)}"

    def is_behind(self, probe):
        """A change that no view shows yet must not overtake one of another input."""
        try:
            ours, theirs = (
                collections.Counter(numbers(of.rows(probe)))
                for of in (self.server, self.oracle)
            )
            return ours != theirs
        except psycopg.Error:
            return True

    def settle(self):
        """Waits until all consumers are right, and follows the remedies that health names."""
        deadline, tried = time.monotonic() + self.patience, collections.Counter()
        while True:
            probes = [probe for one in self.inputs.values() for probe in one.probes]
            differences = list(filter(self.is_behind, probes)) + [
                found for one in self.consumers if (found := self.difference(one))
            ]
            faults = self.server.rows(
                "SELECT DISTINCT at_fault, reason, cause FROM eddy_catalog.health WHERE status IN ('degraded', 'failed') ORDER BY 1"
            )
            if not differences and not faults:
                return
            assert time.monotonic() < deadline, (
                differences[:3],
                self.server.rows(UNWELL),
            )
            for name, reason, cause in faults[:1]:
                print(f"-- {cause}")
                tried[name] += 1
                assert tried[name] <= MAX_REMEDIES, f"no remedy works: {cause}"
                REMEDIES[reason](self, name)
                deadline = time.monotonic() + self.patience
                until(lambda cause=cause: self.has_changed(cause), True, self.patience)
            time.sleep(0.05)

    def has_changed(self, cause):
        causes = "SELECT cause FROM eddy_catalog.health WHERE status IN ('degraded', 'failed')"
        return (cause,) not in self.server.rows(causes)
