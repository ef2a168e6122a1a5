"""`openai_chat()` against an endpoint whose answers the tests choose.
`test_embeddings.py` covers what the two functions share.
"""

import json
import threading
import time

import pytest

from harness import until

pytestmark = pytest.mark.cluster_nightly

WAITING = "SELECT count(*) FROM answered WHERE a IS NULL"
HEALTH = "SELECT status, coalesce(reason, '') FROM eddy_catalog.health WHERE name = 'answered'"
REASON = "SELECT coalesce(reason, '') FROM eddy_catalog.jobs WHERE name = 'answered'"
# A period that does not end during a test.
DECADES = "80 years"


def create(server, options, result="text"):
    server.run("CREATE TABLE docs (id int PRIMARY KEY, body text, likes int)")
    server.run(
        f"CREATE MATERIALIZED VIEW answered AS SELECT id, likes, openai_chat({options}, body, NULL::{result}) AS a FROM docs"
    )


def insert(server, prompts):
    server.connection.execute(
        "INSERT INTO docs SELECT n, body FROM unnest(%s::text[]) WITH ORDINALITY AS u (body, n)",
        [list(prompts)],
    )


def test_each_prompt_costs_one_request_and_retractions_take_back_the_same_answer(
    server, model
):
    server.run("CREATE SECRET key AS 'sk-1'")
    create(
        server,
        model.options(
            api_key_secret="key", system_prompt="Shout.", temperature=0.5, max_tokens=20
        ),
    )
    server.run(
        "CREATE MATERIALIZED VIEW counted AS SELECT a, count(*) FROM answered GROUP BY a"
    )
    server.run(
        "INSERT INTO docs SELECT n, 'text ' || n % 50, 0 FROM generate_series(1, 100) n",
        "INSERT INTO docs VALUES (-1, NULL), (-2, '')",
    )
    server.expect(WAITING, [("2",)])
    assert sorted(model.texts()) == sorted(f"text {n}" for n in range(50))
    request = next(
        request for request in model.requests if request["input"] == ["text 7"]
    )
    assert {
        name: value for name, value in request.items() if name not in ("at", "input")
    } == {
        "path": "/v1/chat/completions",
        "key": "Bearer sk-1",
        "model": "words",
        "temperature": 0.5,
        "max_tokens": 20,
        "messages": [
            {"role": "system", "content": "Shout."},
            {"role": "user", "content": "text 7"},
        ],
    }
    server.run("FLUSH")
    server.restart()
    model.replies["text 7"] = "something else"
    server.run("UPDATE docs SET likes = 1", "DELETE FROM docs WHERE id <> 7")
    assert (
        server.rows("SELECT * FROM counted") == [("TEXT 7", "1")]
        and len(model.requests) == 50
    )
    assert "uses it" in server.refusal("DROP SECRET key")[1]


