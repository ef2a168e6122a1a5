"""`vector` and `halfvec` against pgvector."""

import io
import itertools
import json
import random
import re

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

pytestmark = pytest.mark.cluster_nightly

TEXTS = [
    "[1,2,3]",
    " [ 1.5 , -2e3,+.25 ] ",
    "[1.,2.,3.]",
    "[0,0,0]",
    "[1e-46,1e-45,1.17549e-38]",
    "[3e38,-3e38,1]",
    "[123456,1234567,0.0001]",
    "[0.00001]",
    "[1,2]",
]
WRONG = [
    "",
    "[",
    "[]",
    "[ ]",
    "[,]",
    "[1,]",
    "[1,,3]",
    "[1a]",
    "1,2,3",
    "{1,2}",
    "[1,2,3]9",
    "[1 2]",
    "[NaN,1]",
    "[Infinity]",
    "[-inf]",
    "[4e38,1]",
    "[hello]",
]
OPERATORS = ["<->", "<#>", "<=>", "<+>", "+", "-", "*", "||", "=", "<>", "<", ">="]
FUNCTIONS = [
    "l2_distance",
    "inner_product",
    "cosine_distance",
    "l1_distance",
    "vector_l2_squared_distance",
    "vector_negative_inner_product",
]
OTHERS = """
'[1,2,3]'::vector(3); '[1,2,3]'::vector(2); '[1]'::vector(0); '[1]'::vector(16001); '[1]'::vector(3, 2); '[1,2]'::public.vector(2)
ARRAY[1,2,3]::vector; ARRAY[1.5,2]::vector(2); ARRAY[1,2]::float8[]::vector(3); '{NULL}'::real[]::vector; '{NaN}'::real[]::vector; '{}'::real[]::vector
'{{1}}'::real[]::vector; '{4e38}'::float8[]::vector; '[1,2.5]'::vector::real[]; '[1]'::vector::int[]; '[1]'::vector::int; ARRAY['a']::vector; '[1, 2]'::text::vector::text
'{"[1,2]","[3,4]"}'::vector[]; '{"[1,2]","[3]"}'::vector(2)[]; (ARRAY['[1,2]'::vector, '[3]'])[2]; ROW(1, '[1,2]'::vector); to_jsonb('[1,2]'::vector); pg_typeof('[1]'::vector)
array_agg(n)::vector FROM generate_series(1, 16001) n; vector_dims(array_agg(n)::vector) FROM generate_series(1, 16000) n; NULL::vector <-> '[1]'; coalesce(NULL, '[1]'::vector)
0.5 > '[1,0]'::vector <=> '[1,1]'; 1 - ('[1,0]'::vector <=> '[2,0]'); '[1,0]'::vector<+>'[3,1]' < 4; '[1]'::vector IN ('[2]', '[1]'); '[1]'::vector <-> 1
sum(v), avg(v), count(DISTINCT v) FROM unnest(ARRAY['[1,2]'::vector, '[3,5]', NULL, '[1,2]']) v; avg(v), sum(v) FROM unnest('{}'::vector[]) v
sum(v) FROM unnest(ARRAY['[1,2]'::vector, '[3]']) v; avg(v) FROM unnest(ARRAY['[1,2]'::vector, '[3]']) v; sum(v) FROM unnest(ARRAY['[3e38]'::vector, '[3e38]']) v
avg(v) FROM unnest(ARRAY['[3e38]'::vector, '[3e38]']) v; v, count(*) FROM unnest(ARRAY['[2]'::vector, '[1,5]', '[2]', '[1]']) v GROUP BY v ORDER BY v
sum(v) OVER (ORDER BY v), avg(v) OVER (ORDER BY v ROWS 1 PRECEDING) FROM unnest(ARRAY['[1,2]'::vector, '[3,5]', '[7,7]']) v ORDER BY v
"""
HALVES = """
'[65504,65519,-65504]'::halfvec; '[65520]'::halfvec; '[0.1,1e-8,6e-8,3e-8,2049,2051]'::halfvec; '[65520]'::vector::halfvec; '{65520}'::real[]::halfvec; '{0.1,1e-8}'::float8[]::halfvec
'[0.1,2]'::vector::halfvec(2)::vector; '[0.1,2]'::vector::halfvec(3); '[0.1,2]'::halfvec::vector(1); ARRAY['[0.1]'::vector]::halfvec[]; ARRAY['[0.1]'::halfvec]::vector[]
'[0.1]'::vector <-> '[0.1]'::halfvec; '[0.1]'::halfvec = '[0.1]'::vector; pg_typeof('[1]'::vector + '[1]'::halfvec); coalesce('[0.1]'::vector, '[1]'::halfvec); l2_distance('[0.1]'::halfvec, '[0.1]')
v FROM (SELECT '[0.1]'::vector AS v UNION SELECT '[0.1]'::halfvec) t; pg_typeof(array_agg(v)), pg_typeof(sum(v)), pg_typeof(avg(v)) FROM unnest(ARRAY['[1]'::halfvec]) v; vector_norm('[1]'::halfvec)
'[65504]'::halfvec + '[65504]'; '[1e-7]'::halfvec * '[1e-7]'; '[0.1]'::halfvec * '[0.3]'; sum(v) FROM unnest(ARRAY['[0.1]'::halfvec, '[7]']) v; avg(v) FROM unnest(ARRAY['[65504]'::halfvec, '[65504]', '[1]']) v
format_type(to_regtype('halfvec'), 3), to_regtype('public.halfvec') = to_regtype('halfvec'), 'halfvec[]'::regtype; typname, typlen, typtype, typcategory FROM pg_type WHERE typname LIKE '%halfvec' ORDER BY 1
opcname, opcintype::regtype FROM pg_opclass JOIN pg_am a ON a.oid = opcmethod WHERE amname = 'hnsw' AND opcname LIKE 'halfvec%' ORDER BY 1
"""
BOTH_TYPES = pytest.mark.parametrize("kind", ["vector", "halfvec"])


