"""The ClickHouse sink, against ClickHouse's engine behind a stand-in for its HTTP server."""

import pytest

from harness import start_for_fixture, until
from harness.engines import ClickHouse, PasswordProxy
from harness.guarantees import expect_guarantee

pytestmark = pytest.mark.cluster_nightly

APPENDED = "ENGINE = MergeTree ORDER BY tuple() SETTINGS non_replicated_deduplication_window = 100"
UUID = "00112233-4455-6677-8899-aabbccddeeff"
# Their type, ours, a value that fits, its text there, and values that the server would change.
TYPES = [
    ("UInt8", "INT", "255", "255", ["300", "-1", "NULL"]),
    ("Int128", "NUMERIC", "-1e20", "-100000000000000000000", ["1.5", "'NaN'"]),
    ("Decimal(5, 2)", "NUMERIC", "-123.450", "-123.45", ["1.234", "1000"]),
    ("Float32", "FLOAT8", "0.1", "0.1", ["1e300", "16777217"]),
    ("Bool", "BOOL", "true", "true", []),
    ("Date", "DATE", "'2024-02-29'", "2024-02-29", ["'1960-01-01'", "'infinity'"]),
    ("Date32", "DATE", "'1960-01-01'", "1960-01-01", []),
    (
        "DateTime('Asia/Tokyo')",
        "TIMESTAMPTZ",
        "'2024-01-01 00:00Z'",
        "2024-01-01 09:00:00",
        ["'1960-01-01'", "'2024-01-01 00:00:00.5'"],
    ),
    (
        "DateTime64(6, 'UTC')",
        "TIMESTAMP",
        "'1960-01-01 00:00:00.000001'",
        "1960-01-01 00:00:00.000001",
        [],
    ),
    ("LowCardinality(Nullable(String))", "TEXT", "NULL", None, []),
    ("String", "JSONB", "'[1]'", "[1]", []),
    ("FixedString(2)", "TEXT", "'é'", "é", ["'abc'"]),
    ("Enum8('a,\\'' = -1, 'b' = 2)", "TEXT", "'a,'''", "a,'", ["'c'"]),
    ("UUID", "UUID", f"'{UUID}'", UUID, []),
    ("IPv4", "INET", "'10.0.0.1'", "10.0.0.1", ["'10.0.0.0/8'"]),
    ("Array(Int16)", "INT[]", "'{1,-2}'", "[1,-2]", ["'{NULL}'", "'{40000}'"]),
    ("Tuple(b String, a Int32)", "STRUCT<a INT, b TEXT>", "ROW(1, 'x')", "('x',1)", []),
    (
        "JSON",
        "JSONB",
        """'{"a": "2024-01-01T10:00:00+02:00", "b": 0.1}'""",
        '{"a":"2024-01-01T10:00:00+02:00","b":0.1}',
        ["'[1]'", """'{"a": [0.12345678901234567890123]}'"""],
    ),
]


@pytest.fixture(scope="module")
def clickhouse(request):
    return start_for_fixture(request, ClickHouse)


@pytest.fixture
def proxy(clickhouse):
    clickhouse.run("DROP TABLE IF EXISTS t SYNC")
    return PasswordProxy(clickhouse.url)


def sink(proxy, more="type = 'append-only'"):
    return f"""CREATE SINK s FROM t WITH (connector = 'clickhouse', clickhouse.url = '{proxy.url}', clickhouse.user = 'ann', clickhouse.password = 'first',
        clickhouse.table = 't', batch.interval = '10ms', on_error = 'record', {more})"""


def test_a_value_arrives_exactly_or_is_rejected(server, clickhouse, proxy):
    names = [f"c{number}" for number in range(len(TYPES))]
    theirs, ours, values, texts, misfits = zip(*TYPES, strict=True)
    clickhouse.run(
        f"CREATE TABLE t (own UInt8 DEFAULT 7, {', '.join(map('{} {}'.format, names[::-1], theirs[::-1]))}, twice ALIAS own * 2) {APPENDED}"
    )
    server.run(
        f"CREATE TABLE t ({', '.join(map('{} {}'.format, names, ours))}) APPEND ONLY",
        sink(proxy),
    )
    bad = [
        (*values[:at], misfit, *values[at + 1 :])
        for at, own in enumerate(misfits)
        for misfit in own
    ]
    server.run(
        "INSERT INTO t VALUES "
        + ", ".join(f"({', '.join(row)})" for row in [*bad, values])
    )
    server.expect(server.errors("s", "count(*)"), [(str(len(bad)),)])
    until(
        lambda: clickhouse.rows(
            f"SELECT twice, {', '.join(f'toString({name})' for name in names)} FROM t"
        ),
        [(14, *texts)],
    )


