"""A role is its OID, and nothing of one role reaches another."""

import json
import resource

import psycopg
import pytest

from harness import new_database, state, texts, until

pytestmark = pytest.mark.cluster_full

RECREATE = [
    "DROP SCHEMA own",
    "DROP USER ann",
    "CREATE USER ann PASSWORD 'secret'",
    "GRANT SELECT ON t TO ann",
]
FEED = "/v1/tables/t/changes"
FEEDS = "SELECT usename, state, query FROM pg_stat_activity WHERE query LIKE 'SUBS%'"


@pytest.fixture
def readable(secured):
    secured.run("CREATE TABLE t (id int PRIMARY KEY)", "GRANT SELECT ON t TO ann")
    return secured


@pytest.mark.cluster_sample
def test_a_connection_does_not_become_the_next_role_of_its_name(readable):
    old = readable.login("ann", prepare_threshold=0)
    old.execute("SELECT * FROM t")
    old.execute("DECLARE c CURSOR WITH HOLD FOR SUBSCRIBE t")
    readable.run(*RECREATE, "INSERT INTO t VALUES (1)")
    # The new role's plan of the same text is in the cache.
    new = readable.login("ann", prepare_threshold=0)
    assert new.execute("SELECT * FROM t").fetchall() == [(1,)]
    for statement in [
        "SELECT * FROM t",
        "ALTER USER ann PASSWORD 'stolen'",
        "CREATE TOKEN stolen",
        "FETCH ALL FROM c",
    ]:
        assert state(old, statement) == "42501", statement


def test_a_dropped_role_keeps_what_public_has_and_creates_nothing(readable):
    old = readable.login("ann")
    readable.run(*RECREATE[:2], "GRANT CREATE ON SCHEMA public TO PUBLIC")
    assert state(old, "SELECT 1") is None
    assert state(old, "SELECT * FROM t") == "42501"
    assert state(old, "CREATE VIEW v AS SELECT 1") == "42501"


def events(response):
    lines = response.iter_lines(chunk_size=None)
    return (json.loads(line[6:]) for line in lines if line.startswith(b"data: "))


ENDINGS = {
    "dropped token": ("token", ["DROP TOKEN k"], "28000"),
    "token of a ticket": ("ticket", ["DROP TOKEN k"], "28000"),
    "new password": ("password", ["ALTER USER ann PASSWORD 'other'"], "28000"),
    "expired": ("password", ["ALTER USER ann VALID UNTIL '2020-01-01'"], "28000"),
    "nologin": ("token", ["ALTER USER ann NOLOGIN"], "28000"),
    "no connect": ("token", ["REVOKE CONNECT ON DATABASE dev FROM PUBLIC"], "42501"),
    "new role": ("password", ["; ".join(RECREATE)], "42501"),
    "terminated": (
        "token",
        [
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'ann'"
        ],
        "57P01",
    ),
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_feed_shows_as_a_session_and_ends_with_its_login(readable, ending):
    credential, statements, code = ENDINGS[ending]
    [(token,)] = readable.rows("CREATE TOKEN k FOR ann")
    path, login = FEED, {"token": token} if credential == "token" else {"user": "ann"}
    if credential == "ticket":
        body = {"relation": "t"}
        ticket = readable.request("POST", "/v1/tickets", token=token, json=body)
        path, login = ticket.json()["url"], {}
    feed = events(readable.request("GET", path, stream=True, **login))
    assert [next(feed)["event"] for _ in range(2)] == ["reset", "progress"]
    assert readable.rows(FEEDS) == [("ann", "active", "SUBSCRIBE t")]
    readable.run(*statements, "INSERT INTO t VALUES (1)")
    rest = [event for event in feed if event["event"] != "progress"]
    assert [event["error"]["code"] for event in rest] == [code]
    readable.expect(FEEDS, [])
    if credential == "ticket":
        assert readable.request("GET", path).status_code == 403


def test_a_feed_takes_no_place_of_a_connection(readable):
    readable.run("ALTER USER ann CONNECTION LIMIT 1")
    for _ in range(2):
        assert readable.request("GET", FEED, "ann", stream=True).status_code == 200
    assert state(readable.login("ann"), "SELECT 1") is None


def test_superusers_have_reserved_connections(server):
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most, 65536), most))
    server.run("CREATE USER ann")
    held = []
    with pytest.raises(psycopg.OperationalError, match="too many clients"):
        held.extend(psycopg.connect(server.url, user="ann") for _ in range(1001))
    assert len(held) > 990
    with psycopg.connect(server.url) as root:
        assert state(root, "SELECT 1") is None
    assert server.post("/v1/sql", '{"sql": "SELECT 1"}').status_code == 200
    for connection in held:
        connection.close()


