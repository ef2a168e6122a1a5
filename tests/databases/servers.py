"""Real PostgreSQL and MySQL servers in temporary folders.

Their programs are taken from `TESTED_POSTGRES` or `TESTED_MYSQL`, from the machine, or from conda-forge if micromamba is there.
"""

import fcntl
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg
import pymysql
import pytest
from producers.conftest import free_port, texts, until

# PostgreSQL refuses to run as root.
USER = "nobody" if os.geteuid() == 0 else None


def programs(variable, program, package):
    """The folder with a server's programs. Several packages are joined by `+`."""
    if variable in os.environ:
        return Path(os.environ[variable])
    if found := shutil.which(program) or max(Path("/usr/lib/postgresql").glob(f"*/bin/{program}"), default=None):
        return Path(found).resolve().parent
    home = Path(tempfile.gettempdir()) / f"eddyline-test-{package}"
    with open(f"{home}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (home / "installed").exists():
            if not shutil.which("micromamba"):
                (pytest.fail if os.environ.get("CI") else pytest.skip)(f"neither {program} nor micromamba is installed")
            subprocess.run(["micromamba", "create", "-y", "-q", "--always-copy", "-p", home, "-c", "conda-forge", *package.split("+")], check=True)
            (home / "installed").touch()
    return home / "bin"


def new_folder(user=None):
    folder = Path(tempfile.mkdtemp(prefix="eddyline-test-"))
    if user:
        shutil.chown(folder, user)
    return folder


def connected(connect):
    def attempt():
        try:
            return connect()
        except (psycopg.OperationalError, pymysql.OperationalError):
            return None

    return until(attempt, bool)


class Database:
    """What both servers have in common. `database` is the one that statements run in."""

    def run(self, *statements):
        for statement in statements:
            self.connection.cursor().execute(statement)

    def value(self, query):
        return self.rows(query)[0][0]

    def kill(self):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def remove(self):
        if self.process.poll() is None:
            self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    def source(self, name="shop", **options):
        """CREATE SOURCE; a double underscore in an option stands for a dot."""
        given = {"connector": self.connector, "hostname": "127.0.0.1", "port": self.port, "username": "root", "database__name": self.database}
        return f"CREATE SOURCE {name} WITH ({listed(given | options)})"

    def sink(self, table, **options):
        given = {"connector": self.connector.removesuffix("-cdc"), "host": "127.0.0.1", "port": self.port, "user": "root", "database": self.database}
        return f"WITH ({listed(given | {'table': table} | options)})"


def listed(options):
    return ", ".join(f"{name.replace('__', '.')} = '{value}'" for name, value in options.items())


class Postgres(Database):
    connector = "postgres-cdc"

    def __init__(self, copy_of=None, folder_of_programs=None, **settings):
        self.programs, self.folder, self.port = folder_of_programs or programs("TESTED_POSTGRES", "initdb", "postgresql"), new_folder(USER), free_port()
        self.settings = {"wal_level": "logical", "timezone": "UTC", "max_replication_slots": 40, "max_wal_senders": 40} | settings
        self.database = copy_of.database if copy_of else "postgres"
        if copy_of:
            self.program("pg_basebackup", "-h", "127.0.0.1", "-p", str(copy_of.port), "-U", "root", "-c", "fast", "-R", "-D", "data")
        else:
            self.program("initdb", "-U", "root", "-A", "trust", "-E", "UTF8", "--locale=C", "-N", "-D", "data")
        self.start()

    def program(self, name, *arguments):
        subprocess.run([self.programs / name, *arguments], check=True, user=USER, cwd=self.folder, stdout=subprocess.DEVNULL)

    def start(self):
        command = [self.programs / "postgres", "-D", "data", "-p", str(self.port), "-k", self.folder]
        command += [f"--{name}={value}" for name, value in self.settings.items()]
        with open(self.folder / "log", "a") as log:
            self.process = subprocess.Popen(command, user=USER, cwd=self.folder, stderr=log, start_new_session=True)
        self.connection = connected(self.connect)

    def kill(self):
        """Every process of the server has a session of its own."""
        children = subprocess.run(["pgrep", "-P", str(self.process.pid)], capture_output=True, text=True, check=False).stdout.split()
        subprocess.run(["kill", "-9", str(self.process.pid), *children], check=False, stderr=subprocess.DEVNULL)
        self.process.wait()
        until(lambda: [pid for pid in children if is_running(pid)], [])

    def connect(self, **options):
        return psycopg.connect(self.url, **{"autocommit": True, "prepare_threshold": None} | options)

    @property
    def url(self):
        return f"postgresql://root@127.0.0.1:{self.port}/{self.database}"

    def use(self, database):
        self.run(f"CREATE DATABASE {database}")
        self.database = database
        self.connection = self.connect()

    def rows(self, query):
        return texts(self.connection, query)


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


class MySql(Database):
    connector = "mysql-cdc"

    def __init__(self, **settings):
        self.programs, self.folder, self.port = programs("TESTED_MYSQL", "mysqld", "mysql-server"), new_folder(), free_port()
        self.settings, self.database = {"gtid_mode": "ON", "enforce_gtid_consistency": "ON", "performance_schema": "OFF"} | settings, "mysql"
        self.command = [self.programs / "mysqld", "--no-defaults", "--user=root", f"--datadir={self.folder}/data", f"--log-error={self.folder}/log"]
        subprocess.run([*self.command, "--initialize-insecure"], check=True)
        self.start()

    def start(self):
        options = [f"--port={self.port}", f"--socket={self.folder}/socket", "--bind-address=127.0.0.1", "--mysqlx=OFF"]
        options += [f"--{name}={value}" for name, value in self.settings.items()]
        self.process = subprocess.Popen([*self.command, *options], start_new_session=True)
        self.connection = connected(self.connect)

    def connect(self, **options):
        given = {"host": "127.0.0.1", "port": self.port, "user": "root", "database": self.database, "autocommit": True, "conv": pymysql.converters.encoders}
        return pymysql.connect(init_command="SET time_zone = '+00:00'", **given | options)

    def use(self, database):
        self.run(f"CREATE DATABASE {database}")
        self.database = database
        self.connection = self.connect()

    def rows(self, query):
        cursor = self.connection.cursor()
        cursor.execute(query)
        return list(cursor.fetchall())