@pytest.mark.cluster_sample
def test_each_row_is_appended_once(server, clickhouse, proxy):
    clickhouse.run(
        f"CREATE TABLE t (n Int32, CONSTRAINT positive CHECK n > 0) {APPENDED}"
    )
    server.run("CREATE TABLE t (n INT) APPEND ONLY", sink(proxy))
    passing = proxy.intercept

    def arrive(*expected):
        until(
            lambda: clickhouse.rows("SELECT n FROM t ORDER BY n"),
            [(n,) for n in expected],
        )

    for count in (1, 2):
        server.run("INSERT INTO t VALUES (1)")
        arrive(*[1] * count)
    # The insert succeeds, its answer is lost, and the batch could grow across the restart.
    proxy.intercept = lambda body, forward: (
        forward() and None if b"RowBinary" in body else forward()
    )
    server.run("INSERT INTO t VALUES (2)")
    arrive(1, 1, 2)
    server.run("INSERT INTO t VALUES (3), (-1), (4)")
    server.kill()
    busy = (
        500,
        b"Code: 252. DB::Exception: Too many parts",
        ("x-clickhouse-exception-code", "252"),
    )
    proxy.intercept = lambda body, forward: busy if b"RowBinary" in body else forward()
    server.start()
    server.expect(
        "SELECT last_error LIKE '%Too many parts%' FROM eddy_catalog.sinks", [("t",)]
    )
    proxy.intercept = passing
    arrive(1, 1, 2, 3, 4)
    server.expect(server.errors("s", "message LIKE '%positive%'"), [("t",)])


def test_retries_record_a_rejected_row_once(server, clickhouse, proxy):
    clickhouse.run(f"CREATE TABLE t (n UInt16) {APPENDED}")
    server.run("CREATE TABLE t (n INT) APPEND ONLY", sink(proxy))
    failures = []
    proxy.intercept = lambda body, forward: (
        failures.pop() if b"RowBinary" in body and failures else forward()
    )
    for count in (1, 2):
        failures.extend([(503, b"busy")] * 3)
        server.run("INSERT INTO t VALUES (1), (-1)")
        until(lambda: clickhouse.rows("SELECT n FROM t"), [(1,)] * count)
        server.run("FLUSH")
        assert server.rows(server.errors("s", "count(*)")) == [(str(count),)]


def test_upserts_outrank_those_of_an_earlier_sink(server, clickhouse, proxy):
    clickhouse.run(
        "CREATE TABLE t (id Int32, n Int32, v UInt64, gone UInt8) ENGINE = ReplacingMergeTree(v, gone) ORDER BY id"
    )
    create = sink(proxy, "type = 'upsert', primary_key = 'id'")
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        create,
        "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)",
        "FLUSH",
        "DELETE FROM t WHERE id < 3",
    )
    until(lambda: clickhouse.rows("SELECT id, n FROM t FINAL"), [(3, 3)])
    server.run("DROP SINK s", "INSERT INTO t VALUES (2, 4)", create)
    until(
        lambda: clickhouse.rows("SELECT id, n FROM t FINAL ORDER BY id"),
        [(2, 4), (3, 3)],
    )


def test_create_names_the_cause(server, clickhouse, proxy):
    server.run("CREATE TABLE t (id INT) APPEND ONLY")
    append, upsert = sink(proxy), sink(proxy, "type = 'upsert', primary_key = 'id'")
    assert "does not exist" in server.refusal(append)[1]
    assert "401" in server.refusal(append.replace("first", "wrong"))[1]
    for definition, statement, cause in [
        (
            "(id Int32) ENGINE = MergeTree ORDER BY id",
            append,
            "non_replicated_deduplication_window",
        ),
        (f"(other Int32) {APPENDED}", append, 'no column "id"'),
        (f"(other Int32, id Int32 MATERIALIZED 1) {APPENDED}", append, "is computed"),
        (f"(id JSON(a UInt8)) {APPENDED}", append, "not supported"),
        (f"(id Date) {APPENDED}", append, "cannot hold integer"),
        (f"(id Int32) {APPENDED}", upsert, "ReplacingMergeTree"),
        (
            "(id Int32) ENGINE = ReplacingMergeTree ORDER BY id",
            upsert,
            "marks deleted rows",
        ),
        (
            "(id Int32, k Int32, v UInt64, d UInt8) ENGINE = ReplacingMergeTree(v, d) ORDER BY (id, k)",
            upsert,
            "ORDER BY",
        ),
    ]:
        clickhouse.run("DROP TABLE IF EXISTS t SYNC")
        clickhouse.run(f"CREATE TABLE t {definition}")
        assert cause in server.refusal(statement)[1]


