"""Real PostgreSQL, MySQL, MariaDB, PgBouncer and Redis servers in temporary folders.

`TESTED_POSTGRES`, `TESTED_PGVECTOR`, `TESTED_MYSQL` and `TESTED_REDIS` can name the
folders of their programs.
"""

import json
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg
import pymysql

from harness.processes import at_scope_exit, free_port, is_running, spawn
from harness.programs import debian_program, program_folder
from harness.sql import connect, texts
from harness.waiting import until

# PostgreSQL refuses to run as root.
POSTGRES_USER = "nobody" if os.geteuid() == 0 else None


def new_folder(user=None):
    folder = Path(tempfile.mkdtemp(prefix="eddyline-test-"))
    if user:
        shutil.chown(folder, user)
    at_scope_exit(lambda: shutil.rmtree(folder, ignore_errors=True))
    return folder


def connected(connect):
    def attempt():
        try:
            return connect()
        except psycopg.OperationalError, pymysql.OperationalError:
            return None

    return until(attempt, bool)


class Database:
    """What PostgreSQL and MySQL have in common. `database` is the one that statements run in."""

    def run(self, *statements):
        for statement in statements:
            self.connection.cursor().execute(statement)

    def value(self, query):
        return self.rows(query)[0][0]

    def kill(self):
        self.process.kill()
        self.process.wait()

    def save_disk(self):
        """Takes a snapshot of the disk, as of a crash."""
        self.kill()
        shutil.rmtree(self.folder / "saved", ignore_errors=True)
        subprocess.run(["cp", "-a", "data", "saved"], cwd=self.folder, check=True)
        self.start()

    def restore_disk(self):
        self.kill()
        shutil.rmtree(self.folder / "data")
        (self.folder / "saved").rename(self.folder / "data")
        self.start()

    def source(self, name="shop", **options):
        """CREATE SOURCE; a double underscore in an option stands for a dot."""
        given = {
            "connector": self.connector,
            "hostname": "127.0.0.1",
            "port": self.port,
            "username": "root",
            "database__name": self.database,
        }
        return f"CREATE SOURCE {name} WITH ({listed(given | options)})"

    def sink(self, table, **options):
        given = {
            "connector": self.connector.removesuffix("-cdc"),
            "host": "127.0.0.1",
            "port": self.port,
            "user": "root",
            "database": self.database,
        }
        return f"WITH ({listed(given | {'table': table} | options)})"


def listed(options):
    return ", ".join(
        f"{name.replace('__', '.')} = '{value}'" for name, value in options.items()
    )


class Postgres(Database):
    connector = "postgres-cdc"

    def __init__(self, copy_of=None, folder_of_programs=None, **settings):
        self.programs, self.folder, self.port = (
            folder_of_programs
            or program_folder("TESTED_POSTGRES", "initdb", "postgresql"),
            new_folder(POSTGRES_USER),
            free_port(),
        )
        self.settings = {
            "wal_level": "logical",
            "timezone": "UTC",
            "max_replication_slots": 40,
            "max_wal_senders": 40,
        } | settings
        self.database = copy_of.database if copy_of else "postgres"
        if copy_of:
            self.program(
                "pg_basebackup",
                "-h",
                "127.0.0.1",
                "-p",
                str(copy_of.port),
                "-U",
                "root",
                "-c",
                "fast",
                "-R",
                "-D",
                "data",
            )
        else:
            self.program(
                "initdb",
                "-U",
                "root",
                "-A",
                "trust",
                "-E",
                "UTF8",
                "--locale=C",
                "-N",
                "-D",
                "data",
            )
        self.start()
        at_scope_exit(self.shut_down)

    def program(self, name, *arguments):
        subprocess.run(
            [self.programs / name, *arguments],
            check=True,
            user=POSTGRES_USER,
            cwd=self.folder,
            stdout=subprocess.DEVNULL,
        )

    def start(self):
        command = [
            self.programs / "postgres",
            "-D",
            "data",
            "-p",
            str(self.port),
            "-k",
            self.folder,
        ]
        command += [f"--{name}={value}" for name, value in self.settings.items()]
        with open(self.folder / "log", "a") as log:
            self.process = spawn(
                command,
                user=POSTGRES_USER,
                cwd=self.folder,
                stderr=log,
                start_new_session=True,
            )
        self.connection = connected(self.connect)

    def shut_down(self):
        """An immediate shutdown. A kill would leak shared memory segments, of which a
        machine has only 4,096.
        """
        self.process.send_signal(signal.SIGQUIT)
        try:
            self.process.wait(timeout=10)
        except subprocess.TimeoutExpired:
            self.kill()

    def kill(self):
        """Every process of the server has a session of its own."""
        if self.process.poll() is not None:
            return
        # A backend that it forked after the listing would keep the next server from starting.
        self.process.send_signal(signal.SIGSTOP)
        children = subprocess.run(
            ["pgrep", "-P", str(self.process.pid)],
            capture_output=True,
            text=True,
            check=False,
        ).stdout.split()
        subprocess.run(
            ["kill", "-9", str(self.process.pid), *children],
            check=False,
            stderr=subprocess.DEVNULL,
        )
        self.process.wait()
        until(lambda: [pid for pid in children if is_running(pid)], [])

    def connect(self, **options):
        return connect(self.url, **options)

    @property
    def url(self):
        return f"postgresql://root@127.0.0.1:{self.port}/{self.database}"

    def use(self, database):
        self.run(f"CREATE DATABASE {database}")
        self.database = database
        self.connection = self.connect()

    def rows(self, query):
        return texts(self.connection, query)


