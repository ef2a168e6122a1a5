"""`eddyline dump` and `eddyline apply`."""

import json
import os
import re
import subprocess

import pytest
import requests

from harness import ROOT, TIMEOUT, Model, Postgres, Server, new_database, sql_blocks

pytestmark = pytest.mark.cluster_full

EVERYTHING = """
CREATE ROLE reader; CREATE SCHEMA "Raw"; CREATE TYPE "Raw".mood AS ENUM ('ok', 'it''s bad'); CREATE TYPE pair AS (a int, m "Raw".mood);
CREATE SECRET token AS 'hush'; CREATE CONNECTION hook WITH (url = 'http://u:hush@127.0.0.1:9/');
SET search_path = "Raw", public;
CREATE TABLE people (id serial PRIMARY KEY, name varchar(9) UNIQUE CHECK (name <> ''), boss int REFERENCES people, m mood DEFAULT 'ok', p pair, cost numeric(8, 2)[]);
CREATE TABLE public.log (n bigint GENERATED ALWAYS AS IDENTITY, at timestamptz(3), twice bigint AS n * 2, WATERMARK FOR at AS at - interval '1 s')
  APPEND ONLY WITH (retention_seconds = 60, watermark.idle_timeout = '3 s');
CREATE FUNCTION shout(t text) RETURNS text LANGUAGE sql AS $$ SELECT upper(t) $$;
CREATE MATERIALIZED VIEW public.names (k) AS SELECT id, shout(name) AS loud, boss FROM people -- all of them
;
CREATE VIEW everyone AS SELECT * FROM people; CREATE INDEX ON people (lower(name)) WHERE id > 0; CREATE SUBSCRIPTION changes FROM names WITH (retention = '1 hour');
CREATE VIEW whole AS TABLE people; CREATE VIEW ids AS SELECT "Raw".people.id FROM "Raw".people;
CREATE MATERIALIZED VIEW costs AS SELECT c FROM people, unnest(cost) c WITH NO DATA;
CREATE TABLE copy (k int PRIMARY KEY, loud text); CREATE SINK fill INTO copy AS SELECT k, loud FROM names; CREATE SINK void FROM names WITH (connector = 'blackhole');
CREATE SOURCE numbers (n int) WITH (connector = 'datagen') FORMAT PLAIN ENCODE JSON; ALTER SOURCE numbers SET (source_rate_limit = 5);
ALTER TABLE people RENAME boss TO chief; ALTER TABLE people ADD "select" date; ALTER TABLE people RENAME TO staff;
ALTER TABLE staff ADD CHECK (id > 0) NOT VALID;
GRANT SELECT ON names TO reader; REVOKE ALL ON FUNCTION shout FROM public; ALTER VIEW everyone OWNER TO reader; COMMENT ON COLUMN staff.name IS 'it''s';
ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reader
"""

PIPELINE = {
    "a.sql": "CREATE MATERIALIZED VIEW total AS SELECT sum(price) FROM listed;\nCREATE MATERIALIZED VIEW versions AS SELECT * FROM history(listed)",
    "b.sql": "CREATE MATERIALIZED VIEW listed AS SELECT id, price FROM items; CREATE INDEX ON listed (price)",
    "c.sql": "CREATE TABLE items (id int PRIMARY KEY, price int, note text)",
}


def cli(url, *arguments, succeeds=True):
    done = subprocess.run(
        [os.environ["TESTED_PROGRAM"], *arguments, "--url", url],
        capture_output=True,
        text=True,
        timeout=TIMEOUT,
        check=False,
    )
    assert (done.returncode == 0) == succeeds, done.stderr
    return done.stdout if succeeds else done.stderr


def apply(server, files, **options):
    """The actions other than `keep`, or the error's message."""
    response = server.post("/v1/apply", json.dumps({"files": files} | options)).json()
    if "error" in response:
        return response["error"]["message"]
    return [
        f"{row['action']} {row['name'].removeprefix('public.')}"
        for row in response["rows"]
        if row["action"] != "keep"
    ]


def edited(*pairs):
    text = json.dumps(PIPELINE)
    for old, new in pairs:
        assert old in text
        text = text.replace(old, new)
    return json.loads(text)


def assert_round_trip(server, tmp_path):
    dump, file = cli(server.url, "dump"), tmp_path / "dump.sql"
    print(dump)
    assert (
        "hush" not in dump
        and requests.get(f"{server.http}/v1/definitions", timeout=TIMEOUT).text == dump
    )
    file.write_text(dump)
    assert cli(server.url, "apply", file, "--prune").endswith("No changes.\n")
    server.kill()
    empty = Server(tmp_path / "empty")
    assert "is not set" in cli(empty.url, "apply", file, succeeds=False)
    variables = [
        f"-v{name}={'http://u:hush@127.0.0.1:9/' if name.endswith('url') else 'hush'}"
        for name in re.findall(r":'(\w+)'", dump)
    ]
    assert "hush" not in cli(empty.url, "apply", file, "--dry-run", *variables)
    cli(empty.url, "apply", file, *variables)
    assert cli(empty.url, "dump") == dump
    assert cli(empty.url, "apply", file, *variables).endswith("No changes.\n")
    return empty


