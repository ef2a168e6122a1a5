"""Tools from their own packages, in their default workflows."""

import os
import subprocess
import sys
import urllib.parse
from pathlib import Path

import pytest

from harness import connect, new_database, texts


def tool(*command, cwd=None, given=None, **variables):
    done = subprocess.run(
        command,
        cwd=cwd,
        input=given,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return done.stdout + done.stderr


MODELS = """
from django.conf import settings
from django.db import models

class Tag(models.Model):
    name = models.SlugField(unique=True)

class Post(models.Model):
    author = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE)
    title = models.CharField(max_length=20, db_index=True)
    votes = models.PositiveIntegerField(default=0)
    tags = models.ManyToManyField(Tag)
"""

LATER_MODELS = (
    MODELS.replace("max_length=20", "max_length=80").replace(
        "PositiveIntegerField", "PositiveBigIntegerField"
    )
    + """
    data = models.JSONField(default=dict)

    class Meta:
        constraints = [models.UniqueConstraint(models.functions.Lower("title"), "author", name="one_title", condition=models.Q(votes__gte=0))]
"""
)

TESTS = """
from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.test import TestCase, TransactionTestCase
from .models import Post

class Rules:
    def test_rules(self):
        user = User.objects.create_superuser("ann", password="x")
        post = Post.objects.create(author=user, title="One")
        post.tags.create(name="t")
        for wrong in ({"title": "ONE"}, {"title": "two", "votes": -1}):
            with self.assertRaises(IntegrityError), transaction.atomic():
                Post.objects.create(author=user, **wrong)
        self.client.login(username="ann", password="x")
        self.assertContains(self.client.get("/admin/auth/user/?q=an"), "ann")
        user.delete()
        self.assertEqual(Post.objects.count(), 0)

class InTransaction(Rules, TestCase):
    pass

class Committed(Rules, TransactionTestCase):
    pass
"""


@pytest.mark.nightly
def test_django(server, tmp_path):
    tool(sys.executable, "-m", "django", "startproject", "site1", tmp_path)

    def manage(*arguments):
        return tool(
            sys.executable,
            "manage.py",
            *arguments,
            cwd=tmp_path,
            DJANGO_SUPERUSER_PASSWORD="x",
        )

    manage("startapp", "blog")
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "dev",
        "USER": "root",
        "HOST": "127.0.0.1",
        "PORT": urllib.parse.urlsplit(server.url).port,
    }
    with open(tmp_path / "site1/settings.py", "a") as settings:
        settings.write(
            f"DATABASES = {{'default': {database}}}\nINSTALLED_APPS += ['blog']\n"
        )
    (tmp_path / "blog/tests.py").write_text(TESTS)
    for models in (MODELS, LATER_MODELS):
        (tmp_path / "blog/models.py").write_text(models)
        manage("makemigrations")
        manage("migrate")
        if models == MODELS:
            manage(
                "createsuperuser",
                "--noinput",
                "--username",
                "admin",
                "--email",
                "a@example.com",
            )
            server.run(
                "INSERT INTO blog_post (author_id, title, votes) SELECT id, 'kept', 1 FROM auth_user"
            )
    assert server.rows("SELECT title, votes, data FROM blog_post") == [
        ("kept", "1", "{}")
    ]
    assert "author = models.ForeignKey" in manage("inspectdb", "blog_post")
    assert "Ran 2 tests" in manage("test", "--noinput")
    manage("migrate", "blog", "zero")
    assert server.rows("SELECT datname FROM pg_database") == [("dev",)]


SCHEMA = """
import sqlalchemy as sa
target_metadata = sa.MetaData()
sa.Table("account", target_metadata, sa.Column("id", sa.Integer, primary_key=True), sa.Column("name", sa.String(20), index=True, comment="shown"),
    sa.Column("mail", sa.Text, unique=True), sa.Column("made", sa.DateTime(timezone=True), server_default=sa.func.now()))
sa.Table("note", target_metadata, sa.Column("id", sa.BigInteger, sa.Identity(), primary_key=True),
    sa.Column("account", sa.ForeignKey("account.id", ondelete="CASCADE")), sa.Column("n", sa.Numeric(8, 2)), sa.CheckConstraint("n > 0", name="positive"))
"""

REVISION = """
import sqlalchemy as sa
from alembic import op
revision, down_revision = "b", "a"

def upgrade():
    op.add_column("account", sa.Column("rank", sa.Integer))
    op.execute("UPDATE account SET rank = id")
    op.alter_column("account", "rank", nullable=False)
    op.alter_column("account", "name", type_=sa.String(50))

def downgrade():
    op.alter_column("account", "name", type_=sa.String(20))
    op.drop_column("account", "rank")
"""


@pytest.mark.full
def test_alembic(server, tmp_path):
    def alembic(*arguments):
        return tool(sys.executable, "-m", "alembic", *arguments, cwd=tmp_path)

    alembic("init", "migrations")
    settings, environment = tmp_path / "alembic.ini", tmp_path / "migrations/env.py"
    settings.write_text(
        settings.read_text().replace(
            "driver://user:pass@localhost/dbname",
            server.url.replace("postgres:", "postgresql+psycopg:"),
        )
    )
    environment.write_text(
        environment.read_text().replace("target_metadata = None", SCHEMA)
    )
    alembic("revision", "--autogenerate", "--rev-id", "a")
    alembic("upgrade", "head")
    alembic("check")
    server.run("INSERT INTO account (name) VALUES ('ann')")
    (tmp_path / "migrations/versions/b.py").write_text(
        REVISION.replace("type_=sa.String(50)", "type_=sa.String(1)")
    )
    with pytest.raises(AssertionError, match="too long"):
        alembic("upgrade", "head")
    assert server.rows(
        "SELECT version_num, (SELECT count(*) FROM pg_attribute WHERE attname = 'rank') FROM alembic_version"
    ) == [("a", "0")]
    (tmp_path / "migrations/versions/b.py").write_text(REVISION)
    alembic("upgrade", "head")
    assert server.rows("SELECT name, rank FROM account") == [("ann", "1")]
    alembic("downgrade", "base")
    assert server.rows(
        "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"
    ) == [("alembic_version",)]