def start_pgvector(**settings):
    started = Postgres(
        folder_of_programs=program_folder(
            "TESTED_PGVECTOR", "pgvector", "pgvector", "postgresql"
        ),
        fsync="off",
        **settings,
    )
    started.run("CREATE EXTENSION vector")
    return started


class MySql(Database):
    connector = "mysql-cdc"
    environment = None

    def __init__(self, **settings):
        self.programs, self.folder, self.port = (
            program_folder("TESTED_MYSQL", "mysqld", "mysql-server"),
            new_folder(),
            free_port(),
        )
        self.settings, self.database = (
            {
                "gtid_mode": "ON",
                "enforce_gtid_consistency": "ON",
                "performance_schema": "OFF",
            }
            | settings,
            "mysql",
        )
        self.command = [
            self.programs / "mysqld",
            "--no-defaults",
            "--user=root",
            f"--datadir={self.folder}/data",
            f"--log-error={self.folder}/log",
        ]
        subprocess.run([*self.command, "--initialize-insecure"], check=True)
        self.start()
        at_scope_exit(self.kill)

    def start(self):
        options = [
            f"--port={self.port}",
            f"--socket={self.folder}/socket",
            "--bind-address=127.0.0.1",
            "--loose-mysqlx=OFF",
        ]
        options += [f"--{name}={value}" for name, value in self.settings.items()]
        self.process = spawn(
            [*self.command, *options], env=self.environment, start_new_session=True
        )
        self.connection = connected(self.connect)

    def connect(self, **options):
        given = {
            "host": "127.0.0.1",
            "port": self.port,
            "user": "root",
            "database": self.database,
            "autocommit": True,
            "conv": pymysql.converters.encoders,
        }
        return pymysql.connect(
            init_command="SET time_zone = '+00:00'", **given | options
        )

    def use(self, database):
        self.run(f"CREATE DATABASE {database}")
        self.database = database
        self.connection = self.connect()

    def rows(self, query):
        cursor = self.connection.cursor()
        cursor.execute(query)
        return list(cursor.fetchall())


class MariaDb(MySql):
    def __init__(self, **settings):
        program, self.environment = debian_program(
            "mariadbd", "mariadb-server-core", "mariadb-client-core"
        )
        self.folder, self.port, self.database = new_folder(), free_port(), "mysql"
        self.settings = {
            "log_bin": "binlog",
            "binlog_format": "ROW",
            "sync_binlog": 1,
            "character_set_server": "utf8mb4",
        } | settings
        options = [
            "--no-defaults",
            f"--basedir={program.parents[1]}",
            f"--datadir={self.folder}/data",
            f"--tmpdir={self.folder}",
            "--innodb-log-file-size=8M",
        ]
        self.command = [
            program,
            *options,
            "--user=root",
            f"--log-error={self.folder}/log",
        ]
        install = [
            program.parents[1] / "bin/mariadb-install-db",
            *options,
            "--force",
            "--auth-root-authentication-method=normal",
            "--skip-test-db",
        ]
        subprocess.run(
            install, env=self.environment, check=True, stdout=subprocess.DEVNULL
        )
        self.start()
        at_scope_exit(self.kill)