def for_type(kind, sql):
    if kind == "vector":
        return sql
    return re.sub(r"\bvector(?=\b|_l2|_neg)", kind, sql).replace(
        "vector_norm", "l2_norm"
    )


def outcome(database, query):
    """Rows with floats to six digits, or the error. There is no negative zero here."""
    try:
        rows = database.connection.execute(query).fetchall()
    except psycopg.Error as error:
        return error.sqlstate, error.diag.message_primary if error.sqlstate[:2] in (
            "22",
            "54",
        ) else ""
    shown = [
        f"{round(cell, 6) + 0.0:.5e}" if isinstance(cell, float) else cell
        for row in rows
        for cell in row
    ]
    return [
        cell.replace("-0,", "0,").replace("-0]", "0]")
        if isinstance(cell, str)
        else cell
        for cell in shown
    ]


@BOTH_TYPES
def test_expressions_have_the_values_and_errors_of_pgvector(server, pgvector, kind):
    server.run(
        "CREATE EXTENSION vector",
        "CREATE EXTENSION IF NOT EXISTS vector WITH SCHEMA public",
    )
    draw = random.Random(1)
    values = [f"'{text}'::vector" for text in TEXTS]
    pairs = [
        *itertools.product(values[:4] + values[-1:], repeat=2),
        (values[5], values[5]),
        (values[4], values[4]),
    ]
    pairs += [
        [f"'{[draw.randint(-9, 9) for _ in range(length)]}'::vector" for _ in "ab"]
        for length in (31, 32, 33, 100, 1536)
    ]
    queries = [f"'{text}'::vector" for text in TEXTS + WRONG] + [
        query for query in OTHERS.replace("\n", ";").split(";") if query
    ]
    queries += [f"{a} {operator} {b}" for operator in OPERATORS for a, b in pairs] + [
        f"{name}({a}, {b})" for name in FUNCTIONS for a, b in pairs
    ]
    queries += [
        f"{name}({value})"
        for name in ("vector_dims", "vector_norm", "l2_normalize")
        for value in values
    ]
    queries += [
        f"subvector({values[0]}, {start}, {count})"
        for start in (-1, 0, 1, 3, 4)
        for count in (-1, 0, 1, 3, 2147483647)
    ]
    if kind == "halfvec":
        # Sums are those of `vector`, with its errors.
        queries = [
            for_type(kind, query)
            for query in queries
            if not (query.startswith("sum(v) FROM") and "[3]" in query)
        ]
        # 0.447265625 is halfway between two shortest forms. PostgreSQL prints the even one.
        queries.remove("l2_normalize('[1,2]'::halfvec)")
        queries += [query for query in HALVES.replace("\n", ";").split(";") if query]
    answers = [
        (
            query[:100],
            outcome(server, f"SELECT {query}"),
            outcome(pgvector, f"SELECT {query}"),
        )
        for query in queries
    ]
    assert "\n".join(str(answer) for answer in answers if answer[1] != answer[2]) == ""


