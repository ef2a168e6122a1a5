"""Multidimensional arrays where a statement has one dimension. Haystack sends them for
its `in` filters.
"""

from decimal import Decimal

import psycopg
import pytest

from sql_types.oracle import agree


def test_operators_on_elements_ignore_dimensions(postgres, server):
    for side in (postgres, server):
        side.run(
            "CREATE TABLE t (id int PRIMARY KEY, word text, price numeric, tags text[], doc jsonb)"
        )
        side.run(
            """INSERT INTO t VALUES (1, 'a', 1.5, '{a,b}', '["a"]'), (2, '{a,b}', 2, '{"{a,b}"}', '["c"]'), (3, NULL, NULL, NULL, NULL)"""
        )
    agree(
        postgres,
        server,
        """
        SELECT id, word = ANY('{{a,b},{c,d}}'), word <> ALL('{{a},{NULL}}'), word = ANY('{"{a,b}"}'), id < ALL('{{{2,3}}}') FROM t
        SELECT id FROM t WHERE id = ANY(' { {1}, {3} }')
    """,
    )
    words = [
        "word = ANY({})",
        "word <> ALL({}::text[])",
        "tags && {}::text[]",
        "tags <@ {}::text[]",
        "doc ?| {}",
    ]
    cases = [
        (condition, value)
        for condition in words
        for value in ([["a", "b"]], [[["a"], [None]]], ["{a,b}"])
    ]
    cases += [
        ("id = ANY({})", [[1], [3]]),
        ("price = ANY({})", [[Decimal("1.50"), Decimal(7)]]),
    ]
    for condition, value in cases:
        for placeholder in ("%t", "%b"):
            query = (
                f"SELECT id FROM t WHERE {condition.format(placeholder)} ORDER BY id"
            )
            ours, theirs = (
                side.connection.execute(query, [value]).fetchall()
                for side in (server, postgres)
            )
            assert ours == theirs, (query, value)


def test_other_parameters_must_declare_their_dimensions(server):
    server.run("CREATE TABLE t (tags text[])")
    matrix = {"m": [["a", "b"]]}
    for statement in [
        "INSERT INTO t VALUES (%(m)s)",
        "SELECT 'a' = ANY(%(m)b::text[]), array_dims(%(m)b::text[])",
    ]:
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="2 dimensions"):
            server.connection.execute(statement, matrix)
    assert server.connection.execute("SELECT %(m)s::text[][]", matrix).fetchone() == (
        matrix["m"],
    )
