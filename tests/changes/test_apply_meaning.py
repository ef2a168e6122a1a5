"""`apply` gives what its files would give on an empty database, or says why it cannot."""

import pytest

from changes.test_apply import apply
from databases.test_migrations import retype
from databases.test_sinks import UPSERT
from harness import until

pytestmark = pytest.mark.cluster_full


def files(*statements):
    return {"all.sql": ";".join(statements)}


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM shop UNION ALL SELECT * FROM web",
        "SELECT a AS id, b AS tax, c AS net FROM web w (a, b, c)",
    ],
    ids=["union", "aliases"],
)
def test_a_new_column_in_the_middle_keeps_its_place_in_queries(server, query):
    shop = "CREATE TABLE shop (id int, tax int, net int)"
    apply(server, files(shop, "CREATE TABLE web (id int, net int)"))
    project = files(
        shop,
        "CREATE TABLE web (id int, tax int, net int)",
        f"CREATE MATERIALIZED VIEW sales AS {query}",
    )
    assert apply(server, project) == ["alter web", "create sales"]
    server.run("INSERT INTO web (id, tax, net) VALUES (1, 19, 100)")
    server.expect("SELECT tax, net FROM sales", [("19", "100")])
    assert apply(server, project) == []


def test_what_fills_columns_by_position_refuses_another_order(server, tmp_path):
    table = f"""CREATE TABLE web ({{}}) WITH (connector = 'file', path = '{tmp_path}/*.csv')
        FORMAT PLAIN ENCODE CSV (without_header = 'true')""".format
    apply(server, files(table("id int, net int")))
    assert "by position" in apply(server, files(table("id int, tax int, net int")))
    assert apply(server, files(table("id int, net int, tax int"))) == ["alter web"]


def test_a_sink_follows_the_names_of_the_files(postgres, server):
    table = "CREATE TABLE t (id int PRIMARY KEY, price int, {} int)".format
    sink = (
        f"CREATE SINK s AS SELECT id, price FROM t {postgres.sink('target', **UPSERT)}"
    )
    apply(server, files(table("gross"), sink))
    server.run(
        "INSERT INTO t VALUES (1, 100, 119)",
        "ALTER TABLE t RENAME price TO net",
        "ALTER TABLE t RENAME gross TO price",
    )
    project = files("CREATE TABLE t (id int PRIMARY KEY, net int, price int)", sink)
    assert apply(server, project, allow_state_loss=True) == ["replace s"]
    until(lambda: postgres.rows("TABLE target"), [("1", "119")])


def test_a_replaced_upsert_sink_deletes_what_it_no_longer_has(postgres, server):
    options = postgres.sink("target", **UPSERT)
    sink = (
        f"CREATE OR REPLACE SINK s AS SELECT * FROM t WHERE v > {{}} {options}".format
    )
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, v int)",
        "INSERT INTO t VALUES (1, 1), (2, 2)",
        sink(0),
    )
    until(lambda: postgres.value("SELECT count(*) FROM target"), "2")
    server.run(sink(1))
    until(lambda: postgres.rows("TABLE target"), [("2", "2")])


def test_a_new_temporal_join_sees_the_views_of_the_same_apply(server):
    def project(factor, *more):
        return files(
            "CREATE TABLE items (id int PRIMARY KEY, price int)",
            "CREATE TABLE orders (id int PRIMARY KEY, item int)",
            f"CREATE MATERIALIZED VIEW a AS SELECT id, price * {factor} AS price FROM items",
            "CREATE MATERIALIZED VIEW b AS SELECT id, max(price) AS price FROM a GROUP BY id",
            *more,
        )

    apply(server, project(1))
    server.run("INSERT INTO items VALUES (1, 10)", "INSERT INTO orders VALUES (7, 1)")
    join = """CREATE MATERIALIZED VIEW sold AS SELECT o.id, b.price
        FROM orders o JOIN b FOR SYSTEM_TIME AS OF proctime() ON b.id = o.item"""
    assert apply(server, project(2, join)) == ["replace a", "create sold"]
    server.expect("TABLE sold", [("7", "20")])


def test_narrowing_a_captured_column_needs_consent(postgres, server):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY, v INT)")
    project = files(
        postgres.source(),
        "CREATE TABLE t (id int PRIMARY KEY, v int) WITH (auto.schema.change = 'true') FROM shop TABLE 't'",
    )
    apply(server, project)
    server.run("WAIT")
    postgres.run(
        retype(postgres, "v", "BIGINT"), "INSERT INTO t VALUES (1, 5000000000)"
    )
    server.follows(postgres, "SELECT * FROM t")
    assert "would lose state of table" in apply(server, project)


def test_prune_keeps_imported_tables(postgres, server):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    project = files(postgres.source(auto__import__schema="public"))
    apply(server, project)
    server.expect("SELECT name FROM eddy_catalog.cdc_tables", [("t",)])
    assert apply(server, project, prune=True) == []


def test_a_sink_with_another_type_of_key_warns_of_the_old_ones(server, broker):
    options = f"{broker.options(broker.topic())}, primary_key = 'id'"
    sink = f"CREATE OR REPLACE SINK s AS SELECT {{}} FROM t WITH ({options}) FORMAT UPSERT ENCODE JSON"
    server.run("CREATE TABLE t (id int PRIMARY KEY)", sink.format("id"))
    assert "old ones" not in server.notices(sink.format("id::bigint"))
    assert "keeps the old ones" in server.notices(sink.format("id::text"))
