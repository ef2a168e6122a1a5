"""What every connector must survive: a kill, an outage, a pause, a changed secret, a
bad record and a restore.
"""

import time

import pytest

from connectors import peers
from connectors.pipelines import start_pipeline, start_server, wait_until_complete
from harness import until

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]

PROBLEMS = "SELECT count(*) > 0 FROM eddy_catalog.health WHERE reason IS NOT NULL"
BACKLOG = "SELECT coalesce(sum(backlog), 0) FROM eddy_catalog.sinks"
ERRORS = "SELECT DISTINCT kind FROM eddy_catalog.errors"


def kinds(*, sample, full, nightly):
    marked = [
        (sample, pytest.mark.cluster_sample),
        (full, pytest.mark.full),
        (nightly, pytest.mark.nightly),
    ]
    return pytest.mark.parametrize(
        "kind",
        [pytest.param(kind, marks=marks) for group, marks in marked for kind in group],
    )


def survive_faults(pipeline):
    server, peer = pipeline.server, pipeline.peer
    pipeline.change(100)
    wait_until_complete(pipeline)

    pipeline.change(2000)
    server.restart()
    wait_until_complete(pipeline)

    peer.stop()
    if isinstance(peer, peers.SinkPeer):
        pipeline.change(100)
    server.expect(PROBLEMS, [("t",)], 120)
    peer.start()
    pipeline.change(100)
    wait_until_complete(pipeline)

    server.run(f"ALTER {pipeline.relation} PAUSE", "FLUSH")
    pipeline.change(100)
    time.sleep(1.5)
    assert not pipeline.is_complete()
    server.run(f"ALTER {pipeline.relation} RESUME")
    wait_until_complete(pipeline)
    server.expect(PROBLEMS, [("f",)])

    peer.set_password("second")
    pipeline.change(100)
    server.expect(PROBLEMS, [("t",)], 120)
    server.run("ALTER SECRET login AS 'second'")
    wait_until_complete(pipeline)
    server.expect(PROBLEMS, [("f",)])
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []


def restore(pipeline, folder):
    """The peer has seen changes that the restored server lacks."""
    pipeline.server.expect(BACKLOG, [("0",)])
    pipeline.server.run("FLUSH", "ALTER SYSTEM BACKUP 'old'")
    pipeline.change(100)
    wait_until_complete(pipeline)
    pipeline.server.expect(BACKLOG, [("0",)])
    pipeline.server.kill()
    pipeline.server = start_server(folder, "restored", EDDYLINE_RESTORE="old")
    return pipeline.server


@kinds(
    sample=[peers.MqttSource],
    full=[peers.NatsSource, peers.KinesisSource, peers.MongoSource],
    nightly=[
        peers.NatsQueueSource,
        peers.FileSource,
        peers.KafkaSource,
        peers.PostgresSource,
        peers.MySqlSource,
        peers.IcebergSource,
    ],
)
def test_source(kind, folder):
    pipeline = start_pipeline(kind, folder)
    survive_faults(pipeline)
    pipeline.peer.send([{"id": -1, "n": kind.bad_value}])
    pipeline.change(100)
    wait_until_complete(pipeline)
    pipeline.server.expect(ERRORS, [("decode",)])

    saved = pipeline.count
    server = restore(pipeline, folder)
    pipeline.peer.after_restore(server)
    pipeline.change(100)
    server.expect(
        f"SELECT count(DISTINCT id) FROM copy WHERE id >= 0 AND id NOT BETWEEN {saved} AND {saved + 99}",
        [(str(saved + 100),)],
    )
    if kind.replays:
        wait_until_complete(pipeline)


@kinds(
    sample=[peers.NatsSink],
    full=[
        peers.MqttSink,
        peers.KinesisSink,
        peers.RedisClusterSink,
        peers.ClickHouseAppendSink,
    ],
    nightly=[
        *(
            peers.ClickHouseSink,
            peers.OpenSearchSink,
            peers.ElasticsearchSink,
            peers.FileSink,
            peers.KafkaSink,
        ),
        *(
            peers.PostgresSink,
            peers.MySqlSink,
            peers.RedisSink,
            peers.HttpSink,
            peers.IcebergSink,
        ),
    ],
)
def test_sink(kind, folder):
    pipeline = start_pipeline(kind, folder)
    survive_faults(pipeline)
    if kind.bad_value:
        pipeline.server.run(
            f"INSERT INTO t VALUES ({pipeline.count}, 0, 'v'), (-1, 0, {kind.bad_value}), ({pipeline.count + 1}, 0, 'v')"
        )
        pipeline.count += 2
        wait_until_complete(pipeline)
        pipeline.server.expect(ERRORS, [("sink",)])

    key = pipeline.count + 1
    server = restore(pipeline, folder)
    server.run(f"INSERT INTO t VALUES ({key}, -7, 'v')", "FLUSH")
    if kind.keeps_position:
        server.expect(PROBLEMS, [("t",)])
        assert (key, -7) not in pipeline.peer.read()
    else:
        until(lambda: (key, -7) in pipeline.peer.read(), True)


def test_webhook(folder):
    """Its sender sees each fault in a response, and repeats the request."""

    def post(number, login="first"):
        return server.post(
            "/v1/webhooks/copy", f'{{"n": {number}}}', login=login
        ).status_code

    server = start_server(folder)
    server.run("CREATE SECRET login AS 'first'")
    server.run(
        "CREATE TABLE copy (n INT) WITH (connector = 'webhook', signature.algorithm = 'none', signature.header = 'login', signature.secret = SECRET login)"
    )
    assert (post(1), post(1 << 40)) == (200, 400)
    server.restart()
    server.run("ALTER SECRET login AS 'second'", "ALTER SYSTEM BACKUP 'old'")
    assert (post(2), post(3, "second")) == (401, 200)
    server.kill()
    server = start_server(folder, "restored", EDDYLINE_RESTORE="old")
    assert post(4, "second") == 200
    server.expect("SELECT n FROM copy ORDER BY n", [("1",), ("4",)])


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(
            "connector = 'datagen', fields.id.kind = 'sequence', fields.id.start = 0, datagen.rows.per.second = 1000",
            id="datagen",
        ),
        pytest.param(
            "connector = 'nexmark', nexmark.table.type = 'person', source_rate_limit = 1000",
            id="nexmark",
        ),
    ],
)
def test_generator_into_a_table_and_a_blackhole(options, folder):
    """They have no peer, so only a kill, a pause and a restore apply."""

    def grow():
        before = server.rows("SELECT count(*) FROM made")
        server.expect("SELECT count(*) FROM made", before.__ne__)

    def pause_and_compare():
        server.run("ALTER TABLE made PAUSE", "FLUSH")
        [(count,)] = server.rows("SELECT count(*) FROM made")
        server.expect(
            "SELECT count(*), count(DISTINCT id), (SELECT count(*) FROM made) FROM copy",
            [(count,) * 3],
        )
        server.run("ALTER TABLE made RESUME")

    server = start_server(folder)
    server.run(
        f"CREATE TABLE made (id BIGINT) APPEND ONLY WITH ({options})",
        "CREATE TABLE copy (id BIGINT)",
    )
    server.run(
        "CREATE SINK out INTO copy FROM made",
        "CREATE SINK nowhere FROM made WITH (connector = 'blackhole')",
    )
    grow()
    server.restart()
    grow()
    pause_and_compare()
    server.run("ALTER SYSTEM BACKUP 'old'")
    grow()
    server.kill()
    server = start_server(folder, "restored", EDDYLINE_RESTORE="old")
    grow()
    pause_and_compare()
