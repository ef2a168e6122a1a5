"""Transactions, constraints and the tools that depend on them. `tests/it/transactions.rs` runs these tests from the folder above."""

import psycopg
import pytest
from databases.conftest import Eddyline
from databases.servers import Postgres
from producers.conftest import NUMBERS
from transactions.cluster import Cluster


def connect(url, **options):
    return psycopg.connect(url, **{"autocommit": True, "prepare_threshold": None} | options)


def new_database(server):
    """The URL of an empty database."""
    name = f"test{next(NUMBERS)}"
    server.run(f"CREATE DATABASE {name}")
    return f"{server.url.rpartition('/')[0]}/{name}"


def state(connection, statement):
    """The SQLSTATE of a statement; None if it succeeds."""
    try:
        connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate or "lost"
    return None


@pytest.fixture(scope="session")
def postgres():
    started = Postgres(fsync="off")
    yield started
    started.remove()


@pytest.fixture
def server(tmp_path):
    started = Eddyline(tmp_path / "server")
    yield started
    started.kill()


@pytest.fixture
def cluster(tmp_path):
    started = Cluster(tmp_path)
    yield started
    started.kill()
