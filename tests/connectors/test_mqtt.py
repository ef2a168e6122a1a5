"""MQTT."""

import pytest

from harness import free_port, until
from harness.brokers import Mosquitto
from harness.certificates import Certificates

pytestmark = pytest.mark.cluster_nightly

JSON = "FORMAT PLAIN ENCODE JSON"


def table(mqtt, more=""):
    return f"CREATE TABLE t (id INT) INCLUDE TOPIC AS topic WITH ({mqtt.options()}, topic = 'a/+/c,b/#'{more}) {JSON}"


def test_wildcards_large_packets_and_a_lost_session(server):
    mqtt = Mosquitto()
    mqtt.publish("b/kept", [{"id": 0}], retain=True)
    server.run(table(mqtt, ", max_packet_size = 1000000"))
    mqtt.publish(
        "a/1/c",
        [{"id": 1, "v": "x" * 900_000}, {"id": 2, "v": "x" * 3_000_000}, {"id": 3}],
    )
    mqtt.publish("a/1/d", [{"id": 4}])
    mqtt.publish("b", [{"id": 5}])
    server.expect(
        "SELECT * FROM t ORDER BY id",
        [("0", "b/kept"), ("1", "a/1/c"), ("3", "a/1/c"), ("5", "b")],
    )
    mqtt.kill()
    mqtt.start()
    server.expect(
        server.errors("t", "kind, message"),
        lambda rows: (
            len(rows) == 2 and "1000000" in rows[0][1] and "no session" in rows[1][1]
        ),
    )


def test_messages_that_are_not_durable_come_again(server):
    mqtt = Mosquitto()
    server.run(table(mqtt))
    for first in range(0, 3000, 1000):
        mqtt.publish("b", ({"id": number} for number in range(first, first + 1000)))
        server.restart()
    server.expect("SELECT count(DISTINCT id) FROM t", [("3000",)])


@pytest.mark.cluster_sample
def test_retained_messages_follow_a_table_over_tls(server, folder):
    certificates, port = Certificates(folder), free_port()
    bundle = certificates.bundle("server")
    mqtt = Mosquitto(
        f"listener {port} 127.0.0.1\ncafile {certificates.authority}\ncertfile {bundle}\nkeyfile {bundle}\nrequire_certificate true"
    )
    options = (
        mqtt.options().replace(mqtt.url, f"mqtts://127.0.0.1:{port}")
        + ", topic.field = 'k', primary_key = 'k', retain = 'true', on_error = 'record'"
    )
    server.run("CREATE TABLE u (k TEXT PRIMARY KEY, n INT)")
    assert (
        "certificate"
        in server.refusal(
            f"CREATE SINK s FROM u WITH ({options}) FORMAT UPSERT ENCODE JSON"
        )[1]
    )
    server.run(
        f"CREATE SINK s FROM u WITH ({options}, {certificates.client_options()}) FORMAT UPSERT ENCODE JSON"
    )
    server.run(
        "INSERT INTO u VALUES ('r/a', 1), ('r/#', 0), ('$SYS/x', 0), ('r/b', 2)",
        "FLUSH",
        "DELETE FROM u WHERE n = 1",
        "UPDATE u SET n = 3 WHERE n = 2",
    )
    until(lambda: mqtt.read("r/#"), [("r/b", b'{"k":"r/b","n":3}')])
    server.expect(server.errors("s", "kind"), [("sink",)] * 2)


def test_create_names_the_cause(server):
    mqtt = Mosquitto()
    for statement, cause in [
        (table(mqtt).replace("first", "wrong"), "NotAuthorized"),
        (table(mqtt).replace(str(mqtt.port), str(free_port())), "refused"),
        (table(mqtt).replace("b/#", "#/b"), "topic filters"),
        (table(mqtt).replace("TABLE", "SOURCE"), "CREATE TABLE"),
        (
            f"CREATE TABLE t (*) WITH ({mqtt.options()}, topic = 'a') FORMAT PLAIN ENCODE JSON",
            "Declare the columns",
        ),
        (table(mqtt, ", qos = 'exactly_once'"), "at_least_once"),
    ]:
        assert cause in server.refusal(statement)[1]


def test_a_session_has_one_table_and_ends_with_it(server):
    mqtt = Mosquitto()
    create = table(mqtt, ", client_id = 'own'")
    server.run(create)
    assert "same client_id" in server.refusal(create.replace("TABLE t", "TABLE u"))[1]
    server.run("DROP TABLE t", create.replace("b/#", "new"))
    for topic in ("b", "new"):
        mqtt.publish(topic, [{"id": 1}])
    server.expect("SELECT topic FROM t", [("new",)])


def test_an_older_subscription_of_the_session_adds_no_rows(server):
    mqtt = Mosquitto()
    mqtt.read("other")
    server.run(table(mqtt, ", client_id = 'reader of other'"))
    for topic in ("other", "b"):
        mqtt.publish(topic, [{"id": 1}])
    server.expect("SELECT topic FROM t", [("b",)])
    server.expect(
        server.errors("t", "message"), lambda rows: "older subscription" in str(rows)
    )
