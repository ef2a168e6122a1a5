"""What ALTER and CREATE OR REPLACE keep."""

import json

import pytest

from harness import Web, until

pytestmark = pytest.mark.cluster_full

SALES = [
    "CREATE TABLE prices (id int PRIMARY KEY, price int, stock int, at timestamptz AS proctime())",
    "CREATE TABLE orders (id int, item int, at timestamptz AS proctime()) APPEND ONLY",
    "CREATE MATERIALIZED VIEW listed AS SELECT id, price FROM prices",
    "CREATE MATERIALIZED VIEW versions AS SELECT id, price FROM history(listed)",
    "CREATE MATERIALIZED VIEW sold AS SELECT o.id, p.price FROM orders o JOIN prices FOR SYSTEM_TIME AS OF proctime() p ON o.item = p.id",
    "INSERT INTO prices VALUES (1, 10, 5); FLUSH",
    "INSERT INTO orders VALUES (1, 1); FLUSH",
    "UPDATE prices SET price = 99; FLUSH",
]


def column(server, query):
    server.run("FLUSH")
    return [value for (value,) in server.rows(f"{query} ORDER BY 1")]


def receiver():
    """The options of a sink, and the rows that it has delivered."""
    received = []

    def handle(_method, _path, _headers, body):
        rows = [json.loads(line) for line in body.splitlines()]
        received.extend(
            row for some in rows for row in (some if isinstance(some, list) else [some])
        )
        return 200, {}

    return (
        f"WITH (connector = 'http', url = '{Web(handle).url}', batch.rows = 1000, force_append_only = 'true') FORMAT PLAIN ENCODE JSON",
        received,
    )


def test_names_keep_their_meaning(server):
    server.run(
        "CREATE SCHEMA raw; CREATE TABLE raw.p (price int, n int); CREATE TABLE p (price int)",
        "INSERT INTO raw.p VALUES (1, 1); INSERT INTO p VALUES (2)",
    )
    server.run(
        "SET search_path = raw, public",
        "CREATE VIEW public.v AS SELECT price FROM p",
        "CREATE MATERIALIZED VIEW public.m AS SELECT price FROM p",
        "RESET ALL",
    )
    server.run(
        *(
            f"ALTER TABLE raw.p {change}"
            for change in [
                "RENAME price TO old_price",
                "ADD price int DEFAULT 7",
                "ALTER n TYPE bigint",
                "RENAME TO q",
            ]
        )
    )
    server.restart()
    assert column(server, "SELECT price FROM v UNION ALL SELECT price FROM m") == [
        "1",
        "1",
    ]
    assert "SELECT old_price AS price FROM" in server.rows("SHOW CREATE VIEW v")[0][1]
    assert server.rows("VERIFY MATERIALIZED VIEW m") == []


def test_late_rows_are_replayed_under_new_names(server):
    server.run(
        "CREATE TABLE t (id int, at int, WATERMARK FOR at AS at) APPEND ONLY",
        "CREATE TABLE late (ident int, at int)",
    )
    server.run(
        "INSERT INTO t VALUES (1, 100); FLUSH",
        "INSERT INTO t VALUES (2, 1); FLUSH",
        "ALTER TABLE t RENAME id TO ident",
    )
    server.expect("SELECT count(*) FROM eddy_catalog.errors", [("1",)])
    server.run("REPLAY LATE ROWS OF t INTO late")
    assert server.rows("SELECT * FROM late") == [("2", "1")]


def test_a_subquery_does_not_change_the_tie_of_an_asof_join(server):
    server.run(
        "CREATE TABLE l (k int, at int); CREATE TABLE r (v int, k int, at int, id int PRIMARY KEY)"
    )
    server.run(
        "INSERT INTO l VALUES (1, 5); INSERT INTO r VALUES (9, 1, 3, 1), (1, 1, 3, 3), (5, 1, 3, 2)"
    )
    queries = [
        f"SELECT v FROM l ASOF JOIN {right} r ON l.k = r.k AND l.at >= r.at"
        for right in ["r", "(SELECT * FROM r)"]
    ]
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW m{number} AS {query}"
            for number, query in enumerate(queries)
        )
    )
    assert (
        len(
            {
                column(server, query)[0]
                for query in [*queries, "SELECT v FROM m0", "SELECT v FROM m1"]
            }
        )
        == 1
    )


