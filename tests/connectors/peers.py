"""The other end of each connector, behind one interface. Connectors log in with the
secret `login`, whose first value is `first`.
"""

import importlib
import json

import pyarrow

from harness import Broker, Bucket, MySql, Postgres, Redis, Web
from harness.aws import Kinesis
from harness.brokers import Mosquitto, Nats, as_bytes
from harness.databases import RedisCluster, listed
from harness.engines import ClickHouse, OpenSearch, PasswordProxy
from harness.mongodb import MongoDb
from harness.sasl import SaslProxy

LOGIN = "SECRET login"
JSON = "FORMAT PLAIN ENCODE JSON"


class Peer:
    """Without `is_exact`, a message may repeat."""

    is_exact = True

    def stop(self):
        self.service.stop()

    def start(self):
        self.service.start()

    def set_password(self, password):
        """Also ends the connections that logged in with the old one."""
        self.stop()
        self.service.password = password
        self.start()


class SourcePeer(Peer):
    """Fills the table `copy`. With `replays`, it can send again what a restored server lacks."""

    replays, bad_value = True, 1 << 40

    def create(self, server):
        server.run(f"CREATE TABLE copy (id BIGINT, n INT) WITH ({self.options}) {JSON}")

    def after_restore(self, server):
        pass


class SinkPeer(Peer):
    """Receives the table `t (id, n, v)`, and `read` gives pairs of `id` and `n`.
    `bad_value` is a `v` that it cannot take.

    A target that `keeps_position` refuses a sink that a restore has set back.
    """

    is_upsert, keeps_position, bad_value, format = (
        True,
        False,
        "repeat('x', 1100000)",
        "",
    )


def pairs(documents):
    return [(document["id"], document["n"]) for document in documents]


def latest(messages):
    return pairs(json.loads(value) for value in dict(messages).values() if value)


class BucketPeer(Peer):
    def __init__(self, _folder):
        self.bucket = Bucket()
        self.bucket.key_id, self.endpoint = (
            "first",
            f"http://127.0.0.1:{self.bucket.server_port}",
        )
        self.options = f"""connector = 's3', s3.bucket_name = 'bucket', s3.path = 'data/', s3.region_name = 'us-east-1',
            s3.endpoint_url = '{self.endpoint}', s3.credentials.access = {LOGIN}, s3.credentials.secret = 'secret', {self.more}"""

    def stop(self):
        self.bucket.is_down = True

    def start(self):
        self.bucket.is_down = False

    def set_password(self, password):
        self.bucket.key_id = password


class FileSource(BucketPeer, SourcePeer):
    more = "poll_interval = '200ms'"

    def send(self, rows):
        with self.bucket.lock:
            lines = b"".join(as_bytes(row) + b"\n" for row in rows)
            self.bucket.execute(
                "PUT",
                f"data/{len(self.bucket.objects):05}.json",
                {},
                {"if-none-match": None},
                lines,
            )


class FileSink(BucketPeer, SinkPeer):
    more, is_upsert, keeps_position, bad_value, format = (
        "rollover_seconds = 1",
        False,
        True,
        None,
        JSON,
    )

    def read(self):
        files = [
            stored.data
            for key, stored in list(self.bucket.objects.items())
            if "_eddyline" not in key
        ]
        return pairs(json.loads(line) for file in files for line in file.splitlines())


class KafkaPeer(Peer):
    def __init__(self, folder):
        self.broker = Broker(folder / "broker")
        self.service, self.topic = SaslProxy(self.broker, folder), self.broker.topic()
        self.service.password = "first"
        self.options = f"{self.service.options(self.topic, 'PLAIN')}, properties.sasl.username = 'ann', properties.sasl.password = {LOGIN}"


class KafkaSource(KafkaPeer, SourcePeer):
    def send(self, rows):
        self.broker.produce(self.topic, map(as_bytes, rows))


class KafkaSink(KafkaPeer, SinkPeer):
    is_upsert, keeps_position, format = False, True, JSON

    def read(self):
        return pairs(json.loads(value) for _, value in self.broker.read(self.topic))


class DatabasePeer(Peer):
    def stop(self):
        self.service.kill()

    def set_password(self, password):
        self.service.run(f"ALTER USER ann {self.password_clause} '{password}'")
        super().set_password(password)


class PostgresPeer(DatabasePeer):
    password_clause = "PASSWORD"

    def __init__(self, _folder):
        self.service = Postgres()
        rules = self.service.folder / "data/pg_hba.conf"
        rules.write_text(
            "host all ann 127.0.0.1/32 scram-sha-256\n" + rules.read_text()
        )
        self.service.run(
            "CREATE USER ann SUPERUSER PASSWORD 'first'",
            "SELECT pg_reload_conf()",
            "CREATE TABLE t (id bigint PRIMARY KEY, n bigint, v varchar(9))",
        )


