"""Kafka as it is hosted: tokens, certificates, settings, several topics and registries.
`TOKEN_SECONDS` is the length of the renewal test.
"""

import base64
import datetime
import io
import json
import os
import socket
import ssl
import threading
import time
import urllib.parse
import zlib
from unittest import mock

import fastavro
import psycopg
import pytest
from aws_msk_iam_sasl_signer import MSKAuthTokenProvider
from botocore.credentials import Credentials

from harness import Web, free_port, until
from harness.aws import REGION, Glue, Sts, keys
from harness.sasl import PASSWORD, USER, SaslProxy

PRODUCE = b"\0\0"
JSON = "FORMAT PLAIN ENCODE JSON"
SECONDS = int(os.environ.get("TOKEN_SECONDS", "12"))
LIFETIME = 10
SIGNER_LOCK = threading.Lock()
SCHEMA = {"type": "record", "name": "r", "fields": [{"name": "id", "type": "int"}]}


class TokenEndpoint(Web):
    def __init__(self, lifetime=LIFETIME):
        self.lifetime, self.issued = lifetime, {}
        super().__init__(self.handle)
        given = {
            "method": "oidc",
            "token.endpoint.url": self.url,
            "client.id": "ann",
            "client.secret": "s3cret",
            "scope": "a b",
            "extensions": "logicalCluster=lkc-1",
        }
        self.options = ", ".join(
            f"properties.sasl.oauthbearer.{name} = '{value}'"
            for name, value in given.items()
        )

    def handle(self, _method, _path, headers, body):
        if (
            base64.b64decode(headers["authorization"][6:]) != b"ann:s3cret"
            or body != b"grant_type=client_credentials&scope=a+b"
        ):
            return 401, {"error": "invalid_client"}
        token = f"opaque-{len(self.issued)}"
        self.issued[token] = time.time() + self.lifetime
        return 200, {"access_token": token, "expires_in": self.lifetime}


def msk_expiry(token, issued):
    """A token is valid only if AWS's signer makes the same from its keys and time."""
    query = dict(
        urllib.parse.parse_qsl(
            base64.urlsafe_b64decode(token + "==").decode().partition("?")[2]
        )
    )
    credentials, expiry = issued[query["X-Amz-Credential"].partition("/")[0]]
    signed = datetime.datetime.fromisoformat(query["X-Amz-Date"])
    with (
        SIGNER_LOCK,
        mock.patch("botocore.auth.get_current_datetime", return_value=signed),
        mock.patch.object(
            MSKAuthTokenProvider, "__get_user_agent__", lambda: "eddyline"
        ),
    ):
        theirs, _ = vars(MSKAuthTokenProvider)["__construct_auth_token"](
            REGION, credentials
        )
    return expiry if token == theirs else 0


def ids(broker, topic):
    return [json.loads(value)["id"] for _, value in broker.read(topic)]


def avro(schema, **record):
    fastavro.schemaless_writer(out := io.BytesIO(), schema, record)
    return out.getvalue()


@pytest.mark.cluster_nightly
@pytest.mark.full
def test_expiring_tokens_lose_nothing(server, broker, folder):
    endpoint, sts, source = TokenEndpoint(), Sts(LIFETIME), broker.topic()
    proxy = SaslProxy(
        broker,
        folder,
        lambda token: endpoint.issued.get(token) or msk_expiry(token, sts.issued),
    )
    targets = []
    for mechanism, issuer in [("AWS_MSK_IAM", sts), ("OAUTHBEARER", endpoint)]:
        for name in (f"busy_{mechanism}", f"idle_{mechanism}"):
            targets.append(broker.topic())
            server.run(
                f"CREATE TABLE {name} (id INT) APPEND ONLY WITH ({proxy.options(source, mechanism)}, {issuer.options}) {JSON}"
            )
            server.run(
                f"CREATE SINK {name}_out FROM {name} WITH ({proxy.options(targets[-1], mechanism)}, {issuer.options}) {JSON}"
            )
        server.run(f"ALTER TABLE idle_{mechanism} PAUSE")
    count, end = 0, time.monotonic() + SECONDS
    while time.monotonic() < end:
        broker.produce(
            source, [json.dumps({"id": number}) for number in range(count, count + 20)]
        )
        count += 20
        time.sleep(0.3)
    server.run(
        "ALTER TABLE idle_aws_msk_iam RESUME", "ALTER TABLE idle_oauthbearer RESUME"
    )
    until(
        lambda: [
            sorted(ids(broker, target)) == list(range(count)) for target in targets
        ],
        all,
    )
    assert min(len(endpoint.issued), len(sts.issued)) > SECONDS / LIFETIME