@pytest.mark.cluster_sample
def test_a_change_keeps_history_lookups_and_processing_times(server):
    server.run(*SALES)
    times = server.rows("SELECT o.at, p.at FROM orders o, prices p")
    for change in [
        "ALTER TABLE prices ALTER stock TYPE bigint",
        "ALTER TABLE prices ALTER stock TYPE text",
        "CREATE OR REPLACE MATERIALIZED VIEW listed AS SELECT stock, price, id FROM prices",
        "ALTER TABLE orders ADD x int",
        "ALTER TABLE prices ADD x int DEFAULT 1",
        "ALTER TABLE orders ALTER x TYPE bigint",
    ]:
        server.run(change)
        assert (
            column(server, "SELECT price FROM versions"),
            column(server, "SELECT price FROM sold"),
        ) == (["10", "99"], ["10"]), change
        assert server.rows("SELECT o.at, p.at FROM orders o, prices p") == times, change
    server.restart()
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW listed AS SELECT id, price + 1 AS price FROM prices",
        "INSERT INTO orders (id, item) VALUES (2, 1)",
    )
    assert (
        column(server, "SELECT price FROM versions"),
        column(server, "SELECT price FROM sold"),
    ) == (["10", "99", "100"], ["10", "99"])


def test_a_loss_is_refused_unless_it_is_allowed(server):
    server.run(*SALES)
    change = "CREATE OR REPLACE MATERIALIZED VIEW listed AS SELECT id, price::text FROM prices"
    code, message = server.refusal(change)
    assert code == "2BP01" and all(
        word in message for word in ["versions", "allow_state_loss"]
    )
    assert column(server, "SELECT price FROM versions") == ["10", "99"]
    server.run("SET allow_state_loss = on")
    assert "starts anew" in server.notices(change)
    server.run("ALTER TABLE prices ALTER price TYPE numeric(10, 1)")
    assert column(server, "SELECT price FROM sold") == ["99.0"]


@pytest.mark.parametrize(
    "rows", [200, pytest.param(1_000_000, marks=pytest.mark.nightly)]
)
def test_a_new_column_costs_no_embedding_and_no_message(server, model, rows):
    options, received = receiver()
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, body text)",
        f"INSERT INTO t SELECT n, 'text ' || n FROM generate_series(1, {rows}) n",
        "CREATE MATERIALIZED VIEW v AS SELECT id, body FROM t",
        "CREATE MATERIALIZED VIEW versions AS SELECT * FROM history(v)",
        f"CREATE MATERIALIZED VIEW vectors AS SELECT id, openai_embedding({model.options()}, body) AS e FROM v",
        f"CREATE SINK out FROM v {options}",
    )
    until(lambda: len(received), rows, 600)
    server.expect("SELECT count(e) FROM vectors", [(str(rows),)], 600)
    model.requests.clear()
    received.clear()
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id, length(body) AS length, body FROM t"
    )
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id, CASE id WHEN 7 THEN 'new' ELSE body END AS body FROM t"
    )
    until(lambda: (received, model.texts()), ([{"id": 7, "body": "new"}], ["new"]))
    assert column(server, "SELECT count(*) FROM versions") == [str(rows + 1)]
    server.run(
        f"CREATE OR REPLACE MATERIALIZED VIEW vectors AS SELECT openai_embedding({model.options()}, body) AS e FROM v WHERE id <= 200"
    )
    assert server.rows("SELECT count(e) FROM vectors") == [("200",)]


def test_a_feed_gets_the_difference(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)",
        "CREATE MATERIALIZED VIEW v AS SELECT id FROM t WHERE id < 3",
    )
    server.run(
        "CREATE SUBSCRIPTION s FROM v",
        "DECLARE c SUBSCRIPTION CURSOR FOR s",
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id FROM t WHERE id > 1",
    )
    server.run("INSERT INTO t VALUES (4); FLUSH")
    fetched = [
        server.rows("FETCH 1 FROM c WITH (timeout = '20s')")[0] for _ in range(3)
    ]
    assert (
        sorted(row[:2] for row in fetched)
        == [("1", "Delete"), ("3", "Insert"), ("4", "Insert")]
        and fetched[0][2] == fetched[1][2]
    )