def test_equal_keys_computed_columns_and_partitions(server, clickhouse, proxy):
    columns = (
        "id String, x String, n Int32 MATERIALIZED toInt32(x), v UInt64, gone UInt8"
    )
    clickhouse.run(
        f"CREATE TABLE t ({columns}) ENGINE = ReplacingMergeTree(v, gone) ORDER BY id PARTITION BY length(x)"
    )
    server.run("CREATE TABLE t (id NUMERIC PRIMARY KEY, x TEXT)")
    assert 'partitioned by column "x"' in server.notices(
        sink(proxy, "primary_key = 'id'")
    )
    server.run(
        "INSERT INTO t VALUES (1.0, '1'), (2, 'x')",
        "FLUSH",
        "UPDATE t SET id = 1.00, x = '3' WHERE id = 1",
    )
    until(lambda: clickhouse.rows("SELECT id, n FROM t FINAL"), [("1", 3)])


def lose_first_reply(proxy):
    lost = []

    def intercept(body, forward):
        response = forward()
        if body.startswith(b"INSERT INTO `default`.`t` ") and not lost:
            return lost.append(response)
        return response

    proxy.intercept = intercept
    return lost


def test_a_retry_reaches_a_materialized_view_once_or_create_warns(
    server, clickhouse, proxy
):
    for statement in [
        f"CREATE TABLE t (id Int32) {APPENDED}",
        "CREATE OR REPLACE TABLE copies (id Int32) ENGINE = MergeTree ORDER BY id",
        "CREATE MATERIALIZED VIEW copying TO copies AS SELECT id FROM t",
    ]:
        clickhouse.run(statement)
    server.run("CREATE TABLE t (id INT) APPEND ONLY")
    assert 'materialized view "copying"' in server.notices(sink(proxy))
    expect_guarantee(server, "s", "at least once", "copying", is_weakened=True)
    clickhouse.run(
        "ALTER TABLE copies MODIFY SETTING non_replicated_deduplication_window = 100"
    )
    server.restart()
    expect_guarantee(server, "s", "exactly once")
    lost = lose_first_reply(proxy)
    server.run("INSERT INTO t SELECT generate_series(1, 100)", "FLUSH")
    server.expect("SELECT delivered, backlog FROM eddy_catalog.sinks", [("100", "0")])
    assert (len(lost), clickhouse.rows("SELECT count() FROM copies")) == (1, [(100,)])
    clickhouse.run("DROP VIEW copying SYNC")


def test_versions_of_another_writer_that_hide_ours_are_named(server, clickhouse, proxy):
    clickhouse.run(
        "CREATE TABLE t (id Int32, version UInt64, is_deleted UInt8) ENGINE = ReplacingMergeTree(version, is_deleted) ORDER BY id"
    )
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        sink(proxy, "type = 'upsert', primary_key = 'id'"),
    )
    expect_guarantee(server, "s", "idempotent")
    clickhouse.run(
        "INSERT INTO t VALUES (1, toUnixTimestamp64Nano(now64(9) + INTERVAL 1 SECOND), 0)"
    )
    server.restart()
    expect_guarantee(server, "s", "best effort", "another writer", is_weakened=True)


UPSERTED = (
    "version UInt64, is_deleted UInt8) ENGINE = ReplacingMergeTree(version, is_deleted)"
)