@pytest.mark.parametrize(
    "body",
    [
        "SELECT count(*) FROM read_csv('s3://b/x?access_key_id=a&secret_access_key=HUSH') t (a int)",
        "SELECT length('s3://b/' || 'x?region=r&secret_access_key=HUSH')::bigint",
        "SELECT length('azblob://b/x?account_name=a&account_key=' || 'HUSH')::bigint",
    ],
)
def test_credentials_of_a_store_are_hidden_wherever_they_stand(secured, body):
    url = "'gcs://b/x?credential=HUSH'"
    secured.run(
        f"CREATE FUNCTION f(u text DEFAULT {url}) RETURNS bigint LANGUAGE sql AS $$ {body} $$",
        f"CREATE TABLE t (u text DEFAULT {url} CHECK (u <> {url}))",
        f"CREATE VIEW v AS SELECT {url} AS u",
        f"CREATE VIEW w AS SELECT u = {url} AS same FROM t; GRANT SELECT ON w TO ann",
        f"CREATE INDEX ON t ((u || {url})) WHERE u <> {url}",
    )
    ann = secured.login("ann")
    secured.run("INSERT INTO t VALUES ('a')")
    for query in [
        "SELECT prosrc, pg_get_functiondef(oid) FROM pg_proc WHERE proname = 'f'",
        "SELECT pg_get_function_arguments(oid) FROM pg_proc WHERE proname = 'f'",
        "SELECT column_default FROM information_schema.columns WHERE table_name = 't'",
        "SELECT pg_get_constraintdef(oid) FROM pg_constraint",
        "SELECT definition FROM pg_views WHERE viewname = 'v'",
        "SHOW CREATE VIEW v",
        "SELECT indexdef FROM pg_indexes",
        "SELECT indexprs, indpred FROM pg_index",
        "EXPLAIN TABLE w",
        "EXPLAIN ANALYZE TABLE w",
        "SHOW DEFINITIONS",
    ]:
        shown = str(texts(ann, query))
        assert ("***" in shown or "_url" in shown) and "HUSH" not in shown, query
    assert "HUSH" not in str(secured.rows("SELECT * FROM eddy_catalog.audit"))


def test_a_function_does_not_take_the_callers_of_a_built_in_one(secured):
    secured.run("GRANT CREATE ON SCHEMA public TO ann")
    ann = secured.login("ann")
    returns = "RETURNS text LANGUAGE sql RETURN 'mine'"
    for signature in [
        "public.plainto_tsquery(text)",
        "public.to_tsquery(bytea)",
        "own.digest(text, text)",
    ]:
        ann.execute(f"CREATE FUNCTION {signature} {returns}")
    ann.execute("SET search_path = own")
    calls = "SELECT digest('a', 'a'), public.plainto_tsquery('cat')"
    assert texts(ann, calls) == [("mine", "mine")]
    ann.execute(f"CREATE FUNCTION public.digest(text, text) {returns}")
    secured.run(f"CREATE OR REPLACE FUNCTION public.digest(text, text) {returns}")
    secured.run("CREATE TABLE t (k int, q text DEFAULT plainto_tsquery('cat')::text)")
    secured.run("INSERT INTO t (k) VALUES (1)")
    calls = "SELECT plainto_tsquery('cat'), to_tsquery('cat'), q, length(digest(q, 'md5')) FROM t"
    assert secured.rows(calls) == [("'cat'", "'cat'", "'cat'", "16")]


def test_a_function_does_not_take_the_callers_of_a_table_function(secured, tmp_path):
    secured.run("GRANT CREATE ON SCHEMA public TO ann")
    ann = secured.login("ann")
    (tmp_path / "x.csv").write_text("a\n1\n")
    for name, argument in {
        "read_csv": f"'{tmp_path / 'x.csv'}'",
        "unnest": "ARRAY['1']",
        "jsonb_array_elements_text": "'[1]'",
    }.items():
        ann.execute(f"CREATE FUNCTION public.{name}(text) RETURNS text RETURN 'mine'")
        assert secured.rows(f"SELECT * FROM {name}({argument})") == [("1",)]


def test_only_other_argument_types_hide_a_function_of_pg_catalog(either):
    for signature in ["plainto_tsquery(text)", "strip(text)"]:
        either.run(
            f"CREATE FUNCTION {signature} RETURNS text LANGUAGE sql RETURN 'mine'"
        )
    assert either.rows("SELECT plainto_tsquery('cat'), strip('a')") == [
        ("'cat'", "mine")
    ]


LAST_ARGUMENT = """CREATE FUNCTION last(x text) RETURNS text LANGUAGE javascript AS $$
let kept = 'none'; export function last(x) { const old = kept; kept = x; return old }
$$"""


def test_roles_do_not_share_function_engines(readable):
    readable.run(LAST_ARGUMENT, "CREATE TABLE s (x text)")
    readable.run("CREATE MATERIALIZED VIEW v AS SELECT last(x) FROM s")
    readable.run("SELECT last('of root')", "INSERT INTO s VALUES ('of a view')")
    assert texts(readable.login("ann"), "SELECT last('of ann')") == [("none",)]
    readable.run(*RECREATE)
    assert texts(readable.login("ann"), "SELECT last('again')") == [("none",)]