def test_pgbench(server, postgres):
    tool(postgres.programs / "pgbench", "-i", "--foreign-keys", server.url)
    tool(
        postgres.programs / "pgbench",
        "-c",
        "3",
        "-t",
        "20",
        "-M",
        "prepared",
        server.url,
    )
    sums = "SELECT sum(abalance) FROM pgbench_accounts UNION SELECT sum(bbalance) FROM pgbench_branches UNION SELECT sum(delta) FROM pgbench_history"
    assert len(server.rows(sums)) == 1 and server.rows(
        "SELECT count(*) FROM pg_constraint"
    ) == [("8",)]


def contents(url):
    """Rows, keys and the other properties that a dump must keep."""
    own = "relnamespace IN (SELECT oid FROM pg_namespace WHERE nspname IN ('public', 'shop', 'Odd Name'))"
    queries = [
        f"SELECT oid::regclass, relkind, obj_description(oid, 'pg_class') FROM pg_class WHERE {own}",
        f"""SELECT c.oid::regclass, attname, format_type(atttypid, atttypmod), attnotnull, atthasdef, attidentity, attgenerated, col_description(c.oid, attnum)
            FROM pg_class c JOIN pg_attribute ON attrelid = c.oid WHERE {own} AND relkind = 'r' AND attnum > 0""",
        f"""SELECT conname, CASE WHEN contype <> 'c' THEN pg_get_constraintdef(k.oid) END, obj_description(k.oid, 'pg_constraint')
            FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid WHERE {own} AND contype <> 'n'""",
        f"SELECT relname, indisunique, indkey, indoption, indpred IS NULL FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE {own}",
    ]
    with connect(url) as connection:
        relations = texts(
            connection,
            f"SELECT oid::regclass, relkind FROM pg_class WHERE {own} AND relkind IN ('r', 'v', 'm', 'S')",
        )
        queries += [
            f"SELECT {'last_value, is_called' if kind == 'S' else '*'} FROM {name}"
            for name, kind in relations
        ]
        return {query: sorted(texts(connection, query), key=repr) for query in queries}


@pytest.mark.parametrize(
    ("origin", "target"),
    [("server", "server"), ("server", "postgres"), ("postgres", "server")],
)
def test_a_dump_restores(origin, target, server, postgres):
    servers = {"server": server, "postgres": postgres}
    oracle, first, second = (
        new_database(one) for one in (postgres, servers[origin], servers[target])
    )
    psql = [postgres.programs / "psql", "-X", "-q", "-v", "ON_ERROR_STOP=1"]
    for url in (oracle, first):
        tool(*psql, url, given=(Path(__file__).parent / "dump.sql").read_text())
    tool(*psql, second, given=tool(postgres.programs / "pg_dump", first))
    assert contents(second) == contents(oracle)


def test_one_table_is_dumped(server, postgres):
    server.run(
        "CREATE TABLE wanted AS SELECT 4711 AS a", "CREATE TABLE unwanted (a int)"
    )
    dump = tool(postgres.programs / "pg_dump", "-t", "wanted", server.url)
    assert ("4711" in dump, "unwanted" in dump) == (True, False)


def test_psql_describes_every_kind_of_object(server, postgres):
    psql = [postgres.programs / "psql", "-X", "-v", "ON_ERROR_STOP=1", server.url]
    tool(
        *psql,
        given=(Path(__file__).parent / "dump.sql").read_text()
        + "CREATE ROLE a; CREATE ROLE b; GRANT a TO b; CREATE SOURCE feed (a int) WITH (connector = 'datagen');",
    )
    for command, expected in [
        (
            "\\d+ people",
            [
                '"people_mail_key" UNIQUE CONSTRAINT, btree (mail)',
                "Check constraints:",
                'TABLE "shop.orders" CONSTRAINT',
                "nextval('people_id_seq'",
            ],
        ),
        (
            "\\d shop.lines",
            ["REFERENCES shop.orders(id) DEFERRABLE INITIALLY DEFERRED", "INCLUDE (n)"],
        ),
        ("\\d people_lower", ["lower(mail)"]),
        ("\\d+ grown", ["twice(id)"]),
        ("\\d+ shop.sold", ["sold_pieces"]),
        ("\\d tickets", ["100"]),
        ("\\d+ feed", ["datagen"]),
        ("\\du", ["b"]),
        ("\\dT+", ["it's fine"]),
        ("\\df", ["twice"]),
        ("\\dp", ["=r/root"]),
        *(
            (f"\\{listing}", [])
            for listing in (
                "d+",
                "dt+",
                "di+",
                "dv+",
                "dm+",
                "ds+",
                "dn+",
                "l+",
                "dx",
                "dd",
                "ddp",
                "dD",
                "dE",
                "db",
                "dRp",
                "drds",
                "da",
                "dy",
            )
        ),
    ]:
        shown = tool(*psql, "-c", command)
        assert all(part in shown for part in expected), shown
