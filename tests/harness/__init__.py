"""Starts every server of the Python tests. A server that a test creates is stopped when
the test ends.
"""

from harness.azurite import Azurite
from harness.bucket import Bucket
from harness.cluster import Cluster
from harness.databases import (
    POSTGRES_USER,
    MariaDb,
    MySql,
    Postgres,
    Redis,
    start_pgbouncer,
    start_pgvector,
)
from harness.files import ROOT, SHARED, sql_blocks
from harness.kafka import Broker
from harness.mocks import Model, Registry, Web, serve
from harness.processes import (
    at_scope_exit,
    cpu_seconds,
    free_port,
    run_program,
    server_scope,
    spawn,
    start_for_fixture,
)
from harness.programs import (
    debezium_classpath,
    debian_files,
    program_folder,
    require,
    unavailable,
)
from harness.server import IS_CLUSTER, Server
from harness.sql import connect, new_database, state, texts, unique_name
from harness.waiting import TIMEOUT, until

__all__ = [
    "IS_CLUSTER",
    "POSTGRES_USER",
    "ROOT",
    "SHARED",
    "TIMEOUT",
    "Azurite",
    "Broker",
    "Bucket",
    "Cluster",
    "MariaDb",
    "Model",
    "MySql",
    "Postgres",
    "Redis",
    "Registry",
    "Server",
    "Web",
    "at_scope_exit",
    "connect",
    "cpu_seconds",
    "debezium_classpath",
    "debian_files",
    "free_port",
    "new_database",
    "program_folder",
    "require",
    "run_program",
    "serve",
    "server_scope",
    "spawn",
    "sql_blocks",
    "start_for_fixture",
    "start_pgbouncer",
    "start_pgvector",
    "state",
    "texts",
    "unavailable",
    "unique_name",
    "until",
]