@pytest.mark.cluster_sample
def test_a_sink_is_replaced(server):
    (old, old_rows), (new, new_rows) = receiver(), receiver()
    server.run(
        "CREATE TABLE t (id int)",
        f"CREATE SINK out FROM t {old}",
        "INSERT INTO t VALUES (1)",
        f"CREATE OR REPLACE SINK out AS SELECT -id AS id FROM t {new}",
    )
    server.run("INSERT INTO t VALUES (2)")
    until(lambda: (old_rows, new_rows), ([{"id": 1}], [{"id": -1}, {"id": -2}]))


@pytest.mark.cluster_sample
def test_a_source_is_replaced_under_its_views(server, folder):
    (folder / "a.json").write_text('{"n": 1, "unused": 1}\n{"n": 2}\n')
    source = f"CREATE OR REPLACE SOURCE s (%s) WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON"
    server.run(
        source % "n int, unused int",
        "CREATE MATERIALIZED VIEW total AS SELECT sum(n) FROM s",
    )
    server.expect("SELECT * FROM total", [("3",)])
    assert server.rows("SELECT n FROM s LIMIT 5") == [("1",), ("2",)]
    (folder / "a.json").unlink()
    server.run(source % "other text, n int")
    (folder / "b.json").write_text('{"n": 4}\n')
    server.expect("SELECT * FROM total", [("7",)])
    assert server.refusal(source % "n double precision")[0] == "2BP01"


def test_a_replaced_source_keeps_its_watermark(server, folder):
    (folder / "a.json").write_text('{"at": 1}\n{"at": 1}\n{"at": 50}\n')
    source = f"CREATE OR REPLACE SOURCE s (%s, WATERMARK FOR at AS at) WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON"
    server.run(
        source % "at int, g int AS at + 1",
        "CREATE MATERIALIZED VIEW v AS SELECT at, sum(g) FROM s GROUP BY at EMIT ON WINDOW CLOSE",
    )
    server.expect("SELECT * FROM v", [("1", "4")])
    assert (
        "computed differently" in server.refusal(source % "at int, g int AS at + 2")[1]
    )
    server.run(source % "more int, at int, g int AS at + 1")
    (folder / "b.json").write_text('{"at": 1}\n{"at": 70}\n')
    server.expect("SELECT * FROM v ORDER BY at", [("1", "4"), ("50", "51")])


def test_an_earlier_watermark_rebuilds_the_dependents(server):
    server.run(
        *(
            f"CREATE TABLE {name} (at int, WATERMARK FOR at AS at) APPEND ONLY"
            for name in "ab"
        )
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT at FROM a",
        "CREATE MATERIALIZED VIEW m AS SELECT at, count(*) FROM v GROUP BY at",
    )
    server.run("INSERT INTO a VALUES (1), (50); FLUSH")
    assert (
        server.notices(
            "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT 1 AS more, at FROM a"
        )
        == ""
    )
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT at FROM a UNION ALL SELECT at FROM b",
        "INSERT INTO b VALUES (1)",
    )
    assert column(server, "SELECT count FROM m") == ["1", "2"]


def test_other_hidden_keys_do_not_reprice_a_temporal_join(server):
    server.run(
        *SALES,
        "CREATE TABLE o (id int PRIMARY KEY, n int, item int); INSERT INTO o VALUES (1, 5, 1)",
        "CREATE MATERIALIZED VIEW v AS SELECT n, item FROM o",
    )
    server.run(
        "CREATE MATERIALIZED VIEW s AS SELECT n, price FROM v JOIN prices FOR SYSTEM_TIME AS OF proctime() ON item = id",
        "UPDATE prices SET price = 0",
    )
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT n, item, 1 AS more FROM o"
    )
    assert (
        server.refusal(
            "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT n, max(item) AS item FROM o GROUP BY n"
        )[0]
        == "2BP01"
    )
    assert column(server, "SELECT price FROM s") == ["99"]


