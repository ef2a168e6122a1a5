"""CREATE tries its credentials, and reads the settings that a guarantee rests on. Those
of Kafka and of the search and broker connectors are tested with them.
"""

import pytest

from connectors import peers
from harness import Web, free_port, until
from harness.guarantees import expect_guarantee

pytestmark = pytest.mark.cluster_nightly

JSON = "FORMAT PLAIN ENCODE JSON"
UNCHECKED = "validate = 'false'"


@pytest.fixture
def server(server):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "INSERT INTO t VALUES (1)",
        "CREATE SECRET login AS 'wrong'",
    )
    return server


@pytest.mark.cluster_sample
def test_the_check_is_repeated_with_the_connection(server, postgres):
    postgres.run("CREATE UNLOGGED TABLE t (id INT PRIMARY KEY)")
    create = (
        f"CREATE SINK s FROM t {postgres.sink('t', type='upsert', primary_key='id')}"
    )
    assert 'best effort: table "t" is unlogged' in server.notices(create)
    expect_guarantee(server, "s", "best effort", "unlogged", is_weakened=True)
    [(requested, remedy)] = server.rows(
        "SELECT requested, remedy FROM eddy_catalog.guarantees"
    )
    assert (requested, "SET LOGGED" in remedy) == ("exactly once", True)
    postgres.run(
        "ALTER TABLE t SET LOGGED",
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()",
    )
    server.run("INSERT INTO t VALUES (2)")
    expect_guarantee(server, "s", "exactly once", "can lose commits")
    until(lambda: postgres.value("SELECT count(*) FROM t"), "2")


def test_without_validation_nothing_is_asked(server):
    options = f"connector = 'postgres', host = '127.0.0.1', port = {free_port()}, user = 'ann', database = 'd', table = 't', type = 'upsert', primary_key = 'id'"
    assert "refused" in server.refusal(f"CREATE SINK s FROM t WITH ({options})")[1]
    server.run(f"CREATE SINK s FROM t WITH ({options}, {UNCHECKED})")
    server.expect(
        "SELECT status FROM eddy_catalog.health WHERE name = 's'", [("stalled",)]
    )
    assert server.rows("SELECT caveat FROM eddy_catalog.guarantees") == [
        ("the settings of the other system are not checked",)
    ]
    capture = f"CREATE SOURCE shop WITH (connector = 'postgres-cdc', hostname = '127.0.0.1', username = 'ann', database.name = 'd', {UNCHECKED})"
    assert "validate" in server.refusal(capture)[1]


def test_a_wrong_key_of_a_bucket_fails(server, folder):
    peer = peers.FileSource(folder)
    create = f"CREATE TABLE copy (id INT) WITH ({peer.options}%s) {JSON}"
    state, message = server.refusal(create % "")
    assert (state, UNCHECKED in message) == ("42501", True)
    server.run(create % f", {UNCHECKED}", "ALTER SECRET login AS 'first'")
    peer.send([{"id": 1}])
    server.expect("TABLE copy", [("1",)])


def test_a_registry_that_refuses_the_login_fails(server, broker):
    registry = Web(lambda *_: (401, {"error_code": 401, "message": "Unauthorized"}))
    encoding = f"ENCODE AVRO (schema.registry = '{registry.url}')"
    options = broker.options(broker.topic())
    for statement in [
        f"CREATE TABLE copy (id INT) WITH ({options}) FORMAT PLAIN {encoding}",
        f"CREATE SINK s FROM t WITH ({options}) FORMAT UPSERT {encoding}",
    ]:
        assert "401" in server.refusal(statement)[1]


def test_a_redis_user_needs_the_key_of_the_position(server, redis):
    redis.call("ACL", "SETUSER", "ann", "on", ">first", "+@all", "~row:*")
    create = f"""CREATE SINK s FROM t WITH (connector = 'redis', redis.url = 'redis://ann:first@127.0.0.1:{redis.port}/2', primary_key = 'id')
        FORMAT UPSERT ENCODE JSON (key_format = 'row:{{id}}')"""
    state, message = server.refusal(create)
    assert (state, "~eddyline:sink:*" in message) == ("42501", True)
    assert redis.all("*") == {}
    redis.call("ACL", "SETUSER", "ann", "~eddyline:sink:*")
    assert server.notices(create) == ""
    until(lambda: redis.all("row:*"), {"row:1": '{"id":1}'})
    expect_guarantee(server, "s", "exactly once")