@pytest.mark.parametrize(
    "kind", ["source", pytest.param("sink", marks=pytest.mark.nightly)]
)
@pytest.mark.parametrize("mechanism", ["OAUTHBEARER", "AWS_MSK_IAM"])
def test_a_revoked_token_is_replaced(server, broker, folder, mechanism, kind):
    is_oauth = mechanism == "OAUTHBEARER"
    issuer, source, target = (
        TokenEndpoint(3600) if is_oauth else Sts(3600),
        broker.topic(),
        broker.topic(),
    )
    proxy = SaslProxy(
        broker,
        folder,
        lambda token: (
            issuer.issued[token] if is_oauth else msk_expiry(token, issuer.issued)
        ),
    )
    options = {"source": broker.options(source), "sink": broker.options(target)}
    options[kind] = (
        f"{proxy.options(source if kind == 'source' else target, mechanism)}, {issuer.options}"
    )
    server.run(
        f"CREATE TABLE t (id INT) APPEND ONLY WITH ({options['source']}) {JSON}",
        f"CREATE SINK s FROM t WITH ({options['sink']}) {JSON}",
    )
    broker.produce(source, ['{"id": 1}'])
    until(lambda: ids(broker, target), [1])
    issuer.issued.update(
        {
            name: 0 if is_oauth else (value[0], 0)
            for name, value in issuer.issued.items()
        }
    )
    # A new password ends the open connections, after the fetch that each may be in.
    proxy.password = "another"
    for number in (2, 3, 4):
        broker.produce(source, [json.dumps({"id": number})])
        until(
            lambda: sorted(ids(broker, target)), list(range(1, number + 1)), seconds=120
        )


def test_glue_gets_new_keys_after_it_rejects_the_old(server, broker):
    sts, topic = Sts(3600), broker.topic()
    glue = Web(lambda *_: (400, {"__type": "AccessDeniedException"}))
    registry = f"aws.glue.schema_arn = 'arn:aws:glue:{REGION}:1:schema/r/s', aws.endpoint_url = '{glue.url}', {sts.options}"

    def issued_after_an_attempt():
        with pytest.raises(psycopg.Error, match="AccessDeniedException"):
            server.run(
                f"CREATE SOURCE s WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO ({registry})"
            )
        return len(sts.issued)

    start = time.monotonic()
    until(issued_after_an_attempt, 2)
    assert time.monotonic() - start > 9, "a missing permission must not flood STS"


def test_a_message_larger_than_the_producer_queue_is_rejected(server, broker):
    topic = broker.topic()
    sink = f"CREATE SINK s FROM t WITH ({broker.options(topic)}, properties.queue.buffering.max.kbytes = 10, on_error = 'record') {JSON}"
    server.run(
        "CREATE TABLE t (id INT, v TEXT) APPEND ONLY",
        sink,
        "INSERT INTO t VALUES (1, repeat('x', 20000)), (2, repeat('x', 10200))",
    )
    until(lambda: ids(broker, topic), [2])
    server.expect(
        server.errors("s", "message LIKE '%queue.buffering.max.kbytes is 10%'"),
        [("t",)],
    )


