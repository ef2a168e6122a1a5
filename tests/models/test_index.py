"""HNSW indexes against exact search."""

import random
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import requests

from harness import IS_CLUSTER, Cluster, Server, texts, until

pytestmark = pytest.mark.cluster_nightly

DRAW = random.Random(3)
SEGMENTS = "SELECT sum(state_rows) FROM eddy_catalog.operators WHERE operator LIKE 'VectorIndex%'"


def point(dimensions=12):
    centre = random.Random(DRAW.randrange(10))
    return str(
        [
            round(centre.uniform(-1, 1) + DRAW.gauss(0, 0.4), 4)
            for _ in range(dimensions)
        ]
    )


def put(connection, keys, dimensions=12):
    connection.execute(
        "INSERT INTO items VALUES "
        + ", ".join(f"({key}, {key % 100}, '{point(dimensions)}')" for key in keys)
    )


def recall(
    connection, query="SELECT id FROM items ORDER BY v <-> '{}' LIMIT 10", dimensions=12
):
    queries = [query.format(point(dimensions)) for _ in range(20)]
    assert "Vector index scan" in str(texts(connection, f"EXPLAIN {queries[0]}"))
    found = [texts(connection, query) for query in queries]
    connection.execute("SET enable_indexscan = off")
    exact = [texts(connection, query) for query in queries]
    connection.execute("RESET enable_indexscan")
    assert (
        [len(set(rows)) for rows in found]
        == [len(rows) for rows in found]
        == [len(rows) for rows in exact]
    )
    return sum(len(set(a) & set(b)) for a, b in zip(found, exact, strict=True)) / sum(
        map(len, exact)
    )


def wait_for_an_inexact_answer(connection):
    """It shows that the index is used. One round of queries can be exact by chance."""
    until(
        lambda: (
            recall(connection, "SELECT id FROM items ORDER BY v <-> '{}' LIMIT 1") < 1
        ),
        True,
    )


def unused(server):
    metrics = requests.get(f"{server.http}/metrics", timeout=30).text
    return "eddyline_vector_index_unused_total" in metrics


@pytest.fixture
def items(server):
    server.run("CREATE TABLE items (id int PRIMARY KEY, g int, v vector(12))")
    put(server.connection, range(3000))
    server.run("CREATE INDEX near ON items USING hnsw (v vector_l2_ops)")
    return server


@pytest.mark.full
def test_every_distance_and_spelling_finds_the_nearest_rows(items):
    items.run(
        "CREATE MATERIALIZED VIEW centres AS SELECT g, avg(v) AS v FROM items GROUP BY g",
        "CREATE INDEX ON centres USING ivfflat (v) WITH (lists = 10)",
    )
    items.run(
        "CREATE INDEX ON items USING hnsw (v) INCLUDE (g) WITH (distance_type = 'cosine', m = 8, ef_construction = 40)"
    )
    items.run(
        "CREATE INDEX ON items USING hnsw (v vector_ip_ops)",
        "CREATE INDEX ON items USING hnsw (v public.vector_l1_ops)",
    )
    for order in [
        "v <-> '{}'",
        "'{}' <=> v",
        "v <#> '{}'",
        "v <+> '{}'::vector(12)",
        "cosine_distance(v, '{}'), id",
    ]:
        assert (
            recall(items.connection, f"SELECT id FROM items ORDER BY {order} LIMIT 10")
            >= 0.95
        ), order
    assert (
        recall(
            items.connection,
            "SELECT g FROM centres ORDER BY v <-> '{}' LIMIT 5 OFFSET 2",
        )
        >= 0.95
    )
    items.run("SET hnsw.ef_search = 1")
    wait_for_an_inexact_answer(items.connection)
    definition = "CREATE INDEX near ON public.items USING hnsw (v vector_l2_ops) WITH (m='16', ef_construction='64')"
    assert items.rows("SELECT indexdef FROM pg_indexes WHERE indexname = 'near'") == [
        (definition,)
    ]


