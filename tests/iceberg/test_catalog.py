"""The Iceberg sink with a REST catalog: other writers, lost replies, outages and logins."""

import itertools
import ssl
import time

import pyarrow as pa
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from harness import Web, until
from harness.certificates import Certificates
from harness.lake import deliver, ordered, sink, source, tuples
from harness.lake_catalog import failure

pytestmark = pytest.mark.cluster_nightly


def start(server, catalog, key="PRIMARY KEY", **options):
    server.run(
        f"CREATE TABLE t (id int {key}, n int) {'' if key else 'APPEND ONLY'}",
        "INSERT INTO t SELECT i, 0 FROM generate_series(1, 50) i",
    )
    server.run(
        f"CREATE SINK s FROM t {sink(type='upsert' if key else 'append-only', **catalog.options() | options)}"
    )
    deliver(server)


def assert_delivered(server, catalog, name="db.t"):
    deliver(server)
    assert tuples(catalog.table(name).scan().to_arrow().select(["id", "n"])) == ordered(
        server.connection.execute("TABLE t")
    )


def expect_health(server, name, status, cause=""):
    server.expect(
        f"SELECT status, cause FROM eddy_catalog.health WHERE name = '{name}'",
        lambda rows: rows[0][0] == status and cause in str(rows),
    )


@pytest.mark.cluster_sample
def test_a_commit_whose_reply_is_lost_is_not_repeated(server, lake_catalog):
    start(
        server,
        lake_catalog,
        key="",
        enable_compaction="false",
        **lake_catalog.options(namespace="a.b"),
    )
    late = []
    for hooks in [
        [lambda apply: apply() and failure(500)],
        [lambda apply: apply() and apply()],
        [
            lambda apply: late.append(apply) or failure(504),
            lambda apply: late[0]() and apply(),
        ],
        [lambda _: failure(503)] * 5,
    ]:
        lake_catalog.on_commit += hooks
        server.run("INSERT INTO t VALUES (1, 1)")
        until(lambda: lake_catalog.on_commit, [])
        assert_delivered(server, lake_catalog, "a.b.t")


def test_another_writer_rewrites_the_files_and_expires_our_snapshots(
    server, lake_catalog
):
    def rewrite_first(apply):
        table = lake_catalog.table()
        table.overwrite(table.scan().to_arrow().sort_by([("id", "descending")]))
        return apply()

    start(server, lake_catalog)
    lake_catalog.on_commit.append(rewrite_first)
    server.run("DELETE FROM t WHERE id = 3; UPDATE t SET n = 1 WHERE id = 4")
    assert_delivered(server, lake_catalog)
    server.kill()
    rewrite_first(dict)
    table = lake_catalog.table()
    table.maintenance.expire_snapshots().by_ids(
        [old.snapshot_id for old in table.snapshots()[:-1]]
    ).commit()
    server.restart()
    server.run("DELETE FROM t WHERE id = 5")
    assert_delivered(server, lake_catalog)


def test_a_delete_during_compaction_stays(server, lake_catalog):
    start(server, lake_catalog)
    lake_catalog.on_commit += [
        lambda apply: apply(),
        lambda apply: lake_catalog.table().delete("id = 50") or apply(),
    ]
    server.run("DELETE FROM t WHERE id < 49")
    until(server.metrics, lambda text: 'result="conflict"' in text)
    assert tuples(lake_catalog.table().scan().to_arrow()) == [(49, 0)]


def test_columns_are_matched_by_name(server, lake_catalog):
    lake_catalog.namespaces.add("db")
    table = lake_catalog.client().create_table(
        "db.t",
        pa.schema(
            {
                "gone": pa.int32(),
                "n": pa.int64(),
                "other": pa.string(),
                "id": pa.int32(),
            }
        ),
    )
    table.update_schema().delete_column("gone").commit()
    start(server, lake_catalog, create_table_if_not_exists="false")
    lake_catalog.table().update_schema().move_first("id").commit()
    lake_catalog.table().update_spec().add_identity("n").commit()
    server.run("UPDATE t SET n = id WHERE id < 4")
    assert_delivered(server, lake_catalog)
    assert (
        "has type long"
        in server.refusal(
            f"CREATE SINK u AS SELECT id, 'a' AS n FROM t {sink(type='upsert', **lake_catalog.options())}"
        )[1]
    )


def test_a_dropped_column_is_not_added_again(server, lake_catalog):
    start(server, lake_catalog)
    lake_catalog.table().update_schema().delete_column("n").commit()
    server.run("INSERT INTO t VALUES (0, 0)")
    expect_health(server, "s", "stalled", 'no column "n"')