@pytest.mark.parametrize(
    "setting",
    [
        "queue.buffering.max.kbytes = '64MB'",
        "batch.size = 1.5",
        "linger.ms = '1s'",
        "message.timeout.ms = '30s'",
        "retries = 4294967297",
    ],
)
def test_a_number_that_librdkafka_would_misread_is_refused(server, broker, setting):
    server.run("CREATE TABLE t (id INT) APPEND ONLY")
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=setting.split()[0]):
        server.run(
            f"CREATE SINK s FROM t WITH ({broker.options(broker.topic())}, properties.{setting}) {JSON}"
        )


def short_timeout_options(proxy, topic, seconds=10):
    settings = [
        f"sync.call.timeout = '{seconds}s'",
        "compression.type = 'none'",
        f"sasl.username = '{USER}'",
        f"sasl.password = '{PASSWORD}'",
    ]
    return ", ".join(
        [
            proxy.options(topic, "PLAIN"),
            *(f"properties.{setting}" for setting in settings),
        ]
    )


@pytest.mark.full
@pytest.mark.cluster_nightly
def test_a_late_request_does_not_overwrite_newer_values(server, broker, folder):
    proxy, topic = SaslProxy(broker, folder), broker.topic()
    sink = f"CREATE SINK s FROM t WITH ({short_timeout_options(proxy, topic)}, exactly_once = 'false') FORMAT UPSERT ENCODE JSON"
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v TEXT)",
        sink,
        "INSERT INTO t VALUES (1, 'first')",
    )
    server.expect(
        "SELECT backlog FROM eddy_catalog.sinks",
        lambda rows: rows == [("0",)] and broker.read(topic),
    )
    proxy.bytes_per_second = 1000
    server.run("UPDATE t SET v = repeat('x', 20000)")
    server.expect("SELECT last_error IS NOT NULL FROM eddy_catalog.sinks", [("t",)], 60)
    proxy.bytes_per_second = 1e9
    server.run("UPDATE t SET v = 'last'")
    until(lambda: len(proxy.busy), 0, seconds=60)
    until(
        lambda: [json.loads(value)["v"][:5] for _, value in broker.read(topic)],
        ["first", "xxxxx", "last"],
        seconds=40,
    )


@pytest.mark.cluster_nightly
@pytest.mark.parametrize(
    "exactly_once", ["false", pytest.param("true", marks=pytest.mark.nightly)]
)
def test_a_replaced_writer_sends_no_more(server, broker, folder, exactly_once):
    fast, slow, topic = (
        SaslProxy(broker, folder),
        SaslProxy(broker, folder),
        broker.topic(),
    )
    slow.bytes_per_second, fast.context = 50_000, slow.context
    options = (
        f"{short_timeout_options(slow, topic, 30)}, exactly_once = '{exactly_once}'"
    )
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v TEXT)",
        f"CREATE SINK s FROM t WITH ({options}) FORMAT UPSERT ENCODE JSON",
    )
    server.run(
        "INSERT INTO t SELECT n, repeat('x', 1000) FROM generate_series(1, 250) n"
    )
    until(
        lambda: any(request.startswith(PRODUCE) for request in set(slow.requests)), True
    )
    server.run(
        "UPDATE t SET v = 'new'",
        f"ALTER SINK s SET properties.bootstrap.server = '127.0.0.1:{fast.port}'",
    )
    server.expect("SELECT backlog FROM eddy_catalog.sinks", [("0",)])
    # Long enough for the rest of the first batch to cross the slow link.
    time.sleep(5)
    assert [
        json.loads(value)["v"][:3] for value in dict(broker.read(topic)).values()
    ] == ["new"] * 250


@pytest.mark.full
@pytest.mark.cluster_nightly
def test_batches_fit_the_topic_when_the_message_limit_is_raised(server, broker):
    topic = broker.topic(**{"max.message.bytes": "20000"})
    settings = (
        "properties.message.max.bytes = 100000, properties.compression.type = 'none'"
    )
    server.run(
        "CREATE TABLE t (id INT, v TEXT) APPEND ONLY",
        f"CREATE SINK s FROM t WITH ({broker.options(topic)}, {settings}) {JSON}",
    )
    server.run(
        "INSERT INTO t SELECT n, repeat('x', 700) FROM generate_series(0, 4999) n"
    )
    until(lambda: sorted(ids(broker, topic)) == list(range(5000)), True)


