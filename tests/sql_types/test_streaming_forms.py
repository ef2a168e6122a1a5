"""Forms that RisingWave's demos use."""

import pytest

from sql_types.oracle import agree, views_agree

pytestmark = pytest.mark.cluster_full


def test_ages_and_filters_by_the_clock(postgres, server):
    rows = "INSERT INTO t SELECT g, now() - g * interval '5 hours' - interval '20 min', current_date - 3 * g FROM generate_series({}) g"
    agree(
        postgres,
        server,
        [
            "SET timezone = 'UTC'",
            "CREATE TABLE t (id int PRIMARY KEY, ts timestamptz, d date)",
            rows.format("-9, 9"),
        ],
    )
    conditions = [
        "extract(epoch FROM now() - ts) < 40000",
        "12 <= date_part('epoch', now() - ts) / 3600",
        "extract(epoch FROM ts - now())::int BETWEEN -40000 AND 20000",
        "extract(day FROM now() - ts) = 1 OR id = 0",
        "current_date - d < 8",
        "current_date - d >= 6",
        "d - current_date <= 3",
    ]
    queries = [f"SELECT id FROM t WHERE {condition}" for condition in conditions]
    queries.append("""SELECT id / 4, count(*), count(*) FILTER (WHERE ts > now() - interval '1 day'), min(id) FILTER (WHERE id > 1),
        avg(id) FILTER (WHERE id > 0 AND current_date - d < 8) FROM t GROUP BY 1""")
    queries.append(
        "SELECT array_agg(id ORDER BY id) FILTER (WHERE ts > now()), count(DISTINCT id / 2) FROM t"
    )
    views_agree(
        postgres,
        server,
        queries,
        [
            rows.format("10, 20"),
            "UPDATE t SET ts = ts - interval '5 hours'",
            "DELETE FROM t",
        ],
    )


def test_rows_leave_a_filter_clause_as_time_passes(server):
    server.run("CREATE TABLE t (ts timestamptz)")
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n, count(*) FILTER (WHERE extract(epoch FROM now() - ts) < 2) FROM t"
    )
    server.run("INSERT INTO t VALUES (now()), (now() + interval '1 hour')")
    server.expect("SELECT * FROM v", [("2", "1")])


@pytest.mark.cluster_sample
def test_a_window_closes_above_a_filter_by_the_clock(server):
    server.run(
        "CREATE TABLE t (n int, ts timestamptz, WATERMARK FOR ts AS ts) APPEND ONLY",
        """CREATE MATERIALIZED VIEW v AS SELECT window_start, sum(n) FROM TUMBLE(t, ts, INTERVAL '1 minute')
        WHERE ts > now() - INTERVAL '1 hour' GROUP BY window_start EMIT ON WINDOW CLOSE""",
        "INSERT INTO t VALUES (1, now() - INTERVAL '2 hours'), (2, now() - INTERVAL '9 min'), (4, now() - INTERVAL '9 min'), (8, now())",
    )
    server.expect("SELECT sum FROM v", [("6",)])


def test_an_append_only_table_keeps_the_first_row_of_a_key(server):
    server.run(
        """CREATE TABLE t (k int AS n % 3 PRIMARY KEY, n int) APPEND ONLY
        WITH (connector = 'datagen', fields.n.kind = 'sequence', fields.n.start = 0, fields.n.end = 8)""",
        "CREATE TABLE u (k int PRIMARY KEY, n int) APPEND ONLY",
        "CREATE MATERIALIZED VIEW v AS SELECT count(*), max(n) FROM u",
        "INSERT INTO u VALUES (0, -1), (0, 50)",
        "CREATE SINK s INTO u FROM t",
    )
    server.expect("SELECT * FROM v", [("3", "2")])
    server.restart()
    assert server.rows("INSERT INTO u VALUES (1, 60), (7, 7) RETURNING k") == [("7",)]
    server.expect("SELECT n FROM u ORDER BY k", [("-1",), ("1",), ("2",), ("7",)])
    assert (
        server.refusal(
            "INSERT INTO u VALUES (1, 0) ON CONFLICT (k) DO UPDATE SET n = 0"
        )[0]
        == "55000"
    )
    assert (
        server.refusal(
            "CREATE TABLE w (k int PRIMARY KEY) APPEND ONLY ON CONFLICT OVERWRITE"
        )[0]
        == "0A000"
    )


def test_percentiles_with_an_error_and_lookups_of_a_constant(server):
    server.run(
        "CREATE TABLE rates (kind text, k int, rate int, PRIMARY KEY (kind, k))",
        "INSERT INTO rates VALUES ('a', 1, 10), ('b', 1, 99)",
        "CREATE TABLE t (k int, n int) APPEND ONLY",
        """CREATE MATERIALIZED VIEW v AS SELECT approx_percentile(0.5, 0.01) WITHIN GROUP (ORDER BY n * rate)
        FROM t JOIN rates FOR SYSTEM_TIME AS OF PROCTIME() ON rates.k = t.k AND kind = 'a'""",
        "INSERT INTO t VALUES (1, 1), (1, 2), (1, 3)",
    )
    server.expect("SELECT * FROM v", [("20",)])


def test_include_payload(server, broker):
    topic = broker.topic()
    broker.produce(
        topic, [b'{"id": 1, "more": [2]}', b'\xef\xbb\xbf{"id": 2}', b"{broken"]
    )
    source = (
        f"INCLUDE PAYLOAD AS doc WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE"
    )
    server.run(
        f"CREATE TABLE t (id int) {source} JSON", f"CREATE TABLE whole {source} JSON"
    )
    server.expect(
        "SELECT * FROM t ORDER BY id",
        [("1", '{"id": 1, "more": [2]}'), ("2", '{"id": 2}')],
    )
    server.expect("SELECT doc -> 'id' FROM whole ORDER BY 1", [("1",), ("2",)])
    assert server.refusal(f"CREATE TABLE u (id int) {source} CSV")[0] == "0A000"
