"""`openai_embedding()` against an endpoint that counts its requests and fails on
demand, and `examples/retrieval`.
"""

import itertools
import os
import subprocess
import sys
import time

import pytest

from harness import (
    ROOT,
    Model,
    Postgres,
    at_scope_exit,
    free_port,
    spawn,
    sql_blocks,
    until,
)

pytestmark = pytest.mark.cluster_nightly

WAITING = "SELECT count(*) FROM embedded WHERE v IS NULL"
REASON = "SELECT coalesce(reason, '') FROM eddy_catalog.jobs WHERE name = 'embedded'"


def create(server, options):
    server.run("CREATE TABLE docs (id int PRIMARY KEY, body text, likes int)")
    server.run(
        f"CREATE MATERIALIZED VIEW embedded AS SELECT id, likes, openai_embedding({options}, body) AS v FROM docs"
    )


def test_each_text_costs_one_call_and_retractions_take_back_the_same_vector(
    server, model
):
    server.run("CREATE SECRET key WITH (backend = 'meta') AS 'sk-1'")
    create(server, model.options(api_key_secret="key", batch_size=50))
    server.run(
        "CREATE MATERIALIZED VIEW total AS SELECT sum(v) AS v, count(v) AS n FROM embedded"
    )
    server.run(
        "INSERT INTO docs SELECT n, 'text ' || n % 3000, 0 FROM generate_series(1, 6000) n",
        "INSERT INTO docs VALUES (-1, NULL), (-2, '')",
    )
    server.expect(WAITING, [("2",)])
    assert sorted(model.texts()) == sorted(f"text {n}" for n in range(3000))
    assert {
        (request["path"], request["key"], request["model"])
        for request in model.requests
    } == {("/v1/embeddings", "Bearer sk-1", "words")}
    assert (
        max(len(request["input"]) for request in model.requests) == 50
        and len(model.requests) < 100
    )
    assert (
        server.connection.execute(
            "SELECT v::real[] FROM embedded WHERE id = 7"
        ).fetchone()[0][:-1]
        == model.vector("text 7")[:-1]
    )
    server.run("FLUSH")
    server.restart()
    server.run(
        "UPDATE docs SET likes = likes + 1",
        "DELETE FROM docs WHERE id > 3000",
        "UPDATE docs SET id = id + 9000",
        "INSERT INTO docs VALUES (0, 'text 5')",
    )
    assert server.rows(WAITING) == [("2",)] and len(model.texts()) == 3000
    assert server.rows("SELECT * FROM total") == server.rows(
        "SELECT sum(v), count(v) FROM embedded"
    )
    server.run("DELETE FROM docs")
    assert server.rows("SELECT * FROM total") == [(None, "0")]
    assert "uses it" in server.refusal("DROP SECRET key")[1]


