"""`examples/lakehouse` with PostgreSQL, and the REST catalog of SeaweedFS."""

import contextlib
import subprocess

import pytest
import requests
from pyiceberg.catalog.rest import RestCatalog

from harness import (
    ROOT,
    Postgres,
    at_scope_exit,
    free_port,
    program_folder,
    run_program,
    spawn,
    sql_blocks,
    until,
)
from harness.lake import deliver, duck, ordered, sink, source, tuples

pytestmark = pytest.mark.cluster_nightly
REVENUE = "SELECT status, sum(quantity * price) FROM orders o JOIN order_lines ON order_id = o.id GROUP BY 1"


def test_the_example(server, folder):
    shop = Postgres()
    shop.use("shop")
    shop.run(*sql_blocks("examples/cdc/README.md"))
    variables = {
        "host": "127.0.0.1",
        "port": shop.port,
        "user": "root",
        "password": "unused",
        "warehouse": folder,
        "ON_ERROR_STOP": 1,
    }
    run_program(
        "psql",
        server.url,
        f"--file={ROOT}/examples/lakehouse/lakehouse.sql",
        *(f"-v{name}={value}" for name, value in variables.items()),
    )
    deliver(server)
    shop.run(
        "ALTER TABLE orders ADD note text",
        "UPDATE orders SET status = 'cancelled', note = 'late' WHERE id = 1",
    )
    for table, query in [("revenue", REVENUE), ("orders", "TABLE orders")]:
        scan = f"SELECT COLUMNS(*)::text FROM iceberg_scan('{folder}/shop/{table}')"
        until(
            lambda scan=scan: ordered(duck().execute(scan).fetchall()),
            ordered(shop.rows(query)),
        )


@pytest.mark.nightly
def test_seaweedfs(server, folder):
    weed = program_folder("SEAWEEDFS_BIN", "weed", "seaweedfs=4.18") / "weed"
    s3, catalog = free_port(), free_port()
    flags = [
        f"-dir={folder}",
        f"-s3.port={s3}",
        f"-s3.port.iceberg={catalog}",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
    ]
    at_scope_exit(
        spawn(
            [
                weed,
                "mini",
                *flags,
                "-master.telemetry=false",
                "-admin.ui=false",
                "-s3.iam=false",
            ],
            stderr=subprocess.DEVNULL,
        ).kill
    )

    def create_bucket():
        with contextlib.suppress(requests.ConnectionError):
            return requests.put(f"http://127.0.0.1:{s3}/plain", timeout=10).ok

    until(create_bucket, True)
    subprocess.run(
        [weed, "shell", "-master=127.0.0.1:9333"],
        input=b"s3tables.bucket -create -name warehouse -account 000000000000",
        check=True,
    )
    store, uri = (
        {"s3.endpoint": f"http://127.0.0.1:{s3}", "s3.region": "us-east-1"},
        f"http://127.0.0.1:{catalog}",
    )
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, n int)",
        "INSERT INTO t SELECT i, 0 FROM generate_series(1, 40) i",
    )
    for version, placed in [(2, {}), (3, {"table.location": "s3://plain/db/v3"})]:
        table = store | {
            "catalog.uri": uri,
            "table.name": f"db.v{version}",
            "s3.access.key": "a",
            "s3.secret.key": "b",
        }
        options = sink(
            primary_key="id",
            format_version=version,
            partition_by="bucket(2, id)",
            snapshot_expiration_max_age_millis=4000,
            **table,
            **placed,
        )
        server.run(
            f"CREATE SINK s{version} FROM t {options}",
            f"CREATE TABLE back{version} (*) {source(**table)}",
        )
    for step in range(10):
        server.run(f"UPDATE t SET n = {step} WHERE id % 10 = {step}")
        deliver(server)
    for version in (2, 3):
        table = RestCatalog(
            "weed",
            uri=uri,
            **store,
            **{"s3.access-key-id": "a", "s3.secret-access-key": "b"},
        ).load_table(f"db.v{version}")
        assert (
            table.format_version == version and table.snapshots()[0].sequence_number > 1
        )
        assert tuples(table.scan().to_arrow()) == ordered(
            server.connection.execute("TABLE t")
        )
        server.expect(
            f"TABLE back{version} ORDER BY id", server.rows("TABLE t ORDER BY id")
        )
