"""NATS JetStream."""

import base64
import binascii
import contextlib
import json
import re
import socket
import socketserver
import subprocess
import threading
import time

import pytest

from harness import free_port, until
from harness.brokers import Nats
from harness.certificates import Certificates
from harness.guarantees import expect_guarantee

pytestmark = pytest.mark.cluster_nightly

JSON = "FORMAT PLAIN ENCODE JSON"
ACKNOWLEDGED = ", consumer.ack_policy = 'explicit', consumer.durable_name = 'copy'"
IDS = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM t"


@pytest.fixture
def nats():
    started = Nats()
    started.stream("events")
    return started


def table(nats, more="", name="t", stream="events"):
    return f"CREATE TABLE {name} (id INT) WITH ({nats.options()}, stream = '{stream}'{more}) {JSON}"


def publish(nats, *ids, subject="events.a", **options):
    nats.publish(subject, [{"id": number} for number in ids], **options)


@pytest.mark.cluster_sample
def test_subjects_metadata_and_starting_points(server, nats):
    publish(nats, 1, headers={"trace": "abc"})
    publish(nats, 2, subject="events.b")
    time.sleep(0.01)
    since = int(time.time() * 1000)
    publish(nats, 3, subject="events.c.d")
    included = (
        "INCLUDE SUBJECT AS s INCLUDE OFFSET AS o INCLUDE HEADER 'trace' VARCHAR AS h"
    )
    server.run(
        f"CREATE SOURCE s (id INT) {included} WITH ({nats.options()}, stream = 'events', subject = 'events.a,events.c.>') {JSON}"
    )
    assert server.rows("SELECT id FROM s LIMIT 1") == [("1",)]
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT * FROM s",
        table(nats, ", scan.startup.mode = 'latest'"),
    )
    server.run(
        table(nats, f", scan.startup.timestamp.millis = {since}", "timed"),
        table(nats, ", subject = 'events.*'", "filtered"),
    )
    publish(nats, 4, subject="events.b")
    server.expect(
        "SELECT * FROM v ORDER BY id",
        [("1", "events.a", "1", "abc"), ("3", "events.c.d", "3", None)],
    )
    server.expect(
        f"SELECT ({IDS}), (SELECT sum(id) FROM timed), (SELECT sum(id) FROM filtered)",
        [("4", "7", "7")],
    )
    server.expect("SELECT DISTINCT lag FROM eddy_catalog.sources", [("0",)])
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []


def test_a_subject_that_partly_overlaps_the_stream(server, nats):
    nats.stream("jobs", retention="workqueue")
    assert (
        "jobs.>"
        in server.refusal(
            table(nats, f", subject = '*.b'{ACKNOWLEDGED}", stream="jobs")
        )[1]
    )
    for number, subject in enumerate(
        ["events.a", "events.b", "events.b.c", "events.b"]
    ):
        publish(nats, number, subject=subject)
    server.run(
        table(nats, ", subject = '*.b'"), table(nats, ", subject = '>'", "every")
    )
    server.expect(f"SELECT ({IDS}), count(*) FROM every", [("1 3", "4")])


def test_a_purge_and_a_new_stream_are_recorded(server, nats):
    publish(nats, 1)
    server.run(table(nats))
    server.expect(IDS, [("1",)])
    server.run("FLUSH")
    server.kill()
    publish(nats, 2, 3, 4)
    nats.api("STREAM.PURGE.events", keep=1)
    server.start()
    server.expect(IDS, [("1 4",)])
    server.expect(
        server.errors("t", "message"), [("messages 2 to 3 are no longer kept",)]
    )
    nats.api("STREAM.DELETE.events")
    nats.stream("events")
    publish(nats, 5, 6, 7, 8, 9)
    server.expect(IDS, [("1 4 5 6 7 8 9",)])
    server.expect(
        server.errors("t", "message"),
        lambda rows: len(rows) == 2 and "recreated" in rows[1][0],
    )


def test_a_new_stream_without_the_last_read_message_is_recorded(server, nats):
    publish(nats, 1)
    server.run(table(nats, ", subject = 'events.a'"))
    server.expect(IDS, [("1",)])
    server.run("FLUSH")
    server.kill()
    nats.api("STREAM.DELETE.events")
    nats.stream("events", max_msgs=2)
    publish(nats, 2, 3, 4)
    server.start()
    server.expect(IDS, [("1 3 4",)])
    server.expect(server.errors("t", "message"), lambda rows: "recreated" in str(rows))