def test_every_kind_of_object_is_dumped_and_applied(server, tmp_path):
    server.run(EVERYTHING)
    empty = assert_round_trip(server, tmp_path)
    empty.run("""INSERT INTO "Raw".staff (name) VALUES ('a')""")
    empty.expect('SELECT * FROM "Raw".copy', [("1", "A")])


@pytest.mark.cluster_nightly
@pytest.mark.full
def test_the_examples_are_dumped_and_applied(server, broker, tmp_path, folder):
    postgres = Postgres()
    for database, setup in [
        ("reporting", []),
        ("shop", sql_blocks("examples/cdc/README.md")),
        ("library", sql_blocks("examples/retrieval/README.md")[:1]),
    ]:
        postgres.use(database)
        postgres.run(*setup)
    broker.topic(name="purchases")
    for example in ROOT.glob("examples/*/*.sql"):
        (folder / example.name).write_text(
            example.read_text().replace("{{kafka}}", f"127.0.0.1:{broker.port}")
        )
    variables = [
        f"-v{prefix}{pair}"
        for prefix in ["", "shop_", "reporting_"]
        for pair in ["host=127.0.0.1", f"port={postgres.port}"]
    ]
    variables += [
        "-vuser=root",
        "-vpassword=hush",
        f"-vbrokers=127.0.0.1:{broker.port}",
        f"-vmodel_url={Model(384).url}",
        f"-vwarehouse={tmp_path}/lake",
    ]
    cli(server.url, "apply", folder, *variables)
    assert cli(server.url, "apply", folder, *variables).endswith("No changes.\n")
    assert_round_trip(server, tmp_path).expect(
        "SELECT count(embedding) FROM passages", [("3",)]
    )


@pytest.mark.cluster_sample
def test_a_dump_keeps_the_modifiers_inside_nested_types(server):
    server.run(
        "CREATE TABLE t (s STRUCT<a varchar(2), at timestamp(0)[]>, m MAP(text, varchar(3)))"
    )
    dump = ";".join(text for (text,) in server.rows("SHOW DEFINITIONS"))
    assert dump.replace("\n", "").isprintable()
    server.run("DROP TABLE t")
    assert apply(server, {"a.sql": dump}) == ["create t"]
    assert apply(server, {"a.sql": dump}) == []
    assert "MAP(text, character varying(3))" in dump
    assert server.refusal("INSERT INTO t (s) VALUES (ROW('abc', NULL))")[0] == "22001"
    server.run("INSERT INTO t (s) VALUES (ROW('a', '{2020-01-01 00:00:01.6}'))")
    assert server.rows("SELECT (s).at[1] FROM t") == [("2020-01-01 00:00:02",)]


def test_only_the_difference_is_made(server):
    assert len(apply(server, PIPELINE)) == 5
    server.run(
        "INSERT INTO items VALUES (1, 10); FLUSH",
        "CREATE ROLE reader; GRANT SELECT ON listed TO reader",
    )
    assert (
        apply(server, edited(("SELECT id, price", "select /* same */ ID,\\n price")))
        == []
    )
    files = edited(
        ("note text", "note text, tax int DEFAULT 2"),
        ("id, price FROM", "id, price + tax AS price, note FROM"),
        ("sum(price)", "sum(price), count(note)"),
    )
    plan = apply(server, files, dry_run=True)
    assert {"alter items", "replace listed", "replace total"} <= set(
        plan
    ) and server.rows("SELECT * FROM total") == [("10",)]
    assert apply(server, files) == plan and apply(server, files) == []
    assert server.rows(
        "SELECT *, has_table_privilege('reader', 'listed', 'SELECT') FROM total"
    ) == [("12", "0", "t")]
    assert server.rows("SELECT price FROM versions ORDER BY 1") == [("10",), ("12",)]
    assert "skip items" in apply(server, PIPELINE)
    assert apply(server, PIPELINE, prune=True) == ["drop items"]
    assert server.rows("SELECT * FROM items") == [("1", "10", None)]


def test_nothing_is_lost_without_a_flag(server):
    apply(server, PIPELINE)
    server.run("INSERT INTO items VALUES (1, 10)")
    before = cli(server.url, "dump")
    for files, message in [
        (
            edited(("id, price FROM", "id, price::numeric FROM")),
            "would lose state of materialized view public.versions",
        ),
        (
            edited(("SELECT *", "SELECT id")),
            "would lose state of materialized view public.versions",
        ),
        (edited(("price int", "price real")), "would lose state of table public.items"),
        (edited(("id int", "id serial")), "could repeat the values"),
        (
            edited(("FROM items", "FROM itms")),
            'b.sql:1: relation "itms" does not exist',
        ),
        (edited(("SELECT *", "SELEC *")), "a.sql:2: syntax error"),
        (edited(("note text", "note text NOT NULL, more int")), "contains null values"),
        (
            PIPELINE | {"d.sql": "DELETE FROM items"},
            "DELETE statement cannot be applied",
        ),
        (
            PIPELINE | {"d.sql": "CREATE TABLE IF NOT EXISTS items (id int)"},
            "also defined at c.sql:1",
        ),
        (PIPELINE | {"a.sql": ""}, "skip versions"),
    ]:
        assert message in apply(server, files)
        assert cli(server.url, "dump") == before
    assert "rebuild versions" in apply(
        server, edited(("price int", "price numeric")), allow_state_loss=True
    )
    assert "drop versions" in apply(
        server, PIPELINE | {"a.sql": ""}, prune=True, allow_state_loss=True
    )


