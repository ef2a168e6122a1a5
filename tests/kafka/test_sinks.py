"""What a sink needs of the brokers is named when it is missing."""

import pytest

from harness.apache_kafka import ApacheKafka
from kafka.pipelines import JSON, expect_health

pytestmark = [pytest.mark.full, pytest.mark.cluster_nightly]

# A missing topic shows only as a timeout.
IMPATIENT = "properties.sync.call.timeout = '10s'"


@pytest.fixture
def server(server):
    server.run("CREATE TABLE t (id INT) APPEND ONLY", "INSERT INTO t VALUES (1)")
    return server


def sink(options):
    return f"CREATE SINK out FROM t WITH ({options}) {JSON}"


def expect_delivered(server, count):
    query = "SELECT delivered, backlog, last_error FROM eddy_catalog.sinks"
    server.expect(query, [(str(count), "0", None)])


def test_each_missing_acl_is_named(server, kafka):
    topic = kafka.topic()
    create = sink(kafka.user_options(topic))
    for operation, resource, name, prefix in [
        ("DESCRIBE", "TOPIC", f'topic "{topic}"', topic),
        ("WRITE", "TOPIC", f'topic "{topic}"', topic),
        ("READ", "TOPIC", f'topic "{topic}"', topic),
        ("WRITE", "TRANSACTIONAL_ID", 'transactional ID "eddyline-check"', "eddyline"),
        ("READ", "GROUP", 'group "eddyline-check"', "eddyline"),
    ]:
        state, message = server.refusal(create)
        assert (state, f"ACL {operation} on {name}" in message) == ("42501", True)
        kafka.grant(operation, resource, prefix)
    server.run(create)
    expect_delivered(server, 1)
    kafka.revoke("WRITE", "TOPIC", topic)
    server.run("INSERT INTO t VALUES (2)")
    expect_health(server, "out", "stalled", f'ACL WRITE on topic "{topic}"')
    kafka.grant("WRITE", "TOPIC", topic)
    expect_delivered(server, 2)
    assert kafka.read_with_java(topic) == ['{"id":1}', '{"id":2}']


def test_without_transactions_write_suffices(server, kafka):
    topic = kafka.topic()
    kafka.grant("WRITE", "TOPIC", topic)
    server.run(sink(f"{kafka.user_options(topic)}, exactly_once = 'false'"))
    expect_delivered(server, 1)
    server.expect(
        "SELECT guarantee, remedy FROM eddy_catalog.guarantees",
        lambda rows: rows[0][0] is None and "DESCRIBE_CONFIGS" in str(rows),
    )


def test_a_deleted_topic_is_named(server, kafka):
    topic = kafka.topic()
    server.run(sink(f"{kafka.options(topic)}, {IMPATIENT}"))
    expect_delivered(server, 1)
    kafka.delete(topic)
    server.run("INSERT INTO t VALUES (2)")
    expect_health(server, "out", "stalled", topic, "does not exist")
    kafka.topic(name=topic)
    expect_delivered(server, 2)


def test_a_compacted_topic_needs_keys(server, kafka):
    topic = kafka.topic(cleanup_policy="compact")
    cause = f'topic "{topic}" is compacted'
    assert cause in server.notices(sink(f"{kafka.options(topic)}, on_error = 'record'"))
    expect_health(server, "out", "stalled", cause)
    assert server.rows("SELECT * FROM eddy_catalog.errors") == []
    server.run("DROP SINK out")
    assert server.notices(sink(f"{kafka.options(topic)}, primary_key = 'id'")) == ""
    expect_delivered(server, 1)


def test_too_few_brokers_for_transactions(server):
    kafka = ApacheKafka(settings={"transaction.state.log.replication.factor": 3})
    options = kafka.options(kafka.topic())
    _, message = server.refusal(sink(options))
    assert "transaction.state.log.replication.factor is 3" in message
    assert "exactly_once = 'false'" in message
    server.run(sink(f"{options}, exactly_once = 'false'"))
    expect_delivered(server, 1)
