"""Why a job is slow or large, its history, and statement statistics."""

import pytest

from harness import connect, state

pytestmark = pytest.mark.cluster_full


@pytest.mark.cluster_sample
def test_usage_names_the_costly_operator_and_history_keeps_the_worst(server):
    server.run(
        "CREATE TABLE t (a text) WITH (connector = 'datagen', datagen.rows.per.second = 100)",
        "CREATE TABLE idle (n int)",
        "CREATE MATERIALIZED VIEW v AS SELECT a, md5(repeat(a, 10000)) FROM t",
    )
    server.expect(
        "SELECT bottleneck LIKE 'Project%', rows_in_per_second > 0, storage_bytes > 0 FROM eddy_catalog.usage WHERE name = 'v'",
        [("t", "t", "t")],
    )
    assert server.rows(
        "SELECT bottleneck, rows_in_per_second, storage_bytes FROM eddy_catalog.usage WHERE name = 'idle'"
    ) == [(None, "0", "0")]
    server.run("ALTER TABLE t PAUSE")
    parts = (
        "SELECT sum(s.storage_bytes) FROM eddy_catalog.state_tables s WHERE job = u.id"
    )
    server.expect(
        f"SELECT storage_bytes = pg_relation_size('v'), storage_bytes = ({parts}) FROM eddy_catalog.usage u WHERE name = 'v'",
        [("t", "t")],
    )
    history = "SELECT name, max(status), max(rows_in_per_second) > 0 FROM eddy_catalog.history WHERE name <> 't' GROUP BY 1 ORDER BY 1"
    server.expect(history, [("idle", "healthy", "f"), ("v", "stalled", "t")])
    assert 'table "t" is paused' in server.notices(
        "DECLARE c CURSOR FOR SUBSCRIBE TO v"
    )
    assert 'table "t" is paused' in server.notices("FETCH 1 FROM c")
    server.run("CLOSE c", "DROP MATERIALIZED VIEW v")
    assert server.rows(history) == [("idle", "healthy", "f")]


def test_statements_are_counted_by_shape_and_hidden_from_other_roles(server):
    server.run(
        "CREATE EXTENSION pg_stat_statements",
        "CREATE TABLE t (n int PRIMARY KEY)",
        "INSERT INTO t VALUES (1), (2), (3)",
        "CREATE SECRET s AS 'hunter'",
    )
    server.run(*(f"SELECT 6 / n FROM t WHERE n = {n}" for n in range(5)))
    server.connection.execute("select 6 / n from t where n=%s", [1])
    assert state(server.connection, "SELECT 6 / (n - 2) FROM t") == "22012"
    query = "SELECT query, calls, rows, mean_exec_time BETWEEN min_exec_time AND max_exec_time FROM pg_stat_statements WHERE query ~ '(FROM|INTO) t|hunter' ORDER BY 1"
    assert server.rows(query) == [
        ("INSERT INTO t VALUES ($1), ($2), ($3)", "1", "3", "t"),
        ("SELECT $1 / n FROM t WHERE n = $2", "6", "4", "t"),
    ]
    server.run("CREATE ROLE guest", "SET ROLE guest")
    assert (
        server.rows(query) == []
        and state(server.connection, "SELECT pg_stat_statements_reset()") == "42501"
    )
    server.run("RESET ROLE", "SELECT pg_stat_statements_reset()")
    assert server.rows(query) == []


def test_the_catalog_describes_sessions_and_itself(server):
    with connect(server.url, application_name="billing"):
        server.run("SET application_name = 'report'")
        assert server.rows(
            "SELECT application_name FROM pg_stat_activity ORDER BY 1"
        ) == [("billing",), ("report",)]
    names = server.rows(
        "SELECT attname FROM pg_attribute WHERE attrelid = 'eddy_catalog.sources'::regclass ORDER BY attnum"
    )
    assert ("lag",) in names and names == [
        row[:1] for row in server.rows("DESCRIBE eddy_catalog.sources")
    ]
