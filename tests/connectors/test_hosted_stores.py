"""Redis and S3 as they are operated: eviction, moving slots, restricted and rotated keys."""

import socket

import pytest

from harness import until
from harness.databases import RedisCluster
from harness.processes import free_port

pytestmark = pytest.mark.cluster_nightly

TEMPLATE = (
    "FORMAT UPSERT ENCODE TEMPLATE (key_format = 'row:{id}', value_format = '{n}')"
)


def test_redis_may_evict_the_position(server, redis):
    redis.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        f"CREATE SINK s FROM t WITH (connector = 'redis', redis.url = '{redis.url}', primary_key = 'id') {TEMPLATE}",
    )
    server.run("INSERT INTO t VALUES (1, 1)")
    redis.call(
        "DEL",
        *until(lambda: redis.all("eddyline:*"), lambda found: "1" in found.values()),
    )
    server.run("UPDATE t SET n = 2")
    until(lambda: redis.all("row:*"), {"row:1": "2"})


@pytest.mark.cluster_sample
def test_a_slot_of_redis_cluster_moves(server):
    cluster = RedisCluster()
    urls = ", ".join(f'"{node.url[:-2]}"' for node in cluster.nodes)
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        f"CREATE SINK s FROM t WITH (connector = 'redis', redis.url = '[{urls}]', primary_key = 'id') {TEMPLATE}",
    )
    assert "p%40ss" not in str(server.rows("SHOW CREATE SINK s"))
    slot = cluster.nodes[0].call("CLUSTER", "KEYSLOT", "row:1")
    old, new = cluster.nodes[:: 1 if slot < 8192 else -1]
    new.call("CLUSTER", "SETSLOT", str(slot), "IMPORTING", old.call("CLUSTER", "MYID"))
    old.call("CLUSTER", "SETSLOT", str(slot), "MIGRATING", new.call("CLUSTER", "MYID"))
    server.run("INSERT INTO t VALUES (1, 1)")
    until(lambda: new.call("CLUSTER", "COUNTKEYSINSLOT", str(slot)), 1)
    for node in (new, old):
        node.call("CLUSTER", "SETSLOT", str(slot), "NODE", new.call("CLUSTER", "MYID"))
    server.run("UPDATE t SET n = 2")
    until(lambda: new.all("row:*"), {"row:1": "2"})


def test_an_unreachable_node_of_redis_cluster_is_named(server):
    cluster = RedisCluster()
    first, second = cluster.nodes
    first.call(
        "CONFIG",
        "SET",
        "cluster-require-full-coverage",
        "no",
        "cluster-node-timeout",
        "600000",
    )
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        f"CREATE SINK s FROM t WITH (connector = 'redis', redis.url = '{first.url[:-2]}', primary_key = 'id') {TEMPLATE}",
    )
    second.kill()
    server.run("INSERT INTO t SELECT generate_series(1, 50), 0")
    server.restart()
    server.expect(
        "SELECT last_error FROM eddy_catalog.sinks",
        lambda rows: f"check that 127.0.0.1:{second.port} is reachable" in str(rows),
    )
    second.start()
    until(lambda: len(cluster.all("row:*")), 50)


def test_a_new_writer_closes_its_predecessors_connections_to_redis_cluster(server):
    cluster = RedisCluster()
    node = cluster.nodes[1]
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        f"CREATE SINK s FROM t WITH (connector = 'redis', redis.url = '{node.url[:-2]}', primary_key = 'id') {TEMPLATE}",
    )
    server.run("INSERT INTO t VALUES (1, 1)")
    name = next(iter(until(lambda: cluster.all("eddyline:*"), bool))).split(":")[2]
    assert f" name={name} " in node.text("CLIENT", "LIST")
    # The first is what a network partition leaves of a connection.
    stale, other = (
        socket.create_connection(("127.0.0.1", node.port), timeout=30) for _ in range(2)
    )
    for client, its_name in [(stale, name), (other, name + "0")]:
        for line in [f"AUTH {node.password}", f"CLIENT SETNAME {its_name}"]:
            client.sendall(f"{line}\r\n".encode())
            assert client.recv(100) == b"+OK\r\n"
    server.run("ALTER SINK s PAUSE", "ALTER SINK s RESUME", "UPDATE t SET n = 2")
    until(lambda: cluster.all("row:*"), {"row:1": "2"})
    other.sendall(b"PING\r\n")
    assert (stale.recv(100), other.recv(100)) == (b"", b"+PONG\r\n")