@pytest.mark.parametrize("user", ["ann", "root"])
def test_a_view_does_not_wait_for_statements_that_call_its_function(secured, user):
    secured.run(
        "CREATE FUNCTION f(x int) RETURNS int LANGUAGE javascript"
        " AS 'while (x < 0) {} return x' WITH (timeout = '10 minutes')",
        "CREATE TABLE t (x int)",
        "CREATE MATERIALIZED VIEW v AS SELECT f(x) FROM t",
    )
    engines = "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT f(-1)'"
    for _ in range(6):
        secured.login(user).pgconn.send_query(b"SELECT f(-1)")
    until(lambda: secured.rows(engines), [("6",)])
    secured.run("INSERT INTO t VALUES (7)")
    assert secured.rows("SELECT * FROM v") == [("7",)]


def test_a_dump_keeps_the_privileges_of_its_database(server):
    server.run(
        "CREATE USER ann",
        "REVOKE CONNECT ON DATABASE dev FROM PUBLIC",
        "GRANT CREATE ON DATABASE dev TO ann",
    )
    dump = "".join(f"{row[0]};\n" for row in server.rows("SHOW DEFINITIONS"))
    name = new_database(server).rpartition("/")[2]
    body = json.dumps({"files": {"dump.sql": dump}})
    assert server.post(f"/v1/apply?database={name}", body).status_code == 200
    has = ", ".join(
        f"has_database_privilege('ann', '{name}', '{privilege}')"
        for privilege in ("CONNECT", "TEMPORARY", "CREATE")
    )
    assert server.rows(f"SELECT {has}") == [("f", "t", "t")]


def test_a_new_owner_must_be_able_to_create_the_object(either):
    either.run(
        "CREATE ROLE giver; CREATE ROLE taker; GRANT taker TO giver",
        "CREATE SCHEMA s AUTHORIZATION giver",
        "SET ROLE giver",
        "CREATE TABLE s.t (a int); CREATE VIEW s.v AS SELECT 1",
        "CREATE FUNCTION s.f() RETURNS int LANGUAGE sql RETURN 1",
    )
    objects = ["TABLE s.t", "VIEW s.v", "FUNCTION s.f()"]
    for name in [*objects, "SCHEMA s"]:
        assert state(either.connection, f"ALTER {name} OWNER TO taker") == "42501", name
    either.run("GRANT CREATE ON SCHEMA s TO taker")
    either.run(*(f"ALTER {name} OWNER TO taker" for name in objects), "RESET ROLE")


def capped(server, model, caps):
    server.run(
        f"CREATE CONNECTION c WITH (api_base = '{model.url}', model = 'small', {caps})",
        "GRANT USAGE ON CONNECTION c TO ann",
    )
    return server.login("ann")


def chat(prompt, **options):
    return f"openai_chat('{json.dumps({'connection': 'c'} | options)}', {prompt})"


@pytest.mark.cluster_sample
def test_caps_hold_for_all_queries_and_views_of_a_connection(secured, model):
    ann = capped(
        secured, model, "max_tokens = 9, cap_requests = 5, cap_period = '3650 days'"
    )
    for options in [
        {"cap_requests": 30},
        {"cap_connection": "d"},
        {"model": "large"},
        {"max_completion_tokens": 99},
    ]:
        assert state(ann, f"SELECT {chat(repr('a'), **options)}") == "42501"
    assert texts(ann, f"SELECT {chat(repr('a'))}") == [("A",)]
    secured.run(f"SELECT {chat(repr('b'), model='large')}")
    ann.execute("CREATE TABLE own.t AS SELECT n::text FROM generate_series(1, 30) n")
    for view in "vw":
        call = chat("n", budget_requests=30)
        ann.execute(
            f"CREATE MATERIALIZED VIEW own.{view} AS SELECT {call} AS a FROM own.t"
        )
    waiting = (
        "SELECT count(*) FROM eddy_catalog.jobs WHERE reason LIKE '%cap_requests = 5%'"
    )
    secured.expect(waiting, [("2",)])
    secured.expect(
        "SELECT count(a) FROM (TABLE own.v UNION ALL TABLE own.w) u", [("3",)]
    )
    assert state(ann, f"SELECT {chat(repr('c'))}") == "53400"
    assert len(model.requests) == 5


def test_a_cap_on_tokens_survives_a_restart(server, model):
    options = f"api_base = '{model.url}', model = 'm', cap_period = '3650 days'"
    server.run(f"CREATE CONNECTION c WITH ({options}, cap_tokens = 15)")
    server.run(*[f"SELECT {chat(repr('a'))}"] * 2)
    server.restart()
    embedding = """SELECT openai_embedding('{"connection": "c"}', 'a')"""
    assert server.refusal(embedding)[0] == "53400"
    assert len(model.requests) == 2


def test_a_cap_ends_with_its_period(secured, model):
    ann = capped(secured, model, "cap_requests = 2, cap_period = '1 second'")
    ann.execute("CREATE TABLE own.t AS SELECT n::text FROM generate_series(1, 5) n")
    ann.execute(f"CREATE MATERIALIZED VIEW own.v AS SELECT {chat('n')} AS a FROM own.t")
    secured.expect("SELECT count(a) FROM own.v", [("5",)])
