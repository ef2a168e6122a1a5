"""Lexemes, queries, matches, ranks and headlines beside PostgreSQL. `SEARCH_TEXTS` sets
the number of real texts.
"""

import itertools
import json
import os
import random

import pytest

from sql_types.oracle import agree, views_agree
from text_search import inputs
from text_search.oracle import load, quoted, use_unicode

pytestmark = pytest.mark.cluster_nightly
TEXTS = int(os.environ.get("SEARCH_TEXTS", "1500"))


@pytest.fixture
def oracle(postgres):
    return use_unicode(postgres)


def searches(chance):
    """Real texts, each with a query of its words and with options of a headline."""
    texts = list(itertools.islice(inputs.real_texts(), TEXTS))
    assert len(texts) == TEXTS
    return [
        (
            text,
            inputs.query(
                chance, chance.choices(inputs.words_of(text), k=3), flags=[""], depth=2
            ),
            inputs.headline_options(chance),
        )
        for text in texts
    ]


def test_real_texts(server, oracle):
    load(
        [oracle, server],
        "t",
        "body text, query text, options text",
        searches(random.Random(1)),
    )
    both = "FROM (SELECT id, to_tsvector('english', body) AS d, to_tsquery('english', query) AS q FROM t) t"
    agree(
        oracle,
        server,
        [
            f"SELECT id, d, q, d @@ q, ts_rank(d, q), ts_rank_cd(d, q, 32) {both}",
            "SELECT id, to_tsvector('simple', body) FROM t",
        ],
    )
    # Each hyphen of an underline is a negation, and PostgreSQL's stack for those has 32 entries.
    agree(
        oracle,
        server,
        [
            "SELECT id, websearch_to_tsquery(body) FROM t WHERE body !~ '(-[^[:alnum:]-]*){30}'"
        ],
    )


def test_headlines(server, oracle):
    if oracle.connection.info.server_version >= 160000:
        pytest.skip("PostgreSQL 16 chooses other excerpts")
    empty_fragment = (
        "tokens se si sl so",
        "(si <-> !si) & !si",
        "MinWords=1, MaxWords=2, MaxFragments=2",
    )
    load(
        [oracle, server],
        "t",
        "body text, query text, options text",
        [*searches(random.Random(2)), empty_fragment],
    )
    agree(
        oracle,
        server,
        ["SELECT id, ts_headline(body, to_tsquery(query), options) FROM t"],
    )


def test_random_texts_and_queries(server, oracle):
    chance = random.Random(3)
    # PostgreSQL drops the rest of a text that ends just after a backslash inside a tag.
    rows = [
        (
            inputs.noise(chance, inputs.PIECES, 12) + "  ",
            inputs.noise(chance, inputs.QUERY_PIECES, 10).replace("\\", ""),
        )
        for _ in range(4000)
    ]
    load([oracle, server], "t", "body text, typed text", rows)
    load(
        [oracle, server],
        "pairs",
        "d tsvector, q tsquery, method int",
        [
            (inputs.vector(chance), inputs.query(chance), chance.randrange(64))
            for _ in range(4000)
        ],
    )
    agree(
        oracle,
        server,
        """
        SELECT id, to_tsvector('english', body), plainto_tsquery(typed), phraseto_tsquery(typed), websearch_to_tsquery(typed) FROM t
        SELECT id, d, q, d @@ q, ts_rank(d, q, method), ts_rank_cd(d, q, method), ts_rank('{0.3,-1,0.5,0.9}', d, q), numnode(q), length(d) FROM pairs
        SELECT a.id, a.d || b.d, a.d < b.d, a.d = b.d, a.q && b.q, a.q || !!b.q, a.q <-> b.q, a.q @> b.q FROM pairs a JOIN pairs b ON a.id = b.id + 1
        SELECT id, strip(d), setweight(d, 'c'), setweight(d, 'A', '{ab,b}'), ts_delete(d, 'a'), ts_filter(d, '{a,d}'), tsvector_to_array(d) FROM pairs
        SELECT array_agg(id ORDER BY d, id), count(DISTINCT d) FROM pairs
    """,
    )
    stop_words = [
        inputs.query(chance, ["the", "of", "cats", "x-the-y"], depth=4)
        for _ in range(200)
    ]
    literals = [
        f"SELECT {quoted(inputs.noise(chance, inputs.QUERY_PIECES, 6))}::{of}"
        for of in ("tsvector", "tsquery")
        for _ in range(200)
    ]
    agree(
        oracle,
        server,
        [*literals, *(f"SELECT to_tsquery({quoted(query)})" for query in stop_words)],
    )