class MySqlPeer(DatabasePeer):
    password_clause = "IDENTIFIED BY"

    def __init__(self, _folder):
        self.service = MySql()
        self.service.use("shop")
        self.service.run(
            "CREATE USER ann IDENTIFIED BY 'first'",
            "GRANT ALL ON *.* TO ann",
            "CREATE TABLE t (id bigint PRIMARY KEY, n bigint, v varchar(9))",
        )


class CapturedPeer(SourcePeer):
    def source(self):
        return (
            self.service.source(username="ann").removesuffix(")")
            + f", password = {LOGIN})"
        )

    def create(self, server):
        server.run(
            self.source(),
            "CREATE TABLE copy (id BIGINT PRIMARY KEY, n INT) FROM shop TABLE 't'",
        )

    def send(self, rows):
        self.service.run(
            "INSERT INTO t (id, n) VALUES " + ", ".join(map(str, pairs(rows)))
        )


class PostgresSource(PostgresPeer, CapturedPeer):
    def after_restore(self, server):
        """The slot has advanced."""
        server.run("ALTER SOURCE shop RESNAPSHOT")


class MySqlSource(MySqlPeer, CapturedPeer):
    pass


class DatabaseSink(SinkPeer):
    keeps_position = True

    @property
    def options(self):
        return (
            self.service.sink("t", user="ann", type="upsert", primary_key="id")[
                len("WITH (") : -1
            ]
            + f", password = {LOGIN}"
        )

    def read(self):
        return [
            tuple(map(int, row)) for row in self.service.rows("SELECT id, n FROM t")
        ]


class PostgresSink(PostgresPeer, DatabaseSink):
    pass


class MySqlSink(MySqlPeer, DatabaseSink):
    pass


class MongoSource(CapturedPeer):
    def __init__(self, _folder):
        self.service = MongoDb()
        self.service.shop.command("createUser", "ann", pwd="first", roles=["dbOwner"])
        self.service.shop.create_collection("t")

    def create(self, server):
        server.run(self.service.source(f", username = 'ann', password = {LOGIN}"))
        server.run(
            "CREATE TABLE copy (_id TEXT PRIMARY KEY, id BIGINT, n INT) FROM shop TABLE 't'"
        )

    def send(self, rows):
        """A tenth of the rows get their value by an update, and have a twin that is deleted again."""
        collection, changed = self.service.shop.t, rows[1::10]
        collection.insert_many([row for at, row in enumerate(rows) if at % 10 != 1])
        if changed:
            keys = collection.insert_many(
                [row | {"n": row["n"] - 1} for row in changed * 2]
            ).inserted_ids
            collection.update_many({"_id": {"$in": keys}}, {"$inc": {"n": 1}})
            collection.delete_many({"_id": {"$in": keys[len(changed) :]}})

    def set_password(self, password):
        self.service.shop.command(
            "updateUser", "ann", pwd=password, writeConcern={"w": "majority"}
        )
        super().set_password(password)


class NatsPeer(Peer):
    retention, more = "limits", ""

    def __init__(self, _folder):
        self.service = Nats()
        self.service.stream("events", retention=self.retention)
        self.options = f"{self.service.options(LOGIN)}, stream = 'events', subject = 'events.a'{self.more}"


class NatsSource(NatsPeer, SourcePeer):
    def send(self, rows):
        self.service.publish("events.a", rows)


class NatsQueueSource(NatsSource):
    retention, more, replays = (
        "workqueue",
        ", consumer.ack_policy = 'explicit', consumer.durable_name = 'copy'",
        False,
    )


class NatsSink(NatsPeer, SinkPeer):
    is_upsert, format = False, JSON

    def read(self):
        return pairs(self.service.read("events"))


class MqttSource(SourcePeer):
    is_exact = replays = False

    def __init__(self, _folder):
        self.service = Mosquitto()
        self.options = f"{self.service.options(LOGIN)}, topic = 'events/#'"

    def send(self, rows):
        self.service.publish("events/a", rows)


class MqttSink(SinkPeer):
    is_exact, is_upsert, format = False, False, JSON

    def __init__(self, _folder):
        self.service, self.received = Mosquitto("max_packet_size 100000"), []
        self.options = f"{self.service.options(LOGIN)}, topic = 'events'"
        self.read()

    def read(self):
        self.received += pairs(
            json.loads(payload) for _, payload in self.service.read("events")
        )
        return self.received


class KinesisPeer(Peer):
    def __init__(self, _folder):
        self.service = Kinesis()
        self.options = self.service.options(LOGIN)


class KinesisSource(KinesisPeer, SourcePeer):
    def send(self, rows):
        self.service.publish(rows)


class KinesisSink(KinesisPeer, SinkPeer):
    format = "FORMAT UPSERT ENCODE JSON"

    def read(self):
        return latest(self.service.read())


class HttpSink(SinkPeer):
    is_exact, is_upsert, format = False, False, JSON

    def __init__(self, _folder):
        self.service, self.received = Web(self.handle), []
        self.service.password = "first"
        self.options = f"connector = 'http', url = '{self.service.url}', http.header.login = {LOGIN}, batch.rows = 1000"

    def handle(self, _method, _path, headers, body):
        status = (
            401
            if headers["login"] != self.service.password
            else 413
            if len(body) > 1 << 20
            else 200
        )
        self.received += pairs(json.loads(body)) if status == 200 else []
        return status, {}

    def read(self):
        return self.received


