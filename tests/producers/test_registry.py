"""Schema registries of Confluent 8: GUIDs, contexts and OAuth."""

import json
import urllib.parse
import uuid

import pytest

from harness import Web

pytestmark = pytest.mark.cluster_nightly

SCHEMA = {"type": "record", "name": "r", "fields": [{"name": "id", "type": "int"}]}
FOUND, NOT_FOUND = (200, {"schema": json.dumps(SCHEMA)}), (404, {"error_code": 40403})


def table(broker, topic, options):
    return f"CREATE TABLE t (id INT) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO ({options})"


def record(id):
    return bytes([2 * id])


def test_a_guid_in_a_header_or_before_the_data(server, broker):
    guid, topic = uuid.UUID(int=1 << 100 | 7), broker.topic()
    known = (f"/schemas/guids/{guid}", "/schemas/ids/1")
    registry = Web(lambda _, path, *__: FOUND if path in known else NOT_FOUND)
    broker.produce(
        topic, [record(1)], headers={"__value_schema_id": b"\1" + guid.bytes}
    )
    broker.produce(topic, [b"\1" + guid.bytes + record(2), b"\0\0\0\0\1" + record(3)])
    server.run(table(broker, topic, f"schema.registry = '{registry.url}'"))
    server.expect("SELECT id FROM t ORDER BY id", [("1",), ("2",), ("3",)])
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []


def test_a_context_behind_oauth(server, broker):
    def handle(_method, path, headers, _body):
        login = headers["authorization"], headers["target-sr-cluster"]
        if login != ("Bearer issued", "lsrc-1"):
            return 401, {"error_code": 401}
        is_known = urllib.parse.unquote(path) == "/schemas/ids/1?subject=:.staging:"
        return FOUND if is_known else NOT_FOUND

    issuer = Web(lambda *_: (200, {"access_token": "issued", "expires_in": 3600}))
    options = {
        "context": "staging",
        "bearer.auth.issuer.endpoint.url": issuer.url,
        "bearer.auth.client.id": "ann",
        "bearer.auth.client.secret": "s3cret",
        "bearer.auth.logical.cluster": "lsrc-1",
    }
    listed = "".join(
        f", schema.registry.{name} = '{of}'" for name, of in options.items()
    )
    topic = broker.topic()
    broker.produce(topic, [b"\0\0\0\0\1" + record(1)])
    create = table(broker, topic, f"schema.registry = '{Web(handle).url}'{listed}")
    assert "401" in server.refusal(create.replace("lsrc-1", "other"))[1]
    server.run(create)
    server.expect("SELECT id FROM t", [("1",)])
    assert "s3cret" not in str(server.rows("SHOW CREATE TABLE t"))


def test_a_raw_key_is_not_taken_for_a_guid(server, broker):
    key, topic = b"\1" + b"x" * 19, broker.topic()
    broker.produce(topic, [(key, b"\0\0\0\0\1" + record(1))])
    create = table(broker, topic, f"schema.registry = '{Web(lambda *_: FOUND).url}'")
    server.run(
        create.replace("id INT", "k BYTEA PRIMARY KEY, id INT").replace(
            "PLAIN", "UPSERT"
        )
    )
    server.expect("SELECT encode(k, 'hex'), id FROM t", [(key.hex(), "1")])


@pytest.mark.full
def test_keys_keep_their_schema_when_their_subject_gets_a_version(
    server, broker, registry
):
    topic = broker.topic()
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1), (2)",
        f"CREATE SINK s FROM t WITH ({broker.options(topic)}) FORMAT UPSERT ENCODE AVRO ({registry.option})",
    )
    assert server.rows("VERIFY SINK s") == []
    [first] = registry.subjects[f"{topic}-key"]
    commented = json.loads(registry.schemas[first - 1]["schema"]) | {"doc": "A key."}
    body = json.dumps({"schema": json.dumps(commented)})
    registry.handle("POST", f"/subjects/{topic}-key/versions", {}, body)
    assert server.rows("VERIFY SINK s") == []
    server.restart()
    server.run("DELETE FROM t WHERE id = 1", "FLUSH")
    assert server.rows("VERIFY SINK s") == []
    assert [value is None for value in dict(broker.read(topic)).values()].count(
        False
    ) == 1