@pytest.mark.full
def test_halfvec_columns_and_expressions_are_indexed(server):
    server.run(
        "CREATE TABLE items (id int PRIMARY KEY, g int, v vector)",
        "CREATE MATERIALIZED VIEW halves AS SELECT id, v::halfvec(12) AS h FROM items",
    )
    put(server.connection, range(300))
    server.run(
        "CREATE INDEX near ON items USING hnsw ((v::halfvec(12)) halfvec_cosine_ops)",
        "CREATE INDEX ON items USING hnsw ((v::vector(12)) vector_l2_ops)",
    )
    server.run(
        "CREATE INDEX ON halves USING hnsw (h halfvec_ip_ops)",
        "CREATE INDEX ON halves USING hnsw (h) WITH (distance_type = 'l1')",
    )
    put(server.connection, range(200, 500))
    server.run(
        "DELETE FROM items WHERE id % 10 = 0", "ALTER TABLE items ADD COLUMN note text"
    )
    server.restart()
    for source, order in [
        ("items", "v::halfvec(12) <=> '{}'"),
        ("items", "v::vector(12) <-> '{}'"),
        ("halves", "h <#> '{}'::vector"),
        ("halves", "l1_distance(h, '{}')"),
    ]:
        assert (
            recall(
                server.connection, f"SELECT id FROM {source} ORDER BY {order} LIMIT 10"
            )
            >= 0.95
        ), order
    assert "Vector index" not in str(
        server.rows(f"EXPLAIN SELECT id FROM items ORDER BY v <=> '{point()}' LIMIT 1")
    )
    [(definition,)] = server.rows(
        "SELECT indexdef FROM pg_indexes WHERE indexname = 'near'"
    )
    server.run("DROP INDEX near", definition)
    assert server.rows(
        "SELECT opcname FROM pg_index JOIN pg_opclass c ON c.oid = indclass[0] WHERE indexrelid = 'near'::regclass"
    ) == [("halfvec_cosine_ops",)]


@pytest.mark.full
def test_writes_commit_while_an_index_is_built(server):
    server.run("CREATE TABLE items (id int PRIMARY KEY, g int, v vector(12))")
    put(server.connection, range(6000))
    indexed = set()
    with (
        ThreadPoolExecutor() as pool,
        psycopg.connect(server.url, autocommit=True) as other,
    ):
        build = pool.submit(
            other.execute,
            "CREATE INDEX ON items USING hnsw (v vector_l2_ops) WITH (ef_construction = 500)",
        )
        while not build.done():
            put(server.connection, [DRAW.randrange(7000)])
            indexed.add(int(server.rows(SEGMENTS)[0][0] or 0))
        build.result()
    assert len([rows for rows in indexed if 100 < rows < 5900]) >= 3, indexed
    server.expect(SEGMENTS, server.rows("SELECT count(*) FROM items"))
    assert recall(server.connection) >= 0.97


@pytest.mark.full
def test_an_index_never_changes_the_number_of_rows(items):
    items.run(
        "CREATE TABLE groups (g int PRIMARY KEY, name text)",
        "INSERT INTO groups VALUES (7, 'seven')",
        "CREATE INDEX ON items USING hnsw (v vector_cosine_ops)",
    )
    items.run(
        f"INSERT INTO items VALUES (-1, -1, NULL), (-2, -1, '{[0] * 12}'), (-3, -1, '{point()}')"
    )
    for query in [
        "SELECT id FROM items WHERE g = 7 ORDER BY v <-> '{}' LIMIT 10",
        "SELECT id FROM items JOIN groups USING (g) ORDER BY v <-> '{}' LIMIT 10",
        "SELECT id FROM items WHERE g = -1 ORDER BY v <=> '{}' LIMIT 10",
        "SELECT id FROM items ORDER BY v <-> '{}' LIMIT 500",
    ]:
        assert recall(items.connection, query) >= 0.95, query
    assert len(items.rows(f"SELECT id FROM items ORDER BY v <=> '{point()}'")) == 3003
    assert (
        len(items.rows("SELECT id FROM items ORDER BY v <-> NULL LIMIT 4"))
        == len(items.rows(f"SELECT id FROM items ORDER BY v <=> '{[0] * 12}' LIMIT 4"))
        == 4
    )
    assert items.refusal("SELECT id FROM items ORDER BY v <-> '[1]' LIMIT 1") == (
        "22000",
        "different vector dimensions 12 and 1",
    )


