"""Change data capture from MongoDB."""

import datetime
import functools
import json
import math
import random
import shutil
import signal
import threading
import time
import uuid

import bson
import pymongo
import pytest
from bson import json_util

from harness import TIMEOUT, free_port, start_for_fixture, state, until
from harness.certificates import Certificates
from harness.mongodb import MongoDb

pytestmark = pytest.mark.cluster_nightly

NOON = datetime.datetime(2024, 2, 29, 12, 0, 0, 123000, datetime.UTC)


@pytest.fixture(scope="module")
def mongo_server(request):
    return start_for_fixture(request, MongoDb)


@pytest.fixture
def mongo(mongo_server):
    mongo_server.client.drop_database("shop")
    mongo_server.shop.create_collection("t")
    return mongo_server


def follows(server, mongo):
    """The table has what pymongo writes as relaxed Extended JSON."""
    options = json_util.RELAXED_JSON_OPTIONS.with_options(uuid_representation=4)
    expected = sorted(
        json_util.dumps(document, sort_keys=True, json_options=options)
        for document in mongo.shop.t.find()
    )
    server.expect(
        "SELECT payload FROM t",
        lambda rows: (
            sorted(json.dumps(json.loads(text), sort_keys=True) for (text,) in rows)
            == expected
        ),
    )


def test_keys_of_all_types(server, mongo):
    keys = [
        bson.MinKey(),
        None,
        0.1,
        bson.Decimal128("0.1"),
        7,
        bson.Int64(1 << 60),
        "",
        "7",
        {"a": 1},
        b"bytes",
        uuid.uuid4(),
        bson.ObjectId(),
        False,
        NOON,
        bson.MaxKey(),
    ]
    mongo.shop.t.insert_many(
        {
            "_id": key,
            "low": -math.inf,
            "rule": bson.Regex("a", "i"),
            "exact": bson.Decimal128("1.10"),
        }
        for key in keys
    )
    server.run(mongo.source())
    server.capture("t", options="WITH (snapshot.batch_size = 2)")
    follows(server, mongo)
    mongo.shop.t.update_many(
        {}, {"$set": {"list": [1, {"b": None}]}, "$unset": {"rule": 1}}
    )
    mongo.shop.t.replace_one({"_id": 7.0}, {"_id": 7.0, "new": True})
    follows(server, mongo)
    assert server.verified("t") == []
    mongo.shop.t.delete_many({})
    follows(server, mongo)


def test_keys_that_a_column_would_merge_are_errors(server, mongo):
    mongo.shop.t.insert_many([{"_id": "7", "v": "text"}, {"_id": 7, "v": "number"}])
    server.run(
        mongo.source(),
        *(
            f"CREATE TABLE by_{of} (_id {of} PRIMARY KEY, v TEXT) FROM shop TABLE 't'"
            for of in ("text", "int")
        ),
    )
    server.expect("SELECT a.v, b.v FROM by_text a, by_int b", [("text", "number")])
    server.expect("SELECT count(*) FROM eddy_catalog.errors", [("2",)])
    mongo.shop.t.delete_one({"_id": 7})
    server.expect("SELECT v FROM by_text UNION ALL SELECT v FROM by_int", [("text",)])


def test_typed_paths(server, mongo):
    key, code = bson.ObjectId(), uuid.uuid4()
    document = {
        "userId": 3.0,
        "address": {"city": "Porto"},
        "tags": ['a"', None],
        "at": NOON,
        "price": bson.Decimal128("1.10"),
        "code": code,
        "raw": b"\0",
    }
    mongo.shop.t.insert_one(document | {"_id": key})
    columns = 'userId INT, "address.city" TEXT, tags TEXT[], "tags.0" TEXT, at TIMESTAMPTZ, price NUMERIC, code UUID, raw BYTEA, address JSONB, absent INT'
    server.run(
        mongo.source(),
        f"CREATE TABLE t (_id TEXT PRIMARY KEY, {columns}) FROM shop TABLE 't'",
    )
    row = (
        "3",
        "Porto",
        '{"a\\"",NULL}',
        'a"',
        "2024-02-29 12:00:00.123+00",
        "1.10",
        str(code),
        "\\x00",
        '{"city": "Porto"}',
        None,
    )
    server.expect("SELECT * FROM t", [(str(key), *row)])
    mongo.shop.t.insert_many([{"_id": "y", "userId": 1.5}, document | {"_id": "z"}])
    server.expect(
        "SELECT * FROM t ORDER BY _id",
        [(str(key), *row), ("y", *[None] * 10), ("z", *row)],
    )
    server.expect(server.errors("t", "expression"), [("userid",)])
    assert (
        "its name is its path"
        in server.refusal("ALTER TABLE t RENAME price TO cost")[1]
    )
    server.run(
        "CREATE TABLE rounded (_id TEXT PRIMARY KEY, price NUMERIC(5, 0)) FROM shop TABLE 't'"
    )
    assert [kind for kind, _ in server.verified("rounded")] == ["different"] * 2


