"""Kinesis, against a mock with faults and against an emulator."""

import hashlib
import json
import random

import pytest

from harness import until
from harness.aws import Kinesis, KinesisLocal, Sts, exception, keys

pytestmark = pytest.mark.cluster_nightly

JSON = "FORMAT PLAIN ENCODE JSON"


def table(kinesis, more=""):
    return f"CREATE TABLE t (id INT PRIMARY KEY, n INT) WITH ({kinesis.options()}{more}) {JSON}"


@pytest.mark.cluster_sample
def test_parents_are_read_before_children_and_latest_skips_nothing(server):
    kinesis = Kinesis(1)
    kinesis.publish([{"id": -1, "n": 0}], age=5)
    server.run(table(kinesis, ", scan.startup.mode = 'latest'"))
    kinesis.generation += 1
    kinesis.faults["GetRecords"] += [
        exception("ProvisionedThroughputExceededException"),
        None,
        exception("InternalFailure", 500),
    ]
    kinesis.publish([{"id": 0, "n": 0}] * 11_000)
    for n, shards in [(1, 2), (2, 1), (3, 2)]:
        kinesis.reshard(shards)
        kinesis.publish({"id": number, "n": n} for number in range(40 - 10 * n))
    server.expect(
        "SELECT n, count(*) FROM t GROUP BY n ORDER BY n",
        [("1", "10"), ("2", "10"), ("3", "10")],
    )
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []


def test_expired_shards_and_records_are_recorded(server):
    kinesis = Kinesis(1)
    kinesis.publish([{"id": 1}])
    server.run(table(kinesis))
    server.expect("SELECT id FROM t", [("1",)])
    server.run("FLUSH")
    server.kill()
    kinesis.reshard(1)
    del kinesis.shards["shardId-000000000000"]
    kinesis.publish([{"id": 2}], age=25 * 3600)
    server.start()
    server.expect(
        server.errors("t", "message"),
        lambda rows: (
            len(rows) == 2
            and "arrived between" in rows[0][0]
            and "has expired" in rows[1][0]
        ),
    )
    server.expect("SELECT sum(id) FROM t", [("3",)])


def test_an_aggregated_record_is_resumed_in_its_middle(server):
    def field(number, data):
        return bytes([number << 3 | 2, len(data)]) + data

    kinesis = Kinesis(1)
    body = (
        field(1, b"even")
        + field(1, b"odd")
        + b"".join(
            field(3, bytes([8, n % 2]) + field(3, b'{"n": %d}' % n))
            for n in range(1000)
        )
    )
    kinesis.publish([b"\xf3\x89\x9a\xc2" + body + hashlib.md5(body).digest()])
    server.run(
        f"CREATE TABLE t (n INT) INCLUDE KEY AS k WITH ({kinesis.options()}, source_rate_limit = 10) {JSON}"
    )
    server.expect("SELECT count(*) BETWEEN 1 AND 999 FROM t", [("t",)])
    server.run("FLUSH")
    server.restart()
    server.run("ALTER TABLE t SET source_rate_limit TO DEFAULT")
    server.expect(
        "SELECT encode(k, 'escape'), count(*), count(DISTINCT n) FROM t GROUP BY 1 ORDER BY 1",
        [("even", "500", "500"), ("odd", "500", "500")],
    )


@pytest.mark.cluster_sample
def test_only_failed_records_are_resent_and_keys_keep_their_order(server):
    sts, chance = Sts(900), random.Random(1)
    kinesis = Kinesis(sts=sts)
    kinesis.refuses = lambda _: chance.random() < 0.2
    server.run("CREATE TABLE u (id INT PRIMARY KEY, n INT)")
    server.run(
        f"CREATE SINK s FROM u WITH ({kinesis.options().replace(keys(), sts.options)}) FORMAT UPSERT ENCODE JSON",
        "ALTER SINK s PAUSE",
    )
    server.run(
        "INSERT INTO u SELECT generate_series(1, 600), 0",
        *["FLUSH", "UPDATE u SET n = n + 1"] * 2,
        "FLUSH",
        "ALTER SINK s RESUME",
    )
    until(lambda: len(kinesis.read()), 1800)
    assert [
        json.loads(data)["n"]
        for _, data in sorted(kinesis.read(), key=lambda record: record[0])
    ] == [0, 1, 2] * 600


def test_create_names_the_cause(server):
    statement = table(Kinesis())
    assert (
        'stream "other" does not exist'
        in server.refusal(statement.replace("events", "other"))[1]
    )
    assert (
        "InvalidSignatureException"
        in server.refusal(statement.replace("first", "wrong"))[1]
    )
    assert (
        "cloud-identity"
        in server.refusal(statement.replace(keys(), "aws.region = 'eu-west-1'"))[1]
    )


@pytest.mark.nightly
def test_a_table_is_copied_through_the_emulator_while_it_reshards(server):
    kinesis = KinesisLocal()
    server.run(
        "CREATE TABLE u (id INT PRIMARY KEY, n INT)",
        f"CREATE SINK s FROM u WITH ({kinesis.options()}) FORMAT UPSERT ENCODE JSON",
    )
    server.run(
        table(kinesis, ", scan.startup.mode = 'latest'").replace("PLAIN", "UPSERT"),
        "INSERT INTO u SELECT generate_series(1, 300), 0",
    )
    server.expect("SELECT count(*) FROM t", [("300",)])
    kinesis.change(
        "split_shard",
        ShardToSplit="shardId-000000000000",
        NewStartingHashKey=str(1 << 127),
    )
    server.run("UPDATE u SET n = 1")
    server.restart()
    kinesis.change(
        "merge_shards",
        ShardToMerge="shardId-000000000001",
        AdjacentShardToMerge="shardId-000000000002",
    )
    server.run("DELETE FROM u WHERE id > 100")
    server.expect("SELECT count(*), sum(n) FROM t", [("100", "100")])
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []


def test_a_closed_shard_does_not_hold_the_watermark(server):
    kinesis = Kinesis(1)
    server.run(
        f"CREATE SOURCE s (n BIGINT, WATERMARK FOR n AS n) WITH ({kinesis.options()}, watermark.idle_timeout = 'off') {JSON}"
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT n, count(*) FROM s GROUP BY n EMIT ON WINDOW CLOSE"
    )
    for first in (1, 4):
        kinesis.publish([{"n": first}])
        kinesis.reshard(1)
        kinesis.publish([{"n": first + 1}, {"n": first + 2}])
        server.expect("SELECT count(*) FROM v", [(str(first + 1),)])
        server.restart()