@pytest.mark.cluster_full
def test_changes_are_found_in_their_own_epoch_and_after_a_kill(items):
    def nearest(vector, connection=None):
        return (
            (connection or items.connection)
            .execute("SELECT id FROM items ORDER BY v <-> %s LIMIT 1", [vector])
            .fetchone()[0]
        )

    for key in range(5000, 5012):
        first, second = point(), point()
        items.run(f"INSERT INTO items VALUES ({key}, 0, '{first}')")
        with psycopg.connect(items.url) as old:
            old.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            assert nearest(first) == nearest(first, old) == key
            items.run(f"UPDATE items SET v = '{second}' WHERE id = {key}")
            assert nearest(second) == nearest(first, old) == key != nearest(first)
        if key % 6 == 0:
            items.restart()
        with items.connection.transaction():
            items.run(f"UPDATE items SET id = -id WHERE id = {key}")
            assert nearest(second) == -key
        assert nearest(second) == -key
        items.run(f"DELETE FROM items WHERE id = {-key}")
        assert abs(nearest(second)) != key


@pytest.mark.full
def test_recall_holds_after_every_row_is_replaced_and_after_a_mass_delete(items):
    for first in range(0, 3000, 250):
        put(items.connection, range(first, first + 250))
        if first == 1750:
            items.restart()
    assert recall(items.connection) >= 0.97
    items.run("DELETE FROM items WHERE id % 20 <> 0")
    assert recall(items.connection) >= 0.97
    items.expect(SEGMENTS, [("150",)])
    items.expect(
        SEGMENTS.replace("state_rows", "state_bytes"),
        lambda rows: int(rows[0][0]) < 150_000,
    )
    items.run("TRUNCATE items")
    put(items.connection, range(50))
    assert recall(items.connection) == 1


@pytest.mark.full
def test_updates_of_other_columns_leave_the_graph_alone(items):
    written = "SELECT sum(rows_out) FROM eddy_catalog.operators WHERE operator LIKE 'VectorIndex%'"
    before = items.rows(written)
    items.run(
        "UPDATE items SET g = g + 1",
        "ALTER TABLE items ADD COLUMN note text",
        "ALTER TABLE items RENAME v TO w",
        "UPDATE items SET note = 'n'",
    )
    assert int(items.rows(written)[0][0]) <= int(before[0][0])
    assert (
        recall(items.connection, "SELECT id FROM items ORDER BY w <-> '{}' LIMIT 10")
        >= 0.95
    )
    assert (
        "not of type vector" in items.refusal("ALTER TABLE items ALTER w TYPE text")[1]
    )


@pytest.mark.full
def test_a_large_index_has_segments_and_one_beyond_memory_is_not_used(tmp_path):
    server = Server(tmp_path / "small", EDDYLINE_MEMORY_LIMIT="256MiB")
    server.run(
        "CREATE TABLE items (id int PRIMARY KEY, g int, v vector(16000))",
        "CREATE INDEX ON items USING hnsw (v vector_l2_ops) WITH (m = 4, ef_construction = 8)",
    )
    tail = "(SELECT array_agg(0)::vector FROM generate_series(1, 15999))"
    query = f"SELECT id FROM items ORDER BY v <-> '{[200.2] + [0] * 15999}' LIMIT 2"
    for first in range(0, 1000, 50):
        server.run(
            f"INSERT INTO items SELECT n, 0, ARRAY[n]::vector || {tail} FROM generate_series({first}, {first + 49}) n"
        )
        if first == 250:
            assert server.rows(query) == [("200",), ("201",)] and not unused(server)
        if first == 500:
            assert (
                server.rows(query) == [("200",), ("201",)]
                and unused(server) == IS_CLUSTER
            ), "only a separate frontend copies the segment"
    assert server.rows(query) == [("200",), ("201",)] and unused(server)
    assert (
        int(server.rows(SEGMENTS.replace("state_rows", "state_bytes"))[0][0])
        < 1000 * 64_000 * 0.6
    )