@BOTH_TYPES
def test_columns_enforce_their_length_and_copy_in_both_formats(server, pgvector, kind):
    for database in (server, pgvector):
        database.run(
            f"CREATE TABLE items (id int PRIMARY KEY, v {kind}(3), free {kind})",
            "CREATE TABLE alike (LIKE items)",
        )
        database.run(
            "INSERT INTO items VALUES (1, '[1,2,3]', '[0.1]'), (2, ARRAY[4,5,6.1], NULL), (4, '[0.1,0,1]'::vector, '[0.1]'::halfvec)",
            "UPDATE items SET v = v + v WHERE id = 2",
        )
    for query in [
        "INSERT INTO items VALUES (3, '[1,2]')",
        "UPDATE items SET v = free",
        "INSERT INTO alike (id, v) VALUES (1, '[1]')",
        "SELECT * FROM items ORDER BY v",
    ]:
        assert outcome(server, query) == outcome(pgvector, query)
    types = "SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'items'::regclass AND attnum > 0 ORDER BY attnum"
    assert server.rows(types) == pgvector.rows(types)
    for form, (source, target) in itertools.product(
        ("binary", "csv"), ((server, pgvector), (pgvector, server))
    ):
        target.run("DELETE FROM alike")
        with (
            source.connection.cursor().copy(
                f"COPY items TO STDOUT (FORMAT {form})"
            ) as out,
            target.connection.cursor().copy(
                f"COPY alike FROM STDIN (FORMAT {form})"
            ) as into,
        ):
            into.write(b"".join(out))
        assert target.rows("SELECT * FROM alike ORDER BY id") == source.rows(
            "SELECT * FROM items ORDER BY id"
        )
    assert (
        server.refusal("CREATE EXTENSION postgis")[0]
        == server.refusal("SELECT '{1:1}/1'::sparsevec")[0]
        == "0A000"
    )


VIEWS = [
    "SELECT g, sum(v) AS total, avg(v) AS mean, count(DISTINCT v) AS kinds FROM t GROUP BY g",
    "SELECT v, count(*) FROM t GROUP BY v",
    "SELECT v FROM t",
    "SELECT a.id, b.id AS other, a.v <-> b.v AS distance FROM t a JOIN t b ON a.g = b.g AND a.v <-> b.v < 2",
    "SELECT a.id, b.id AS other FROM t a JOIN t b ON a.v = b.v",
    "SELECT id, v FROM t ORDER BY v <-> '[1,1]', id LIMIT 3",
    "SELECT id, sum(v) OVER (PARTITION BY g ORDER BY id) FROM t",
]


@BOTH_TYPES
def test_views_follow_changes_of_vectors(server, pgvector, kind):
    draw = random.Random(2)
    for database in (server, pgvector):
        database.run(f"CREATE TABLE t (id int PRIMARY KEY, g int, v {kind}(2))")
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW v{at} AS {query}"
            for at, query in enumerate(VIEWS)
        )
    )
    for step in range(8):
        rows = [
            f"({key}, {draw.randrange(3)}, {draw.choice(['NULL', *[repr(str([draw.randrange(4), draw.randrange(4) / 2]))] * 6])})"
            for key in draw.sample(range(30), 8)
        ]
        change = f"INSERT INTO t VALUES {', '.join(rows)} ON CONFLICT (id) DO UPDATE SET g = excluded.g, v = excluded.v; DELETE FROM t WHERE id % 9 = {step}"
        for database in (server, pgvector):
            database.run(change)
        if step == 4:
            server.run(
                f"INSERT INTO t VALUES (99, 0, '[{1e30 if kind == 'vector' else 6e4},-1e-30]')"
            )
            server.restart()
            server.run("DELETE FROM t WHERE id = 99")
        for at, query in enumerate(VIEWS):
            assert sorted(server.rows(f"SELECT * FROM v{at}"), key=repr) == sorted(
                pgvector.rows(query), key=repr
            ), query


