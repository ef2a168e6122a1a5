"""The sink for OpenSearch and Elasticsearch, against OpenSearch."""

import pytest

from harness import start_for_fixture, until
from harness.engines import OpenSearch, PasswordProxy
from harness.guarantees import expect_guarantee

pytestmark = [pytest.mark.nightly, pytest.mark.cluster_nightly]


@pytest.fixture(scope="module")
def search(request):
    return start_for_fixture(request, OpenSearch)


@pytest.fixture
def proxy(search):
    search.call("DELETE", "t*")
    return PasswordProxy(search.url)


def sink(proxy, more="index = 't'"):
    return f"CREATE SINK s FROM t WITH (connector = 'opensearch', type = 'upsert', url = '{proxy.url}', username = 'ann', password = 'first', on_error = 'record', {more})"


def test_the_mapping_follows_the_columns(server, search, proxy):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, x FLOAT8, p NUMERIC, at TIMESTAMPTZ, local TIMESTAMP, day DATE, hour TIME, j JSONB, note TEXT)",
        sink(proxy),
    )
    server.run(
        """INSERT INTO t (id, x, p, j, note) VALUES (1, 1, 1, '{"a": 1}', '2024-01-01'), (3, 1, 1, '7', '')""",
        "FLUSH",
    )
    server.run(
        """INSERT INTO t VALUES (2, 1.9, 1.9, '2024-01-02 03:04:05.678901+01', '2024-01-02 03:04', '2024-01-02', '03:04', '{"a": {}}', E'two\\nwords')"""
    )
    assert until(lambda: search.documents("t"), lambda found: len(found) == 3)["2"][
        "j"
    ] == {"a": {}}
    condition = "x:>1.5 AND p:>1.5 AND at:>2024-01-01 AND local:>2024-01-01 AND day:>2024-01-01 AND note:words"
    assert list(
        search.documents("t", query={"query_string": {"query": condition}})
    ) == ["2"]


def test_bad_rows_are_rejected_one_by_one(server, search, proxy):
    search.call("PUT", "t", mappings={"properties": {"n": {"type": "byte"}}})
    proxy.intercept = lambda body, forward: (
        (413, b"") if len(body) > 5000 else forward()
    )
    server.run(
        "CREATE TABLE t (_id TEXT PRIMARY KEY, n FLOAT8, v TEXT)",
        sink(proxy, "index = 't', primary_key = '_id'"),
    )
    bad = "('', 1, ''), (repeat('k', 513), 1, ''), ('wide', 300, ''), ('fraction', 1.9, ''), ('large', 1, repeat('x', 6000))"
    server.run(
        f"INSERT INTO t VALUES {bad} UNION ALL SELECT n::text, 1, '' FROM generate_series(1, 200) n",
        "FLUSH",
    )
    server.run("DELETE FROM t WHERE _id IN ('wide', '1')")
    until(lambda: sorted(map(int, search.documents("t"))), list(range(2, 201)))
    server.expect(server.errors("s", "count(*)"), [("5",)])


def test_a_replay_changes_nothing(server, search, proxy):
    search.call("PUT", "t", settings={"gc_deletes": "0s"})
    server.run(
        "CREATE TABLE t (a TEXT, b TEXT, PRIMARY KEY (a, b))",
        sink(proxy),
        "ALTER SINK s PAUSE",
    )
    server.run(
        "INSERT INTO t VALUES ('a_b', 'c'), ('a', 'b_c'), ('x', 'y')",
        "FLUSH",
        "DELETE FROM t WHERE a = 'x'",
        "FLUSH",
    )
    answers = [(429, {}), None]
    proxy.intercept = lambda body, forward: (
        forward() and answers.pop() if b"external" in body and answers else forward()
    )
    server.run("ALTER SINK s RESUME")
    until(lambda: answers, [])
    server.expect("SELECT backlog, last_error FROM eddy_catalog.sinks", [("0", None)])
    assert sorted(search.documents("t")) == ["a\\_b_c", "a_b\\_c"]
    assert server.rows(server.errors("s")) == []


def test_columns_choose_the_index_and_the_shard(server, search, proxy):
    server.run("CREATE TABLE t (id INT PRIMARY KEY, place TEXT)")
    assert (
        "part of primary_key"
        in server.refusal(sink(proxy, "index_column = 'place'"))[1]
    )
    assert "401" in server.refusal(sink(proxy).replace("first", "wrong"))[1]
    server.run(
        sink(
            proxy,
            "index_column = 'place', routing_column = 'id', primary_key = 'id,place'",
        )
    )
    server.run(
        "INSERT INTO t VALUES (1, 'ta'), (2, '../_all')",
        "FLUSH",
        "UPDATE t SET place = 'tb' WHERE id = 1",
        "FLUSH",
    )
    server.expect(server.errors("s", "count(*)"), [("1",)])
    until(lambda: len(search.call("GET", "t*")), 2)
    until(lambda: list(search.documents("t*")), ["1_tb"])


