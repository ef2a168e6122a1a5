"""The fixtures of all Python tests. `run.py` runs the tests, and `selection.py` applies
their markers.
"""

import importlib

import pytest

from harness import (
    Broker,
    Bucket,
    Cluster,
    MariaDb,
    Model,
    MySql,
    Postgres,
    Redis,
    Registry,
    Server,
    server_scope,
    start_for_fixture,
    start_pgvector,
    unique_name,
    until,
)


@pytest.fixture(autouse=True)
def stop_servers(tmp_path):
    """Stops the servers of a test before `tmp_path` is removed."""
    with server_scope():
        yield


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path / "server")


@pytest.fixture
def cluster(tmp_path):
    return Cluster(tmp_path)


@pytest.fixture
def bucket():
    return Bucket()


@pytest.fixture
def broker(tmp_path):
    return Broker(tmp_path / "broker")


@pytest.fixture
def lake_catalog(folder):
    # PyIceberg takes a second to import.
    return importlib.import_module("harness.lake_catalog").LakeCatalog(folder)


@pytest.fixture
def registry():
    return Registry()


@pytest.fixture
def model():
    return Model()


@pytest.fixture
def redis():
    return Redis()


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "files").mkdir()
    return tmp_path / "files"


@pytest.fixture(scope="module")
def postgres_server(request):
    return start_for_fixture(request, Postgres, fsync="off")


@pytest.fixture(scope="module")
def pgvector_server(request):
    return start_for_fixture(request, start_pgvector)


@pytest.fixture(scope="module")
def mysql_server(request):
    return start_for_fixture(
        request, MySql, innodb_flush_log_at_trx_commit=2, sync_binlog=0
    )


@pytest.fixture
def postgres(postgres_server):
    """A new database, and no replication slots of earlier tests."""
    drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
    until(
        lambda: (
            postgres_server.run(drop)
            or postgres_server.value("SELECT count(*) FROM pg_replication_slots")
        ),
        "0",
    )
    postgres_server.use(unique_name("test"))
    return postgres_server


@pytest.fixture
def pgvector(pgvector_server):
    pgvector_server.use(unique_name("test"))
    pgvector_server.run("CREATE EXTENSION vector")
    return pgvector_server


@pytest.fixture
def mysql(mysql_server):
    mysql_server.use(unique_name("test"))
    return mysql_server


@pytest.fixture(scope="module")
def mariadb_server(request):
    return start_for_fixture(
        request, MariaDb, innodb_flush_log_at_trx_commit=2, sync_binlog=0
    )


@pytest.fixture
def mariadb(mariadb_server):
    mariadb_server.use(unique_name("test"))
    return mariadb_server


@pytest.fixture(
    params=["postgres", "mysql", pytest.param("mariadb", marks=pytest.mark.nightly)]
)
def database(request):
    return request.getfixturevalue(request.param)


@pytest.fixture(params=["server", "postgres"])
def either(request):
    """Eddyline, and PostgreSQL to confirm the expected values."""
    return request.getfixturevalue(request.param)