@pytest.mark.parametrize(
    ("change", "status"),
    [("does not exist", "stalled"), ("replaced", "failed"), ("rolled back", "failed")],
)
def test_a_table_that_loses_our_commits_stops_the_sink(
    server, lake_catalog, change, status
):
    start(server, lake_catalog)
    server.run(
        f"CREATE TABLE back (*) {source(**lake_catalog.options())}",
        "INSERT INTO t VALUES (0, 0)",
    )
    server.expect("SELECT count(*) FROM back", [("51",)])
    table = lake_catalog.table()
    if change == "rolled back":
        table.manage_snapshots().rollback_to_snapshot(
            table.snapshots()[0].snapshot_id
        ).commit()
    elif change == "replaced":
        lake_catalog.client().create_table("db.t", table.schema())
    else:
        lake_catalog.tables.clear()
    before = dict(lake_catalog.tables)
    server.run("INSERT INTO t VALUES (-1, 0)")
    expect_health(server, "s", status, change)
    if change == "rolled back":
        server.expect("SELECT count(*) FROM back", [("50",)])
    else:
        expect_health(server, "back", "stalled", change)
    assert lake_catalog.tables == before


def test_oauth_vended_credentials_and_outages(server, lake_catalog, bucket):
    tokens, down, keys = [], set(), itertools.count()

    def log_in(_method, _path, _headers, body):
        assert (
            body
            == b"grant_type=client_credentials&client_id=me&client_secret=hush%2B1&scope=lake"
        )
        tokens.append(f"token{time.time()}")
        return (
            failure(503)
            if "token endpoint" in down
            else (200, {"access_token": tokens[-1], "expires_in": 3600})
        )

    def guard(_method, _path, headers, _body):
        assert headers["x-iceberg-access-delegation"] == "vended-credentials"
        return (
            failure(503)
            if "catalog" in down
            else headers["authorization"].split()[1] not in tokens and failure(401)
        )

    lake_catalog.guard, lake_catalog.warehouse = guard, "s3://bucket/lake"
    store = {
        "s3.endpoint": f"http://127.0.0.1:{bucket.server_port}",
        "s3.access-key-id": "a",
        "s3.secret-access-key": "b",
    }
    lake_catalog.vend = lambda: store | {"s3.session-token": str(next(keys))}
    options = {
        "catalog.credential": "me:hush+1",
        "catalog.oauth2_server_uri": Web(log_in).url,
        "catalog.scope": "lake",
        "vended_credentials": "true",
    }
    start(server, lake_catalog, **options)
    for part in ["token endpoint", "catalog", "object"]:
        key = bucket.last_put_headers["x-amz-security-token"]
        down.add(part)
        tokens.clear()
        bucket.is_down = part == "object"
        server.run("UPDATE t SET n = n + 1 WHERE id = 1")
        expect_health(server, "s", "stalled", part)
        server.run("FLUSH")
        down.clear()
        bucket.is_down = False
        deliver(server)
        assert bucket.last_put_headers["x-amz-security-token"] != key
    server.run(f"CREATE SOURCE back (*) {source(**lake_catalog.options(), **options)}")
    assert server.rows("SELECT count(*), sum(n) FROM back") == [("50", "3")]
    assert "hush" not in str(server.rows("SHOW CREATE SOURCE back"))


def test_a_long_token_that_the_catalog_repeats_is_redacted(server, lake_catalog):
    lake_catalog.guard = lambda _method, _path, headers, _body: (
        403,
        {"error": {"message": f"{headers['authorization']} is unknown"}},
    )
    options = source(**lake_catalog.options(), catalog__token="hush" * 200)
    assert (
        "Bearer *** is unknown"
        in server.refusal(f"CREATE SOURCE lake (*) {options}")[1]
    )


def test_signatures_are_those_of_botocore(server, lake_catalog):
    def guard(method, path, headers, body):
        names = (
            headers["authorization"].split("SignedHeaders=")[1].split(",")[0].split(";")
        )
        request = AWSRequest(
            method,
            lake_catalog.url + path,
            {name: headers[name] for name in names},
            body,
        )
        request.context["timestamp"] = headers["x-amz-date"]
        signer = SigV4Auth(Credentials("key", "secret"), "s3tables", "eu-west-1")
        signature = signer.signature(
            signer.string_to_sign(request, signer.canonical_request(request)), request
        )
        return not (
            headers["authorization"].endswith(signature)
            and headers["x-amz-content-sha256"] == signer.payload(request)
        ) and failure(403)

    lake_catalog.guard = guard
    options = {
        "catalog.rest.sigv4_enabled": "true",
        "catalog.rest.signing_name": "s3tables",
        "s3.region": "eu-west-1",
        "s3.access.key": "key",
    }
    start(
        server,
        lake_catalog,
        s3__secret__key="secret",
        warehouse__path="arn:aws:s3tables:bucket/a",
        **options,
    )
    assert (
        "403"
        in server.refusal(
            f"CREATE SOURCE b (*) {source(s3__secret__key='wrong', **options, **lake_catalog.options())}"
        )[1]
    )


