"""Every consumer is in the ledger, and the process stays within its limit."""

import json

import psycopg
import pytest

from harness import Server, state, texts, until

pytestmark = pytest.mark.cluster_full

LIMIT = 512 << 20
KINDS = "SELECT kind, role, object FROM eddy_catalog.memory WHERE bytes > 100000"


def table_function(name, megabytes):
    return (
        f"CREATE FUNCTION {name}(x int) RETURNS int LANGUAGE javascript AS $$"
        f"const table = new Uint8Array({megabytes}e6).fill(1);"
        f"export function {name}(x) {{ return table[x] }} $$"
        " WITH (memory_limit = '256MB')"
    )


@pytest.mark.cluster_sample
def test_the_ledger_shows_kind_role_and_object(secured):
    secured.run(table_function("f", 5))
    ann = secured.login("ann")
    ann.execute("SELECT f(1)")
    ann.execute("BEGIN")
    numbers = "SELECT n, count(*) FROM generate_series(1, 300000) n GROUP BY n"
    ann.execute(f"DECLARE c SCROLL CURSOR FOR {numbers}; FETCH 100000 FROM c")
    held = set(secured.rows(KINDS))
    assert held >= {
        ("function", "root", "f"),
        ("function", "ann", "f"),
        ("cursor", "ann", None),
        ("query", "ann", None),
    }
    assert {role for _, role, _ in texts(ann, KINDS)} <= {"ann", None}
    series = 'eddyline_memory_reserved_bytes{kind="cursor",role="ann"} '
    until(lambda: series in secured.metrics(), True)
    ann.close()
    secured.expect(
        KINDS, lambda rows: {"cursor", "query"}.isdisjoint(r[0] for r in rows)
    )
    until(lambda: f"{series}0\n" in secured.metrics(), True)


def test_what_does_not_fit_names_the_holders(tmp_path):
    server = Server(tmp_path / "server", EDDYLINE_MEMORY_LIMIT="256MiB")
    code, message = server.refusal(table_function("f", 200))
    assert code == "53200" and "of 160 MiB" in message
    server.run(
        "CREATE FUNCTION g(x int) RETURNS int LANGUAGE javascript AS $$"
        "const all = []; try { while (x--) all.push(new Uint8Array(1e7)) } catch {}"
        "return all.length $$ WITH (memory_limit = '256MB')"
    )
    # The function would hide the lack of memory, and return a smaller number.
    code, message = server.refusal("SELECT g(20)")
    assert code == "53200" and "as function memory by role root for g" in message
    assert server.rows("SELECT g(5)") == [("5",)]


@pytest.mark.full
def test_function_engines_share_the_limit(limited):
    for number in range(7):
        limited.run(table_function(f"f{number}", 240))
        assert limited.rows(f"SELECT f{number}(1)") == [("1",)]
    assert limited.rows("SELECT f0(1), 2") == [("1", "2")]
    print(f"peak: {limited.resident_peak() >> 20} MiB")
    assert limited.resident_peak() < 1.15 * LIMIT


def test_a_lack_of_memory_leaves_the_connection_working(limited):
    ann = limited.login("ann")
    wide = "SELECT repeat('x', 100000) FROM generate_series(1, 2000)"
    ann.execute(f"BEGIN; DECLARE c SCROLL CURSOR FOR {wide}")
    with pytest.raises(psycopg.errors.OutOfMemory, match="cursor memory by role ann"):
        ann.execute("MOVE ALL FROM c")
    ann.execute("ROLLBACK")
    assert state(ann, "SELECT 1") is None


DOCUMENTS = 20000


def load(server, first, count):
    for start in range(first, first + count, 500):
        server.run(
            "INSERT INTO docs SELECT n, n % 100, repeat(md5(n::text), 940)"
            f" FROM generate_series({start}, {start + 499}) n"
        )


@pytest.fixture
def documents(limited):
    limited.run("CREATE TABLE docs (id int PRIMARY KEY, owner int, body text)")
    load(limited, 0, DOCUMENTS)
    return limited


def assert_within_limit(server):
    print(f"peak: {server.resident_peak() >> 20} MiB")
    assert server.resident_peak() < 1.15 * LIMIT


