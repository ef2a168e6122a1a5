"""`examples/cdc`, and the statements of `docs/databases.md`."""

import json
import subprocess

import pytest

from harness import ROOT, Postgres, sql_blocks, until

pytestmark = pytest.mark.cluster_nightly

TOTALS = """SELECT country, count(DISTINCT o.id), sum(quantity * price) FROM customers c JOIN orders o ON customer_id = c.id
    JOIN order_lines ON order_id = o.id WHERE status <> 'cancelled' GROUP BY 1 ORDER BY 1"""


def shop_and_reporting():
    shop, reporting = Postgres(), Postgres()
    shop.use("shop")
    reporting.use("reporting")
    shop.run(*sql_blocks("examples/cdc/README.md"))
    return shop, reporting


def test_the_example_keeps_its_totals_and_sends_its_outbox(server, broker):
    shop, reporting = shop_and_reporting()
    variables = {
        "user": "root",
        "password": "unused",
        "shop_port": shop.port,
        "reporting_port": reporting.port,
    }
    variables |= {
        "shop_host": "127.0.0.1",
        "reporting_host": "127.0.0.1",
        "brokers": f"127.0.0.1:{broker.port}",
        "ON_ERROR_STOP": 1,
    }
    files = [f"--file={ROOT}/examples/cdc/{name}.sql" for name in ("shop", "outbox")]
    subprocess.run(
        [
            "psql",
            server.url,
            *files,
            *(f"-v{name}={value}" for name, value in variables.items()),
        ],
        check=True,
    )
    for change in [
        "INSERT INTO orders VALUES (3, 1); INSERT INTO order_lines VALUES (3, 1, 5, 1.25)",
        "UPDATE customers SET country = 'BR' WHERE id = 2",
        "UPDATE orders SET status = 'cancelled' WHERE id = 1; DELETE FROM orders WHERE id = 2",
    ]:
        shop.run(change)
        until(
            lambda: reporting.rows("SELECT * FROM totals ORDER BY 1"), shop.rows(TOTALS)
        )
    for end in ["ROLLBACK", "COMMIT"]:
        shop.run(
            f"BEGIN; INSERT INTO outbox (order_id, message) SELECT 3, to_jsonb(n) FROM generate_series(1, 500) n; DELETE FROM outbox; {end}"
        )
    until(
        lambda: [json.loads(value)["message"] for _, value in broker.read("orders")],
        list(range(1, 501)),
    )
    server.run("DROP SOURCE shop CASCADE")
    assert shop.rows("SELECT * FROM pg_replication_slots") == []


def test_the_statements_of_the_manual_run(server):
    shop, reporting = shop_and_reporting()
    shop.run("CREATE USER cdc SUPERUSER")
    reporting.run("CREATE USER writer SUPERUSER")
    for block in sql_blocks("docs/databases.md"):
        block = block.replace(
            "'db.example.com', port = '5432'", f"'127.0.0.1', port = '{shop.port}'"
        )
        block = block.replace(
            "'bi.example.com', port = '5432'", f"'127.0.0.1', port = '{reporting.port}'"
        )
        (reporting if "eddyline_sink_progress" in block else server).run(
            *block.split(";\n")[:-1]
        )
    until(lambda: reporting.rows("SELECT * FROM orders_by_status"), [("open", "2")])