@pytest.mark.parametrize("key", ["serial", "int GENERATED ALWAYS AS IDENTITY"])
def test_a_rename_keeps_the_sequence_and_the_history(server, key):
    text = f"CREATE TABLE old (id {key} PRIMARY KEY, v int); CREATE MATERIALIZED VIEW m AS SELECT id, v w FROM history(old)"
    apply(server, {"a": text})
    server.run(
        "INSERT INTO old (v) VALUES (1)",
        "UPDATE old SET v = 2",
        "ALTER TABLE old RENAME TO new",
    )
    assert apply(
        server, {"a": text.replace("old", "new").replace("v w", "v AS w")}
    ) == ["alter new_id_seq"]
    server.run("INSERT INTO new (v) VALUES (3); FLUSH")
    assert server.rows("SELECT count(DISTINCT id), count(*) FROM m") == [("2", "3")]
    assert server.post("/v1/apply?dry_run=true", '{"files": {}}').status_code == 400


def test_pg_dump_restores_a_key_under_a_history(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)",
        "CREATE MATERIALIZED VIEW m AS SELECT * FROM history(t)",
    )
    url, dump = new_database(server), subprocess.check_output(["pg_dump", server.url])
    subprocess.run(["psql", url, "-vON_ERROR_STOP=1"], input=dump, check=True)
    assert b"REVOKE USAGE" not in dump and "PRIMARY KEY" in cli(url, "dump")


def test_an_ordinary_user_applies_files_as_editors_save_them(server, folder):
    server.run(
        "CREATE USER ci; CREATE SCHEMA ci AUTHORIZATION ci; CREATE SECRET key AS 'hush'"
    )
    url = server.url.replace("root@", "ci@")
    for number, encoding in enumerate(["utf-8", "utf-8-sig", "utf-16"]):
        for name, text in PIPELINE.items():
            (folder / name).write_text(
                f"-- é\n{text}\n", encoding, newline="\r\n" if number else "\n"
            )
        assert cli(url, "apply", folder).endswith(
            "No changes.\n" if number else "Changes: 5.\n"
        )
    assert server.rows("SELECT * FROM ci.total") == [(None,)]
    (folder / "a.sql").write_text("-- é", "latin-1")
    assert "a.sql: the file is not text in UTF-8" in cli(
        url, "apply", folder, succeeds=False
    )
    server.run("GRANT CREATE ON DATABASE dev TO ci")
    (folder / "a.sql").write_text("CREATE SECRET key AS 'hush'")
    assert "must be owner" in cli(url, "apply", folder, "--dry-run", succeeds=False)


@pytest.mark.cluster_nightly
@pytest.mark.full
def test_pg_dump_runs_beside_sources(server):
    server.run(
        EVERYTHING, "CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM numbers"
    )
    # A new sink creates the table for its position, which a snapshot from before cannot read.
    server.run("INSERT INTO staff (name) VALUES ('a')")
    server.expect("SELECT * FROM copy", [("1", "A")])
    for options, has_log in [([], True), (["-t", "log"], True), (["-T", "log"], False)]:
        dump = subprocess.run(
            ["pg_dump", server.url, *options],
            stdout=subprocess.PIPE,
            text=True,
            check=True,
        ).stdout
        assert ("CREATE TABLE public.log" in dump) == has_log
    assert all(
        server.rows(f"SHOW {what}")
        for what in ["CONNECTIONS", "SECRETS", "INDEXES FROM staff"]
    )


def test_the_plan_names_what_keeps_the_results_of_a_replaced_function(server):
    text = """CREATE FUNCTION rate(n int) RETURNS int LANGUAGE sql IMMUTABLE AS $$ SELECT n * {} $$;
        CREATE FUNCTION gross(n int) RETURNS int LANGUAGE sql IMMUTABLE AS $$ SELECT rate(n) $$;
        CREATE TABLE t (n int CHECK (rate(n) < 99), g int AS gross(n))"""
    server.run(f"APPLY FILES ('a.sql' = '{text.format(2)}')")
    [row, *_] = server.rows(f"APPLY FILES ('a.sql' = '{text.format(3)}')")
    assert (
        "existing rows are not evaluated again for column g of table t, constraint t_n_check on table t"
        in row
    )
