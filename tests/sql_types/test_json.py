"""`json` keeps its text."""

import json

import pytest

from sql_types.oracle import agree, views_agree

pytestmark = pytest.mark.cluster_full

SETUP = r"""CREATE TYPE part AS (z json, a text); CREATE TABLE t (id int PRIMARY KEY, j json, b jsonb)
    INSERT INTO t VALUES (1, E' {"z":  [1e2, {"y":null, "x":"\\u00e9"}],\n "a":1.0, "a": {"k" : true}}', '{"z":1,"a":2}'), (2, '{}', NULL), (3, NULL, '1')"""


@pytest.mark.cluster_sample
def test_functions_and_views(postgres, server):
    agree(postgres, server, SETUP)
    queries = [
        "SELECT j, j::text, j::jsonb, b::json, j->'z', j->>'a', j->'z'->-1->>'x', j#>'{z,0}', j#>>'{z,1,y}', j#>'{}', ARRAY[j], coalesce(j, '[ ]') FROM t",
        "SELECT json_typeof(j), json_array_length(j->'z'), json_strip_nulls(j), json_extract_path(j, 'a'), json_extract_path_text(j, 'z', '1') FROM t",
        "SELECT row_to_json(t), row_to_json(t, true), to_jsonb(t), json_build_object('z', j, id, ARRAY[id, 2]), json_build_array(b, 1.50, 'é') FROM t",
        "SELECT json_agg(t ORDER BY id), json_agg(j ORDER BY id), json_object_agg(id % 2, j ORDER BY id), jsonb_agg(j ORDER BY id) FROM t",
        "SELECT e.*, k FROM t, json_each(j) e, json_object_keys(j) k",
        "SELECT e.*, json_array_elements(j->'z'), json_array_elements_text(j->'z') FROM t, json_each_text(j) e",
        "SELECT r.*, json_populate_record(NULL::part, j) FROM t, json_to_record(j) r(z json, a text) WHERE j IS NOT NULL",
        "SELECT json_object('{b,1,a,NULL}'), array_to_json(ARRAY[[1], [2]], true), to_json(1e20::float8), json_build_object(), lag(j) OVER (ORDER BY id) FROM t",
    ]
    views_agree(
        postgres,
        server,
        queries,
        [
            "UPDATE t SET j = '{ }' WHERE id = 2",
            "UPDATE t SET j = b, b = j WHERE id = 1 AND false",
            "INSERT INTO t VALUES (4, '{')",
        ],
    )


def test_operators_of_jsonb_still_take_json(server):
    server.run(*SETUP.splitlines(), """UPDATE t SET j['n'] = '1', b = j WHERE id = 2""")
    query = """SELECT j = '{"n":1.0}', j @> b, j ? 'n', j || '{"m": 2}', j - 'n', jsonb_typeof(j), coalesce(j, b), (j->'n')::int FROM t WHERE id = 2"""
    assert server.rows(query) == [
        ("t", "t", "t", '{"m": 2, "n": 1}', "{}", "object", '{"n": 1}', "1")
    ]
    assert server.rows(
        "SELECT count(*) FROM unnest(ARRAY['[1]', '[ 1 ]']::json[]) j GROUP BY j ORDER BY j"
    ) == [("2",)]


def test_rest_takes_and_gives_documents(server):
    server.run("CREATE TABLE t (j json)")
    server.post("/v1/tables/t/rows", '[{"j": {"z":1,\n "a":2}}]').raise_for_status()
    server.expect("SELECT j FROM t", [('{"z":1,\n "a":2}',)])
    assert (
        '[{"z":1, "a":2}]'
        in server.post("/v1/sql", json.dumps({"sql": "SELECT j FROM t"})).text
    )


def test_json_becomes_jsonb_under_a_view(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, doc json)",
        "INSERT INTO t VALUES (1, '[1,2]')",
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT id, doc FROM t",
        "ALTER TABLE t ALTER doc TYPE jsonb",
    )
    assert server.rows("SELECT doc FROM v") == [("[1, 2]",)]