def test_wrong_definitions_get_the_errors_of_pgvector(server, pgvector):
    for database in (server, pgvector):
        database.run(
            "CREATE TABLE t (id int PRIMARY KEY, v vector(3), free vector, h halfvec(3))"
        )
    halves = [
        "(h)",
        "(h vector_l2_ops)",
        "(v halfvec_l2_ops)",
        "((free::halfvec) halfvec_l2_ops)",
        "((v::halfvec(3)) vector_l2_ops)",
    ]
    for wrong in [
        *halves,
        "(v)",
        "(free vector_l2_ops)",
        "(v other_ops)",
        "(v vector_l2_ops, v vector_ip_ops)",
        "(v vector_l2_ops DESC)",
    ] + [
        f"(v vector_l2_ops) WITH ({option})"
        for option in (
            "m = 1",
            "m = 101",
            "ef_construction = 3",
            "m = 16, ef_construction = 31",
            "lists = 4",
        )
    ]:
        with pytest.raises(psycopg.Error) as theirs:
            pgvector.run(f"CREATE INDEX ON t USING hnsw {wrong}")
        assert (
            theirs.value.diag.message_primary
            in server.refusal(f"CREATE INDEX ON t USING hnsw {wrong}")[1]
        )
    assert server.refusal("SET hnsw.ef_search = 1001")[0] == "22023"
    assert "stores nothing" in server.notices(
        "CREATE INDEX ON t USING flat (v) WITH (distance_type = 'l2')"
    )
    server.run("INSERT INTO t VALUES (1, '[1,2,3]')")


def test_every_frontend_of_a_cluster_searches_the_index(tmp_path):
    cluster = Cluster(tmp_path)
    first, second = (psycopg.connect(url, autocommit=True) for url in cluster.urls)
    first.execute("CREATE TABLE items (id int PRIMARY KEY, g int, v vector(12))")
    first.execute("CREATE INDEX ON items USING hnsw (v vector_l2_ops)")
    put(first, range(1000))
    assert recall(first) >= 0.97
    cluster.restart("compute-0")

    def replaced():
        try:
            return put(first, range(500, 1200)) or True
        except psycopg.Error:
            return False

    until(replaced, True)
    until(lambda: texts(second, "SELECT count(*) FROM items"), [("1200",)])
    assert min(recall(first), recall(second)) >= 0.97
    second.execute("SET hnsw.ef_search = 1")
    wait_for_an_inexact_answer(second)


def test_pages_do_not_overlap(server):
    server.run("CREATE TABLE items (id int PRIMARY KEY, g int, v vector(12))")
    put(server.connection, range(2000))
    server.run(
        "CREATE INDEX ON items USING hnsw (v vector_l2_ops) WITH (m = 2, ef_construction = 4)",
        "SET hnsw.ef_search = 5",
    )
    for condition in ("true", "g < 50"):
        query = (
            f"SELECT id FROM items WHERE {condition} ORDER BY v <-> '{point()}' LIMIT 7"
        )
        assert "Vector index scan" in str(server.rows(f"EXPLAIN {query} OFFSET 7"))
        pages = [server.rows(f"{query} OFFSET {7 * page}") for page in range(15)]
        assert len({row for page in pages for row in page}) == 105
    for limit, condition, size, count in [
        (20000, "g = 3", 3, 20),
        (20000, "true", 300, 2000),
        (100, "g < 10", 6, 200),
        (100, "true", 300, 2000),
    ]:
        server.run(f"SET hnsw.max_scan_tuples = {limit}")
        query = f"SELECT id FROM items WHERE {condition} ORDER BY v <-> '{point()}' LIMIT {size}"
        offsets = range(0, count + size, size)
        rows = [row for at in offsets for row in server.rows(f"{query} OFFSET {at}")]
        assert (len(rows), len(set(rows))) == (count, count)