def test_a_sink_into_an_interest_stream_has_a_caveat(server, nats):
    nats.stream("brief", retention="interest")
    server.run(
        "CREATE TABLE t (id INT) APPEND ONLY",
        f"CREATE SINK s FROM t WITH ({nats.options()}, subject = 'brief.a') {JSON}",
    )
    expect_guarantee(server, "s", "exactly once", "has no consumer")


@pytest.mark.full
def test_a_quiet_period(server):
    nats = Nats('ping_interval: "1s"')
    nats.stream("events")
    server.run(
        table(nats),
        "CREATE TABLE u (id INT) APPEND ONLY",
        f"CREATE SINK s FROM u WITH ({nats.options()}, subject = 'events.a') {JSON}",
    )
    server.run("INSERT INTO u VALUES (1)")
    time.sleep(35)
    server.run("INSERT INTO u VALUES (2)")
    server.expect(IDS, [("1 2",)])


@pytest.mark.parametrize("retention", ["workqueue", "interest"])
def test_a_queue_is_acknowledged(server, nats, retention):
    nats.stream("jobs", retention=retention)
    assert "needs acknowledgements" in server.refusal(table(nats, stream="jobs"))[1]
    server.run(table(nats, ACKNOWLEDGED, stream="jobs"))
    for first in (1, 3):
        publish(nats, first, subject="jobs.a")
        server.kill()
        publish(nats, first + 1, subject="jobs.a")
        server.start()
    server.expect(IDS, [("1 2 3 4",)])
    until(lambda: nats.api("STREAM.INFO.jobs")["state"]["messages"], 0)
    assert (
        "same consumer.durable_name"
        in server.refusal(table(nats, ACKNOWLEDGED, "u", "jobs"))[1]
    )
    server.run(
        "DROP TABLE t", "BEGIN", table(nats, ACKNOWLEDGED, stream="jobs"), "ROLLBACK"
    )
    until(lambda: nats.api("CONSUMER.NAMES.jobs")["consumers"], [])
    nats.api(
        "CONSUMER.DURABLE.CREATE.jobs.copy",
        stream_name="jobs",
        config={"durable_name": "copy", "ack_policy": "explicit"},
    )
    assert (
        "another application"
        in server.refusal(table(nats, ACKNOWLEDGED, stream="jobs"))[1]
    )


def test_create_names_a_missing_permission(server):
    operations = ["STREAM.INFO.jobs", "STREAM.MSG.GET.jobs", "CONSUMER.LIST.jobs"]
    operations += [
        f"CONSUMER.{operation}.jobs.{name}"
        for operation in ("CREATE", "INFO", "DELETE", "MSG.NEXT")
        for name in ("copy", "copy-next")
    ]
    needed = [f"$JS.API.{operation}" for operation in operations] + ["$JS.ACK.jobs.>"]
    grants = {f"u{at}": needed[:at] + needed[at + 1 :] for at in range(len(needed))} | {
        "enough": needed,
        "ann": [">"],
    }
    users = [
        {
            "user": user,
            "password": "first",
            "permissions": {"publish": subjects, "subscribe": "_INBOX.>"},
        }
        for user, subjects in grants.items()
    ]
    nats = Nats(f"authorization {json.dumps({'users': users})}")
    nats.stream("jobs", retention="interest")
    create = table(nats, ACKNOWLEDGED, stream="jobs")
    for at, subject in enumerate(needed):
        assert (
            subject.removesuffix(">")
            in server.refusal(create.replace("'ann'", f"'u{at}'"))[1]
        )
    server.run(create.replace("'ann'", "'enough'"))
    consumer = until(lambda: nats.api("CONSUMER.LIST.jobs")["consumers"], bool)[0]
    # The same checks leave a running table's consumer alone.
    server.refusal(
        table(nats, ACKNOWLEDGED, "u", "jobs").replace("'ann'", f"'u{len(needed) - 1}'")
    )
    publish(nats, 1, subject="jobs.a")
    server.expect(IDS, [("1",)])
    until(lambda: nats.api("STREAM.INFO.jobs")["state"]["messages"], 0)
    assert (
        nats.api(f"CONSUMER.INFO.jobs.{consumer['name']}")["created"]
        == consumer["created"]
    )


