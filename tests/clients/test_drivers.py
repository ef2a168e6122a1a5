"""Drivers and data frame libraries, from their own packages. The same scripts pass on PostgreSQL."""

import os
from pathlib import Path

import pytest

from environments import node_modules, python_environment
from harness import require, run_program, unavailable

pytestmark = pytest.mark.nightly
HERE = Path(__file__).parent


@pytest.mark.parametrize(
    "client", ["psycopg3", "psycopg2", "asyncpg", "sqlalchemy", "pandas", "adbc"]
)
def test_python_client(server, client, capfd):
    run_program(
        python_environment("clients") / "bin/python",
        HERE / "clients.py",
        "127.0.0.1",
        server.port,
        client,
    )
    assert f"{client}: as expected" in capfd.readouterr().out


def test_node_postgres_sequelize_and_typeorm(server):
    require("npm")
    run_program(
        "node",
        HERE / "node.js",
        "127.0.0.1",
        server.port,
        NODE_PATH=node_modules("clients"),
    )


def test_pgjdbc(server):
    require("javac")
    driver = Path(os.environ.get("JDBC", "/usr/share/java/postgresql.jar"))
    if not driver.exists():
        unavailable(
            f"{driver} is missing: install libpostgresql-jdbc-java, or set JDBC"
        )
    run_program(
        "java",
        "-Duser.timezone=Europe/Berlin",
        "-cp",
        driver,
        HERE / "Jdbc.java",
        "127.0.0.1",
        server.port,
    )