def test_a_reopened_connection_to_redis_cluster_has_the_sinks_name(server):
    cluster = RedisCluster()
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        f"CREATE SINK s FROM t WITH (connector = 'redis', redis.url = '{cluster.nodes[0].url[:-2]}', primary_key = 'id') {TEMPLATE}",
    )
    server.run("INSERT INTO t VALUES (1, 1)")
    server.expect("SELECT delivered FROM eddy_catalog.sinks", [("1",)])
    name = next(iter(cluster.all("eddyline:*"))).split(":")[2]
    for node in cluster.nodes:
        node.call("CLIENT", "KILL", "TYPE", "normal")
    server.run("UPDATE t SET n = 2")
    until(lambda: cluster.all("row:*"), {"row:1": "2"})
    assert [
        f" name={name} " in node.text("CLIENT", "LIST") for node in cluster.nodes
    ] == [True, True]


@pytest.mark.parametrize("node", [0, 1])
def test_any_node_of_redis_cluster_loses_writes(server, node):
    cluster = RedisCluster()
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
        "INSERT INTO t SELECT generate_series(1, 50), 0",
    )
    server.run(
        f"CREATE SINK s FROM t WITH (connector = 'redis', redis.url = '{cluster.nodes[0].url[:-2]}', primary_key = 'id') {TEMPLATE}"
    )
    server.expect("SELECT delivered FROM eddy_catalog.sinks", [("50",)])
    cluster.nodes[node].call("FLUSHALL")
    server.run("INSERT INTO t VALUES (0, 0)")
    until(
        lambda: (
            len(cluster.all("row:*")) == 51
            or "were delivered"
            in str(server.rows("SELECT last_error FROM eddy_catalog.sinks"))
        ),
        True,
    )


def test_a_file_sink_with_restricted_and_rotated_keys(server, bucket):
    def path(name):
        return "path = '" + bucket.url.replace("bucket?", f"bucket/{name}/?") + "'"

    def sink(name, more=""):
        return f"CREATE SINK {name} FROM t WITH (connector = 'file', {path(name)}, rollover_seconds = 1, partition_by = 'place'{more}) FORMAT PLAIN ENCODE JSON"

    def files(name):
        return sum(key.startswith(f"{name}/place=") for key in list(bucket.objects))

    server.run(
        "CREATE TABLE t (place TEXT, n INT) APPEND ONLY",
        f"INSERT INTO t VALUES ('{'東' * 30}', 1)",
    )
    bucket.denied = {"DELETE"}
    assert "may not delete" in server.notices(sink("kept"))
    until(lambda: files("kept"), 1)
    bucket.key_id = "next"
    bucket.url = bucket.url.replace("id=key", "id=next")
    assert "path" in server.refusal(f"ALTER SINK kept SET ({path('elsewhere')})")[1]
    server.run(f"ALTER SINK kept SET ({path('kept')})", "INSERT INTO t VALUES ('b', 2)")
    until(lambda: files("kept"), 2)
    bucket.denied = {"DELETE", "GET", "HEAD", "LIST"}
    assert "exactly_once = 'false'" in server.refusal(sink("blind"))[1]
    server.run(sink("blind", ", exactly_once = 'false'"))
    until(lambda: files("blind"), 2)


def test_an_error_names_every_listed_redis_node(server):
    nodes = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    urls = ",".join(f"redis://:hidden@{node}" for node in nodes)
    server.run("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    _, message = server.refusal(
        f"CREATE SINK s FROM t WITH (connector = 'redis', redis.url = '{urls}', primary_key = 'id') {TEMPLATE}"
    )
    assert ", ".join(nodes) in message
    assert "hidden" not in message
