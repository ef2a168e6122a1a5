"""TLS, OAUTHBEARER and quotas."""

import base64
import json
import time

import pytest

from harness import Web, start_for_fixture, until
from harness.apache_kafka import USER, ApacheKafka, run_tool
from harness.certificates import Certificates
from kafka.pipelines import GAPS, JSON, expect_ids, produce, table

pytestmark = [pytest.mark.full, pytest.mark.cluster_nightly]

TOKEN_SECONDS = 10


@pytest.fixture(scope="module")
def kafka(request, tmp_path_factory):
    certificates = Certificates(tmp_path_factory.mktemp("certificates"))
    started = start_for_fixture(request, ApacheKafka, certificates=certificates)
    for operation, resource, prefix in [
        ("ALL", "TOPIC", "topic"),
        ("ALL", "GROUP", "eddyline"),
        ("ALL", "TRANSACTIONAL_ID", "eddyline"),
    ]:
        started.grant(operation, resource, prefix)
    return started


def trust(kafka):
    return f"properties.ssl.ca.pem = '{kafka.certificates.authority.read_text()}'"


def scram(kafka, topic):
    return kafka.user_options(topic).replace("sasl_plaintext", "sasl_ssl")


def copy(server, kafka, options):
    """Creates the table `t` and a sink of it. Returns their topics."""
    source, target = kafka.topic(), kafka.topic()
    server.run(
        table(options(source)).replace(") WITH", ") APPEND ONLY WITH"),
        f"CREATE SINK out FROM t WITH ({options(target)}) {JSON}",
    )
    return source, target


def expect_copied(server, kafka, target, count):
    expect_ids(server, range(count))
    query = "SELECT delivered, backlog FROM eddy_catalog.sinks"
    server.expect(query, [(str(count), "0")])
    ids = [json.loads(value)["id"] for value in kafka.read_with_java(target)]
    assert (sorted(ids), server.rows(GAPS)) == (list(range(count)), [])


def test_scram_over_tls(server, kafka):
    options = scram(kafka, kafka.topic())
    assert "certificate" in server.refusal(table(options))[1]
    wrong = f"{options.replace("'secret'", "'wrong'")}, {trust(kafka)}"
    assert "authentication" in server.refusal(table(wrong))[1].lower()
    source, target = copy(
        server, kafka, lambda of: f"{scram(kafka, of)}, {trust(kafka)}"
    )
    produce(kafka, source, range(100))
    expect_copied(server, kafka, target, 100)


def test_tokens_are_renewed(server, kafka):
    issued = []

    def issue(*_):
        now = int(time.time())
        parts = [{"alg": "none"}, {"sub": USER, "iat": now, "exp": now + TOKEN_SECONDS}]
        encoded = [base64.urlsafe_b64encode(json.dumps(of).encode()) for of in parts]
        issued.append(now)
        token = b".".join([*encoded, b""]).replace(b"=", b"").decode()
        return 200, {"access_token": token, "expires_in": TOKEN_SECONDS}

    login = {
        "bootstrap.server": f"127.0.0.1:{kafka.login_ports[1]}",
        "security.protocol": "sasl_ssl",
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.token.endpoint.url": Web(issue).url,
        "sasl.oauthbearer.client.id": USER,
        "sasl.oauthbearer.client.secret": "secret",
    }
    listed = ", ".join(f"properties.{name} = '{of}'" for name, of in login.items())
    source, target = copy(
        server,
        kafka,
        lambda of: f"connector = 'kafka', topic = '{of}', {listed}, {trust(kafka)}",
    )
    produce(kafka, source, range(100))
    until(lambda: issued[-1] - issued[0], lambda span: span > 2 * TOKEN_SECONDS)
    produce(kafka, source, range(100, 200))
    expect_copied(server, kafka, target, 200)


def test_a_quota_only_slows_down(server, kafka):
    def change(*arguments):
        run_tool(
            "org.apache.kafka.tools.ConfigCommand",
            f"--bootstrap-server={kafka.address}",
            "--alter",
            f"--user={USER}",
            *arguments,
        )

    rates = ["producer_byte_rate", "consumer_byte_rate"]
    change(f"--add-config={','.join(f'{rate}=20000' for rate in rates)}")
    try:
        source, target = copy(
            server, kafka, lambda of: f"{scram(kafka, of)}, {trust(kafka)}"
        )
        for first in range(0, 25_000, 5000):
            produce(kafka, source, range(first, first + 5000))
        expect_copied(server, kafka, target, 25_000)
    finally:
        change(f"--delete-config={','.join(rates)}")
