"""TLS and SASL with passwords."""

import json

import pytest

from harness.sasl import PASSWORD, USER, SaslProxy


@pytest.fixture
def secured(broker, folder):
    """The port of the proxy, whose certificate is `ca.pem`."""
    return SaslProxy(broker, folder).port


def connector(port, topic, mechanism, password, authority):
    options = {
        "bootstrap.server": f"127.0.0.1:{port}",
        "security.protocol": "sasl_ssl",
        "sasl.mechanism": mechanism,
    }
    options |= {"sasl.username": USER, "sasl.password": password} | (
        {"ssl.ca.location": authority} if authority else {}
    )
    return (
        f"WITH (connector = 'kafka', topic = '{topic}', "
        + ", ".join(f"properties.{name} = '{value}'" for name, value in options.items())
        + ")"
    )


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_rows_go_in_and_out_over_tls_and_sasl(
    server, broker, secured, folder, mechanism
):
    source, target = broker.topic(), broker.topic()
    broker.produce(source, ['{"id": 1}'])
    clauses = [
        connector(secured, topic, mechanism, PASSWORD, folder / "ca.pem")
        + " FORMAT PLAIN ENCODE JSON"
        for topic in (source, target)
    ]
    server.run(
        f"CREATE SOURCE s (id INT) {clauses[0]}", f"CREATE SINK out FROM s {clauses[1]}"
    )
    server.expect("SELECT delivered FROM eddy_catalog.sinks", [("1",)])
    assert [json.loads(value) for _, value in broker.read(target)] == [{"id": 1}]


def test_a_wrong_password_and_an_unknown_authority_are_named(
    server, broker, secured, folder
):
    for password, authority, cause in [
        ("wrong", folder / "ca.pem", "uthentication"),
        (PASSWORD, None, "certificate"),
    ]:
        clause = connector(
            secured, broker.topic(), "SCRAM-SHA-256", password, authority
        )
        assert (
            cause
            in server.refusal(
                f"CREATE SOURCE s (id INT) {clause} FORMAT PLAIN ENCODE JSON"
            )[1]
        )