def test_a_failing_endpoint_shows_in_the_status_and_stalls_nobody(server, model):
    server.run("CREATE SECRET key WITH (backend = 'meta') AS 'sk-hidden'")
    create(server, model.options(api_key_secret="key", dimensions=8))
    server.run(
        "CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM docs",
        "SET statement_timeout = '10s'",
    )
    faults = {
        "401 Unauthorized: Incorrect API key ***": (
            401,
            {},
            {"error": {"message": "Incorrect API key sk-hidden"}},
        ),
        "400 Bad Request: no such model": (
            400,
            {},
            {"error": {"message": "no such model"}},
        ),
        "500 Internal Server Error: out of memory": (
            500,
            {},
            {"error": {"message": "out of memory"}},
        ),
        "429 Too Many Requests": (429, {"retry-after": "1"}, {}),
        "sends no embeddings": (200, {}, "<html>"),
        "sends 0 embeddings for 1 texts": (200, {}, {"data": []}),
        "expected 8 dimensions, not 1": (200, {}, {"data": [{"embedding": [1]}]}),
        "takes more than 3 s": None,
    }
    for key, (reason, model.fault) in enumerate(faults.items(), 1):
        if model.fault is None:
            model.is_open.clear()
        server.run(f"INSERT INTO docs VALUES ({key}, 'text {key}')")
        server.expect(REASON, lambda rows, reason=reason: reason in rows[0][0])
        server.run("UPDATE docs SET likes = id")
        assert server.rows(
            f"SELECT count, ({WAITING}), (SELECT sum(likes) FROM embedded) FROM counted"
        ) == [(str(key), "1", str(key * (key + 1) // 2))]
        model.fault = None
        model.is_open.set()
        server.expect(WAITING, [("0",)])
        server.expect(REASON, [("",)])


@pytest.mark.cluster_sample
def test_waiting_rows_survive_changes_and_a_kill(server, model):
    model.is_open.clear()
    create(server, model.options())
    server.run(
        "INSERT INTO docs SELECT n, 'text ' || n FROM generate_series(1, 3000) n",
        "UPDATE docs SET body = 'new ' || id WHERE id % 3 = 0",
        "DELETE FROM docs WHERE id % 3 = 1",
    )
    server.restart()
    server.run(
        "UPDATE docs SET likes = 1 WHERE id < 100",
        "INSERT INTO docs VALUES (0, 'poison', 0)",
    )
    model.is_open.set()
    server.expect(
        server.errors("embedded", "message"),
        lambda rows: len(rows) == 1 and "maximum context length" in rows[0][0],
    )
    server.expect(WAITING, [("1",)])
    rows = server.connection.execute(
        "SELECT body, v::real[], d.likes IS NOT DISTINCT FROM e.likes FROM docs d FULL JOIN embedded e USING (id) WHERE id > 0"
    ).fetchall()
    assert len(rows) == 2000 and all(
        is_current and vector[:-1] == model.vector(body)[:-1]
        for body, vector, is_current in rows
    )


def test_a_text_that_fails_the_endpoint_stalls_no_other(server, model):
    failures = {
        "text 7": (500, "input length"),
        "text 30": (424, "inference failed"),
        "text 31": (429, "Request too large for words"),
        "text 90": (500, "once"),
    }
    model.faults_by_text = {
        text: (status, {"error": {"message": message}})
        for text, (status, message) in failures.items()
    }
    create(server, model.options())
    server.run("INSERT INTO docs SELECT n, 'text ' || n FROM generate_series(1, 100) n")
    until(
        lambda: any(request["input"] == ["text 90"] for request in model.requests), True
    )
    del model.faults_by_text["text 90"]
    server.expect(
        "SELECT id FROM embedded WHERE v IS NULL ORDER BY id",
        [("7",), ("30",), ("31",)],
    )
    server.expect(
        server.errors("embedded", "message"),
        lambda rows: len(rows) == 3 and "once" not in str(rows),
    )
    assert server.rows(REASON) == [("",)] and not any(
        "encoding_format" in request for request in model.requests
    )


def test_requests_keep_the_rate_limit(server, model):
    create(server, model.options(batch_size=2, requests_per_minute=300))
    server.run("INSERT INTO docs SELECT n, 'text ' || n FROM generate_series(1, 16) n")
    server.expect(WAITING, [("0",)])
    assert model.requests[-1]["at"] - model.requests[1]["at"] > 0.2 * 6 * 0.7


def test_wrong_calls_are_refused(server, model):
    create(
        server, f"""'{{"model": "m", "api_base": "http://127.0.0.1:{free_port()}"}}'"""
    )
    server.run("INSERT INTO docs VALUES (1, 'a')", "CREATE USER reader")
    server.expect(REASON, lambda rows: "does not answer" in rows[0][0])
    for statement, message in [
        (
            f"SELECT openai_embedding({model.options(modle='m')}, 'a')",
            'unknown option "modle"',
        ),
        (
            f"SELECT openai_embedding({model.options(api_key_secret='none')}, 'a')",
            'secret "none" does not exist',
        ),
        (f"SELECT openai_embedding({model.options(batch_size=0)}, 'a')", "batch_size"),
        (
            f"SELECT openai_embedding({model.options()}, 'poison')",
            "maximum context length",
        ),
        (f"SELECT openai_embedding({model.options()}, body) FROM docs", "of a column"),
        (
            "SELECT openai_embedding(to_jsonb(body), 'a') FROM docs",
            "constant JSON object",
        ),
        (
            f"CREATE MATERIALIZED VIEW v AS SELECT id FROM docs WHERE vector_norm(openai_embedding({model.options()}, body)) > 0",
            "outside a select list",
        ),
        (
            f"SET ROLE reader; SELECT openai_embedding({model.options()}, 'a')",
            "permission denied",
        ),
    ]:
        assert message in server.refusal(statement)[1]


@pytest.mark.model_clients
def test_the_retrieval_example_finds_an_edit(server):
    """With REAL_MODEL set, the endpoint is the example's own."""
    library = Postgres()
    library.use("library")
    tables, search = sql_blocks("examples/retrieval/README.md")
    library.run(tables)
    if "REAL_MODEL" in os.environ:
        command = [sys.executable, ROOT / "examples/retrieval/model_server.py", "0"]
        endpoint = spawn(command, stdout=subprocess.PIPE, text=True)
        at_scope_exit(endpoint.kill)
        model, url = None, endpoint.stdout.readline().strip()
    else:
        model = Model(384)
        url = model.url
    variables = {
        "user": "root",
        "password": "unused",
        "host": "127.0.0.1",
        "port": library.port,
        "model_url": url,
        "ON_ERROR_STOP": 1,
    }
    subprocess.run(
        [
            "psql",
            server.url,
            "-f",
            ROOT / "examples/retrieval/retrieval.sql",
            *(f"-v{name}={value}" for name, value in variables.items()),
        ],
        check=True,
    )
    server.expect("SELECT count(embedding) FROM passages", [("3",)])
    server.run(search)
    plan = str(server.rows("EXPLAIN EXECUTE search('money')"))
    assert "Vector index scan" in plan and "GIN index scan" in plan

    def best(question):
        title, score = server.rows(f"EXECUTE search('{question}')")[0]
        return title, float(score)

    first_in_one, first_in_both = round(1 / 61, 4), round(2 / 61, 4)
    assert best("How do I get my money back?") == ("Refunds", first_in_one)
    assert best("E417")[0] == "Shipping" and best("E417")[1] > first_in_one
    for (key, title), topic in zip(
        itertools.cycle([(2, "Shipping"), (3, "Accounts")]),
        ["green parrots", "chess openings", "volcanic ash", "violin strings"],
    ):
        start = time.monotonic()
        library.run(f"UPDATE documents SET body = 'All about {topic}' WHERE id = {key}")
        until(lambda topic=topic: best(topic), (title, first_in_both))
        print(f"found after {time.monotonic() - start:.3f} s")
    assert best("E417")[1] == first_in_one
    if model:
        model.faults_by_text["Pets. Hamsters"] = (503, {})
        library.run("INSERT INTO documents VALUES (4, 'Pets', 'Hamsters')")
        server.expect(
            "EXECUTE search('hamster')",
            lambda rows: ("Pets", str(first_in_one)) in rows,
        )


def create_notes(server):
    server.run(
        "CREATE TABLE notes (id int PRIMARY KEY, is_public boolean, title text, body text, stored vector(8))"
    )
    server.run(
        "CREATE TABLE hidden (id int PRIMARY KEY)", "INSERT INTO hidden VALUES (2), (3)"
    )
    stored = "'[1,1,1,1,1,1,1,1]'"
    server.run(
        f"INSERT INTO notes VALUES (1, true, NULL, 'public', NULL), (2, false, 'title', 'private', {stored}), (3, NULL, 'title', 'unknown', {stored})"
    )


CONDITIONAL_VIEWS = [
    ("CASE WHEN is_public THEN {body} END FROM notes", {"public"}),
    (
        "CASE WHEN is_public IS NOT TRUE THEN stored ELSE {body} END FROM notes",
        {"public"},
    ),
    ("CASE id WHEN 2 THEN stored WHEN 1 THEN {body} END FROM notes", {"public"}),
    (
        "CASE WHEN id > 1 THEN 0 WHEN vector_dims({body}) = 8 THEN 1 END FROM notes",
        {"public"},
    ),
    (
        "CASE WHEN id <> 2 THEN CASE WHEN 1 / (id - 2) < 0 THEN {body} END END FROM notes",
        {"public"},
    ),
    (
        "CASE WHEN is_public THEN vector_dims({body}) = 8 ELSE false END FROM notes",
        {"public"},
    ),
    (
        "CASE WHEN is_public THEN {body} END, CASE WHEN id = 3 THEN {body} END AS other FROM notes",
        {"public", "unknown"},
    ),
    ("coalesce(stored, {body}) FROM notes", {"public"}),
    ("coalesce({title}, {body}) FROM notes", {"public", "title"}),
    ("id::text::int = 1 AND vector_dims({body}) = 8 FROM notes", {"public"}),
    ("id > 1 OR vector_dims({body}) = 8 FROM notes", {"public"}),
    (
        "v FROM (SELECT id, is_public, {body} AS v FROM notes) n WHERE is_public",
        {"public"},
    ),
    (
        "CASE WHEN is_public THEN v END FROM (SELECT id, is_public, {body} AS v FROM notes) n",
        {"public"},
    ),
    ("CASE WHEN is_public THEN (SELECT {body}) END FROM notes", {"public"}),
    (
        "CASE WHEN is_public THEN (SELECT {body} FROM notes WHERE id = n.id) END FROM notes n",
        {"public"},
    ),
    (
        "(SELECT {body}::vector(8) FROM notes WHERE id >= n.id ORDER BY id LIMIT 1) FROM notes n WHERE is_public",
        {"public"},
    ),
    ("{body} FROM notes WHERE id NOT IN (SELECT id FROM hidden)", {"public"}),
]


def test_a_view_sends_only_the_texts_that_sql_evaluates(server, model):
    create_notes(server)
    for number, (query, expected) in enumerate(CONDITIONAL_VIEWS):
        calls = {
            column: f"openai_embedding({model.options(user=str(number))}, {column})"
            for column in ("title", "body")
        }
        server.run(
            f"CREATE MATERIALIZED VIEW v{number} (id, result) AS SELECT id, {query.format(**calls)}"
        )
        server.expect(
            f"SELECT result IS NOT NULL AND result::text <> 'false' FROM v{number} WHERE id = 1",
            [("t",)],
        )
    sent = lambda number: sorted(
        text
        for request in model.requests
        if request["user"] == str(number)
        for text in request["input"]
    )
    until(
        lambda: all(
            set(sent(number)) >= expected
            for number, (_, expected) in enumerate(CONDITIONAL_VIEWS)
        ),
        True,
    )
    assert {
        query: sent(number) for number, (query, _) in enumerate(CONDITIONAL_VIEWS)
    } == {query: sorted(texts) for query, texts in CONDITIONAL_VIEWS}
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []
    server.run("UPDATE notes SET is_public = NOT is_public")
    server.expect("SELECT id FROM v0 WHERE result IS NOT NULL", [("2",)])


def test_a_new_view_sends_nothing_before_its_filter_is_loaded(server, model):
    server.kill()
    server.start(EDDYLINE_BACKFILL_ROWS="16")
    create_notes(server)
    server.run(
        "INSERT INTO notes (id, body) SELECT n * 500, 'private' FROM generate_series(1, 40) n",
        "INSERT INTO hidden SELECT generate_series(4, 20000)",
    )
    query = f"SELECT id, openai_embedding({model.options()}, body) AS v FROM notes n WHERE NOT EXISTS (SELECT FROM hidden h WHERE h.id = n.id)"
    server.run(f"CREATE MATERIALIZED VIEW embedded AS {query}")
    server.expect("SELECT id FROM embedded WHERE v IS NOT NULL", [("1",)])
    assert model.texts() == ["public"]


def test_a_query_sends_only_the_texts_that_sql_evaluates(server, model):
    create_notes(server)
    first, second = (
        f"openai_embedding({model.options()}, %({name})s::text)"
        for name in ("first", "second")
    )
    for query, sent_if_true, sent_if_false in [
        (f"SELECT CASE WHEN %(flag)s THEN {first} END", ["a"], []),
        (f"SELECT CASE WHEN %(flag)s THEN {first} ELSE {second} END", ["a"], ["b"]),
        (
            f"SELECT CASE WHEN id = 1 AND %(flag)s THEN {first} END FROM notes WHERE id = 1",
            ["a"],
            [],
        ),
        (f"SELECT CASE WHEN %(flag)s THEN (SELECT {first}) END", ["a"], []),
        (
            f"SELECT coalesce(CASE WHEN %(flag)s THEN {first} END, {second})",
            ["a"],
            ["b"],
        ),
        (f"SELECT %(flag)s AND vector_dims({first}) = 8", ["a"], []),
        (f"SELECT %(flag)s OR vector_dims({first}) = 8", [], ["a"]),
        (f"SELECT {first} WHERE %(flag)s", ["a"], []),
        (
            f"SELECT stored <-> {first} FROM notes WHERE %(flag)s AND id = 2 ORDER BY 1",
            ["a"],
            [],
        ),
    ]:
        for flag, expected in [(True, sent_if_true), (False, sent_if_false)]:
            model.requests.clear()
            rows = server.connection.execute(
                query, {"flag": flag, "first": "a", "second": "b"}
            ).fetchall()
            assert model.texts() == expected, query
            assert not expected or rows[0][0], query
    generated = f"CREATE TABLE t (is_public boolean, body text, v vector AS CASE WHEN is_public THEN openai_embedding({model.options()}, body) END)"
    assert server.refusal(generated)[0] == "0A000"


@pytest.mark.full
def test_a_vector_with_a_null_fails_only_its_row(server, model):
    vector = model.vector
    model.vector = lambda text: [None] * 8 if text == "odd" else vector(text)
    create(server, model.options())
    server.run("INSERT INTO docs VALUES (1, 'a'), (2, 'odd'), (3, 'b')")
    server.expect(WAITING, [("1",)])
    server.expect(server.errors("embedded", "count(*)"), [("1",)])


def test_a_text_that_is_deleted_during_an_outage_is_not_sent_again(server, model):
    model.fault = 503, {}, {}
    create(server, model.options())
    server.run("INSERT INTO docs VALUES (1, 'private'), (2, 'public')")
    until(lambda: "private" in model.texts(), True)
    server.run("DELETE FROM docs WHERE id = 1", "FLUSH")
    until(lambda: model.requests[-1]["input"], ["public"])
    model.fault, sent = None, len(model.texts())
    server.expect(WAITING, [("0",)])
    assert "private" not in model.texts()[sent:]


def test_one_rejection_is_not_final(server, model):
    class Once(dict):
        __getitem__ = dict.pop

    model.faults_by_text = Once(text=(400, {"error": {"message": "try again"}}))
    create(server, model.options())
    server.run("INSERT INTO docs VALUES (1, 'text')", "FLUSH")
    server.expect(WAITING, [("0",)])
    assert model.faults_by_text == {}
