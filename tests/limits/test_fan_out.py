"""An epoch of a view may be larger than memory, and so may a join key."""

import random
import re

import pytest

from harness import Server, until

pytestmark = pytest.mark.cluster_full

LIMIT = 512 << 20
SPILL_EARLY = "actors_spill_early=error;actors_evict=error"
JOINED = "FROM docs d {} JOIN owners o ON o.id = d.owner"
VIEWS = {
    "pairs": f"SELECT d.id, d.body, o.name {JOINED.format('')}",
    "padded": f"SELECT d.id, o.name {JOINED.format('FULL')} AND d.id % 5 <> o.team",
    "chained": f"SELECT d.id, t.name {JOINED.format('')} LEFT JOIN owners t ON t.id = o.team",
    "keyless": f"SELECT d.body, o.team {JOINED.format('RIGHT')}",
    "unmatched": "SELECT * FROM owners o WHERE NOT EXISTS (SELECT FROM docs WHERE owner = o.id)",
    "grouped": "SELECT name, body, count(DISTINCT id % 7), max(id) FROM pairs GROUP BY 1, 2",
    "numbered": "SELECT id, sum(id) OVER (PARTITION BY name ORDER BY id) FROM pairs",
    "long": "SELECT id, owner, repeat(body, 200) || id AS body FROM docs",
    "lagged": "SELECT *, lag(id) OVER (ORDER BY id) FROM long",
    "ranked": "SELECT *, rank() OVER (PARTITION BY owner ORDER BY id) FROM long",
    "latest": "SELECT DISTINCT ON (name) name, id FROM pairs ORDER BY name, id DESC",
    "indexed": "SELECT p.id, q.id AS other FROM pairs p JOIN padded q ON q.id = p.id + 1",
}


def spilled_bytes(server):
    series = r"^eddyline_operator_spilled_bytes_total\S* (\d+)"
    return sum(map(int, re.findall(series, server.metrics(), re.MULTILINE)))


def random_change(rng):
    some = f"id % {rng.randint(2, 5)} = {rng.randint(0, 1)}"
    first = rng.randrange(150)
    return rng.choice(
        [
            f"INSERT INTO docs SELECT n, n % 7, 'b' || n % 4 FROM generate_series({first}, {first + 60}) n",
            f"INSERT INTO owners SELECT n, 'n' || (n + {first}) % 4, n % 3 FROM generate_series(0, 8) n",
            f"UPDATE owners SET name = name || 'x', team = (team + 1) % 9 WHERE {some}",
            f"UPDATE docs SET owner = (owner + id) % 9 WHERE {some}",
            f"UPDATE docs SET body = 'c' || {first} % 3 WHERE {some}",
            f"DELETE FROM docs WHERE owner = {first % 9}",
            f"DELETE FROM owners WHERE {some}",
        ]
    )


@pytest.mark.parametrize(
    ("commits", "steps"),
    [
        ("", 4),
        pytest.param("", 60, marks=pytest.mark.full),
        pytest.param(";store.spill_early=error", 40, marks=pytest.mark.full),
    ],
    ids=["short", "whole", "parts"],
)
def test_views_whose_epochs_spill_equal_their_queries(tmp_path, commits, steps):
    server = Server(tmp_path / "server", EDDYLINE_FAILPOINTS=SPILL_EARLY + commits)
    server.run(
        "CREATE TABLE docs (id int PRIMARY KEY, owner int, body text)",
        "CREATE TABLE owners (id int PRIMARY KEY, name text, team int)",
        "CREATE TABLE copy (id int PRIMARY KEY, body text, name text)",
    )
    for name, query in VIEWS.items():
        if name == "indexed":
            server.run("CREATE INDEX ON padded (id)")
        server.run(f"CREATE MATERIALIZED VIEW {name} AS {query}")
    server.run("CREATE SINK k INTO copy FROM pairs")
    rng = random.Random(steps)
    server.run("INSERT INTO docs SELECT n, n % 7, 'b0' FROM generate_series(1, 60) n")
    for step in range(steps):
        server.run(f"SET synchronous_commit = {rng.choice(['on', 'off'])}")
        server.run(random_change(rng), random_change(rng))
        for name, query in VIEWS.items():
            expected = sorted(server.rows(query), key=repr)
            assert sorted(server.rows(f"TABLE {name}"), key=repr) == expected, name
        if step == steps // 3:
            server.run("FLUSH")
            server.restart()
    server.expect("TABLE copy ORDER BY id", server.rows("TABLE pairs ORDER BY id"))
    assert spilled_bytes(server) > 0
    server.expect("SELECT DISTINCT status FROM eddy_catalog.jobs", [("running",)])
    until(
        lambda: re.findall(
            r"^eddyline_spilled_bytes [1-9]", server.metrics(), re.MULTILINE
        ),
        [],
    )


