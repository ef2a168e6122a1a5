"""Django's and Alembic's migrations run at the source, with no statement on our side."""

import subprocess
import sys
from pathlib import Path

import pytest

from databases.test_migrations import has_columns, is_postgres
from databases.test_sinks import UPSERT
from harness import spawn, until

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]


@pytest.mark.parametrize(
    "tool", [pytest.param("django", marks=pytest.mark.nightly), "alembic"]
)
@pytest.mark.full
def test_a_shop_is_migrated_under_a_view_and_a_sink(database, server, tool):
    url = f"{'postgresql+psycopg' if is_postgres(database) else 'mysql+pymysql'}://root@127.0.0.1:{database.port}/{database.database}"
    command = [
        sys.executable,
        Path(__file__).with_name("shop_migrations.py"),
        tool,
        url,
    ]
    migrations = spawn(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    )
    for step, price in enumerate(["price"] * 2 + ["amount"] * 4):
        print(file=migrations.stdin, flush=True)
        assert migrations.stdout.readline() == "done\n"
        database.run(
            f"INSERT INTO shop_item (id, kind, {price}) VALUES ({step + 1}, 'kept', 1.5), ({step + 101}, 'kind {step}', 2.25)"
        )
        database.run(f"DELETE FROM shop_item WHERE id = {step + 100}")
        totals = f"SELECT kind AS id, count(*) n, sum({price}) total FROM shop_item GROUP BY kind"
        if step == 0:
            server.run(database.source())
            server.capture("shop_item")
            server.run(
                f"CREATE MATERIALIZED VIEW totals AS {totals}",
                f"CREATE SINK s FROM totals {database.sink('totals', auto__schema__change='true', **UPSERT)}",
            )
        server.follows(database, "SELECT * FROM shop_item")
        server.follows(database, "SELECT * FROM totals", totals)
        rounded = "SELECT id, n, round(total, 6) FROM {} t ORDER BY 1".format
        until(
            lambda query=rounded: database.rows(query("totals")),
            database.rows(rounded(f"({totals})")),
        )
    migrations.communicate()
    has_columns(server, "shop_item", "id kind amount sku stock")
    assert server.verified("shop_item") == []