def test_appends_into_a_data_stream(server, search, proxy):
    search.call("PUT", "_index_template/logs", index_patterns=["logs"], data_stream={})
    answers = [None]
    proxy.intercept = lambda body, forward: (
        forward() and answers.pop() if b'"create"' in body and answers else forward()
    )
    server.run(
        'CREATE TABLE t ("@timestamp" TIMESTAMPTZ) APPEND ONLY',
        sink(proxy, "index = 'logs'").replace("upsert", "append-only"),
    )
    server.run("INSERT INTO t VALUES ('2024-01-01'), ('2024-01-01')")
    server.expect("SELECT delivered FROM eddy_catalog.sinks", [("2",)])
    assert (answers, len(search.documents("logs"))) == ([], 2)
    assert (
        "data stream"
        in server.refusal(
            sink(proxy, "index = 'logs', primary_key = '@timestamp'").replace(
                "SINK s", "SINK keyed"
            )
        )[1]
    )


def test_an_update_from_outside_and_a_rollover(server, search, proxy):
    search.call("PUT", "t-1", aliases={"parsed": {"is_write_index": True}})
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        sink(proxy, "index = 'parsed'"),
        "INSERT INTO t VALUES (1)",
    )
    until(lambda: len(search.documents("parsed")), 1)
    search.call("POST", "parsed/_update_by_query")
    server.run("DELETE FROM t")
    until(lambda: search.documents("parsed"), {})
    search.call("POST", "parsed/_rollover")
    server.restart()
    server.run("INSERT INTO t VALUES (2)")
    server.expect(
        "SELECT last_error LIKE '%several indexes%' FROM eddy_catalog.sinks", [("t",)]
    )


def test_a_document_of_a_newer_sink_is_not_skipped_in_silence(server, proxy):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)", sink(proxy)
    )
    server.expect("SELECT delivered FROM eddy_catalog.sinks", [("1",)])
    server.run(sink(proxy).replace("SINK s", "SINK newer"))
    server.expect("SELECT delivered FROM eddy_catalog.sinks", [("1",)] * 2)
    server.run("DROP SINK newer", "DELETE FROM t")
    server.expect(server.errors("s", "message LIKE '%newer sink%'"), [("t",)])


@pytest.mark.parametrize(
    ("mapping", "of", "good", "bad"),
    [
        (
            {"type": "scaled_float", "scaling_factor": 100},
            "NUMERIC",
            "1.15",
            ["1.239", "1e30"],
        ),
        ({"type": "half_float"}, "INT", "-2048", ["2049"]),
        ({"type": "float"}, "INT", "16777218", ["16777217"]),
        ({"type": "double"}, "BIGINT", "0", ["9007199254740993"]),
        ({"type": "boolean"}, "TEXT", "true", [""]),
        (
            {"type": "keyword", "fields": {"n": {"type": "long"}}},
            "TEXT",
            "1.0",
            ["9007199254740993.5", "1.55e1"],
        ),
        ({"type": "integer_range"}, "JSONB", '{"gte": 1}', ['{"gte": 1.5}']),
    ],
)
def test_a_value_that_a_field_would_coerce(
    server, search, proxy, mapping, of, good, bad
):
    search.call("PUT", "t", mappings={"properties": {"v": mapping}})
    server.run(
        f"CREATE TABLE t (id INT PRIMARY KEY, v {of})",
        sink(proxy),
        "INSERT INTO t VALUES " + ", ".join(map(str, enumerate([good, *bad]))),
    )
    server.expect(server.errors("s", "count(*)"), [(str(len(bad)),)])
    until(lambda: list(search.documents("t")), ["0"])


def test_a_pipeline_rejects_rows_and_a_deleted_index_gets_its_mapping(
    server, search, proxy
):
    search.call(
        "PUT",
        "_ingest/pipeline/p",
        processors=[{"convert": {"field": "v", "type": "integer"}}],
    )
    search.call("PUT", "t", settings={"default_pipeline": "p"})
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v TEXT)",
        sink(proxy),
        "INSERT INTO t VALUES (1, 'x'), (2, '2')",
    )
    server.expect(server.errors("s", "count(*)"), [("1",)])
    server.expect("SELECT backlog FROM eddy_catalog.sinks", [("0",)])
    search.call("DELETE", "t")
    server.run(
        "INSERT INTO t VALUES (3, '2024-01-01')",
        "FLUSH",
        "INSERT INTO t VALUES (4, 'word')",
    )
    until(
        lambda: sorted(search.documents("t*")) if search.call("GET", "t*") else [],
        ["3", "4"],
    )


