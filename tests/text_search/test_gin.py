"""A GIN index changes no answer, in direct plans and in the query engine."""

import json
import random

import pytest

from sql_types.oracle import agree
from text_search import inputs
from text_search.oracle import load, quoted

pytestmark = pytest.mark.cluster_nightly
WORDS = [f"w{number}" for number in range(60)]
TEXT = "to_tsvector('simple', coalesce(body, ''))"


def document(chance, depth=2):
    match chance.randrange(4 if depth else 2):
        case 0 | 1:
            return chance.choice([1, 1.0, 10, -1, 0, "a", "b", "1", None, True])
        case 2:
            return [document(chance, depth - 1) for _ in range(chance.randrange(3))]
    return {
        key: document(chance, depth - 1)
        for key in chance.sample("abc", chance.randrange(3))
    }


def numbers(chance):
    return (
        "{"
        + ",".join(
            chance.choices(
                ["1", "1.0", "2.50", "2.5", "3", "NULL"], k=chance.randrange(4)
            )
        )
        + "}"
    )


def row(chance):
    words = " ".join(
        chance.choices(
            WORDS,
            weights=[1 / (rank + 1) ** 2 for rank in range(len(WORDS))],
            k=chance.randrange(9),
        )
    )
    return [
        None if chance.random() < 0.05 else value
        for value in (
            words,
            inputs.vector(chance),
            json.dumps(document(chance)),
            numbers(chance),
        )
    ]


def conditions(chance):
    keys = "{" + ",".join(chance.choices("abc", k=chance.randrange(3))) + "}"
    return [
        f"{TEXT} @@ {quoted(inputs.query(chance, chance.sample(WORDS[:12], 4), depth=2))}",
        f"{quoted(inputs.query(chance, depth=2))}::tsquery @@ d",
        f"doc @> {quoted(json.dumps(document(chance)))}",
        chance.choice([f"doc ?| '{keys}'", f"doc ?& '{keys}'", "doc ? 'a'"]),
        f"amounts {chance.choice(['@>', '&&'])} '{numbers(chance)}'",
    ]


def plan(server, query):
    return str(server.rows(f"EXPLAIN {query}"))


@pytest.mark.cluster_full
@pytest.mark.full
def test_answers_through_changes_and_a_kill(server, postgres):
    chance = random.Random(1)
    server.run("SET streaming_parallelism = 2")
    load(
        [postgres, server],
        "t",
        "body text, d tsvector, doc jsonb, amounts numeric[]",
        [row(chance) for _ in range(3000)],
    )
    assert server.notices(f"CREATE INDEX of_text ON t USING gin ({TEXT})") == ""
    server.run("CREATE INDEX of_rest ON t USING gin (d, doc, amounts)")
    for condition in conditions(chance):
        query = f"SELECT id FROM t WHERE {condition}"
        assert "GIN index scan: t by of_" in plan(server, query)
        # A volatile function keeps a query from its direct plan.
        assert "ScanExec: t by of_" in plan(server, f"ANALYZE {query} AND random() < 2")
    for step, change in enumerate(
        [
            "UPDATE t SET body = body || ' w7', d = d || 'c:1A' WHERE id % 5 = 0",
            "DELETE FROM t WHERE doc ? 'b'",
            "UPDATE t SET id = -id, doc = '[1]' WHERE id % 7 = 1",
        ]
    ):
        agree(postgres, server, [change])
        if step == 1:
            server.restart()
        for _ in range(8):
            own = conditions(chance)
            for condition in [*own, " AND ".join(chance.sample(own, 2))]:
                agree(
                    postgres,
                    server,
                    [
                        f"SELECT id, body FROM t WHERE {condition}",
                        f"SELECT count(*) FROM t WHERE {condition}",
                        f"SELECT id FROM t WHERE {condition} AND random() < 2",
                    ],
                )


def test_joins_views_transactions_and_partial_indexes(server, postgres):
    script = """
        CREATE TABLE t (tenant text, n numeric, body text, tags text[], PRIMARY KEY (tenant, n))
        INSERT INTO t SELECT 't' || i % 3, i / 10.0, 'word' || i % 700 || ' common', ARRAY['g' || i % 50] FROM generate_series(1, 6000) i
        CREATE INDEX of_text ON t USING gin (to_tsvector('english', body))
        CREATE INDEX of_tags ON t USING gin (tags) WHERE tenant = 't1'
        CREATE TABLE alerts (id int PRIMARY KEY, q tsquery)
        INSERT INTO alerts VALUES (1, 'word1'), (2, 'word2 <-> common'), (3, NULL), (4, 'absent'), (5, 'word69:* & !word690')
    """
    agree(postgres, server, script)
    queries = [
        "SELECT id, n FROM alerts LEFT JOIN t ON to_tsvector('english', body) @@ q",
        "SELECT n, ts_rank_cd(to_tsvector('english', body), q) AS r FROM t, plainto_tsquery('english', 'word5') q WHERE to_tsvector('english'::regconfig, body) @@ q ORDER BY r, n LIMIT 3",
        "SELECT n FROM t WHERE body @@ 'common word9' AND tenant = 't0'",
        "SELECT n FROM t WHERE tags @> '{g7}' AND tenant = 't1'",
    ]
    for query in queries:
        assert "GIN index scan" in plan(server, query), query
    queries.append("SELECT n FROM t WHERE tags @> '{g7}'")
    assert "GIN" not in plan(server, queries[-1])
    agree(
        postgres,
        server,
        [
            *queries,
            "BEGIN",
            "UPDATE t SET body = 'word5 word1', tags = '{g7}' WHERE n < 1",
            *queries,
            "COMMIT",
            *queries,
        ],
    )
    changes = [
        "ALTER TABLE t ADD more int DEFAULT 1",
        "ALTER TABLE t RENAME tags TO labels",
        "ALTER TABLE t RENAME labels TO tags",
        "TRUNCATE t",
        "INSERT INTO t VALUES ('t1', 1, 'word1', '{g7}')",
    ]
    for change in changes:
        agree(postgres, server, [change, *queries])
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT tenant, to_tsvector(string_agg(body, ' ')) AS d FROM t GROUP BY 1",
        "CREATE INDEX ON v USING gin (d)",
    )
    server.run("INSERT INTO t VALUES ('t9', 1, 'Cats')")
    assert server.rows("SELECT tenant FROM v WHERE d @@ 'cat'") == [
        ("t9",)
    ] and "GIN" in plan(server, "SELECT tenant FROM v WHERE d @@ 'cat'")
    agree(
        postgres,
        server,
        [
            "SELECT indexname FROM pg_indexes WHERE indexdef LIKE '%USING gin (tags)%'",
            "SELECT amname FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE relname = 'of_text'",
        ],
    )


def test_other_gin_indexes_store_nothing(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, body text, doc jsonb)",
        """INSERT INTO t VALUES (1, 'a', '{"a": 1}')""",
        "CREATE INDEX ON t USING gin (doc jsonb_path_ops)",
    )
    assert "stores nothing" in server.notices(
        "CREATE INDEX ON t USING gin (body gin_trgm_ops)"
    )
    server.run("ALTER TABLE t ALTER doc TYPE text")
    assert server.rows(
        "SELECT id FROM t WHERE doc::jsonb @> '{}' AND body LIKE '%a%'"
    ) == [("1",)]
