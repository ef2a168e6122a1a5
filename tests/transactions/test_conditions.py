"""A commit depends on what its transaction has read."""

import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import Server, connect, state, texts, until

ACCOUNTS = """CREATE TABLE faulty (id int PRIMARY KEY);
CREATE TABLE accounts (id int PRIMARY KEY, balance int);
    CREATE TABLE copies (id int PRIMARY KEY, balance int);
    INSERT INTO accounts SELECT generate_series(0, 7), 100;
    CREATE MATERIALIZED VIEW rich AS SELECT * FROM accounts WHERE balance > 100;
CREATE MATERIALIZED VIEW joined AS SELECT * FROM accounts JOIN faulty USING (id)"""


def roll_back(connection):
    """The first job fails once, which rolls back its domain."""
    state(connection, "INSERT INTO faulty VALUES (1)")


@pytest.fixture
def early(tmp_path):
    """A server with a transfer that is visible, and not yet durable."""
    server = Server(
        tmp_path,
        EDDYLINE_CHECKPOINT_INTERVAL="1h",
        EDDYLINE_FAILPOINTS="actors_operator@1=error(1)",
    )
    for statement in ACCOUNTS.split(";"):
        server.run(statement)
    return server


def transfer(server):
    server.run(
        "SET synchronous_commit = off",
        "UPDATE accounts SET balance = balance + id * 10 - 5 WHERE id < 2",
    )


@pytest.mark.parametrize(
    "write",
    [
        "UPDATE accounts SET balance = balance + CASE id WHEN 1 THEN -1 ELSE 1 END WHERE id IN (1, 2)",
        "INSERT INTO accounts VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET balance = accounts.balance",
        "INSERT INTO copies SELECT * FROM accounts",
        "INSERT INTO copies SELECT * FROM rich",
        "DELETE FROM accounts WHERE id = 1 AND balance = 100",
    ],
)
def test_a_write_fails_if_what_it_has_read_is_rolled_back(early, write):
    transfer(early)
    other = connect(early.url)
    other.execute(f"BEGIN; {write}")
    roll_back(early.connection)
    assert state(other, "COMMIT") == "40001"
    fresh = connect(early.url)
    assert texts(fresh, "SELECT sum(balance), max(balance) FROM accounts") == [
        ("800", "100")
    ]
    assert texts(fresh, "SELECT * FROM copies") == []
    until(lambda: state(other, write), None)


@pytest.mark.parametrize(
    "write",
    [
        "DELETE FROM accounts WHERE id = 1 AND balance = 100",
        "INSERT INTO copies SELECT * FROM rich",
    ],
)
def test_what_an_acknowledged_write_has_read_is_durable(early, write):
    transfer(early)
    connect(early.url).execute(write)
    early.restart()
    assert early.rows("SELECT * FROM rich") == [("1", "105")]


@pytest.mark.cluster_full
@pytest.mark.parametrize("kind", ["TABLE", "VIEW"])
@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE"])
def test_a_name_keeps_its_meaning_in_a_snapshot(server, kind, level):
    server.run("CREATE TABLE x AS SELECT 1 AS n", "CREATE TABLE y AS SELECT 2 AS n")
    server.run(f"CREATE {kind} a AS TABLE x", f"CREATE {kind} b AS TABLE y")
    reader = connect(server.url)
    reader.execute(f"BEGIN ISOLATION LEVEL {level}")
    assert texts(reader, "SELECT n FROM a") == [("1",)]
    renames = [("a", "c"), ("b", "a"), ("c", "b")]
    server.run("; ".join(f"ALTER {kind} {old} RENAME TO {new}" for old, new in renames))
    assert state(reader, "SELECT n FROM a") == "40001"
    reader.execute("ROLLBACK")
    assert texts(reader, "SELECT n FROM a") == [("2",)]


@pytest.mark.full
@pytest.mark.cluster_full
def test_a_write_to_a_quarantined_table_says_so(tmp_path):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="actors_operator@1=error")
    server.run("CREATE TABLE t (n int PRIMARY KEY)")
    until(
        lambda: (
            server.refusal("INSERT INTO t VALUES (1)")
            and server.rows("SELECT status FROM eddy_catalog.jobs")
        ),
        [("quarantined",)],
    )
    with pytest.raises(psycopg.Error, match='table "t" is quarantined'):
        connect(server.url).execute("INSERT INTO t VALUES (1)")


@pytest.mark.parametrize(
    "create",
    [
        "VIEW v AS SELECT a FROM t",
        "MATERIALIZED VIEW v AS SELECT a FROM t",
        "INDEX v ON t (a)",
        "INDEX v ON t ((a + 1))",
        "INDEX v ON t (b) INCLUDE (a)",
    ],
)
def test_a_new_reader_and_a_dropped_column_exclude_each_other(tmp_path, create):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="ddl.slow_create=error(2)")
    server.run("CREATE TABLE t (a int, b int)")
    with ThreadPoolExecutor() as pool:
        created = pool.submit(state, connect(server.url), f"CREATE {create}")
        time.sleep(0.2)
        state(server.connection, "ALTER TABLE t DROP a")
        created.result()
    has_column = "SELECT 1 FROM information_schema.columns WHERE table_name = 't' AND column_name = 'a'"
    has_reader = "SELECT 1 FROM pg_class WHERE relname = 'v'"
    assert server.rows(has_column) == server.rows(has_reader)


def test_a_view_is_rebuilt_after_an_unused_column_was_dropped(tmp_path):
    server = Server(tmp_path)
    server.run(
        "CREATE TABLE t (a int, b int, c int); INSERT INTO t VALUES (1, 2, 3)",
        "CREATE MATERIALIZED VIEW v AS SELECT a FROM t",
        "ALTER TABLE t DROP b",
        "BEGIN; CREATE VIEW w AS SELECT a FROM t; ALTER TABLE t DROP c; COMMIT",
        "REPAIR MATERIALIZED VIEW v",
        "ALTER TABLE t ADD PRIMARY KEY (a)",
    )
    assert server.rows("TABLE v UNION ALL TABLE w") == [("1",), ("1",)]


def test_a_notification_depends_on_what_was_read(early):
    notify = "SELECT pg_notify('c', balance::text) FROM accounts WHERE id = 1"
    listener, other = connect(early.url), connect(early.url)
    listener.execute("LISTEN c")
    transfer(early)
    other.execute(f"BEGIN; {notify}")
    roll_back(early.connection)
    assert state(other, "COMMIT") == "40001"
    until(lambda: state(other, notify), None)
    assert next(listener.notifies(timeout=30)).payload == "100"

    until(lambda: state(early.connection, "SET synchronous_commit = off"), None)
    until(lambda: state(early.connection, "UPDATE accounts SET balance = 7"), None)
    other.execute(notify)
    early.restart()
    assert early.rows("SELECT DISTINCT balance FROM accounts") == [("7",)]