@pytest.mark.parametrize(
    ("processor", "is_visible"),
    [
        ({"set": {"field": "_index", "value": "t-other"}}, True),
        ({"script": {"source": "ctx._routing = 'r'"}}, True),
        ({"script": {"source": "ctx['_' + 'index'] = 't-other'"}}, False),
    ],
)
def test_a_pipeline_that_moves_documents_is_named(
    server, search, proxy, processor, is_visible
):
    search.call("PUT", "_ingest/pipeline/moving", processors=[processor])
    search.call("PUT", "t", settings={"default_pipeline": "moving"})
    server.run("CREATE TABLE t (id INT PRIMARY KEY)")
    assert ("best effort" in server.notices(sink(proxy))) == is_visible
    server.run("INSERT INTO t VALUES (1)")
    expect_guarantee(server, "s", "best effort", "ingest pipeline", is_weakened=True)


def test_a_script_leaves_the_guarantee_unknown(server, search, proxy):
    search.call(
        "PUT",
        "_ingest/pipeline/p",
        processors=[{"script": {"source": "ctx.user_id = 1"}}],
    )
    search.call("PUT", "t", settings={"default_pipeline": "p"})
    server.run("CREATE TABLE t (id INT PRIMARY KEY)", sink(proxy))
    expect_guarantee(server, "s", None, "script")


@pytest.mark.parametrize("is_upsert", [False, True])
def test_the_indexes_of_a_column_are_checked(server, search, proxy, is_upsert):
    routing = {"set": {"field": "_routing", "value": "{{id}}"}}
    search.call("PUT", "_ingest/pipeline/p", processors=[routing])
    search.call("PUT", "t-1", settings={"default_pipeline": "p"}, aliases={"t": {}})
    create = sink(
        proxy, "index_column = 'name'" + ", primary_key = 'id, name'" * is_upsert
    )
    server.run(
        "CREATE TABLE t (id INT, name TEXT) APPEND ONLY",
        create if is_upsert else create.replace("upsert", "append-only"),
    )
    expect_guarantee(server, "s", None, "index_column")
    left = ("best effort", "pipeline") if is_upsert else ("at least once", "rollover")
    for id in (1, 2):
        server.run(f"INSERT INTO t VALUES ({id}, 't')")
        expect_guarantee(server, "s", *left, is_weakened=True)
        server.restart()


def test_appends_to_a_data_stream_are_not_claimed_to_be_idempotent(
    server, search, proxy
):
    search.call("PUT", "_index_template/log", index_patterns=["log"], data_stream={})
    search.call("PUT", "_data_stream/log")
    server.run('CREATE TABLE t ("@timestamp" TIMESTAMPTZ) APPEND ONLY')
    create = sink(proxy, "index = 'log'").replace("upsert", "append-only")
    assert "rollover" in server.notices(create)
    expect_guarantee(server, "s", "at least once", "rollover", is_weakened=True)
    server.run("ALTER SINK s SET exactly_once = 'false'")
    expect_guarantee(server, "s", "at least once")


def test_a_document_in_the_failure_store_is_an_error_record(server, proxy):
    """Only Elasticsearch has one, so the reply is changed."""

    def intercept(body, forward):
        status, answer, *headers = forward()
        stored = answer.replace(b'"status":201', b'"status":201,"failure_store":"used"')
        return status, stored, *headers

    proxy.intercept = intercept
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)", sink(proxy), "INSERT INTO t VALUES (1)"
    )
    server.expect(
        server.errors("s", "message"), lambda rows: "failure store" in str(rows)
    )


def test_verify_knows_routing_and_aliases(server, search, proxy):
    search.call("PUT", "t", settings={"number_of_shards": 4}, aliases={"t-alias": {}})
    server.run(
        "CREATE TABLE t (id TEXT PRIMARY KEY)",
        "INSERT INTO t VALUES ('a')",
        sink(proxy, "index = 't', primary_key = 'id', routing_column = 'id'"),
    )
    assert server.rows("VERIFY SINK s") == []
    search.call("DELETE", "t/_doc/a?routing=a")
    search.call("PUT", "t/_doc/a?routing=b", id="a")
    assert server.rows("VERIFY SINK s") == [("different", '{"id":"a"}')]
    search.call("DELETE", "t/_doc/a?routing=b")
    other = sink(proxy, "index = 't-alias', primary_key = 'id'")
    server.run(
        "CREATE TABLE u (id TEXT PRIMARY KEY)",
        "INSERT INTO u VALUES ('z')",
        other.replace("s FROM t", "other FROM u"),
        "VERIFY SINK other",
    )
    assert 'sink "other" may have' in server.notices("VERIFY SINK s REPAIR")
    assert "z" in search.documents("t")