@pytest.mark.full
@pytest.mark.parametrize(
    "setting", ["linger.ms = 5", "batch.size = 10000", "batch.num.messages = 5"]
)
@pytest.mark.cluster_nightly
def test_a_row_that_the_broker_rejects_in_a_transaction_is_recorded(
    server, broker, setting
):
    topic = broker.topic(**{"max.message.bytes": "20000"})
    settings = f"properties.message.max.bytes = 100000, properties.compression.type = 'none', properties.{setting}"
    server.run(
        "CREATE TABLE t (id INT, v TEXT) APPEND ONLY",
        f"CREATE SINK s FROM t WITH ({broker.options(topic)}, {settings}, on_error = 'record') {JSON}",
    )
    server.run(
        "INSERT INTO t SELECT n, repeat('x', CASE n WHEN 150 THEN 25000 ELSE 700 END) FROM generate_series(0, 299) n"
    )
    until(
        lambda: sorted(ids(broker, topic)),
        [number for number in range(300) if number != 150],
        seconds=90,
    )
    server.expect(server.errors("s", "count(*)"), [("1",)])


@pytest.mark.parametrize(
    "exactly_once", ["true", pytest.param("false", marks=pytest.mark.nightly)]
)
@pytest.mark.parametrize(
    "limit", ["quota", pytest.param("queue", marks=pytest.mark.nightly)]
)
@pytest.mark.cluster_nightly
@pytest.mark.full
def test_a_batch_that_takes_longer_than_the_timeout_is_delivered(
    server, broker, folder, limit, exactly_once
):
    proxy, topic, count = SaslProxy(broker, folder), broker.topic(), 1500
    proxy.bytes_per_second = 100_000
    options = f"{short_timeout_options(proxy, topic)}, exactly_once = '{exactly_once}'"
    options += (
        ", properties.queue.buffering.max.messages = 5" if limit == "queue" else ""
    )
    server.run(
        "CREATE TABLE t (id INT, v TEXT) APPEND ONLY",
        f"CREATE SINK s FROM t WITH ({options}) {JSON}",
    )
    server.run(
        f"INSERT INTO t SELECT n, repeat('x', 1000) FROM generate_series(0, {count - 1}) n"
    )
    if exactly_once == "true":
        until(lambda: bool(ids(broker, topic)), True, seconds=60)
        server.kill()
        server.restart()
    until(lambda: sorted(ids(broker, topic)), list(range(count)), seconds=90)


@pytest.mark.full
@pytest.mark.parametrize("service", ["OAUTHBEARER", "AWS_MSK_IAM", "glue"])
def test_a_rejected_login_names_its_failed_renewal(server, broker, folder, service):
    issuer, topic = (
        TokenEndpoint(3600) if service == "OAUTHBEARER" else Sts(3600),
        broker.topic(),
    )
    if service == "glue":
        glue = Web(lambda *_: (400, {"__type": "AccessDeniedException"}))
        registry = f"aws.glue.schema_arn = 'arn:aws:glue:{REGION}:1:schema/r/s', aws.endpoint_url = '{glue.url}', {issuer.options}"
        create = f"CREATE SOURCE s WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO ({registry})"
    else:
        create = f"CREATE SOURCE s (id INT) WITH ({SaslProxy(broker, folder, lambda _: 0).options(topic, service)}, {issuer.options}) {JSON}"

    def blames_the_issuer():
        with pytest.raises(psycopg.Error) as failure:
            server.run(create)
        return "could not renew the credentials" in str(failure.value)

    assert not blames_the_issuer()
    issuer.stop()
    until(blames_the_issuer, True, seconds=60)
    issuer.start()
    until(blames_the_issuer, False, seconds=60)


