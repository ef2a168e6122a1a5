"""An ALTER of a connector is in effect when it returns, whatever runs beside it."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import Server, connect, until

pytestmark = pytest.mark.cluster_full

GENERATED = "(id BIGINT) WITH (connector = 'datagen', datagen.rows.per.second = 1000) FORMAT PLAIN ENCODE JSON"
VIEW = "MATERIALIZED VIEW v AS SELECT count(*) FROM s"


def check_paused_and_resume(server, kind="SOURCE"):
    server.run("FLUSH")
    paused = server.rows("TABLE v")
    time.sleep(0.7)
    server.run("FLUSH")
    assert server.rows("TABLE v") == paused
    server.run(f"ALTER {kind} s RESUME")
    server.expect("TABLE v", paused.__ne__)


@pytest.mark.cluster_sample
def test_a_pause_waits_for_a_slow_node(tmp_path):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="node.slow_options=error")
    server.run(
        f"CREATE SOURCE s {GENERATED}",
        f"CREATE {VIEW}",
        "CREATE TABLE t (id INT) APPEND ONLY",
        "CREATE TABLE copy (id INT)",
    )
    for statements in [
        "{}",
        "BEGIN; {}; COMMIT",
        "BEGIN; INSERT INTO t VALUES (1); {}; COMMIT",
    ]:
        server.run(statements.format("ALTER SOURCE s PAUSE"))
        check_paused_and_resume(server)

    server.run("CREATE SINK k INTO copy FROM t")
    server.expect("TABLE copy", [("1",)])
    server.run("ALTER SINK k PAUSE", "INSERT INTO t VALUES (2)", "FLUSH")
    time.sleep(0.7)
    assert server.rows("TABLE copy") == [("1",)]


@pytest.mark.parametrize("fail_point", ["ddl.slow_create", "actors_slow_build"])
def test_a_pause_reaches_a_view_that_is_being_planned_or_built(tmp_path, fail_point):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS=f"{fail_point}=error")
    server.run(f"CREATE SOURCE s {GENERATED}", f"CREATE SOURCE unread {GENERATED}")
    recreate = f"BEGIN; DROP MATERIALIZED VIEW v; CREATE {VIEW}; COMMIT"
    with ThreadPoolExecutor() as pool, connect(server.url) as other:
        for statement in [
            f"CREATE {VIEW}",
            "ALTER MATERIALIZED VIEW v SET PARALLELISM = 3",
            recreate,
        ]:
            running = pool.submit(other.execute, statement)
            time.sleep(0.5)
            server.run("ALTER SOURCE s PAUSE")
            running.result()
            if statement == recreate:
                # That view gets the options with its commit. Any later ALTER waits
                # until the nodes have applied it.
                server.run("ALTER SOURCE unread PAUSE")
            check_paused_and_resume(server)


@pytest.mark.parametrize("kind", ["SOURCE", "TABLE"])
def test_a_transaction_does_not_undo_a_pause(tmp_path, kind):
    server = Server(tmp_path)
    server.run(f"CREATE {kind} s {GENERATED}", f"CREATE {VIEW}")
    with connect(server.url) as other:
        for change in ["ADD COLUMN n INT", "SET source_rate_limit = 500"]:
            server.run("BEGIN", f"ALTER {kind} s {change}")
            other.execute(f"ALTER {kind} s PAUSE")
            assert server.refusal("COMMIT")[0] == "40001"
            check_paused_and_resume(server, kind)


def test_a_pause_beside_a_new_column_takes_effect_only_if_committed(tmp_path):
    server = Server(tmp_path)
    server.run(f"CREATE TABLE s {GENERATED}", f"CREATE {VIEW}")
    statements = [
        "BEGIN",
        "ALTER TABLE s PAUSE",
        "ALTER TABLE s ADD COLUMN n INT",
        "CREATE MATERIALIZED VIEW w AS SELECT max(n) FROM s",
    ]
    server.run(*statements, "ROLLBACK", "FLUSH")
    server.expect("TABLE v", server.rows("TABLE v").__ne__)
    server.run(*statements, "COMMIT")
    check_paused_and_resume(server, "TABLE")


@pytest.mark.cluster_sample
def test_concurrent_statements_keep_each_others_options(tmp_path):
    def set_limits():
        with connect(server.url) as other:
            for limit in range(1000, 1020):
                other.execute(f"ALTER SOURCE s SET source_rate_limit = {limit}")

    server = Server(tmp_path)
    server.run(f"CREATE SOURCE s {GENERATED}", f"CREATE {VIEW}")
    with ThreadPoolExecutor() as pool:
        setting = pool.submit(set_limits)
        server.run(
            "ALTER SOURCE s PAUSE",
            *["ALTER SOURCE s RESUME", "ALTER SOURCE s PAUSE"] * 10,
        )
        setting.result()
    assert server.rows("SHOW CREATE SOURCE s")[0][1].count("ALTER") == 41
    check_paused_and_resume(server)


@pytest.mark.parametrize(
    ("columns", "end"),
    [
        ("id INT", "rollback"),
        ("id INT PRIMARY KEY", "disconnect"),
        ("id INT, twice INT AS id * 2", "kill"),
        ("id INT", "savepoint"),
    ],
)
def test_a_connector_forgets_a_column_that_was_rolled_back(
    tmp_path, folder, columns, end
):
    def is_read():
        number = next(numbers)
        (folder / f"{number}.json").write_text(
            f'{{"id": {-number}, "name": null}}\n{{"id": {number}, "name": "a", "n": "text"}}\n'
        )
        time.sleep(0.3)
        return server.rows("SELECT count(*) > 0 FROM s WHERE id > 0")

    server, numbers = Server(tmp_path), itertools.count(1)
    server.run(
        f"CREATE TABLE s ({columns}, name TEXT NOT NULL) WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON"
    )
    other = connect(server.url)
    other.execute(
        "BEGIN; SAVEPOINT before; ALTER TABLE s ADD COLUMN n INT NOT NULL, ALTER name DROP NOT NULL"
    )
    other.execute("CREATE MATERIALIZED VIEW w AS SELECT max(n) FROM s")
    if end == "kill":
        server.restart()
    elif end != "disconnect":
        other.execute("ROLLBACK" if end == "rollback" else "ROLLBACK TO before; COMMIT")
    other.close()
    until(is_read, [("t",)])
    assert server.rows("SELECT id FROM s WHERE -id IN (SELECT id FROM s)") == []

    server.run("ALTER TABLE s ADD COLUMN n TEXT")
    (folder / "last.json").write_text('{"id": 0, "name": "b", "n": "new"}\n')
    server.expect("SELECT name, n FROM s WHERE id = 0", [("b", "new")])


@pytest.mark.parametrize("end", ["ROLLBACK", "COMMIT", "ROLLBACK TO before; COMMIT"])
@pytest.mark.cluster_sample
def test_a_connector_reads_the_committed_columns_until_the_commit(
    tmp_path, folder, end
):
    server = Server(tmp_path)
    source = (
        f"WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON"
    )
    server.run(
        f"CREATE TABLE s (id INT, name VARCHAR(3) NOT NULL DEFAULT 'old') {source}"
    )
    types = [
        "NUMERIC DEFAULT 1.50",
        "JSONB DEFAULT '[1]'",
        "INT[] DEFAULT '{1}'",
        "UUID",
        "INTERVAL",
        "TIMESTAMPTZ",
        "VECTOR(2)",
        "STRUCT<a INT>",
    ]
    with connect(server.url) as other:
        other.execute(
            "BEGIN; ALTER TABLE s ADD n INT DEFAULT 7, ALTER name SET DEFAULT 'new', ALTER name DROP NOT NULL, ALTER name TYPE VARCHAR(9)"
        )
        other.execute(
            "SAVEPOINT before; ALTER TABLE s "
            + ", ".join(f"ADD c{at} {kind}" for at, kind in enumerate(types))
        )
        other.execute(
            "CREATE MATERIALIZED VIEW w AS SELECT max(n) FROM s; INSERT INTO s (id, n) VALUES (0, 9)"
        )
        (folder / "a.json").write_text(
            '{"id": -1, "name": null}\n{"id": -2, "name": "long"}\n{"id": 1, "n": "text"}\n'
        )
        server.expect("TABLE s", [("1", "old")])
        other.execute(end)
    (folder / "b.json").write_text('{"id": 2, "n": 8}\n')
    if end == "ROLLBACK":
        server.expect("SELECT * FROM s ORDER BY id", [("1", "old"), ("2", "old")])
    else:
        server.expect(
            "SELECT name, n FROM s WHERE id <> 0 ORDER BY id",
            [("old", "7"), ("new", "8")],
        )
    if end == "COMMIT":
        assert server.rows("SELECT DISTINCT c0, c1, c2, (TABLE w) FROM s") == [
            ("1.50", "[1]", "{1}", "9")
        ]


def test_a_table_with_a_connector_gets_its_first_generated_column(tmp_path):
    server = Server(tmp_path)
    server.run(
        f"CREATE TABLE s {GENERATED}",
        "ALTER TABLE s ADD half BIGINT AS id / 2",
        "FLUSH",
    )
    server.expect(
        "SELECT count(*) FROM s", server.rows("SELECT count(*) FROM s").__ne__
    )
    assert server.rows("SELECT id FROM s WHERE half IS DISTINCT FROM id / 2") == []


def test_a_restart_for_an_alter_fails_no_reader(tmp_path):
    server = Server(tmp_path)
    server.run(f"CREATE TABLE s {GENERATED}")
    for number in range(10):
        time.sleep(0.15)
        [(before,)] = server.rows("SELECT count(*) FROM s")
        server.run(f"ALTER TABLE s ADD c{number} INT")
        assert server.rows(f"SELECT count(*) >= {before} FROM s") == [("t",)]


@pytest.mark.parametrize(
    ("column", "before", "end"),
    [
        ("m", "", "COMMIT"),
        ("m", "", "ROLLBACK"),
        ("m", f"ALTER TABLE s ADD n INT; CREATE {VIEW};", "COMMIT"),
        ("n", "ALTER TABLE s ADD n INT; UPDATE s SET n = 1;", "COMMIT"),
        ("n", f"ALTER TABLE s ADD n INT; CREATE {VIEW}; UPDATE s SET n = 1;", "COMMIT"),
    ],
)
def test_a_connector_stores_no_null_after_set_not_null(
    tmp_path, folder, column, before, end
):
    def accepts_null():
        (folder / f"{next(numbers)}.json").write_text('{"id": 3}\n')
        time.sleep(0.3)
        return server.rows("SELECT id FROM s WHERE m IS NULL")

    server, numbers = Server(tmp_path), itertools.count()
    server.run(
        f"CREATE TABLE s (id INT PRIMARY KEY, m INT) WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON"
    )
    server.run("INSERT INTO s VALUES (0, 1)")
    with connect(server.url) as other:
        other.execute(f"BEGIN; {before} ALTER TABLE s ALTER {column} SET NOT NULL")
        (folder / "a.json").write_text('{"id": 1}\n{"id": 2, "m": 7, "n": 7}\n')
        server.expect("SELECT max(id) FROM s", [("2",)])
        other.execute(end)
    assert server.rows(f"SELECT id, {column} FROM s ORDER BY id") == [
        ("0", "1"),
        ("2", "7"),
    ]
    if end == "ROLLBACK":
        until(accepts_null, [("3",)])


def test_the_keys_that_messages_refer_to_can_only_be_cast(server, broker):
    server.run(
        f"CREATE TABLE t (k TEXT PRIMARY KEY) WITH ({broker.options(broker.topic())}) FORMAT UPSERT ENCODE JSON"
    )
    state, message = server.refusal("ALTER TABLE t ALTER k TYPE TEXT USING lower(k)")
    assert (state, "messages refer to" in message) == ("0A000", True)
    server.run("ALTER TABLE t ALTER k TYPE INT USING k::int")