@pytest.mark.full
def test_a_window_must_hold_the_partitions_of_an_insert(server, clickhouse, proxy):
    small = APPENDED.replace("100", "10").replace("ORDER", "PARTITION BY id % 30 ORDER")
    clickhouse.run(f"CREATE TABLE t (id Int32) {small}")
    server.run("CREATE TABLE t (id INT) APPEND ONLY")
    assert "more partitions" in server.notices(sink(proxy))
    expect_guarantee(server, "s", "at least once", "partitions", is_weakened=True)
    clickhouse.run(
        "ALTER TABLE t MODIFY SETTING non_replicated_deduplication_window = 1000"
    )
    server.restart()
    expect_guarantee(server, "s", "exactly once")
    lost = lose_first_reply(proxy)
    server.run("INSERT INTO t SELECT generate_series(1, 300)", "FLUSH")
    server.expect("SELECT delivered, backlog FROM eddy_catalog.sinks", [("300", "0")])
    assert (len(lost), clickhouse.rows("SELECT count() FROM t")) == (1, [(300,)])


@pytest.mark.full
@pytest.mark.parametrize("is_upsert", [False, True])
def test_a_table_that_create_would_refuse_stops_a_running_sink(
    server, clickhouse, proxy, is_upsert
):
    columns = "t (id Int32, n Int32"
    if is_upsert:
        clickhouse.run(f"CREATE TABLE {columns}, {UPSERTED} ORDER BY id")
        server.run("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        server.run(sink(proxy, "primary_key = 'id'"))
    else:
        clickhouse.run(f"CREATE TABLE {columns}) {APPENDED}")
        server.run("CREATE TABLE t (id INT, n INT) APPEND ONLY", sink(proxy))
    server.run("INSERT INTO t VALUES (1, 1)")
    server.expect("SELECT delivered, backlog FROM eddy_catalog.sinks", [("1", "0")])
    clickhouse.run(
        f"CREATE OR REPLACE TABLE {columns}, {UPSERTED} ORDER BY (n, id)"
        if is_upsert
        else "ALTER TABLE t MODIFY SETTING non_replicated_deduplication_window = 0"
    )
    server.run("INSERT INTO t VALUES (2, 2)")
    cause = "ORDER BY" if is_upsert else "does not deduplicate"
    server.expect(
        "SELECT last_error FROM eddy_catalog.sinks", lambda rows: cause in str(rows)
    )
    assert clickhouse.rows("SELECT id FROM t WHERE id = 2") == []


@pytest.mark.full
@pytest.mark.parametrize("engine", ["MergeTree", "ReplacingMergeTree"])
def test_a_view_over_upserts_must_replace_rows(server, clickhouse, proxy, engine):
    clickhouse.run(f"CREATE TABLE t (id Int32, {UPSERTED} ORDER BY id")
    # The default database of chdb hides the UUID that names a view's own table.
    clickhouse.run("CREATE DATABASE views ENGINE = Atomic")
    clickhouse.run(
        f"CREATE MATERIALIZED VIEW views.ids ENGINE = {engine} ORDER BY id AS SELECT id FROM default.t"
    )
    server.run("CREATE TABLE t (id INT PRIMARY KEY)")
    notices = server.notices(sink(proxy, "primary_key = 'id'"))
    clickhouse.run("DROP DATABASE views SYNC")
    assert ('materialized view "ids"' in notices) == (engine == "MergeTree")


@pytest.mark.full
def test_a_repair_deletes_in_the_partition_of_the_row(server, clickhouse, proxy):
    clickhouse.run(
        f"""CREATE TABLE t (id Int32, region String, at DateTime, {UPSERTED} PARTITION BY region ORDER BY id
            TTL at + INTERVAL 20 YEAR SETTINGS allow_experimental_replacing_merge_with_cleanup = 1"""
    )
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, region TEXT, at TIMESTAMPTZ)",
        sink(proxy, "primary_key = 'id'"),
    )
    clickhouse.run("INSERT INTO t VALUES (9, 'north', now(), 0, 0)")
    assert server.rows("VERIFY SINK s REPAIR") == [("extra", '{"id":9}')]
    clickhouse.run("OPTIMIZE TABLE t FINAL CLEANUP")
    assert clickhouse.rows("SELECT id FROM t FINAL") == []


def test_a_timestamp_keeps_its_wall_time(server, clickhouse, proxy):
    clickhouse.run(f"CREATE TABLE t (at DateTime('America/New_York')) {APPENDED}")
    server.run("CREATE TABLE t (at TIMESTAMP) APPEND ONLY", sink(proxy))
    # The clocks skip the second one.
    server.run("INSERT INTO t VALUES ('2026-03-01 02:00'), ('2026-03-08 02:30')")
    server.expect(server.errors("s", "kind"), [("sink",)])
    until(lambda: clickhouse.rows("SELECT at FROM t"), [("2026-03-01 02:00:00",)])