@pytest.mark.parametrize("more", ["", ACKNOWLEDGED], ids=["ephemeral", "durable"])
def test_drop_leaves_no_consumer(server, more):
    nats = Nats(
        'authorization {users: [{user: ann, password: first, permissions: {publish: {deny: "$JS.API.CONSUMER.*.*.copy-next"}}}]}'
    )
    nats.stream("events")
    publish(nats, 1)
    server.run(table(nats, more))
    server.expect(IDS, [("1",)])
    notices = []
    server.connection.add_notice_handler(
        lambda notice: notices.append(notice.message_primary)
    )
    server.run("DROP TABLE t")
    until(lambda: nats.api("CONSUMER.NAMES.events")["consumers"], [])
    assert notices == []


class LossyProxy(socketserver.ThreadingTCPServer):
    """Drops the first command that matches a pattern."""

    daemon_threads = True

    def __init__(self, nats, pattern):
        super().__init__(("127.0.0.1", 0), LossyConnection)
        self.target, self.pattern, self.dropped = nats.port, pattern, False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def route(self, statement):
        return statement.replace(str(self.target), str(self.server_address[1]))


class LossyConnection(socketserver.StreamRequestHandler):
    def handle(self):
        with (
            socket.create_connection(("127.0.0.1", self.server.target)) as upstream,
            contextlib.suppress(OSError),
        ):
            threading.Thread(target=self.respond, args=[upstream], daemon=True).start()
            for line in self.rfile:
                command = (
                    line + self.rfile.readline() if line.startswith(b"PUB ") else line
                )
                if re.search(self.server.pattern, command) and not self.server.dropped:
                    self.server.dropped = True
                else:
                    upstream.sendall(command)

    def respond(self, upstream):
        with contextlib.suppress(OSError):
            while data := upstream.recv(65536):
                self.request.sendall(data)


@pytest.mark.parametrize(
    "retention", ["workqueue", pytest.param("interest", marks=pytest.mark.nightly)]
)
def test_a_lost_acknowledgement_is_sent_again(server, nats, retention):
    nats.stream("jobs", retention=retention)
    with LossyProxy(nats, rb"PUB \$JS\.ACK\.\S+ 0\r\n") as proxy:
        server.run(proxy.route(table(nats, ACKNOWLEDGED, stream="jobs")))
        publish(nats, 1, 2, 3, subject="jobs.a")
        until(lambda: nats.api("STREAM.INFO.jobs")["state"]["messages"], 0)
        assert proxy.dropped
        publish(nats, 4, subject="jobs.a")
        server.expect(IDS, [("1 2 3 4",)])
        server.expect(server.errors("t", "kind"), [])


def test_an_unanswered_pull_is_repeated_with_the_same_consumer(server, nats):
    with LossyProxy(nats, rb'"expires"') as proxy:
        server.run(proxy.route(table(nats)))
        until(lambda: proxy.dropped, True)
        consumers = nats.api("CONSUMER.NAMES.events")["consumers"]
        publish(nats, 1)
        server.expect(IDS, [("1",)])
        assert nats.api("CONSUMER.NAMES.events")["consumers"] == consumers


@pytest.mark.parametrize(
    ("limit", "options"),
    [
        ("max_msgs_per_subject", ""),
        ("max_msgs", f", subject = 'small.*'{ACKNOWLEDGED}"),
    ],
)
def test_messages_beyond_a_limit_are_a_gap(server, nats, limit, options):
    nats.stream("small", **{limit: 2})
    publish(nats, 1, subject="small.a")
    server.run(table(nats, options, stream="small"))
    server.expect(IDS, [("1",)])
    server.run("FLUSH")
    server.kill()
    publish(nats, 2, 3, 4, 5, subject="small.b")
    server.start()
    server.expect(IDS, [("1 4 5",)])
    server.expect(server.errors("t", "kind"), [("source",)])


def test_another_server_is_noticed(server, nats):
    other = Nats()
    other.stream("events")
    publish(other, 7, 8)
    publish(nats, 1)
    server.run(table(nats))
    server.expect(IDS, [("1",)])
    server.run(f"ALTER TABLE t SET (server_url = '{other.url}')")
    server.expect(server.errors("t", "kind"), [("source",)])


