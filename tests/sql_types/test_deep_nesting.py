"""Input at its nesting limit fits the stack of every kind of thread that meets it, also
in an unoptimised build.
"""

import json

import pytest

from harness import Server

pytestmark = pytest.mark.cluster_sample

# Each is true. `v` is the empty text, so that none is computed while planning.
CONDITIONS = [
    f"jsonb_path_query_first(to_jsonb(id), (v || '{'(' * 250}$ + 1{')' * 250}')::jsonpath) = to_jsonb(id + 1)",
    f"jsonb_path_query_first(to_jsonb(id), (v || '${' + 1' * 250}')::jsonpath) = to_jsonb(id + 250)",
    f"jsonb_array_length(jsonb_path_query_array(('{'[' * 126}' || id || '{']' * 126}')::jsonb, 'strict $.**')) = 127",
    f"id::text ~ (v || '{'(' * 60}[0-9]{')' * 60}')",
    f"to_tsvector('simple', 'c' || v) @@ to_tsquery('simple', v || '{'!(' * 2000}a{') | c' * 2000}')",
    "depth(500 + id) = 500 + id",
]
DEPTH = "CREATE FUNCTION depth(n INT) RETURNS INT LANGUAGE javascript AS $$ const f = (k) => k && 1 + f(k - 1); return f(n); $$"


def test_queries_and_views_reach_the_limits(tmp_path):
    server = Server(tmp_path)
    server.run(
        DEPTH,
        "CREATE TABLE t (id INT PRIMARY KEY, v TEXT)",
        "INSERT INTO t VALUES (1, '')",
    )
    query = f"SELECT {', '.join(f'{condition} AS c{number}' for number, condition in enumerate(CONDITIONS))} FROM t"
    row = ("t",) * len(CONDITIONS)
    assert server.rows(query) == [row]
    assert server.post("/v1/sql", json.dumps({"sql": query})).json()["results"][0][
        "rows"
    ] == [[True] * len(CONDITIONS)]
    server.run(f"CREATE MATERIALIZED VIEW m AS {query}")
    server.restart()
    server.run("INSERT INTO t VALUES (2, '')")
    server.expect("TABLE m", [row, row])