def test_a_failed_login_names_its_cause(server, broker, folder):
    endpoint, sts, topic = TokenEndpoint(), Sts(900), broker.topic()
    permanent = {"AKID": (Credentials("AKID", "first"), time.time() + 900)}
    proxy = SaslProxy(
        broker,
        folder,
        lambda token: endpoint.issued.get(token) or msk_expiry(token, permanent),
    )
    create = "CREATE SOURCE {} (id INT) WITH ({}, {}) " + JSON
    server.run(
        create.format("a", proxy.options(topic, "AWS_MSK_IAM"), keys()),
        create.format("b", proxy.options(topic, "OAUTHBEARER"), endpoint.options),
    )
    assert proxy.extensions == {"logicalCluster": "lkc-1"}
    shown = str(
        server.rows("SHOW CREATE SOURCE a") + server.rows("SHOW CREATE SOURCE b")
    )
    assert "s3cret" not in shown
    assert "'first'" not in shown
    for mechanism, options, cause in [
        ("OAUTHBEARER", endpoint.options.replace("s3cret", "wrong"), "invalid_client"),
        (
            "OAUTHBEARER",
            endpoint.options.replace(endpoint.url, f"http://127.0.0.1:{free_port()}"),
            "token endpoint",
        ),
        (
            "OAUTHBEARER",
            endpoint.options
            + ", properties.enable.sasl.oauthbearer.unsecure.jwt = 'true'",
            "unsecure",
        ),
        ("AWS_MSK_IAM", sts.options.replace("outside", "wrong"), "sts:AssumeRole"),
        ("AWS_MSK_IAM", keys("'wrong'"), "uthentication"),
        ("AWS_MSK_IAM", f"aws.region = '{REGION}'", "cloud-identity"),
        ("PLAIN", keys(), "needs a SASL mechanism with tokens"),
    ]:
        assert (
            cause
            in server.refusal(
                create.format("c", proxy.options(topic, mechanism), options)
            )[1]
        )


@pytest.mark.full
def test_an_issuer_that_hangs_times_out(server, broker, folder):
    endpoint = TokenEndpoint()
    options = endpoint.options.replace(endpoint.url, Web(lambda *_: time.sleep(15)).url)
    _, message = server.refusal(
        f"CREATE SOURCE s (id INT) WITH ({SaslProxy(broker, folder).options('t', 'OAUTHBEARER')}, {options}) {JSON}"
    )
    assert "token endpoint" in message
    assert "time" in message


def test_certificates_as_secrets_compression_and_prefixes(server, broker, folder):
    proxy, topic = SaslProxy(broker, folder), broker.topic()
    proxy.context.verify_mode = ssl.CERT_REQUIRED
    certificate, key = proxy.certificates.issue("client")
    server.run(
        f"CREATE SECRET certificate AS '{certificate}'",
        f"CREATE SECRET key AS '{key}'",
        "CREATE TABLE t (id INT) APPEND ONLY",
    )
    options = f"""{proxy.options(topic, "PLAIN")}, properties.sasl.username = 'ann', properties.sasl.password = '{PASSWORD}',
        properties.ssl.certificate.pem = SECRET certificate, properties.ssl.key.pem = SECRET key, group.id.prefix = 'team', properties.sync.call.timeout = '20s'"""
    for codec in ("gzip", "snappy", "lz4", "zstd"):
        server.run(
            f"CREATE SINK {codec} FROM t WITH ({options}, transactional.id.prefix = 'tx', properties.compression.type = '{codec}') {JSON}"
        )
    server.run(
        "INSERT INTO t SELECT generate_series(1, 100)",
        f"CREATE TABLE back (id INT) WITH ({options}, properties.fetch.wait.max.ms = 20) {JSON}",
    )
    server.expect("SELECT count(*) FROM back", [("400",)])
    assert all(
        any(name in request for request in list(proxy.requests))
        for name in (b"team-eddyline-", b"tx-eddyline-")
    )
    for option in (
        "plugin.library.paths",
        "sasl.kerberos.kinit.cmd",
        "transactional.id",
        "compression.type",
        "acks",
    ):
        assert (
            option.partition(".")[0]
            in server.refusal(
                f"CREATE SINK s FROM t WITH ({options}, properties.{option} = '0') {JSON}"
            )[1]
        )