def test_a_catalog_gives_no_access_to_the_servers_files(server, lake_catalog):
    start(server, lake_catalog)
    server.run(
        "CREATE ROLE guest",
        "GRANT CREATE ON SCHEMA public TO guest",
        f"CREATE SOURCE theirs (*) {source(**lake_catalog.options())}",
        "SET ROLE guest",
    )
    server.run(f"CREATE SOURCE own (*) {source(**lake_catalog.options())}")
    for statement in [
        "TABLE own",
        "TABLE theirs",
        'TABLE "theirs$files"',
        f"CREATE SINK u AS SELECT 1 AS id {sink(type='upsert', primary_key='id', **lake_catalog.options())}",
    ]:
        assert server.refusal(statement)[0] == "42501"


@pytest.mark.parametrize("request_by", ["option", "property"])
def test_the_history_of_another_owner_expires_only_on_request(
    server, lake_catalog, monkeypatch, request_by
):
    rows = pa.table({name: pa.array([0], pa.int32()) for name in ("id", "n")})
    lake_catalog.client().create_namespace_if_not_exists("db")
    table = lake_catalog.client().create_table("db.t", rows.schema)
    month_ago = time.time() - 30 * 86_400
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: month_ago)
        for _ in range(6):
            table.append(rows)

    def old_snapshots():
        times = [of.timestamp_ms for of in lake_catalog.table().snapshots()]
        return times.count(int(month_ago * 1000))

    start(server, lake_catalog, key="")
    server.run("INSERT INTO t VALUES (1, 1)")
    deliver(server)
    assert old_snapshots() == 6
    server.run("DROP SINK s")
    options = {"type": "append-only"} | lake_catalog.options()
    if request_by == "option":
        options["enable_snapshot_expiration"] = "true"
    else:
        with lake_catalog.table().transaction() as change:
            change.set_properties({"history.expire.max-snapshot-age-ms": "86400000"})
    server.run(f"CREATE SINK s FROM t {sink(**options)}")
    until(old_snapshots, 1)


def test_a_new_sink_does_not_write_into_a_renamed_column(server, lake_catalog):
    start(server, lake_catalog, **{"auto.schema.change": "true"})
    lake_catalog.table().update_schema().rename_column("n", "retired").commit()
    server.run("UPDATE t SET n = 1")
    deliver(server)
    server.run("DROP SINK s", "DELETE FROM t", "INSERT INTO t VALUES (51, 2)")
    options = lake_catalog.options() | {"auto.schema.change": "true"}
    server.run(f"CREATE SINK s FROM t {sink(type='upsert', **options)}")
    deliver(server)
    assert tuples(lake_catalog.table().scan("id >= 50").to_arrow()) == [
        (50, 1, None),
        (51, None, 2),
    ]


def test_files_are_written_as_they_are_named(server, lake_catalog, bucket):
    lake_catalog.warehouse = "s3://bucket/db/"
    store = {
        "s3.endpoint": f"http://127.0.0.1:{bucket.server_port}",
        "s3.region": "us-east-1",
        "s3.access.key": "a",
        "s3.secret.key": "b",
    }
    start(server, lake_catalog, **store)
    server.run(f"CREATE SOURCE lake (*) {source(**lake_catalog.options(), **store)}")
    named = [path for (path,) in server.rows('SELECT file_path FROM "lake$files"')]
    named.append(lake_catalog.tables["db", "t"].current_snapshot().manifest_list)
    assert len(named) > 1
    assert {path.removeprefix("s3://bucket/") for path in named} <= set(bucket.objects)


def test_a_catalog_that_names_another_address_and_has_a_private_authority(
    server, lake_catalog, tmp_path
):
    certificates = Certificates(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(certificates.bundle("catalog"))
    back = Web(lake_catalog.handle)
    front = Web(
        lambda *_: (200, {"overrides": {"uri": back.url, "prefix": "arn%3Alake"}})
    )
    for web in (front, back):
        web.server.socket = context.wrap_socket(web.server.socket, server_side=True)
        web.url = web.url.replace("http:", "https:")
    server.run("CREATE TABLE u (id int) APPEND ONLY")
    options = lake_catalog.options() | {"catalog.uri": front.url}
    assert "certificate" in server.refusal(f"CREATE SINK s FROM u {sink(**options)}")[1]
    options["ssl.root.cert"] = certificates.authority.read_text()
    start(server, lake_catalog, **options)
    assert_delivered(server, lake_catalog)
