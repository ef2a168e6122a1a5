"""Databases at both ends. `tests/it/databases.rs` runs these tests from the folder above."""

import contextlib
from pathlib import Path

import psycopg
import pytest
from databases.servers import MySql, Postgres
from producers.conftest import NUMBERS, Server, until


class Eddyline(Server):
    """A server with what tests of change data capture ask again and again."""

    def __init__(self, folder, **variables):
        self.variables = variables
        super().__init__(folder, **variables)

    def start(self, **variables):
        super().start(**variables)
        # A prepared `SELECT *` fails when its table gets a column, as in PostgreSQL.
        self.connection.prepare_threshold = None

    def restart(self):
        self.kill()
        self.start(**self.variables)

    def capture(self, *tables, options=""):
        self.run(*(f"CREATE TABLE {table} (*) {options} FROM shop TABLE '{table}'" for table in tables))

    def notices(self, statement):
        found = []
        self.connection.add_notice_handler(lambda notice: found.append(notice.message_primary))
        self.run(statement)
        return " ".join(found)

    def status(self, table, expected, message=""):
        """Waits until a captured table has a status, and a message that contains a text."""
        query = f"SELECT status, coalesce(message, '') FROM eddy_catalog.cdc_tables WHERE name = '{table}'"
        self.expect(query, lambda rows: rows[0][0] == expected and message in rows[0][1])

    def source_status(self, expected, error=""):
        query = "SELECT status, coalesce(last_error, '') FROM eddy_catalog.cdc_sources"
        self.expect(query, lambda rows: rows[0][0] == expected and error in rows[0][1])

    def expect(self, query, expected, seconds=30):
        try:
            return super().expect(query, expected, seconds)
        except AssertionError:
            print(self.rows("SELECT * FROM eddy_catalog.cdc_sources"), self.rows("SELECT * FROM eddy_catalog.cdc_tables"))
            raise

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
        lines = [line for process in self.processes for line in Path(f"/proc/{process.pid}/status").read_text().splitlines()]
        return max(int(line.split()[1]) << 10 for line in lines if line.startswith("VmHWM"))


@pytest.fixture
def server(tmp_path):
    started = Eddyline(tmp_path / "server")
    yield started
    started.kill()


@pytest.fixture
def cleaned():
    """Takes servers, and removes them at the end of the test."""
    servers = []
    yield lambda started: servers.append(started) or started
    for started in servers:
        started.remove() if hasattr(started, "remove") else started.kill()


@pytest.fixture(scope="session")
def postgres_server():
    started = Postgres(fsync="off")
    yield started
    started.remove()


@pytest.fixture(scope="session")
def mysql_server():
    started = MySql(innodb_flush_log_at_trx_commit=2, sync_binlog=0)
    yield started
    started.remove()


@pytest.fixture
def postgres(postgres_server):
    """A new database, and no slots of earlier tests."""
    drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
    until(lambda: postgres_server.run(drop) or postgres_server.value("SELECT count(*) FROM pg_replication_slots"), "0")
    postgres_server.use(f"test{next(NUMBERS)}")
    return postgres_server


@pytest.fixture
def mysql(mysql_server):
    mysql_server.use(f"test{next(NUMBERS)}")
    return mysql_server


@pytest.fixture(params=["postgres", "mysql"])
def database(request):
    return request.getfixturevalue(request.param)
