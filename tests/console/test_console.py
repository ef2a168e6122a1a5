"""The console in Chromium, with accessibility checks. `CHROMIUM` can name the browser,
and `CONSOLE_IMAGES` a folder for screenshots.
"""

import os
from pathlib import Path

import pytest

from environments import node_modules
from harness import free_port, require, run_program

pytestmark = pytest.mark.nightly

SHOP = """
CREATE SOURCE events (n int, m int, amount int, at timestamptz) WITH (connector = 'datagen', datagen.rows.per.second = 300, fields.n.max = 999, fields.m.max = 999, fields.amount.max = 90);
CREATE MATERIALIZED VIEW orders AS SELECT (ARRAY['Lisbon', 'Osaka', 'Austin', 'Leeds', 'Turin', 'Pune', 'Quito'])[1 + n * m / 143000] AS city,
  (ARRAY['web', 'app', 'store'])[1 + n * n / 334000] AS channel, amount, at FROM events;
CREATE MATERIALIZED VIEW revenue_by_city AS SELECT city, count(*) AS orders, sum(amount) AS revenue FROM orders GROUP BY 1;
CREATE MATERIALIZED VIEW revenue_by_channel AS SELECT date_trunc('second', at) AS second, channel, sum(amount) AS revenue FROM orders GROUP BY 1, 2;
CREATE MATERIALIZED VIEW large_orders AS SELECT date_trunc('second', at) AS second, count(*) AS orders FROM orders WHERE amount > 70 GROUP BY 1;
CREATE MATERIALIZED VIEW order_count AS SELECT count(*) AS orders FROM orders;
CREATE TABLE stock (item text PRIMARY KEY, units int);
CREATE MATERIALIZED VIEW stock_turnover AS SELECT item, 100 / units AS turnover FROM stock;
INSERT INTO stock VALUES ('lamp', 0), ('desk', 0), ('chair', 4)
"""


def drive(script, server, **variables):
    require("npm")
    variables |= {
        "CHROMIUM": require(os.environ.get("CHROMIUM", "chromium")),
        "NODE_PATH": node_modules("console"),
        "ADDRESS": server.http,
    }
    run_program("node", Path(__file__).with_name(script), **variables)


@pytest.mark.cluster_nightly
def test_workflows_from_an_empty_server(server, folder, broker):
    topic = broker.topic()
    broker.produce(topic, ['{"page": "/pricing", "ms": 12}'])
    drive(
        "workflows.js",
        server,
        FOLDER=folder,
        TOPIC=topic,
        BROKER=broker.config["bootstrap.servers"],
    )


def test_every_page_with_300_objects(server):
    server.run(*SHOP.split(";"))
    server.run(
        f"CREATE SINK warehouse_webhook FROM stock_turnover WITH (connector = 'http', url = 'http://127.0.0.1:{free_port()}') FORMAT DEBEZIUM ENCODE JSON"
    )
    server.run("CREATE SCHEMA tenants")
    for number in range(97):
        table = f"tenants.tenant_{number}"
        server.run(
            f"CREATE TABLE {table} (n int)",
            *(
                f"CREATE MATERIALIZED VIEW {table}_{of} AS SELECT {of}(n) FROM {table}"
                for of in ("sum", "max")
            ),
        )
    drive("layouts.js", server)