@pytest.mark.full
def test_slow_downloads_of_wide_rows(documents):
    options = {"json": {"sql": "SELECT * FROM docs"}, "stream": True}
    downloads = [
        documents.request(
            "POST", "/v1/sql", "root", headers={"accept": "text/csv"}, **options
        )
        for _ in range(20)
    ]
    assert {download.status_code for download in downloads} == {200}
    lines = sum(part.count(b"\n") for part in downloads[0].iter_content(1 << 20))
    assert lines == DOCUMENTS + 1
    assert_within_limit(documents)


def count_rows(feed, field, expected):
    count = 0
    for line in feed:
        if line.startswith(b"data: "):
            count += len(json.loads(line[6:]).get(field, []))
        if count >= expected:
            break
    return count


@pytest.mark.full
def test_slow_feeds_of_wide_rows(documents):
    def follow(start):
        path = f"/v1/tables/docs/changes?from={start}"
        return documents.request("GET", path, "root", stream=True).iter_lines(1 << 20)

    snapshots = [follow("snapshot") for _ in range(20)]
    assert count_rows(snapshots[0], "rows", DOCUMENTS) == DOCUMENTS
    changes = [follow("now") for _ in range(20)]
    load(documents, DOCUMENTS, 3000)
    documents.run("DELETE FROM docs WHERE id < 10000")
    assert count_rows(changes[0], "changes", 13000) == 13000
    assert_within_limit(documents)


@pytest.mark.full
def test_a_top_n_of_wide_rows(documents):
    top = "SELECT id, body FROM docs ORDER BY id DESC LIMIT 10"
    documents.run(f"CREATE MATERIALIZED VIEW v AS {top}")
    for first in (19995, 19000, 100):
        documents.run(f"DELETE FROM docs WHERE id BETWEEN {first} AND {first} + 994")
        assert documents.rows("SELECT * FROM v ORDER BY id DESC") == documents.rows(top)
    assert_within_limit(documents)


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_a_top_n_reads_behind_its_head(tmp_path, key):
    server = Server(tmp_path / "server", EDDYLINE_FAILPOINTS="actors_evict=error")
    server.run(f"CREATE TABLE t (id int {key}, p int, v int)")
    ranked = "SELECT p, v, {}() OVER (PARTITION BY p ORDER BY v) AS r FROM t"
    queries = [
        "SELECT v FROM t ORDER BY v LIMIT 3 OFFSET 2",
        "SELECT v FROM (SELECT p, v FROM t GROUP BY p, v) g ORDER BY v DESC LIMIT 3",
        *(
            f"SELECT * FROM ({ranked.format(rank)}) x WHERE r <= 3"
            for rank in ("row_number", "rank", "dense_rank")
        ),
    ]
    for number, query in enumerate(queries):
        server.run(f"CREATE MATERIALIZED VIEW v{number} AS {query}")
    for step, change in enumerate(
        [
            "INSERT INTO t SELECT n, n % 2, n / 90 FROM generate_series(1, 2000) n",
            "DELETE FROM t WHERE v < 3 OR v > 20",
            "UPDATE t SET v = 30 - v WHERE id % 3 = 0",
            "DELETE FROM t WHERE v < 12 AND p = 0",
            "DELETE FROM t WHERE id > 300",
        ]
    ):
        server.run(change)
        for number, query in enumerate(queries):
            assert sorted(server.rows(f"TABLE v{number}")) == sorted(server.rows(query))
        if step == 2:
            server.restart()


@pytest.mark.full
@pytest.mark.parametrize(
    "query",
    [
        "SELECT body, count(*) OVER () AS n FROM docs",
        "SELECT body, 100 * count(*) OVER (PARTITION BY owner) AS n FROM docs",
        "SELECT a.body, 20000 AS n FROM docs a JOIN docs b USING (id) WHERE a.body = b.body",
        "SELECT body, n FROM docs, (SELECT count(DISTINCT body) n FROM docs) c",
        "SELECT body, n FROM docs, (SELECT max(n) n FROM (SELECT count(DISTINCT body) n FROM docs GROUP BY ROLLUP (owner)) r) c",
        "SELECT body, n FROM docs, (SELECT count(DISTINCT body) n, count(*) m FROM (TABLE docs ORDER BY id LIMIT 20000) l) c WHERE m = n",
        "SELECT body, 100 * count(*) OVER (PARTITION BY owner) + rank() OVER (ORDER BY id DESC) - 1 AS n FROM docs",
    ],
)
def test_large_operators_of_a_query_spill(documents, query):
    totals = f"SELECT min(n), sum(length(body)) FROM ({query} OFFSET 0) q"
    assert documents.rows(totals) == [(str(DOCUMENTS), str(DOCUMENTS * 30080))]
    assert_within_limit(documents)