def test_indexes_have_the_rows_of_a_rewrite_before_its_commit(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, x text UNIQUE, n int); CREATE INDEX ON t (n); INSERT INTO t VALUES (1, 'a', 1), (2, 'A', 2)"
    )
    assert (
        server.refusal("ALTER TABLE t ALTER x TYPE text USING lower(x)")[0] == "23505"
    )
    server.run("BEGIN", "ALTER TABLE t ALTER n TYPE int USING n + 1")
    assert server.rows("SELECT id FROM t WHERE n = 2") == [("1",)]


@pytest.mark.nightly
def test_a_table_beyond_the_limit_of_a_statement_is_truncated(server):
    server.run(
        "CREATE TABLE t (id serial PRIMARY KEY, body text)",
        "CREATE TABLE child (id int REFERENCES t)",
        "CREATE UNIQUE INDEX ON t ((-id))",
    )
    server.run(
        *[
            "INSERT INTO t (body) SELECT repeat('x', 10000) FROM generate_series(1, 3000)"
        ]
        * 10,
        "INSERT INTO child VALUES (1)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW n AS SELECT count(*) FROM t",
        "BEGIN; TRUNCATE t CASCADE; ROLLBACK",
    )
    assert column(server, "SELECT * FROM n") == ["30000"]
    server.run(
        "BEGIN; TRUNCATE t RESTART IDENTITY CASCADE; INSERT INTO t (body) VALUES ('new'); COMMIT"
    )
    server.restart()
    assert server.rows("SELECT *, (SELECT count(*) FROM child) FROM t, n") == [
        ("1", "new", "1", "0")
    ]
    assert server.refusal("INSERT INTO child VALUES (2)")[0] == "23503"


@pytest.mark.parametrize(
    "then",
    ["SELECT 1", "CREATE OR REPLACE MATERIALIZED VIEW listed AS SELECT id FROM items"],
)
def test_a_dropped_index_goes_when_its_join_is_replaced(server, then):
    retired = "SELECT count(*) FROM eddy_catalog.jobs WHERE name LIKE '%retired%'"
    server.run(
        "CREATE TABLE items (id int PRIMARY KEY, kind int); CREATE TABLE kinds (kind int)",
        "CREATE MATERIALIZED VIEW listed AS SELECT * FROM items",
        "CREATE INDEX by_kind ON listed (kind)",
        "CREATE MATERIALIZED VIEW joined AS SELECT id FROM kinds JOIN listed USING (kind)",
        "DROP INDEX by_kind",
    )
    assert column(server, retired) == ["1"]
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW joined AS SELECT id FROM items", then
    )
    server.expect(retired, [("0",)])


@pytest.mark.parametrize("reads", ["notes", "copied"])
def test_a_difference_does_not_reprice_a_temporal_join(server, reads):
    notes = "CREATE OR REPLACE MATERIALIZED VIEW notes AS SELECT id, %s AS note FROM orders WHERE id < %d"
    server.run(
        "CREATE TABLE prices (id int PRIMARY KEY, price int); INSERT INTO prices VALUES (1, 10), (2, 20), (3, 30)",
        "CREATE TABLE orders (id int PRIMARY KEY, note text); INSERT INTO orders VALUES (1, 'a'), (2, 'B'), (3, 'c')",
        notes % ("note", 4),
        "CREATE MATERIALIZED VIEW copied AS SELECT * FROM notes",
        f"CREATE MATERIALIZED VIEW sold AS SELECT note, price FROM {reads} JOIN prices FOR SYSTEM_TIME AS OF proctime() USING (id)",
        "UPDATE prices SET price = 99",
        notes % ("note", 3),
    )
    assert server.refusal(notes % ("upper(note)", 3))[0] == "2BP01"
    assert column(server, "SELECT price FROM sold") == ["10", "20"]
    server.run("SET allow_state_loss = on", notes % ("upper(note)", 3))
    assert column(server, "SELECT price FROM sold") == ["20", "99"]