@pytest.mark.cluster_sample
def test_topic_lists_and_patterns(server, broker):
    def produce(*topics):
        for topic in topics:
            broker.produce(
                topic,
                [(str(number), json.dumps({"id": number})) for number in range(10)],
            )

    produce(
        *(broker.topic(2, name) for name in ("orders-a", "orders-b", "old-orders-a"))
    )
    server.run(
        f"CREATE TABLE listed (id INT) INCLUDE TOPIC AS t WITH ({broker.options('orders-a, old-orders-a')}) {JSON}"
    )
    server.run(
        f"CREATE SOURCE s (id INT) INCLUDE TOPIC AS t WITH ({broker.options('orders-.*').replace('topic', 'topic.pattern')}) {JSON}"
    )
    server.run("CREATE MATERIALIZED VIEW matched AS SELECT * FROM s")
    produce(broker.topic(3, "orders-c"))
    server.expect("SELECT count(*) FROM matched", [("30",)])
    server.restart()
    produce("orders-a")
    server.expect(
        "SELECT t, count(*) FROM matched GROUP BY t ORDER BY t",
        [("orders-a", "20"), ("orders-b", "10"), ("orders-c", "10")],
    )
    server.expect(
        "SELECT t, count(*) FROM listed GROUP BY t ORDER BY t",
        [("old-orders-a", "10"), ("orders-a", "20")],
    )
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []
    assert (
        "nothing"
        in server.refusal(
            f"CREATE SOURCE u (id INT) WITH ({broker.options('orders-a,nothing')}) {JSON}"
        )[1]
    )


def test_a_registry_is_a_list_and_the_404_of_a_proxy_is_an_outage(
    server, broker, registry
):
    topic, proxy = broker.topic(), Web(lambda *_: (404, b"<html>Not Found</html>"))
    registry.handle(
        "POST",
        f"/subjects/{topic}-value/versions",
        {},
        json.dumps({"schema": json.dumps(SCHEMA)}),
    )
    urls = f"http://127.0.0.1:{free_port()}, {registry.url},{proxy.url}"
    server.run(
        f"CREATE TABLE t (*) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO (schema.registry = '{urls}')"
    )
    registry.stop()
    broker.produce(topic, [b"\0\0\0\0\1" + avro(SCHEMA, id=7)])
    server.expect("SELECT DISTINCT status FROM eddy_catalog.sources", [("retrying",)])
    registry.start()
    server.expect("SELECT * FROM t", [("7",)])


def test_a_lagging_registry_does_not_speak_for_one_that_is_down(
    server, broker, registry
):
    topic = broker.topic()
    broker.produce(topic, [b"\0\0\0\0\1" + avro(SCHEMA, id=7)])
    server.run(
        f"CREATE TABLE t (id INT) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO (schema.registry = 'http://127.0.0.1:{free_port()},{registry.url}')"
    )
    server.expect(
        "SELECT cause LIKE '%cannot be reached%' FROM eddy_catalog.health WHERE name = 't'",
        [("t",)],
    )


@pytest.mark.full
def test_a_registry_that_hangs_does_not_hold_up_the_next(server, broker, registry):
    topic = broker.topic()
    registry.handle(
        "POST",
        f"/subjects/{topic}-value/versions",
        {},
        json.dumps({"schema": json.dumps(SCHEMA)}),
    )
    registry.schemas *= 20
    # Twenty time-outs in a row would outlast the wait below.
    broker.produce(
        topic, [number.to_bytes(5) + avro(SCHEMA, id=number) for number in range(1, 21)]
    )
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        warning = server.notices(
            f"CREATE TABLE t (*) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO (schema.registry = '{url},{registry.url}')"
        )
        assert f"{url} cannot be reached: no answer" in warning
        server.expect("SELECT count(*) FROM t", [("20",)], 60)