def load(server, owners):
    """600 MB of documents."""
    server.run(
        "CREATE TABLE docs (id int PRIMARY KEY, owner int, body text)",
        f"CREATE TABLE owners AS SELECT n - 1 id, 'old' AS name FROM generate_series(1, {owners}) n",
        "ALTER TABLE owners ADD PRIMARY KEY (id)",
        f"INSERT INTO docs SELECT n, n % {owners}, repeat(md5(n::text), 940) FROM generate_series(1, 20000) n",
    )


def assert_within_limit(server):
    print(f"peak: {server.resident_peak() >> 20} MiB")
    assert server.resident_peak() < 1.15 * LIMIT


def assert_documents(server, view, condition):
    totals = "count(*), count(*) FILTER (WHERE body = repeat(md5(id::text), 940))"
    found = server.rows(f"SELECT {totals} FROM {view} WHERE {condition}")
    assert found == [("20000", "20000")]
    assert server.rows(f"SELECT count(*) FROM {view}") == [("20000",)]


@pytest.mark.full
@pytest.mark.parametrize(("owners", "kind"), [(100, ""), (1, "FULL")])
def test_owners_of_wide_rows_are_renamed(limited, owners, kind):
    load(limited, owners)
    limited.run(
        f"CREATE MATERIALIZED VIEW v AS SELECT d.id, body, name {JOINED.format(kind)}",
        "UPDATE owners SET name = 'new'",
    )
    assert_documents(limited, "v", "name = 'new'")
    limited.run("UPDATE docs SET owner = owner WHERE id = 1")
    assert spilled_bytes(limited) > LIMIT
    assert_within_limit(limited)
    limited.restart()
    assert_documents(limited, "v", "name = 'new'")


@pytest.mark.full
def test_every_window_partition_of_wide_rows_changes(limited):
    load(limited, 100)
    numbered = "row_number() OVER (PARTITION BY owner ORDER BY id) AS n"
    limited.run(
        f"CREATE MATERIALIZED VIEW v AS SELECT id, body, {numbered} FROM docs",
        "INSERT INTO docs SELECT -n, n - 1, '' FROM generate_series(1, 100) n",
        "CREATE VIEW old AS SELECT * FROM v WHERE id > 0",
    )
    assert_documents(limited, "old", "n = (id - 1) / 100 + 2")
    assert_within_limit(limited)


@pytest.mark.full
@pytest.mark.parametrize("partition", ["", "PARTITION BY owner"])
def test_one_window_partition_of_wide_rows(limited, partition):
    load(limited, 1)
    before = f"lag(id, 1, 0) OVER ({partition} ORDER BY id) AS before"
    limited.run(f"CREATE MATERIALIZED VIEW v AS SELECT id, body, {before} FROM docs")
    assert_within_limit(limited)
    limited.restart()
    limited.run(
        "DELETE FROM docs WHERE id % 1000 = 0",
        "INSERT INTO docs SELECT n, 0, repeat(md5(n::text), 940) FROM generate_series(1000, 20000, 1000) n",
    )
    assert_documents(limited, "v", "before = id - 1")
    assert_within_limit(limited)


@pytest.mark.full
def test_a_grouped_top_n_of_wide_rows(limited):
    load(limited, 100)
    ranked = "SELECT *, row_number() OVER (PARTITION BY owner ORDER BY id) n FROM docs"
    limited.run(
        f"CREATE MATERIALIZED VIEW v AS SELECT id, body FROM ({ranked}) r WHERE n <= 3",
        "DELETE FROM docs WHERE id <= 5000",
    )
    found = limited.rows("SELECT count(*), min(id), max(id) FROM v")
    assert found == [("300", "5001", "5300")]
    assert_within_limit(limited)
