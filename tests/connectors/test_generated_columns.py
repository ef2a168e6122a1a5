"""A generated column has the same type and NOT NULL for a connector's rows as for inserted ones."""

import json
import os
import time

import pytest

from harness import Server, connect, texts, until
from harness.brokers import Nats

pytestmark = pytest.mark.cluster_full

PREVIOUS = os.environ.get("TESTED_CABF067_PROGRAM")
DOUBLED = "g INT GENERATED ALWAYS AS (m * 2) STORED"
WITH_NULL = [{"id": 1}, {"id": 2, "m": 7}]
UNCHANGED = "__debezium_unavailable_value"
TYPED = {
    "VARCHAR(2)": "word",
    "CHAR(3)": "word",
    "VARCHAR(2)[]": "ARRAY[word, NULL]",
    "TIMESTAMP(0)": "moment",
    "TIME(1)": "moment::time",
    "INTERVAL(2)": "moment - '2024-01-01'",
    "TIMESTAMP(1)[]": "ARRAY[moment, NULL]",
    "INTERVAL DAY[]": "ARRAY[moment - '2023-01-01']",
    "INTERVAL HOUR": "moment - '2023-01-01'",
    "INTERVAL DAY TO SECOND(1)": "moment - '2023-01-01'",
    "NUMERIC(4, 1)": "id / 3.0",
}


def files(folder):
    return f"WITH (connector = 'file', path = '{folder}/*.json', poll_interval = '100ms') FORMAT PLAIN ENCODE JSON"


def write(folder, records):
    (folder / "next").write_text(
        "".join(json.dumps(record) + "\n" for record in records)
    )
    (folder / "next").rename(folder / f"{len(list(folder.iterdir()))}.json")


@pytest.mark.parametrize(
    "definition",
    [
        "CREATE TABLE s (id INT, m INT, {g} NOT NULL) {files}",
        "CREATE TABLE s (id INT PRIMARY KEY, m INT, {g} NOT NULL) {files}",
        "CREATE TABLE s (id INT, m INT, {g} PRIMARY KEY) {files}",
        "CREATE TABLE s (id INT, m INT, {g} NOT NULL, ts TIMESTAMPTZ AS to_timestamp(id), WATERMARK FOR ts AS ts) APPEND ONLY {files}",
        "CREATE TABLE s (id INT, m INT, {g}) {files}; ALTER TABLE s ALTER g SET NOT NULL",
        "CREATE TABLE s (id INT, m INT) {files}; ALTER TABLE s ADD {g} NOT NULL",
        "CREATE SOURCE r (id INT, m INT, {g} NOT NULL) {files}; CREATE MATERIALIZED VIEW s AS SELECT id FROM r",
    ],
)
def test_a_row_with_a_null_becomes_an_error_record(server, folder, definition):
    server.run(*definition.format(g=DOUBLED, files=files(folder)).split(";"))
    write(folder, WITH_NULL)
    server.expect("SELECT id FROM s", [("2",)])
    server.expect(
        server.errors("s", "sqlstate, \"row\"::jsonb ->> 'id'"), [("23502", "1")]
    )
    if "SOURCE" in definition:
        assert server.rows("SELECT id FROM r LIMIT 1") == [("2",)]


@pytest.mark.parametrize(("column", "is_new"), [("g", False), ("g", True), ("m", True)])
@pytest.mark.parametrize("is_undone", [False, True])
def test_set_not_null_applies_before_its_commit(
    server, folder, column, is_new, is_undone
):
    def accepts_null():
        write(folder, [{"id": 3}])
        return server.rows("SELECT id FROM s WHERE g IS NULL")

    create = f"CREATE TABLE s (id INT PRIMARY KEY, m INT, {DOUBLED}) {files(folder)}"
    with connect(server.url) as other:
        for statement in ["BEGIN", create] if is_new else [create, "BEGIN"]:
            other.execute(statement)
        other.execute(f"SAVEPOINT p; ALTER TABLE s ALTER {column} SET NOT NULL")
        write(folder, WITH_NULL)
        until(lambda: texts(other, "SELECT max(id) FROM s"), [("2",)])
        other.execute("ROLLBACK TO p; COMMIT" if is_undone else "COMMIT")
    server.expect("SELECT id, g FROM s", [("2", "14")])
    if not is_undone:
        server.run(f"ALTER TABLE s ALTER {column} DROP NOT NULL")
    until(accepts_null, [("3",)])


@pytest.mark.parametrize("column", ["g INT NOT NULL", f"{DOUBLED} NOT NULL"])
def test_a_table_of_the_same_transaction_reads_a_required_column_at_once(
    server, folder, column
):
    with connect(server.url) as other:
        other.execute(
            f"BEGIN; CREATE TABLE s (id INT, m INT) {files(folder)}; ALTER TABLE s ADD {column}"
        )
        write(folder, [{"id": 1}, {"id": 2, "m": 7, "g": 14}])
        until(lambda: texts(other, "SELECT max(id) FROM s"), [("2",)])
        other.execute("COMMIT")
    server.expect("SELECT id, g FROM s", [("2", "14")])