@pytest.mark.cluster_sample
def test_typed_answers_are_checked_and_bad_ones_stall_no_other(server, model):
    server.run(
        "CREATE TYPE mood AS ENUM ('glad', 'sad')",
        "CREATE TYPE verdict AS (why text, mood mood, stars smallint, tags text[])",
    )
    good = {"why": "é", "mood": "sad", "stars": 2, "tags": ["a", "b"]}
    bad = {
        "refused: No.": {"refusal": "No."},
        "truncated": {"content": json.dumps(good), "finish_reason": "length"},
        "incomplete": {"content": json.dumps(good), "finish_reason": "model_length"},
        "content filter": {"finish_reason": "content_filter"},
        "no content": {},
        "expected JSON": "Sure!",
        "expected an object": "[]",
        'field "tags" is missing': json.dumps({"why": "", "mood": "sad", "stars": 2}),
        "too many fields": json.dumps(good | {"more": 1}),
        "expected a label": json.dumps(good | {"mood": "mad"}),
        "expected an integer": json.dumps(good | {"stars": 2.5}),
        "out of range": json.dumps(good | {"stars": 70000}),
        "expected a string": json.dumps(good | {"tags": [1]}),
    }
    model.replies = bad | {
        "good": json.dumps(good),
        "unknown": json.dumps(dict.fromkeys(good)),
    }
    model.gates_by_text["slow"] = gate = threading.Event()
    create(server, model.options(concurrency=2), "verdict")
    insert(server, ["slow", "poison", *model.replies])
    server.expect(server.errors("answered"), lambda rows: len(rows) == len(bad) + 1)
    server.expect(
        "SELECT a FROM answered WHERE a::text IS NOT NULL ORDER BY id",
        [('(é,sad,2,"{a,b}")',), ("(,,,)",)],
    )
    errors = server.rows(server.errors("answered"))
    assert {expression for expression, _ in errors} == {"openai_chat()"}
    assert [
        part
        for part in [*bad, "maximum context length"]
        if not any(part in message for _, message in errors)
    ] == []
    gate.set()
    server.expect(
        "SELECT (a).mood, pg_typeof(a) FROM answered WHERE id = 1",
        [("glad", "verdict")],
    )
    assert sorted(model.texts()) == sorted(
        ["slow", *["poison", "Say OK."] * 2, *model.replies]
    )
    nullable = lambda schema: {"anyOf": [schema, {"type": "null"}]}
    fields = {
        "why": nullable({"type": "string"}),
        "mood": nullable({"type": "string", "enum": ["glad", "sad"]}),
        "stars": nullable({"type": "integer"}),
        "tags": nullable({"type": "array", "items": {"type": "string"}}),
    }
    schema = {
        "type": "object",
        "properties": fields,
        "required": list(fields),
        "additionalProperties": False,
    }
    sent = model.requests[0]["response_format"]
    assert sent == {
        "type": "json_schema",
        "json_schema": {"name": "result", "strict": True, "schema": schema},
    }
    assert list(sent["json_schema"]["schema"]["properties"]) == list(fields)


def test_queries_return_each_type_and_wrong_calls_are_refused(server, model):
    server.run(
        "CREATE TYPE mood AS ENUM ('glad', 'sad')",
        "CREATE DOMAIN positive AS int CHECK (VALUE > 0)",
        "CREATE TABLE docs (body text)",
        "CREATE USER reader",
    )
    call = lambda arguments, **options: (
        f"openai_chat({model.options(**options)}, {arguments})"
    )
    for result, value, expected in [
        ("boolean", "false", "f"),
        ("bigint", "9007199254740993", "9007199254740993"),
        ("numeric", "0.1234567890123456789012", "0.1234567890123456789012"),
        ("numeric(4, 1)", "1.26", "1.3"),
        ("float8", "1e3", "1000"),
        ("date", '"2024-02-29"', "2024-02-29"),
        ("timestamptz", '"2024-02-29T12:00:00+02:00"', "2024-02-29 10:00:00+00"),
        (
            "uuid",
            '"a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"',
            "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
        ),
        ("mood[]", '["sad", "glad"]', "{sad,glad}"),
        (
            "STRUCT<a int, b STRUCT<c mood>>[]",
            '[{"b": {"c": null}, "a": 1}]',
            r'{"(1,\"()\")"}',
        ),
        ("int", '"1"', None),
        ("int", "null", None),
        ("date", '"today"', None),
        ("date", '"2023-02-29"', None),
    ]:
        model.replies["a"] = f'{{"value": {value}}}'
        query = "SELECT " + call(f"'a', NULL::{result}")
        assert (
            server.rows(query) == [(expected,)]
            if expected
            else "does not fit the result type" in server.refusal(query)[1]
        ), result
    assert server.connection.execute(
        "SELECT " + call("'c' || " + call("%s")), ["b"]
    ).fetchall() == [("CB",)]
    assert server.rows(
        "SELECT (" + call("'b', NULL::STRUCT<x int, y boolean>") + ").*"
    ) == [("1", "t")]
    assert model.texts()[-3:] == ["b", "cB", "b"]
    for statement, message in [
        (
            "SELECT " + call("'a'", batch_size=2),
            'unknown option "batch_size" of openai_chat()',
        ),
        ("SELECT " + call("'a'", temperature="hot"), "temperature"),
        ("SELECT " + call("'a'", budget_tokens=0), "budget_tokens"),
        ("SELECT " + call("'a'", budget_tokens=1, budget_period="0s"), "budget_period"),
        ("SELECT " + call("'a'", budget_period="1h"), "needs"),
        ("SELECT " + call("'a', NULL"), "could not determine the result type"),
        ("SELECT " + call("'a', NULL::bytea"), "cannot return type bytea"),
        ("SELECT " + call("'a', NULL::varchar(3)"), "cannot return type"),
        ("SELECT " + call("'a', NULL::positive"), "cannot return a domain"),
        ("SELECT " + call("1"), "does not exist"),
        (f"SELECT {call('body')} FROM docs", "openai_chat() of a column"),
        (
            f"CREATE MATERIALIZED VIEW v AS SELECT body FROM docs WHERE {call('body, true')}",
            "openai_chat() outside a select list",
        ),
        (
            "INSERT INTO docs SELECT " + call("'a'"),
            "openai_chat() is not supported here",
        ),
        ("SET ROLE reader; SELECT " + call("'a'"), "permission denied to set api_base"),
    ]:
        assert message in server.refusal(statement)[1], statement