def test_a_full_stream_does_not_reorder_a_key(server, nats):
    nats.stream("small", max_bytes=1500, discard="new")
    server.run(
        "CREATE TABLE u (id INT PRIMARY KEY, v TEXT)",
        f"CREATE SINK s FROM u WITH ({nats.options()}, subject = 'small.a') FORMAT DEBEZIUM ENCODE JSON",
    )
    server.run(
        "ALTER SINK s PAUSE",
        "INSERT INTO u VALUES (1, repeat('x', 2000))",
        "FLUSH",
        "DELETE FROM u",
        "FLUSH",
        "INSERT INTO u VALUES (1, '')",
        "FLUSH",
    )
    server.run("ALTER SINK s RESUME")
    server.expect("SELECT status FROM eddy_catalog.sinks", [("retrying",)])
    nats.api(
        "STREAM.UPDATE.small", name="small", subjects=["small.>"], max_consumers=-1
    )
    until(lambda: [event["op"] for event in nats.read("small")], ["c", "d", "c"])


def test_create_names_the_cause(server, nats):
    server.run("CREATE TABLE u (id INT PRIMARY KEY)")
    for statement, cause in [
        (table(nats, stream="evnets"), 'stream "evnets" does not exist'),
        (table(nats, ", subject = 'other'"), "events.>"),
        (table(nats, ", subject = 'events.a b'"), "subject"),
        (table(nats).replace("first", "wrong"), "Authorization Violation"),
        (table(nats).replace(str(nats.port), str(free_port())), "refused"),
        (
            f"CREATE SINK s FROM u WITH ({nats.options()}, subject = 'other') FORMAT DEBEZIUM ENCODE JSON",
            "no stream stores",
        ),
        (
            f"CREATE SINK s FROM u WITH ({nats.options()}, subject = 'events.a') FORMAT UPSERT ENCODE JSON",
            "DEBEZIUM",
        ),
    ]:
        assert cause in server.refusal(statement)[1]
    assert nats.api("STREAM.NAMES")["streams"] == ["events"]


def nkey(prefixed):
    return (
        base64.b32encode(prefixed + binascii.crc_hqx(prefixed, 0).to_bytes(2, "little"))
        .decode()
        .rstrip("=")
    )


def test_change_events_over_tls_with_an_nkey(server, folder):
    private = subprocess.check_output(
        ["openssl", "genpkey", "-algorithm", "ed25519", "-outform", "DER"]
    )
    public = subprocess.check_output(
        ["openssl", "pkey", "-inform", "DER", "-pubout", "-outform", "DER"],
        input=private,
    )
    user, seed, certificates = (
        nkey(b"\xa0" + public[-32:]),
        nkey(b"\x95\0" + private[-32:]),
        Certificates(folder),
    )
    bundle = certificates.bundle("server")
    nats = Nats(
        f'authorization {{users: [{{nkey: {user}}}]}}\ntls {{cert_file: "{bundle}", key_file: "{bundle}", ca_file: "{certificates.authority}", verify: true}}'
    )
    options = f"""connector = 'nats', server_url = 'tls://127.0.0.1:{free_port()},tls://127.0.0.1:{nats.port}', nkey = '{seed}', {certificates.client_options()},
        stream = 'new', subject = 'changes', allow_create_stream = 'true'"""
    server.run(
        "CREATE TABLE u (id INT PRIMARY KEY)",
        f"CREATE SINK s FROM u WITH ({options}) FORMAT DEBEZIUM ENCODE JSON",
        "INSERT INTO u VALUES (1), (2)",
    )
    server.run(
        f"CREATE TABLE t (id INT PRIMARY KEY) WITH ({options}) FORMAT DEBEZIUM ENCODE JSON",
        "UPDATE u SET id = 3 WHERE id = 1",
    )
    server.expect(IDS, [("2 3",)])


def test_the_servers_limits_on_requests_are_kept(server):
    nats = Nats()
    nats.stop()
    nats.jetstream += ", limits: {max_request_batch: 10}"
    nats.start()
    nats.stream("events", consumer_limits={"inactive_threshold": 2 * 10**9})
    publish(nats, *range(100))
    server.run(table(nats))
    server.expect("SELECT count(*), count(DISTINCT id) FROM t", [("100", "100")])


def test_a_domain_and_an_inbox_prefix(server):
    nats = Nats()
    nats.stream("events")
    publish(nats, 1)
    nats.stop()
    nats.jetstream += ", domain: hub"
    nats.settings = 'authorization {users: [{user: ann, password: first, permissions: {subscribe: "team.>"}}]}'
    nats.start()
    options = ", inbox_prefix = 'team', jetstream.domain = 'hub'"
    assert server.refusal(table(nats, options.replace("hub", "other")))
    server.run(table(nats, options))
    server.expect(IDS, [("1",)])