@pytest.mark.cluster_sample
def test_values_get_the_length_and_precision_of_their_columns(
    server, folder, postgres_server
):
    generated = ", ".join(
        f"g{n} {of} GENERATED ALWAYS AS ({value}) STORED"
        for n, (of, value) in enumerate(TYPED.items())
    )
    columns, record = (
        f"(id INT, word TEXT, moment TIMESTAMP, {generated})",
        {"id": 1, "word": "é    ", "moment": "2024-01-01 10:00:00.678"},
    )
    oracle, query = postgres_server.connection, "SELECT * FROM {} WHERE id = 1"
    oracle.execute(f"CREATE TABLE s {columns}")
    oracle.execute("INSERT INTO s VALUES (%(id)s, %(word)s, %(moment)s)", record)
    write(folder, [record, {"id": 2, "word": "abc"}])
    server.run(
        f"CREATE TABLE s {columns} {files(folder)}",
        f"CREATE SOURCE r {columns} {files(folder)}",
    )
    server.run("CREATE MATERIALIZED VIEW v AS TABLE r")
    for name in "sv":
        server.expect(query.format(name), texts(oracle, query.format("s")))
        server.expect(
            f"SELECT g0, g1, g2 FROM {name} WHERE id = 2", [(None, "abc", None)]
        )
        server.expect(
            server.errors(name, "message"),
            [("value too long for type character varying(2)",)] * 2,
        )


@pytest.mark.parametrize(
    "of",
    [
        "timestamp(0)",
        "timestamptz(1)",
        "time(2)",
        "timetz(0)",
        "interval(1)",
        "interval hour",
        "interval day to second(1)",
    ],
)
def test_a_cast_rounds_the_elements_of_an_array(server, postgres_server, of):
    value = "2024-01-01 10:20:30.678" if "stamp" in of else "10:20:30.678"
    query = f"""SELECT x::{of}[], '{{{{"{value}"}}}}'::{of}[], '{{}}'::{of}[] FROM (VALUES ('{{"{value}",NULL}}'), ('{{}}'), (NULL)) v (x)"""
    assert server.rows(query) == texts(postgres_server.connection, query)


def test_a_cast_to_a_user_type_is_refused_by_name(server, folder):
    server.run("CREATE TYPE mood AS ENUM ('calm')")
    assert (
        "cannot name a user-defined type"
        in server.refusal(
            f"CREATE TABLE s (word TEXT, g mood AS word::mood) {files(folder)}"
        )[1]
    )


@pytest.mark.nightly
@pytest.mark.skipif(
    not PREVIOUS, reason="TESTED_CABF067_PROGRAM does not name that release"
)
def test_a_quarantined_table_of_release_cabf067_recovers_and_keeps_its_keys(
    tmp_path, folder, monkeypatch
):
    moment = "2024-01-01 10:00:01.3"
    with monkeypatch.context() as patch:
        patch.setenv("TESTED_PROGRAM", PREVIOUS)
        server = Server(tmp_path)
    server.run(
        "SET read_freshness = committed",
        f"CREATE TABLE s (id INT, ts TIMESTAMP, g TIMESTAMP(0) AS ts, PRIMARY KEY (g)) {files(folder)}",
    )
    write(folder, [{"id": 1, "ts": moment}])
    server.expect("SELECT id FROM s", [("1",)])
    write(folder, [{"id": 2}, {"id": 3, "ts": moment}])
    server.expect(
        "SELECT status FROM eddy_catalog.jobs WHERE name = 's'", [("quarantined",)]
    )
    server.restart()
    server.run("SET read_freshness = committed")
    until(
        lambda: (
            server.run("RECOVER"),
            time.sleep(1),
            server.rows("SELECT id, g FROM s"),
        )[-1],
        [("3", moment)],
    )


@pytest.fixture
def changes(server):
    """Creates a table of change events with a generated column, and returns what publishes them."""

    def create(value):
        nats = Nats()
        nats.stream("events")
        columns = f"id INT PRIMARY KEY, m INT, body TEXT, g TEXT NOT NULL GENERATED ALWAYS AS ({value}) STORED"
        server.run(
            f"CREATE TABLE s ({columns}) WITH ({nats.options()}, stream = 'events') FORMAT DEBEZIUM ENCODE JSON"
        )
        return lambda op, *rows: nats.publish(
            "events.a",
            [{"op": op, "before" if op == "d" else "after": row} for row in rows],
        )

    return create


def test_deletes_pass_and_partial_rows_are_checked_once_complete(server, changes):
    publish = changes("nullif(body, '') || m")
    publish("c", *({"id": n, "m": 1, "body": "a"} for n in range(4)))
    publish("d", {"id": 0})
    publish(
        "u",
        {"id": 1, "body": "b"},
        {"id": 2, "body": UNCHANGED},
        {"id": 3, "m": 2, "body": UNCHANGED},
    )
    server.expect(
        "SELECT id, g FROM s ORDER BY id", [("1", "a1"), ("2", "a1"), ("3", "a2")]
    )
    server.expect(server.errors("s", "sqlstate"), [("23502",)] * 2)


def test_no_partial_row_is_lost_to_large_generated_values(server, changes):
    publish = changes("repeat(nullif(body, ''), m)")
    publish("c", *({"id": n, "m": 1, "body": "a" * 1000} for n in range(400)))
    server.expect("SELECT count(*) FROM s", [("400",)])
    server.run("ALTER TABLE s PAUSE")
    publish("u", *({"id": n, "m": 400, "body": UNCHANGED} for n in range(400)))
    server.run("ALTER TABLE s RESUME")
    server.expect("SELECT count(*) FROM s WHERE m = 400", [("400",)])