def test_calls_wait_for_the_results_that_they_read_and_keys_are_never_shown(
    server, model
):
    options = model.options(api_key="sk-hidden")
    call = lambda arguments: f"openai_chat({options}, {arguments})"
    chain = call("concat(3, " + call("concat(2, " + call("body") + ")") + ")")
    server.run(
        "CREATE TABLE docs (id int PRIMARY KEY, body text)",
        "INSERT INTO docs VALUES (1, 'a'), (2, 'private')",
    )
    server.run(
        f"CREATE MATERIALIZED VIEW chained AS SELECT id, CASE WHEN id = 1 THEN {chain} END AS a FROM docs"
    )
    server.expect("SELECT a FROM chained WHERE id = 1", [("32A",)])
    assert model.texts() == ["a", "2A", "32A"]
    model.replies = {
        "private": '{"value": false}',
        "leak": {"refusal": "Your key is sk-hidden"},
    }
    server.run(
        f"CREATE MATERIALIZED VIEW kept AS SELECT id FROM (SELECT id, {call('body, NULL::boolean')} AS is_kept FROM docs) d WHERE is_kept"
    )
    server.expect("SELECT id FROM kept", [("1",)])
    leak = "SELECT " + call("'leak'")
    shown = [
        server.rows(query)
        for query in [
            "SHOW CREATE MATERIALIZED VIEW kept",
            "SELECT definition FROM pg_matviews",
            f"EXPLAIN {leak}",
        ]
    ]
    shown += [
        server.rows(
            f"EXPLAIN CREATE MATERIALIZED VIEW v AS SELECT {call('body')} FROM docs"
        ),
        server.refusal(leak),
        server.refusal(f"{leak} FROM FROM")[1].splitlines()[0],
    ]
    assert (
        "sk-hidden" not in str(shown)
        and "Chat with words" in str(shown)
        and "Your key is ***" in str(shown)
    )


@pytest.mark.parametrize(
    "budget",
    [{"budget_requests": 3}, {"budget_tokens": 25, "concurrency": 1}],
    ids=["requests", "tokens"],
)
def test_an_exhausted_budget_stalls_the_view_also_after_a_restart(
    server, model, budget
):
    create(server, model.options(**budget, budget_period=DECADES))
    insert(server, "abcdefgh")
    for is_restarted in (False, True):
        if is_restarted:
            server.restart()
        server.expect(HEALTH, [("stalled", "model_budget")])
        server.expect(WAITING, [("5",)])
        server.expect(
            REASON, lambda rows: f"used of {next(iter(budget))}" in rows[0][0]
        )
        assert len(model.requests) == 3
        server.run("UPDATE docs SET likes = 1", "FLUSH")
    assert server.rows(server.errors("answered")) == []
    server.run("DELETE FROM docs")
    server.expect(HEALTH, [("healthy", "")])


def test_the_next_period_renews_the_budget(server, model):
    model.usage = None
    create(server, model.options(budget_tokens=1, budget_period="1s", concurrency=1))
    start = time.monotonic()
    insert(server, "abc")
    server.expect(WAITING, [("0",)])
    assert time.monotonic() - start > 1 and sorted(model.texts()) == ["a", "b", "c"]
    server.expect(REASON, [("",)])