@pytest.mark.cluster_full
def test_transactions_are_whole(server, mongo):
    for name in ("t", "u"):
        mongo.shop[name].insert_many(
            {"_id": number, "balance": 0} for number in range(300)
        )
    chance, is_over = random.Random(1), threading.Event()

    def transfer(session):
        count = chance.choice([1, 1, 300])
        for name, amount in [("t", 1), ("u", -1)]:
            mongo.shop[name].update_many(
                {"_id": {"$lt": count}}, {"$inc": {"balance": amount}}, session=session
            )

    def write():
        while not is_over.wait(0.03):
            mongo.client.start_session().with_transaction(transfer)

    (writer := threading.Thread(target=write)).start()
    try:
        server.run(mongo.source())
        server.run(
            *(
                f"CREATE TABLE {name} (_id INT PRIMARY KEY, balance INT) WITH (snapshot.batch_size = 100) FROM shop TABLE '{name}'"
                for name in "tu"
            ),
            "WAIT",
        )
        for _ in range(2):
            seen = set()
            while len(seen) < 4:
                [(credit, debit)] = server.rows(
                    "SELECT (SELECT sum(balance) FROM t), (SELECT -sum(balance) FROM u)"
                )
                assert credit == debit
                seen.add(credit)
                server.run("FLUSH")
            assert server.verified("t") == []
            server.restart()
    finally:
        is_over.set()
        writer.join()
    assert server.verified("u") == []


def test_change_events_have_the_document_of_their_time(server, mongo):
    server.run(
        mongo.source(),
        "CREATE TABLE history (*) WITH (events = 'true') FROM shop TABLE 't'",
        "WAIT",
        "ALTER SOURCE shop PAUSE",
    )
    mongo.shop.t.insert_one({"_id": 1, "n": 0})
    for _ in range(2):
        mongo.shop.t.update_one({}, {"$inc": {"n": 1}})
    mongo.shop.t.delete_one({})
    server.run("ALTER SOURCE shop RESUME")
    server.expect(
        "SELECT after #>> '{payload,n}' FROM history ORDER BY 1",
        [("0",), ("1",), ("2",), (None,)],
    )


def test_an_event_above_16_mb(server, mongo):
    server.run(
        mongo.source(),
        "CREATE TABLE t (_id INT PRIMARY KEY, v TEXT) FROM shop TABLE 't'",
        "WAIT",
    )
    mongo.shop.t.insert_one({"_id": 1})
    mongo.shop.t.update_one({}, {"$set": {"v": "x" * ((16 << 20) - 100)}})
    server.expect("SELECT length(v) FROM t", [(str((16 << 20) - 100),)])