def test_create_names_what_is_wrong_with_a_registry(server, broker, registry):
    topic, locked = broker.topic(), Web(lambda *_: (401, {}))
    options = f"WITH ({broker.options(topic)}) FORMAT PLAIN"
    for name, url, cause in [
        ("a", locked.url, "401"),
        ("b", "http://127.0.0.1:port", "invalid port"),
    ]:
        warning = server.notices(
            f"CREATE SOURCE {name} (id INT) {options} ENCODE AVRO (schema.registry = '{registry.url},{url}')"
        )
        assert cause in warning and registry.url not in warning
    for kind, schema, other in [
        ("AVRO", SCHEMA, "JSON"),
        ("JSON", {"type": "object", "properties": {"id": {}}}, "AVRO"),
    ]:
        registry.handle(
            "POST",
            f"/subjects/{topic}-value/versions",
            {},
            json.dumps({"schema": json.dumps(schema), "schemaType": kind}),
        )
        assert (
            f"of type {kind}, not {other}"
            in server.refusal(
                f"CREATE SOURCE c (*) {options} ENCODE {other} ({registry.option})"
            )[1]
        )


@pytest.mark.cluster_nightly
def test_glue(server, broker):
    glue, source, target = Glue(), broker.topic(), broker.topic()
    clause = f"FORMAT PLAIN ENCODE AVRO ({glue.options})"
    assert (
        "has no schema"
        in server.refusal(
            f"CREATE TABLE t (*) WITH ({broker.options(source)}) {clause}"
        )[1]
    )
    wider = SCHEMA | {
        "fields": [
            *SCHEMA["fields"],
            {"name": "note", "type": ["null", "string"], "default": None},
        ]
    }
    old, new = glue.register(SCHEMA), glue.register(wider)
    broker.produce(
        source,
        [
            b"\3\0" + old + avro(SCHEMA, id=1),
            b"no header",
            b"\3\5" + new + zlib.compress(avro(wider, id=2, note="b")),
        ],
    )
    server.run(
        f"CREATE TABLE t (*) APPEND ONLY WITH ({broker.options(source)}) {clause}"
    )
    server.expect("SELECT * FROM t ORDER BY id", [("1", None), ("2", "b")])
    server.expect(server.errors("t", "kind"), [("decode",)])
    server.run(
        f"CREATE SINK s AS SELECT * FROM t WHERE id = 2 WITH ({broker.options(target)}) {clause}"
    )
    until(
        lambda: [value for _, value in broker.read(target)],
        [b"\3\0" + new + avro(wider, id=2, note="b")],
    )


@pytest.mark.parametrize("kind", ["confluent", "glue"])
def test_dead_letters_are_replayed_with_their_schemas(server, broker, registry, kind):
    glue, topic = Glue(), broker.topic()
    registry.handle(
        "POST",
        f"/subjects/{topic}-value/versions",
        {},
        json.dumps({"schema": json.dumps(SCHEMA)}),
    )
    header, options = (
        (b"\3\0" + glue.register(SCHEMA), glue.options)
        if kind == "glue"
        else (b"\0\0\0\0\1", f"schema.registry = '{registry.url}'")
    )
    broker.produce(topic, [header + avro(SCHEMA, id=70_000)])
    server.run(
        f"CREATE TABLE t (id SMALLINT) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO ({options})",
        "CREATE TABLE wide (id INT)",
    )
    server.expect(server.errors("t", "kind"), [("decode",)])
    server.run("REPLAY ERRORS OF t INTO wide")
    assert server.rows("SELECT * FROM wide") == [("70000",)]


def test_a_topic_that_is_recreated_before_the_first_message_is_read(server, broker):
    topic = broker.topic()
    broker.produce(topic, ['{"id": 0}'] * 2)
    server.run(
        f"CREATE TABLE t (id INT) WITH ({broker.options(topic)}, scan.startup.mode = 'latest') {JSON}",
        "FLUSH",
    )
    server.kill()
    broker.admin.delete_topics([topic])[topic].result()
    broker.produce(broker.topic(name=topic), ['{"id": 1}'] * 3)
    server.start()
    server.expect("SELECT sum(id) FROM t", [("3",)])