def test_an_outage_gives_no_null_and_costs_no_budget(server, model):
    create(
        server, model.options(budget_requests=10, budget_period=DECADES, concurrency=4)
    )
    model.is_open.clear()
    model.fault = 503, {}, {}
    insert(server, "abcdef")
    until(lambda: len(model.requests), 4)
    model.is_open.set()
    faults = {
        "503": (503, {}, {}),
        "no such model": (400, {}, {"error": {"message": "no such model"}}),
        "no chat completion": (200, {}, {}),
    }
    for reason, model.fault in faults.items():
        server.expect(REASON, lambda rows, reason=reason: reason in rows[0][0])
    server.expect(HEALTH, [("stalled", "model_unavailable")])
    model.fault = None
    server.expect(WAITING, [("0",)])
    assert server.rows(server.errors("answered")) == []


@pytest.mark.full
def test_a_prompt_that_always_fails_or_times_out_gets_an_error_record(server, model):
    model.gates_by_text["endless"] = gate = threading.Event()
    model.faults_by_text["crash"] = 500, {"error": {"message": "the runner has died"}}
    create(server, model.options(timeout="1s"))
    insert(server, ["endless", "crash", *"abcdefghij"])
    server.expect(WAITING, [("2",)])
    server.expect(
        server.errors("answered", "message"),
        lambda rows: (
            len(rows) == 2 and "timed out" in str(rows) and "has died" in str(rows)
        ),
        60,
    )
    assert all(model.texts().count(prompt) == 1 for prompt in "abcdefghij")
    gate.set()


def test_content_in_parts_is_joined_and_constraints_show_no_key(server, model):
    call = (
        "openai_chat('"
        + json.dumps({"model": "m", "api_base": model.url, "api_key": "hush"})
        + "', {})"
    )
    model.replies["parts"] = {
        "content": [
            {"type": "thinking", "thinking": "no"},
            {"type": "text", "text": "a"},
            {"type": "text", "text": "b"},
        ]
    }
    assert server.rows("SELECT " + call.replace("{})", "'parts')")) == [("ab",)]
    server.run(
        f"CREATE TABLE t (a text CHECK ({call.replace('{})', 'a)')} = 'OK'))",
        f"CREATE DOMAIN d AS text CHECK ({call.replace('{})', 'VALUE)')} = 'OK')",
    )
    shown = server.rows(
        "SELECT pg_get_constraintdef(oid), c::text FROM pg_constraint c WHERE contype = 'c'"
    )
    assert (
        len(shown),
        "hush"
        in str(
            shown + server.rows("SELECT * FROM information_schema.check_constraints")
        ),
    ) == (2, False)


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT marked({chat}) FROM docs", ["A!", "B!"]),
        ("SELECT marked(a) FROM (SELECT {chat} AS a FROM docs) s", ["A!", "B!"]),
        ("SELECT coalesce({chat}, marked(body)) FROM docs", ["A", "B"]),
        (
            "SELECT CASE WHEN {chat} = 'A' THEN marked({chat}) ELSE 'b' END FROM docs",
            ["A!", "b"],
        ),
        (
            "SELECT CASE WHEN id = 1 THEN marked({chat}) ELSE '' END FROM docs",
            ["", "A!"],
        ),
    ],
)
def test_a_function_takes_an_answer(server, model, query, expected):
    server.run(
        "CREATE TABLE docs (id int PRIMARY KEY, body text)",
        "CREATE FUNCTION marked(x text) RETURNS text STRICT LANGUAGE javascript AS $$return x + '!'$$",
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS "
        + query.format(chat=f"openai_chat({model.options()}, body)")
    )
    chain = (
        f"openai_chat({model.options()}, marked(openai_chat({model.options()}, body)))"
    )
    assert (
        "chain of model calls"
        in server.refusal(f"CREATE MATERIALIZED VIEW w AS SELECT {chain} FROM docs")[1]
    )
    insert(server, "ab")
    server.expect("SELECT * FROM v ORDER BY 1", [(text,) for text in expected])
    until(lambda: sorted(model.texts()), [text[0].lower() for text in expected if text])
    server.run("DELETE FROM docs")
    server.expect("SELECT * FROM v", [])