@pytest.mark.parametrize(
    "call",
    [
        "count(*) OVER ()",
        "sum(n) OVER (PARTITION BY n / 7000)",
        "percent_rank() OVER (PARTITION BY n % 3 ORDER BY n DESC)",
        "count(*) FILTER (WHERE other IS NULL) OVER (PARTITION BY n / 10)",
    ],
)
def test_a_spilled_window_equals_postgres(server, postgres, call):
    rows = "SELECT n, nullif(n % 5, 0) other, repeat(md5(n::text), 50) body FROM generate_series(1, 20000) n"
    windowed = f"SELECT n, body, {call} AS w FROM ({rows}) r OFFSET 0"
    query = f"SELECT n, md5(body), w FROM ({windowed}) q WHERE n % 97 = 0 ORDER BY n"
    assert server.rows(query) == postgres.rows(query)


def test_distinct_counts_that_can_spill_equal_postgres(tmp_path, postgres):
    server = Server(
        tmp_path / "server", EDDYLINE_FAILPOINTS="serving_group_counts=error"
    )
    values = "n % 3 a, nullif(n % 4, 0)::float8 b, nullif(n % 7, 1) x, (n % 5)::text y"
    calls = (
        "count(DISTINCT x), count(*), count(DISTINCT y) FILTER (WHERE x > 2), sum(x)"
    )
    for count in (0, 200):
        rows = f"(SELECT {values} FROM generate_series(1, {count}) n ORDER BY n LIMIT 150) r"
        for shown, keys in [
            (calls, "()"),
            ("count(DISTINCT x), count(DISTINCT y)", "()"),
            (f"a, b, {calls}", "a, b"),
            (f"a + 1, b, grouping(a + 1, b), {calls}", "CUBE (a + 1, b)"),
            (
                "x, a, grouping(x), count(DISTINCT x)",
                "GROUPING SETS ((), x, (a, x), x, ())",
            ),
        ]:
            query = f"SELECT {shown} FROM {rows} GROUP BY {keys}"
            expected = sorted(postgres.rows(query), key=repr)
            assert sorted(server.rows(query), key=repr) == expected, query


@pytest.mark.full
def test_an_iceberg_sink_of_900_columns(limited, tmp_path):
    columns = ", ".join(f"n + {at} AS c{at}" for at in range(900))
    limited.run(
        f"CREATE TABLE t AS SELECT {columns} FROM generate_series(1, 40000) n",
        f"CREATE SINK k FROM t WITH (connector = 'iceberg', warehouse.path = '{tmp_path / 'lake'}',"
        " database.name = 'd', table.name = 't', create_table_if_not_exists = 'true',"
        " type = 'append-only', force_append_only = 'true', commit_checkpoint_interval = '1')",
    )
    limited.expect("SELECT delivered FROM eddy_catalog.sinks", [("40000",)])
    assert_within_limit(limited)


@pytest.mark.full
def test_a_merge_of_wide_rows(documents):
    documents.run(
        "MERGE INTO docs USING generate_series(1000, 20999) n ON id = n"
        " WHEN NOT MATCHED THEN INSERT VALUES (n, 1, repeat(md5(n::text), 940))"
        " WHEN MATCHED AND owner = 0 THEN DELETE"
        " WHEN MATCHED THEN UPDATE SET owner = -1"
    )
    totals = (
        "SELECT count(*) FILTER (WHERE owner = -1), sum(length(body)) / 30080 FROM docs"
    )
    assert documents.rows(totals) == [("18810", "20810")]
    assert_within_limit(documents)


@pytest.mark.full
def test_a_parquet_sink_of_wide_rows(documents, tmp_path):
    documents.run(
        f"CREATE SINK k FROM docs WITH (connector = 'file', path = '{tmp_path / 'out'}',"
        " type = 'append-only', force_append_only = 'true') FORMAT PLAIN ENCODE PARQUET"
    )
    files = f"SELECT count(*) FROM read_parquet('{tmp_path / 'out'}/*.parquet')"
    until(lambda: list(tmp_path.glob("out/*.parquet")), bool)
    documents.expect(files, [(str(DOCUMENTS),)])
    assert_within_limit(documents)
