"""Schema tools, from their own packages. A second run must migrate nothing and change no value.

Every test also runs on PostgreSQL, which checks the projects in `schema_tools`.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from environments import node_modules, python_environment
from harness import require, unavailable

pytestmark = pytest.mark.nightly
PROJECTS = Path(__file__).parent / "schema_tools"


class Project:
    """A copy of a tool's project, connected to one database."""

    def __init__(self, name, folder, target, **variables):
        self.folder = shutil.copytree(PROJECTS / name, folder / name)
        self.environment = (
            os.environ
            | {
                "DATABASE_URL": target.url,
                "HOME": str(folder),
                "NO_COLOR": "1",
                "TZ": "UTC",
            }
            | variables
        )

    def link_node_modules(self):
        require("npm")
        (self.folder / "node_modules").symlink_to(node_modules(self.folder.name))

    def run(self, *command):
        """Runs a program that must succeed, and returns its output."""
        streams = {
            "stdin": subprocess.DEVNULL,
            "stdout": subprocess.PIPE,
            "stderr": subprocess.STDOUT,
        }
        finished = subprocess.run(
            command,
            cwd=self.folder,
            env=self.environment,
            text=True,
            timeout=300,
            check=False,
            **streams,
        )
        print(finished.stdout)
        finished.check_returncode()
        return finished.stdout


@pytest.fixture(params=["postgres", "server"])
def target(request):
    return request.getfixturevalue(request.param)


def contents(target, *tables):
    rows = {
        table: sorted(target.rows(f"SELECT * FROM {table}"), key=repr)
        for table in tables
    }
    assert all(rows.values())
    return rows


def test_prisma(target, tmp_path):
    project = Project("prisma", tmp_path, target, CHECKPOINT_DISABLE="1")
    project.link_node_modules()
    prisma, tables = (
        "node_modules/.bin/prisma",
        ['"Customer"', '"Order"', '"Label"', '"_LabelToOrder"'],
    )
    project.run(prisma, "generate")
    # A pending timer in Prisma can delay its exit by 60 seconds, also on PostgreSQL.
    assert "now in sync" in project.run(prisma, "db", "push", "--skip-generate")
    project.run("node", "client.js", "write")
    before = contents(target, *tables)
    assert "already in sync" in project.run(prisma, "db", "push", "--skip-generate")
    project.run("node", "client.js")
    assert contents(target, *tables) == before


def test_drizzle(target, tmp_path):
    project = Project("drizzle", tmp_path, target)
    project.link_node_modules()
    kit, tables = (
        "node_modules/.bin/drizzle-kit",
        ["customers", "orders", "order_lines"],
    )
    # drizzle-kit exits with status 0 after an SQL error.
    assert "Changes applied" in project.run(kit, "push", "--verbose")
    project.run("node", "client.js", "write")
    before = contents(target, *tables)
    assert "No changes detected" in project.run(kit, "push", "--verbose")
    for _ in range(2):
        project.run(kit, "pull")
        assert declarations(project.folder / "pulled/schema.ts") == declarations(
            project.folder / "expected_schema.ts"
        )
        shutil.rmtree(project.folder / "pulled")
    project.run("node", "client.js")
    assert contents(target, *tables) == before


def declarations(path):
    """The declarations of a pulled schema. They are sorted, because drizzle-kit lists
    tables without ORDER BY.
    """
    return sorted(
        declaration.strip() for declaration in path.read_text().split("export ")[1:]
    )


def test_active_record(target, tmp_path):
    if subprocess.run(
        [require("ruby"), "-ractive_record", "-rpg", "-e", ""], check=False
    ).returncode:
        unavailable("ActiveRecord is missing: install ruby-activerecord and ruby-pg")
    project = Project("active_record", tmp_path, target)
    tables = ["customers", "orders", "schema_migrations"]
    expected = (project.folder / "expected_schema.rb").read_text()
    if "eddyline" in target.rows("SELECT version()")[0][0]:
        # Its built-in extensions are always installed.
        line = '  enable_extension "{}"\n'.format
        expected = expected.replace(
            line("pgcrypto"),
            line("eddyline") + line("pg_stat_statements") + line("pgcrypto"),
        )
        expected = expected.replace(
            line("uuid-ossp"), line("uuid-ossp") + line("vector")
        )
    assert project.run("ruby", "application.rb", "write").count(": migrated") == 2
    assert (project.folder / "schema.rb").read_text() == expected
    before = contents(target, *tables)
    assert "migrating" not in project.run("ruby", "application.rb")
    assert (project.folder / "schema.rb").read_text() == expected
    assert contents(target, *tables) == before


def test_sqlmesh(target, tmp_path):
    project = Project(
        "sqlmesh",
        tmp_path,
        target,
        MAX_FORK_WORKERS="1",
        SQLMESH__DISABLE_ANONYMIZED_ANALYTICS="true",
    )
    plan = [
        python_environment("sqlmesh") / "bin/sqlmesh",
        "plan",
        "--auto-apply",
        "--no-prompts",
        "--execution-time",
        "2024-01-04",
    ]
    tables = [f"shop.{model.stem}" for model in project.folder.glob("models/*.sql")]
    assert "Virtual layer updated" in project.run(*plan)
    before = contents(target, *tables)
    assert before["shop.revenue"] == [("ada", "25.00", "2"), ("bob", "7.50", "1")]
    assert "No changes to plan" in project.run(*plan)
    assert contents(target, *tables) == before

    # An added column makes SQLMesh compare the declared types with the catalog's.
    model = project.folder / "models/orders.sql"
    model.write_text(
        model.read_text().replace("\nFROM", ",\n  'web'::VARCHAR(8) AS channel\nFROM")
    )
    assert "Virtual layer updated" in project.run(*plan)
    assert "No changes to plan" in project.run(*plan)
    assert contents(target, *tables) == before | {
        "shop.orders": [(*row, None) for row in before["shop.orders"]]
    }