def test_forms_and_errors(server, oracle):
    agree(
        oracle,
        server,
        r"""
        SELECT to_tsvector('german'::regconfig, 'Die Häuser stehen'), to_tsvector('pg_catalog.French', 'Les maisons élevées'), to_tsvector('russian', 'Отчёты и cats')
        SELECT to_tsvector('spanish', 'Las casas'), to_tsvector('greek', 'όταν σπίτια'), 'English'::regconfig, get_current_ts_config()
        SELECT to_tsvector('{"b": "The cats", "a": ["sat on", 1, "the"], "c": "m\"ats"}'::json), to_tsvector('{"b": "The cats", "a": ["sat on", "the"]}'::jsonb)
        SELECT 'fat cats' @@ to_tsquery('cat'), 'fat cats'::text @@ 'cat'::text, 'cat'::tsquery @@ 'cat'::tsvector, 'a:1 b:2'::tsvector @@ 'a <-> b'
        SELECT to_tsvector(NULL::text), to_tsvector(''), to_tsquery(''), ''::tsquery && 'a', !!''::tsquery, 'a'::tsvector @@ ''::tsquery
        SELECT to_tsvector(repeat('x', 3000) || repeat(' a b', 9000)), tsquery_phrase('a', 'b', 3), array_to_tsvector('{b,a,b}'), ts_delete('a b c'::tsvector, '{a,c}'::text[])
        SELECT to_json('a:1'::tsvector), ARRAY['a b'::tsvector], ROW('a & b'::tsquery), pg_typeof('a'::tsquery), 'a'::tsvector::text, 'a:2'::tsvector || 'b:1'
        SELECT ts_headline('simple', 'a <i>b</i> c', 'b'::tsquery, 'HighlightAll=on, StartSel="<em class=""x"">"'), ts_headline('no match', 'x'::tsquery)
        SELECT q, ts_rank_cd(to_tsvector('cats and dogs'), q) FROM plainto_tsquery('english', 'cat dog') q
        SELECT to_tsvector('klingon', 'a')
        SELECT to_tsquery('a b')
        SELECT 'a <16385> b'::tsquery
        SELECT 'a:0'::tsvector
        SELECT repeat('x', 3000)::tsvector
        SELECT to_tsvector(string_agg(md5(i::text), ' ')) FROM generate_series(1, 40000) i
        SELECT ts_rank('{1,1}', 'a'::tsvector, 'a'::tsquery)
        SELECT ts_rank('{1,1,1,2}', 'a'::tsvector, 'a'::tsquery)
        SELECT ts_headline('a', 'a'::tsquery, 'MaxWords=3')
        SELECT ts_headline('a', 'a'::tsquery, 'Colour=red')
        SELECT array_to_tsvector('{a,NULL}')
        SELECT 'a'::tsvector::tsquery
        SELECT 'a'::tsvector = 'a'::tsquery
    """,
    )


def test_a_deep_query_needs_no_stack(server):
    query = "(repeat('!(a & ', 100000) || 'a' || repeat(')', 100000))::tsquery"
    assert server.rows(
        f"SELECT numnode({query}::text::tsquery), 'a'::tsvector @@ {query}"
    ) == [("300001", "t")]


def test_the_default_configuration(server):
    server.run(
        "CREATE TABLE t (body text)", "SET default_text_search_config = 'German'"
    )
    assert server.rows(
        "SELECT to_tsvector('die Häuser'), current_setting('default_text_search_config')"
    ) == [("'haus':2", "pg_catalog.german")]
    assert (
        "first argument"
        in server.refusal(
            "CREATE MATERIALIZED VIEW v AS SELECT to_tsvector(body) FROM t"
        )[1]
    )
    assert server.refusal("SET default_text_search_config = 'klingon'")[0] == "22023"


def test_what_earlier_releases_accepted_keeps_its_meaning(server):
    server.run(
        "CREATE FUNCTION strip(text) RETURNS text LANGUAGE sql AS 'SELECT trim($1)'"
    )
    assert server.rows(
        """SELECT strip(' a '), '[0]' <-> '[3]', '{"a": 1}' @@ '$.a == 1', length('ab'), 'a' || 'b'"""
    ) == [("a", "3", "t", "2", "ab")]


@pytest.mark.cluster_sample
def test_views(server, oracle):
    for side in (oracle, server):
        side.run(
            "CREATE TABLE t (id int PRIMARY KEY, body text, d tsvector GENERATED ALWAYS AS (setweight(to_tsvector('english', body), 'B')) STORED)"
        )
        side.run(
            "CREATE TABLE alerts (name text PRIMARY KEY, q tsquery)",
            "INSERT INTO alerts VALUES ('pets', 'cat | dog'), ('food', 'fat <-> rat'), ('none', NULL)",
        )
        side.run(
            "INSERT INTO t (id, body) VALUES (1, 'Fat cats'), (2, 'fat rats ate'), (3, NULL), (4, 'fat cat')"
        )
    queries = [
        "SELECT id, d, ts_rank(d, to_tsquery('fat')) FROM t WHERE d @@ websearch_to_tsquery('fat -rat')",
        "SELECT name, id FROM alerts JOIN t ON d @@ q",
        "SELECT d, count(*) FROM t GROUP BY d",
        "SELECT lexeme, count(*) FROM t, unnest(tsvector_to_array(d)) lexeme GROUP BY 1",
    ]
    views_agree(
        oracle,
        server,
        queries,
        [
            "UPDATE t SET body = 'dogs' WHERE id > 2",
            "UPDATE alerts SET q = q && 'fat'",
            "DELETE FROM t WHERE d @@ 'cat'",
        ],
    )


def test_binary_and_exported_forms(server, oracle, folder):
    values = "SELECT 'a:1A,3 é'::tsvector AS d, '!a:*AB <2> (b | c)'::tsquery AS q"
    copies = []
    for side in (oracle, server):
        with side.connection.cursor().copy(
            f"COPY ({values}) TO STDOUT (FORMAT binary)"
        ) as copy:
            copies.append(b"".join(copy))
    assert copies[0] == copies[1]
    server.run("CREATE TABLE t (d tsvector, q tsquery)")
    with server.connection.cursor().copy("COPY t FROM STDIN (FORMAT binary)") as copy:
        copy.write(copies[0])
    [row] = oracle.rows(values)
    assert server.post("/v1/sql", json.dumps({"sql": "TABLE t"})).json()["results"][0][
        "rows"
    ] == [list(row)]
    server.run(f"COPY (TABLE t) TO '{folder}/t.parquet' (FORMAT parquet)")
    assert server.rows(f"SELECT * FROM read_parquet('{folder}/t.parquet')") == [row]
    server.run(
        f"CREATE TABLE back (d tsvector, q tsquery) WITH (connector = 'file', path = '{folder}/t.parquet') FORMAT PLAIN ENCODE PARQUET"
    )
    server.expect("TABLE back", [row])