def test_sources_read_vectors_and_record_wrong_ones(server, tmp_path):
    good, wrong = [[1, 2.5], None], [[1], [1, float("nan")], [1, None], []]
    rows = [{"id": at, "v": vector} for at, vector in enumerate(good + wrong)]
    (tmp_path / "in.json").write_text(
        "".join(json.dumps(row).replace("NaN", '"NaN"') + "\n" for row in rows)
    )
    (tmp_path / "in.csv").write_text(
        'id,v\n0,"[1, 2.5]"\n1,\n2,[1]\n3,"[1,NaN]"\n4,"[1,]"\n5,[]\n'
    )
    pq.write_table(pa.Table.from_pylist(rows), tmp_path / "in.parquet")
    for kind in ("json", "csv", "parquet"):
        server.run(
            f"CREATE TABLE of_{kind} (id int, v vector(2)) WITH (connector = 'file', path = '{tmp_path}/in.{kind}') FORMAT PLAIN ENCODE {kind}"
        )
        server.expect(
            f"SELECT * FROM of_{kind} ORDER BY id", [("0", "[1,2.5]"), ("1", None)]
        )
        messages = " ".join(
            row[0]
            for row in server.expect(
                server.errors(f"of_{kind}", "message"), lambda rows: len(rows) == 4
            )
        )
        assert (
            "expected 2 dimensions, not 1" in messages
            and "NaN not allowed in vector" in messages
            and "at least 1 dimension" in messages
        )
    answer = server.post(
        "/v1/sql",
        json.dumps(
            {
                "sql": "SELECT v, v <-> $1 FROM of_json WHERE id = 0",
                "params": [[1, 0.5]],
            }
        ),
    )
    assert answer.json()["results"][0]["rows"] == [[[1, 2.5], 2]], answer.text
    server.run(
        f"CREATE SINK out FROM of_json WITH (connector = 'file', path = '{tmp_path}/out', rollover_seconds = 1, force_append_only = 'true') FORMAT PLAIN ENCODE PARQUET"
    )
    server.expect("SELECT 1", lambda _: list((tmp_path / "out").glob("*.parquet")))
    written = [
        row
        for file in (tmp_path / "out").glob("*.parquet")
        for row in pq.read_table(io.BytesIO(file.read_bytes())).to_pylist()
    ]
    assert sorted(written, key=str) == rows[:2]


def test_sources_parameters_and_sinks_round_a_halfvec(server, tmp_path):
    (tmp_path / "in.json").write_text(
        '{"id": 0, "v": [0.1, 2]}\n{"id": 1, "v": "[0.1, 2]"}\n{"id": 2, "v": [70000, 2]}\n'
    )
    server.run(
        f"CREATE TABLE t (id int, v halfvec(2)) WITH (connector = 'file', path = '{tmp_path}/in.json') FORMAT PLAIN ENCODE JSON"
    )
    server.expect("SELECT v FROM t", [("[0.099975586,2]",)] * 2)
    server.expect(
        server.errors("t", "message"),
        lambda rows: '"70000" is out of range for type halfvec' in str(rows),
    )
    answer = server.post(
        "/v1/sql",
        json.dumps(
            {"sql": "SELECT v <-> $1 FROM t WHERE id = 0", "params": [[0.1, 2]]}
        ),
    )
    assert answer.json()["results"][0]["rows"] == [[0]], answer.text
    for value in ("[0.1,2]", [0.1, 2.0]):
        assert server.connection.execute(
            "SELECT v <-> %s::halfvec FROM t WHERE id = 0", [value]
        ).fetchall() == [(0,)]
    server.run(
        f"CREATE SINK out FROM t WITH (connector = 'file', path = '{tmp_path}/out', rollover_seconds = 1, force_append_only = 'true') FORMAT PLAIN ENCODE PARQUET"
    )
    server.expect("SELECT 1", lambda _: list((tmp_path / "out").glob("*.parquet")))
    assert pq.read_table(next((tmp_path / "out").glob("*.parquet")))["v"][
        0
    ].as_py() == [0.0999755859375, 2]