def test_a_large_document_with_a_long_key(server, mongo):
    server.run(
        mongo.source(),
        "CREATE TABLE t (_id TEXT PRIMARY KEY, w TEXT) FROM shop TABLE 't'",
        "WAIT",
    )
    length = (16 << 20) - 9100
    mongo.shop.t.insert_one({"_id": "k" * 9000})
    mongo.shop.t.update_one({}, {"$set": {"v": "x" * (length // 2)}})
    mongo.shop.t.update_one({}, [{"$set": {"w": "$v"}}])
    mongo.shop.t.insert_one({"_id": "later", "w": ""})
    server.expect("SELECT length(w) FROM t ORDER BY _id", [(str(length // 2),), ("0",)])


@pytest.mark.parametrize("removal", ["drop", "rename", "drop_database"])
def test_a_collection_that_is_replaced(server, mongo, removal):
    mongo.shop.t.insert_one({"_id": 1})
    server.run(mongo.source())
    server.capture("t")
    follows(server, mongo)
    {
        "drop": mongo.shop.t.drop,
        "rename": lambda: mongo.shop.t.rename("old"),
        "drop_database": lambda: mongo.client.drop_database("shop"),
    }[removal]()
    server.expect(
        "SELECT count(*) FROM eddy_catalog.health WHERE name = 't' AND reason IS NOT NULL",
        [("1",)],
    )
    mongo.shop.t.insert_one({"_id": 2})
    server.run("ALTER TABLE t RESNAPSHOT")
    follows(server, mongo)
    mongo.shop.t.update_one({}, {"$set": {"n": 1}})
    follows(server, mongo)


def test_create_names_the_cause(server, mongo):
    mongo.shop.command("create", "v", viewOn="t")
    mongo.shop.command(
        "createUser", "old", pwd="p@ss", roles=["read"], mechanisms=["SCRAM-SHA-1"]
    )
    server.run(mongo.source().replace("//", "//old:p%40ss@"))
    assert "p%40ss" not in str(server.rows("SHOW CREATE SOURCE shop"))
    for statement, cause in [
        (mongo.source().replace(str(mongo.port), str(free_port())), "refused"),
        (
            mongo.source(", username = 'old', password = 'wrong'"),
            "Authentication failed",
        ),
        (mongo.source(parameters="?replicaSet=other"), "other"),
        (mongo.source(parameters="?readPreference=secondary"), "readpreference"),
        ("CREATE TABLE x (*) FROM shop TABLE 'missing'", "does not exist"),
        ("CREATE TABLE x (*) FROM shop TABLE 'v'", "is a view"),
        ("CREATE TABLE x (_id DATE PRIMARY KEY) FROM shop TABLE 't'", "could merge"),
        ("CREATE TABLE x (id INT PRIMARY KEY) FROM shop TABLE 't'", "_id"),
    ]:
        assert (
            cause in server.refusal(statement.replace("SOURCE shop", "SOURCE other"))[1]
        )


@pytest.mark.full
def test_tls_with_a_client_certificate(server, folder):
    certificates = Certificates(folder)
    mongo = MongoDb(
        "--tlsMode=allowTLS",
        f"--tlsCertificateKeyFile={certificates.bundle('server')}",
        f"--tlsCAFile={certificates.authority}",
    )
    mongo.client["$external"].command(
        "createUser", "CN=client,O=client", roles=[{"role": "dbOwner", "db": "shop"}]
    )
    mongo.shop.t.insert_one({"_id": 1})
    assert "certificate" in server.refusal(mongo.source(parameters="?tls=true"))[1]
    server.run(
        mongo.source(
            f", {certificates.client_options()}", "?tls=true&authMechanism=MONGODB-X509"
        )
    )
    server.capture("t")
    follows(server, mongo)


@pytest.mark.full
def test_a_new_primary(server):
    first = MongoDb()
    second = MongoDb(joins=first)
    first.shop.t.insert_one({"_id": 1})
    server.run(second.source())
    server.capture("t")
    follows(server, first)
    until(lambda: second.client.admin.command("replSetStepUp", check=False)["ok"], 1)
    second.wait("isWritablePrimary")
    second.shop.t.update_one({}, {"$set": {"n": 1}})
    follows(server, second)
    assert server.verified("t") == []


@pytest.mark.full
def test_the_oplog_rolls_over(server):
    mongo = MongoDb("--oplogSize=8", "--syncdelay=1")

    def roll_over():
        last = mongo.client.local["oplog.rs"].find_one(sort=[("$natural", -1)])["ts"]
        while mongo.client.local["oplog.rs"].find_one()["ts"] <= last:
            mongo.shop.other.insert_many({"v": "x" * 100_000} for _ in range(5))
            time.sleep(0.2)

    mongo.shop.t.insert_one({"_id": 1})
    server.run(mongo.source())
    server.capture("t")
    follows(server, mongo)
    roll_over()
    server.restart()
    mongo.shop.t.insert_one({"_id": 2})
    follows(server, mongo)
    server.kill()
    mongo.shop.t.delete_one({"_id": 1})
    roll_over()
    server.start()
    server.source_status("lost")
    server.run("ALTER SOURCE shop RESNAPSHOT")
    follows(server, mongo)


@pytest.mark.full
def test_a_restore_loses_what_only_the_snapshot_has_read(server, tmp_path):
    mongo = MongoDb()
    mongo.shop.create_collection("t", changeStreamPreAndPostImages={"enabled": True})
    mongo.kill()
    saved = shutil.copytree(mongo.folder, tmp_path / "saved")
    mongo.start()
    mongo.shop.t.insert_one({"_id": 1})
    server.run(mongo.source())
    server.capture("t")
    follows(server, mongo)
    mongo.kill()
    mongo.folder = saved
    mongo.start()
    server.source_status("lost")


@pytest.mark.full
def test_the_lag_of_a_frozen_database_outlasts_the_timeout(server, mongo):
    server.run(mongo.source(", timeout = '10s'"))
    server.capture("t")
    server.expect("SELECT lag_seconds < 2 FROM eddy_catalog.cdc_sources", [("t",)])
    mongo.process.send_signal(signal.SIGSTOP)
    frozen_at = time.monotonic()
    try:
        while (elapsed := time.monotonic() - frozen_at) < 25:
            [(lag,)] = server.rows("SELECT lag_seconds FROM eddy_catalog.cdc_sources")
            # A report counts as current for 3 s.
            assert float(lag) > elapsed - 4
            time.sleep(0.2)
    finally:
        mongo.process.send_signal(signal.SIGCONT)
    server.expect("SELECT lag_seconds < 2 FROM eddy_catalog.cdc_sources", [("t",)])


def test_max_staleness_refuses_until_a_restarted_source_gets_an_answer(server, mongo):
    server.run(mongo.source(", timeout = '2s'"))
    server.capture("t")
    mongo.process.send_signal(signal.SIGSTOP)
    try:
        server.restart()
        server.run("SET max_staleness = '1h'")
        for _ in range(14):
            assert state(server.connection, "TABLE t") == "72000"
            time.sleep(0.5)
    finally:
        mongo.process.send_signal(signal.SIGCONT)
    until(lambda: state(server.connection, "TABLE t"), lambda code: not code)


@pytest.mark.full
def test_a_former_primary_that_is_locked_is_left(server):
    first = MongoDb()
    second, third = (MongoDb(joins=first) for _ in range(2))
    first.shop.t.insert_one({"_id": 1})
    server.run(first.source(parameters="?serverSelectionTimeoutMS=5000"))
    server.capture("t")
    follows(server, first)
    until(lambda: second.client.admin.command("replSetStepUp", check=False)["ok"], 1)
    first.wait("secondary")
    second.wait("isWritablePrimary")
    # A majority must not wait for the locked member.
    third.client.admin.command("replSetSyncFrom", second.address)
    status = functools.partial(third.client.admin.command, "replSetGetStatus")
    until(lambda: status()["syncSourceHost"], second.address)
    with pymongo.timeout(TIMEOUT):
        first.client.admin.command("fsync", lock=True)
        second.shop.t.insert_one({"_id": 2})
    follows(server, second)


def test_u0000_affects_only_its_string(server, mongo):
    mongo.shop.t.insert_one({"_id": 1, "name": "a\0b", "n": 7})
    server.run(mongo.source())
    server.capture("t")
    server.expect(
        "SELECT payload->>'n', payload#>>'{name,$binary,base64}' FROM t",
        [("7", "YQBi")],
    )


def test_a_table_that_names_its_connector(server, mongo):
    mongo.shop.t.insert_one({"_id": 1})
    server.run(f"CREATE SECRET url AS 'mongodb://{mongo.address}/'")
    create = """CREATE TABLE t (_id JSONB PRIMARY KEY, payload JSONB)
        WITH (connector = 'mongodb-cdc', mongodb.url = SECRET url, collection.name = 'shop.t')"""
    sources = "SELECT name FROM eddy_catalog.cdc_sources"
    for wrong, cause in [("shop.*", "several"), ("shop.absent", "absent")]:
        assert cause in server.refusal(create.replace("shop.t", wrong))[1]
    assert server.rows(sources) == []
    for statement in [
        create,
        create.replace("_id JSONB PRIMARY KEY, payload JSONB", "*"),
    ]:
        assert '"t_source"' in server.notices(statement)
        mongo.shop.t.insert_one({})
        follows(server, mongo)
        server.restart()
        assert server.rows(sources) == [("t_source",)]
        server.run("DROP TABLE t")
        assert server.rows(sources) == []
