"""Migrates a small shop with Django or Alembic: `shop_migrations.py TOOL URL`. It runs
one migration for each line of its input.
"""

import sys
from urllib.parse import urlsplit

import django
import pymysql
import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from django.conf import settings
from django.db import connection, migrations, models
from django.db.migrations.state import ProjectState

BACKFILL = "UPDATE shop_item SET sku = concat('sku-', id), amount = amount + 0.0049"


def with_django(url):
    pymysql.install_as_MySQLdb()
    pymysql.version_info = (2, 2, 1)
    parts = urlsplit(url)
    database = {
        "ENGINE": f"django.db.backends.{parts.scheme.partition('+')[0]}",
        "NAME": parts.path[1:],
        "USER": "root",
        "HOST": parts.hostname,
        "PORT": parts.port,
    }
    settings.configure(DATABASES={"default": database})
    django.setup()
    fields = [
        ("id", models.AutoField(primary_key=True)),
        ("kind", models.CharField(max_length=9)),
        ("price", models.DecimalField(max_digits=10, decimal_places=2, null=True)),
        ("legacy", models.IntegerField(null=True)),
    ]
    state = ProjectState()
    for operations in [
        [migrations.CreateModel("Item", fields)],
        [
            migrations.AddField(
                "Item", "sku", models.CharField(max_length=20, null=True)
            ),
            migrations.AddField(
                "Item", "stock", models.IntegerField(default=3, null=True)
            ),
        ],
        [migrations.RenameField("Item", "price", "amount")],
        [
            migrations.AlterField(
                "Item",
                "amount",
                models.DecimalField(max_digits=12, decimal_places=4, null=True),
            ),
            migrations.RunSQL(BACKFILL),
        ],
        [
            migrations.AlterField("Item", "id", models.BigAutoField(primary_key=True)),
            migrations.AlterField("Item", "kind", models.TextField()),
        ],
        [migrations.RemoveField("Item", "legacy")],
    ]:
        migration = migrations.Migration("step", "shop")
        migration.operations = operations
        with connection.schema_editor() as editor:
            state = migration.apply(state, editor)
        yield


def with_alembic(url):
    engine = sa.create_engine(url)
    columns = [
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("kind", sa.String(9)),
        sa.Column("price", sa.Numeric(10, 2)),
        sa.Column("legacy", sa.Integer),
    ]
    for upgrade in [
        lambda op: op.create_table("shop_item", *columns),
        lambda op: [
            op.add_column("shop_item", column)
            for column in (
                sa.Column("sku", sa.String(20)),
                sa.Column("stock", sa.Integer, server_default="3", nullable=False),
            )
        ],
        lambda op: op.alter_column(
            "shop_item",
            "price",
            new_column_name="amount",
            existing_type=sa.Numeric(10, 2),
        ),
        lambda op: [
            op.alter_column("shop_item", "amount", type_=sa.Numeric(12, 4)),
            op.execute(BACKFILL),
        ],
        lambda op: [
            op.alter_column(
                "shop_item", "id", type_=sa.BigInteger, existing_nullable=False
            ),
            op.alter_column("shop_item", "kind", type_=sa.Text),
        ],
        lambda op: op.drop_column("shop_item", "legacy"),
    ]:
        with engine.begin() as transaction:
            upgrade(Operations(MigrationContext.configure(transaction)))
        yield


if __name__ == "__main__":
    for _ in zip(
        sys.stdin,
        {"django": with_django, "alembic": with_alembic}[sys.argv[1]](sys.argv[2]),
        strict=False,
    ):
        print("done", flush=True)