class RedisSink(SinkPeer):
    """The key of the bad row holds another type."""

    keeps_position, format = (
        True,
        "FORMAT UPSERT ENCODE JSON (key_format = 'row:{id}', redis_value_type = 'hash', field_format = '{id}')",
    )
    kind = Redis

    def __init__(self, _folder):
        self.service = self.kind()
        self.nodes = getattr(self.service, "nodes", [self.service])
        self.nodes[0].call("-c", "SET", "row:-1", "taken")
        self.set_password("first")
        self.read()
        self.options = f"connector = 'redis', redis.url = 'redis://127.0.0.1:{self.nodes[0].port}/{self.nodes[0].database}', redis.password = {LOGIN}, primary_key = 'id'"

    def stop(self):
        for node in self.nodes:
            node.kill()

    def start(self):
        for node in self.nodes:
            node.start()

    def set_password(self, password):
        for node in self.nodes:
            node.call("CONFIG", "SET", "requirepass", password)
            node.password = password
            node.call("CLIENT", "KILL", "TYPE", "normal")

    def read(self):
        return pairs(
            json.loads(value)
            for fields in self.service.all("row:[0-9]*").values()
            for value in fields.values()
        )


class RedisClusterSink(RedisSink):
    kind = RedisCluster


class IcebergPeer(Peer):
    def __init__(self, folder):
        self.service = importlib.import_module("harness.lake_catalog").LakeCatalog(
            folder
        )
        self.service.password = "first"
        self.service.guard = self.guard
        self.options = f"connector = 'iceberg', {listed(self.service.options())}, catalog.token = {LOGIN}, {self.more}"

    def guard(self, _method, _path, headers, _body):
        is_known = (
            "PyIceberg" in headers.get("user-agent", "")
            or headers["authorization"] == f"Bearer {self.service.password}"
        )
        return None if is_known else (401, {})


class IcebergSource(IcebergPeer, SourcePeer):
    """A number out of range would mean that the column was widened, which stops the source."""

    more, bad_value = "poll_interval = '200ms'", "x"

    def create(self, server):
        self.service.client().create_namespace("db")
        self.service.client().create_table(
            "db.t", pyarrow.schema({"id": pyarrow.int64(), "n": pyarrow.string()})
        )
        server.run(f"CREATE TABLE copy (id BIGINT, n INT) WITH ({self.options})")

    def send(self, rows):
        self.service.table().append(
            pyarrow.Table.from_pylist([row | {"n": str(row["n"])} for row in rows])
        )


class IcebergSink(IcebergPeer, SinkPeer):
    more = "type = 'upsert', primary_key = 'id', commit_checkpoint_interval = 1"
    keeps_position, bad_value = True, "NULL"

    def __init__(self, folder):
        super().__init__(folder)
        columns = [
            ("id", pyarrow.int64(), False),
            ("n", pyarrow.int32()),
            ("v", pyarrow.string(), False),
        ]
        self.service.client().create_namespace("db")
        self.service.client().create_table("db.t", pyarrow.schema(columns))

    def read(self):
        return pairs(self.service.table().scan().to_arrow().to_pylist())


class OpenSearchSink(SinkPeer):
    connector = "opensearch"

    def __init__(self, _folder):
        self.engine = OpenSearch()
        self.engine.call(
            "PUT", "t", mappings={"properties": {"v": {"type": "keyword"}}}
        )
        self.service = PasswordProxy(self.engine.url)
        self.options = f"connector = '{self.connector}', url = '{self.service.url}', index = 't', primary_key = 'id', username = 'ann', password = {LOGIN}"

    def read(self):
        return pairs(self.engine.documents("t").values())


class ElasticsearchSink(OpenSearchSink):
    connector = "elasticsearch"


class ClickHouseSink(SinkPeer):
    table, more = (
        "ReplacingMergeTree(version, is_deleted) ORDER BY id",
        "type = 'upsert', primary_key = 'id'",
    )

    def __init__(self, _folder):
        self.engine = ClickHouse()
        self.engine.run(
            f"CREATE TABLE t (id Int64, n Int32, v FixedString(4), version UInt64, is_deleted UInt8) ENGINE = {self.table}"
        )
        self.service = PasswordProxy(self.engine.url)
        self.options = f"""connector = 'clickhouse', clickhouse.url = '{self.service.url}', clickhouse.table = 't', clickhouse.user = 'ann',
            clickhouse.password = {LOGIN}, batch.interval = '100ms', {self.more}"""

    def read(self):
        return self.engine.rows(f"SELECT id, n FROM t {'FINAL' * self.is_upsert}")


class ClickHouseAppendSink(ClickHouseSink):
    table, more = (
        "MergeTree ORDER BY id SETTINGS non_replicated_deduplication_window = 100",
        "type = 'append-only'",
    )
    is_upsert, keeps_position = False, True
