"""Kinesis, against a mock with faults and against an emulator."""

import base64
import hashlib
import json
import random
import time

import pytest

from harness import until
from harness.aws import Kinesis, KinesisLocal, Sts, exception, keys
from harness.guarantees import expect_guarantee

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


def aggregate(records):
    """The Kinesis Producer Library's form of pairs of key and message."""

    def field(number, data):
        return bytes([number << 3 | 2, len(data)]) + data

    records = list(records)
    keys = sorted({key for key, _ in records})
    body = b"".join(field(1, key.encode()) for key in keys) + b"".join(
        field(3, bytes([8, keys.index(key)]) + field(3, json.dumps(message).encode()))
        for key, message in records
    )
    return b"\xf3\x89\x9a\xc2" + body + hashlib.md5(body).digest()


def test_an_aggregated_record_is_resumed_in_its_middle(server):
    kinesis = Kinesis(1)
    kinesis.publish(
        [aggregate((["even", "odd"][n % 2], {"n": n}) for n in range(1000))]
    )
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


def test_retention_that_overtakes_a_slow_reader_is_a_gap(server):
    kinesis = Kinesis(1)
    kinesis.page = 100
    kinesis.publish({"id": number} for number in range(5000))
    server.run(table(kinesis, ", source_rate_limit = 100"))
    server.expect("SELECT count(*) > 0 FROM t", [("t",)])
    kinesis.horizon = 4990
    server.run("ALTER TABLE t SET source_rate_limit TO DEFAULT")
    server.expect("SELECT max(id) FROM t", [("4999",)])
    server.expect(
        server.errors("t", "message"), lambda rows: "expired unread" in str(rows)
    )


@pytest.mark.parametrize("skew", [-5, 5])
def test_latest_does_not_depend_on_our_clock(server, skew):
    kinesis = Kinesis(1)
    kinesis.clock = lambda: time.time() + skew
    kinesis.publish([{"id": 1}])
    server.run(table(kinesis, ", scan.startup.mode = 'latest'"))
    kinesis.publish([{"id": 2}])
    server.expect("SELECT id FROM t", [("2",)])


def test_an_aggregate_that_is_resent_after_a_split_counts_once(server):
    kinesis = Kinesis(1)
    kinesis.reshard(2)
    # The producer has not heard of the split. Its library gives aggregates the key "a".
    names = [str(n) for n in range(20)]
    kinesis.publish([aggregate((key, {"n": int(key)}) for key in names)], key="a")
    for key in names:
        kinesis.publish([{"n": int(key)}], key=key)
    server.run(f"CREATE TABLE t (n INT) WITH ({kinesis.options()}) {JSON}")
    server.expect(server.errors("t", "message"), lambda rows: "left out" in str(rows))
    server.expect("SELECT count(*), count(DISTINCT n) FROM t", [("20", "20")])


def test_a_stream_that_ignores_keys(server):
    kinesis = Kinesis()
    kinesis.summary["RecordDistributionStrategy"] = "AUTO"
    kinesis.append({"Data": base64.b64encode(b'{"id": 1}').decode()})
    server.run(table(kinesis))
    server.expect("SELECT id FROM t", [("1",)])
    server.run("CREATE TABLE u (id INT PRIMARY KEY)")
    create = (
        f"CREATE SINK s FROM u WITH ({kinesis.options()}) FORMAT UPSERT ENCODE JSON"
    )
    assert "no order" in server.notices(create)
    expect_guarantee(server, "s", "best effort", "AUTO", is_weakened=True)


def test_a_retention_that_is_raised_too_late_hides_no_gap(server):
    kinesis = Kinesis(1)
    kinesis.publish([{"id": 1}])
    server.run(table(kinesis, ", poll_interval = '200ms'"))
    server.expect("SELECT id FROM t", [("1",)])
    reads = kinesis.reads
    until(lambda: kinesis.reads > reads + 3, True)
    server.run("FLUSH")
    server.kill()
    kinesis.publish([{"id": 2}])
    kinesis.clock, kinesis.horizon = lambda: time.time() + 30 * 3600, 2
    kinesis.summary["RetentionPeriodHours"] = 168
    server.start()
    server.expect(server.errors("t", "message"), lambda rows: "between" in str(rows))


def test_create_tries_to_read_and_warns_of_a_paused_start(server):
    kinesis = Kinesis(1)
    kinesis.faults["GetRecords"].append(exception("AccessDeniedException"))
    assert server.refusal(table(kinesis))[0] == "42501"
    paused = table(kinesis, ", scan.startup.mode = 'latest', paused = 'true'")
    assert "no start position" in server.notices(paused)
