"""Other engines for Iceberg tables: DuckDB, PyIceberg and Spark."""

import functools
import importlib.resources
import json
import os
import subprocess
from pathlib import Path

import duckdb
import pyarrow as pa
from pyiceberg.table import StaticTable

from environments import python_environment
from harness.processes import at_scope_exit, spawn
from harness.programs import conda_environment, maven_jar


def iceberg(**options):
    """A WITH clause. `__` in a name is a dot."""
    return (
        "WITH (connector = 'iceberg'"
        + "".join(
            f", {name.replace('__', '.')} = '{value}'"
            for name, value in options.items()
        )
        + ")"
    )


def sink(**options):
    return iceberg(
        **{"create_table_if_not_exists": "true", "commit_checkpoint_interval": 1}
        | options
    )


def source(**options):
    return iceberg(poll_interval="100ms", **options)


def deliver(server, seconds=60):
    server.run("FLUSH")
    server.expect(
        "SELECT DISTINCT backlog, last_error FROM eddy_catalog.sinks",
        [("0", None)],
        seconds,
    )


def batch(ids):
    return pa.table(
        {
            "id": pa.array(ids, pa.int64()),
            "g": pa.array([n % 3 for n in ids], pa.int32()),
        }
    )


def expect(server, query, rows):
    texts = [[None if value is None else str(value) for value in row] for row in rows]
    server.expect(query, lambda found: ordered(found) == ordered(texts))


def metadata_file(table):
    return str(
        max(
            Path(table).glob("metadata/v*.metadata.json"),
            key=lambda file: int(file.name[1:].split(".")[0]),
        )
    )


def pyiceberg(table):
    return StaticTable.from_metadata(metadata_file(table))


def tuples(rows):
    """Of an Arrow table, in an order that depends only on the values."""
    return ordered(zip(*(column.to_pylist() for column in rows.columns), strict=True))


def ordered(rows):
    return sorted(map(tuple, rows), key=repr)


@functools.cache
def duck():
    connection = duckdb.connect(config={"autoinstall_known_extensions": False})
    for name in ("avro", "httpfs", "iceberg"):
        connection.load_extension(
            str(
                next(
                    importlib.resources.files(f"duckdb_extension_{name}").glob(
                        "extensions/*/*"
                    )
                )
            )
        )
    return connection.execute("SET TimeZone = 'UTC'")


def assert_readers_agree(server, table, query, where="true"):
    expected = ordered(server.connection.execute(f"{query} WHERE {where}"))
    assert (
        ordered(
            server.connection.execute(
                f"SELECT * FROM read_iceberg('{table}') WHERE {where}"
            )
        )
        == expected
    )
    assert (
        ordered(
            duck()
            .execute(
                f"SELECT * FROM iceberg_scan('{metadata_file(table)}') WHERE {where}"
            )
            .fetchall()
        )
        == expected
    )
    assert tuples(pyiceberg(table).scan(where).to_arrow()) == expected


class Spark:
    """With the Hadoop catalog of a folder as its default."""

    def __init__(self, warehouse):
        # This Spark does not run on a later Java.
        java = conda_environment("openjdk=21") / "lib/jvm"
        home = python_environment("spark")
        jar = maven_jar(
            "org.apache.iceberg", "iceberg-spark-runtime-4.1_2.13", "1.12.0"
        )
        command = [
            home / "bin/python",
            "-I",
            Path(__file__).with_name("spark_driver.py"),
            jar,
            warehouse,
        ]
        variables = os.environ | {"SPARK_LOCAL_IP": "127.0.0.1", "JAVA_HOME": str(java)}
        self.process = spawn(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=warehouse,
            env=variables,
        )
        at_scope_exit(self.process.kill)
        # Starting can take longer than a test keeps its snapshots.
        self.sql("SELECT 1")

    def sql(self, statement):
        print(json.dumps(statement), file=self.process.stdin, flush=True)
        answer = json.loads(self.process.stdout.readline())
        assert isinstance(answer, list), answer
        return ordered(answer)
