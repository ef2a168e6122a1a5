"""Forms that applications and the tutorials of other systems use."""

import pytest

from harness import connect, new_database, until
from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full


def test_containment_with_any_and_all(server, postgres):
    agree(
        postgres,
        server,
        """CREATE TABLE t (j jsonb, js jsonb[])
        INSERT INTO t VALUES ('{"a": 1, "b": 2}', ARRAY['{"a": 1}', '{"c": 3}']::jsonb[]), ('[1]', ARRAY[NULL, '[]']::jsonb[]), ('1', '{}'), ('1', NULL), (NULL, '{1}')
        SELECT j, j @> ANY (js), j @> ALL (js), j <@ ANY (js), j @> ANY ('{1,2}') FROM t
        SELECT int4range(1, 5) @> ANY (ARRAY[int4range(2, 3)]), int4range(1, 5) && ALL (ARRAY[int4range(5, 6)])
        SELECT 1 @> ANY (ARRAY[1])""",
    )


def test_storage_parameters_give_a_notice(server):
    server.run("CREATE TABLE t (id int)", "CREATE USER ann")
    alter = "ALTER TABLE t SET (autovacuum_vacuum_scale_factor = 0.01, toast.autovacuum_enabled = off)"
    assert server.notices(alter).count("has no effect") == 2
    assert (
        server.refusal("ALTER TABLE t SET (fillfactor = 70, other = 1)")[0] == "42809"
    )
    server.run("SET ROLE ann")
    assert server.refusal(alter)[0] == "42501"


def test_functions_of_other_systems_yield_to_the_users(server):
    assert server.rows(
        "SELECT gamma(6), round(lgamma(-0.5)::numeric, 4), gamma('NaN'), crc32('')"
    ) == [("120", "1.2655", "NaN", "0")]
    for call in ("gamma(0)", "gamma(-1)", "gamma(1000)", "gamma(-1000.5)", "lgamma(0)"):
        assert server.refusal(f"SELECT {call}")[0] == "22003", call
    server.run("CREATE FUNCTION gamma(x int) RETURNS int LANGUAGE sql AS 'SELECT -x'")
    assert server.rows("SELECT gamma(6)") == [("-6",)]


def test_views_with_ignore_nulls_and_mz_now(server):
    query = """SELECT id, first_value(v IGNORE NULLS) OVER (ORDER BY id) FROM t WHERE mz_now() < at + INTERVAL '1 day'"""
    server.run(
        "CREATE TABLE t (id int, v int, at timestamptz, PRIMARY KEY (id) NOT ENFORCED)",
        f"CREATE MATERIALIZED VIEW m AS {query}",
        "INSERT INTO t VALUES (0, 5, '2020-01-01'), (1, NULL, now()), (2, 6, now()), (3, 8, now())",
        "INSERT INTO t VALUES (2, 7, now())",
    )
    expected = [("1", None), ("2", "7"), ("3", "7")]
    assert server.rows(f"{query} ORDER BY id") == expected
    server.expect("TABLE m ORDER BY id", expected)


def test_risingwaves_names_of_kafka_options(server, broker):
    topic = broker.topic()
    broker.produce(topic, [(None, '{"id": 1}')])
    options = f"connector = 'kafka', kafka.topic = '{topic}', kafka.brokers = '127.0.0.1:{broker.port}', kafka.scan.startup.mode = 'earliest'"
    create = f"CREATE TABLE t (id int) WITH ({options}) FORMAT PLAIN ENCODE JSON"
    assert (
        server.refusal(create.replace("connector", "topic = 'x', connector"))[0]
        == "42601"
    )
    server.run(create)
    server.expect("TABLE t", [("1",)])
    with connect(new_database(server)) as copy:
        copy.execute(server.rows("SHOW CREATE TABLE t")[0][1])
        until(lambda: copy.execute("TABLE t").fetchall(), [(1,)])