def start_pgbouncer(postgres):
    """A pool of one connection in transaction mode. Returns its port."""
    program, environment = debian_program("pgbouncer", "pgbouncer")
    port = free_port()
    lines = [
        "[databases]",
        f"* = host=127.0.0.1 port={postgres.port} user=root",
        "[pgbouncer]",
        "listen_addr = 127.0.0.1",
        f"listen_port = {port}",
    ]
    lines += [
        "unix_socket_dir =",
        "auth_type = any",
        "pool_mode = transaction",
        "default_pool_size = 1",
    ]
    (postgres.folder / "pgbouncer.ini").write_text("\n".join(lines))
    at_scope_exit(
        spawn(
            [program, "-q", "pgbouncer.ini"],
            user=POSTGRES_USER,
            cwd=postgres.folder,
            env=environment,
        ).kill
    )
    connected(
        lambda: connect(f"postgresql://root@127.0.0.1:{port}/{postgres.database}")
    ).close()
    return port


class Redis:
    """A real server with a password, which syncs every write."""

    def __init__(self, *settings, database="2"):
        self.programs, self.folder, self.port = (
            program_folder("TESTED_REDIS", "redis-server", "redis-server"),
            new_folder(),
            free_port(),
        )
        self.url = f"redis://:p%40ss+word@127.0.0.1:{self.port}/2"
        self.password, self.settings, self.database = "p@ss+word", settings, database
        self.start()
        at_scope_exit(self.kill)

    def start(self):
        options = [
            "--port",
            str(self.port),
            "--bind",
            "127.0.0.1",
            "--requirepass",
            self.password,
            "--appendonly",
            "yes",
            "--appendfsync",
            "always",
        ]
        self.process = spawn(
            [self.programs / "redis-server", *options, *self.settings],
            cwd=self.folder,
            stdout=subprocess.DEVNULL,
        )
        until(lambda: self.text("PING").strip(), '"PONG"')

    def text(self, *words):
        command = [
            self.programs / "redis-cli",
            "-p",
            str(self.port),
            "--no-auth-warning",
            "-a",
            self.password,
            "-n",
            self.database,
            "--json",
            *words,
        ]
        return subprocess.run(
            command, capture_output=True, text=True, check=False
        ).stdout

    def call(self, *words):
        return json.loads(self.text(*words))

    def all(self, pattern):
        """Strings and hashes by key, read atomically."""
        script = """local all = {} for _, key in ipairs(redis.call('KEYS', ARGV[1])) do
            all[#all + 1] = {key, redis.call(redis.call('TYPE', key).ok == 'hash' and 'HGETALL' or 'GET', key)} end return all"""
        found = self.call("EVAL", script, "0", pattern)
        return {
            key: dict(zip(value[::2], value[1::2], strict=True))
            if isinstance(value, list)
            else value
            for key, value in found
        }

    def kill(self):
        self.process.kill()
        self.process.wait()


class RedisCluster:
    """Two primaries with half of the slots each."""

    def __init__(self):
        buses = [str(free_port()) for _ in range(2)]
        self.nodes = first, second = [
            Redis("--cluster-enabled", "yes", "--cluster-port", bus, database="0")
            for bus in buses
        ]
        first.call("CLUSTER", "ADDSLOTSRANGE", "0", "8191")
        second.call("CLUSTER", "ADDSLOTSRANGE", "8192", "16383")
        first.call("CLUSTER", "MEET", "127.0.0.1", str(second.port), buses[1])
        self.wait()

    def wait(self):
        until(
            lambda: all(
                "cluster_state:ok" in node.text("CLUSTER", "INFO")
                for node in self.nodes
            ),
            True,
        )

    def all(self, pattern):
        self.wait()
        return {
            key: value
            for node in self.nodes
            for key, value in node.all(pattern).items()
        }
