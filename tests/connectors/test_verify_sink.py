"""VERIFY SINK, against each kind of target that has keys."""

import contextlib
import json
import random
import threading
from decimal import Decimal

import pyarrow
import pytest
from pyiceberg.exceptions import CommitFailedException, ValidationException

from connectors import peers
from connectors.pipelines import SinkPipeline, wait_until_complete
from harness import connect, lake, until
from harness.lake_catalog import LakeCatalog

pytestmark = pytest.mark.cluster_nightly

CHANGED, MISSING, EXTRA = 1, 3, 9999
DAMAGE = [
    ("different", f'{{"id":{CHANGED}}}'),
    ("extra", f'{{"id":{EXTRA}}}'),
    ("missing", f'{{"id":{MISSING}}}'),
]
DAMAGING_SQL = [
    f"UPDATE t SET n = -1 WHERE id = {CHANGED}",
    f"DELETE FROM t WHERE id = {MISSING}",
    f"INSERT INTO t VALUES ({EXTRA}, 0, 'v')",
]


def row(id):
    return {"id": id, "n": -1, "v": "v"}


class Postgres(peers.PostgresSink):
    def damage(self):
        self.service.run(*DAMAGING_SQL)


class MySql(peers.MySqlSink):
    damage = Postgres.damage


class Kafka(peers.KafkaSink):
    is_upsert, format = True, "FORMAT UPSERT ENCODE JSON"

    def read(self):
        return peers.latest(self.broker.read(self.topic))

    def damage(self):
        values = {CHANGED: row(CHANGED), MISSING: None, EXTRA: row(EXTRA)}
        self.broker.produce(
            self.topic,
            [(f'{{"id":{id}}}', of and json.dumps(of)) for id, of in values.items()],
        )


class Redis(peers.RedisSink):
    def damage(self):
        for id in (CHANGED, EXTRA):
            self.nodes[0].call("-c", "HSET", f"row:{id}", str(id), json.dumps(row(id)))
        self.nodes[0].call("-c", "DEL", f"row:{MISSING}")

    def __init__(self, folder):
        super().__init__(folder)
        self.nodes[0].call("-c", "DEL", "row:-1")


class RedisCluster(Redis):
    kind = peers.RedisCluster


class Iceberg(peers.IcebergSink):
    def damage(self):
        until(self.overwrite, True)

    def overwrite(self):
        """It fails if the sink commits meanwhile."""
        table = self.service.table()
        rows = pyarrow.Table.from_pylist(
            [row(CHANGED), row(EXTRA)], table.schema().as_arrow()
        )
        with contextlib.suppress(CommitFailedException, ValidationException):
            table.overwrite(rows, f"id IN ({CHANGED}, {MISSING})")
            return True
        return False


class OpenSearch(peers.OpenSearchSink):
    def damage(self):
        for id in (CHANGED, EXTRA):
            self.engine.call("PUT", f"t/_doc/{id}", **row(id))
        self.engine.call("DELETE", f"t/_doc/{MISSING}")


class ClickHouse(peers.ClickHouseSink):
    def damage(self):
        for change in [
            f"UPDATE n = -1 WHERE id = {CHANGED}",
            f"DELETE WHERE id = {MISSING}",
        ]:
            self.engine.run(f"ALTER TABLE t {change} SETTINGS mutations_sync = 1")
        self.engine.run(f"INSERT INTO t VALUES ({EXTRA}, 0, 'v', 0, 0)")


def verify(server, clause=""):
    return sorted(server.rows(f"VERIFY SINK out {clause}"))


@contextlib.contextmanager
def writing(server):
    """Inserts, updates and deletes keys from 100 on."""
    done, failures = threading.Event(), []

    def write():
        chance = random.Random(1)
        with connect(server.url) as connection:
            while not done.wait(0.02):
                id = chance.randrange(100, 600)
                connection.execute(
                    f"DELETE FROM t WHERE id = {id}"
                    if chance.random() < 0.3
                    else f"INSERT INTO t VALUES ({id}, 0, 'v') ON CONFLICT (id) DO UPDATE SET n = t.n + 1"
                )

    def run():
        try:
            write()
        except Exception as error:  # noqa: BLE001
            failures.append(error)

    writer = threading.Thread(target=run)
    writer.start()
    try:
        yield
    finally:
        done.set()
        writer.join()
    assert failures == []


def check(server, damage, runs):
    with writing(server):
        assert [verify(server) for _ in range(runs // 2)] == [[]] * (runs // 2)
    # Another writer of an Iceberg table never wins against a busy sink.
    damage()
    with writing(server):
        assert [verify(server) for _ in range(runs // 2)] == [DAMAGE] * (runs // 2)
        assert verify(server, "REPAIR") == DAMAGE
        assert verify(server) == []


def cases(kind, tier=()):
    return [
        pytest.param(kind, 2, marks=tier),
        pytest.param(kind, 100, marks=pytest.mark.nightly),
    ]


@pytest.mark.parametrize(
    ("kind", "runs"),
    [
        *cases(Postgres, pytest.mark.cluster_sample),
        *(
            case
            for kind in (MySql, Kafka, Redis, RedisCluster, Iceberg, ClickHouse)
            for case in cases(kind, pytest.mark.full)
        ),
        *cases(OpenSearch, pytest.mark.nightly),
    ],
)
def test_damage_is_found_and_repaired_under_writes(kind, runs, folder):
    pipeline = SinkPipeline(kind, folder)
    pipeline.change(1000)
    check(pipeline.server, pipeline.peer.damage, runs)
    wait_until_complete(pipeline)


@pytest.mark.parametrize("runs", [2, pytest.param(100, marks=pytest.mark.nightly)])
def test_a_sink_into_a_table(server, runs):
    server.run(
        *(f"CREATE TABLE {t} (id INT PRIMARY KEY, n INT, v TEXT)" for t in "tu"),
        "INSERT INTO t SELECT generate_series(0, 500), 0, 'v'",
        "CREATE SINK out INTO u FROM t",
    )
    damaging = [statement.replace(" t ", " u ") for statement in DAMAGING_SQL]
    check(server, lambda: server.run(*damaging), runs)
    server.expect("TABLE u ORDER BY id", server.rows("TABLE t ORDER BY id"))


@pytest.mark.full
def test_what_a_database_converts_is_no_difference(server, database):
    """More rows than a page has, under a key of two columns."""
    columns = "c CHAR(4), k VARCHAR(9), price NUMERIC(9, 2), x REAL, day DATE, at TIMESTAMP(3) NULL, ok BOOLEAN, doc JSON"
    database.run(f"CREATE TABLE t ({columns}, own INT DEFAULT 7, PRIMARY KEY (c, k))")
    server.run(
        "CREATE TABLE t (c TEXT, k TEXT, price NUMERIC, x FLOAT8, day DATE, at TIMESTAMP, ok BOOLEAN, doc JSONB, PRIMARY KEY (c, k))",
        """INSERT INTO t SELECT n % 7, 'é''' || n, n / 4.0, n / 8.0, '2024-02-29', '2024-02-29 10:00:00.125', nullif(n % 2 = 0, true), '{"b": [1.5], "a": null}'
           FROM generate_series(1, 25000) n""",
        f"CREATE SINK out FROM t {database.sink('t', type='upsert', primary_key='c, k')}",
    )
    assert "compared 25000 rows" in server.notices("VERIFY SINK out")
    assert verify(server) == []
    database.run("UPDATE t SET own = 0", "UPDATE t SET ok = NULL WHERE k = 'é''24999'")
    assert verify(server, "REPAIR") == [("different", '{"c":"2","k":"é\'24999"}')]
    database.run("DELETE FROM t")
    assert len(verify(server, "REPAIR")) == 1000
    assert database.value("SELECT count(*) FROM t") == "25000"


def test_a_query_and_a_second_sink_of_the_same_target(server, postgres):
    postgres.run("CREATE TABLE sums (g INT PRIMARY KEY, total BIGINT)")
    target = postgres.sink("sums", type="upsert", primary_key="g")
    server.run(
        "CREATE TABLE t (g INT, n INT)",
        "INSERT INTO t SELECT n % 3, n FROM generate_series(1, 9) n",
        f"CREATE SINK out AS SELECT g, sum(n) AS total FROM t GROUP BY g {target}",
    )
    assert verify(server) == []
    server.run(
        f"CREATE SINK other AS SELECT 7 AS g, count(*) AS total FROM t {target}",
        "VERIFY SINK other",
    )
    assert 'sink "other" may have' in server.notices("VERIFY SINK out REPAIR")
    assert postgres.value("SELECT count(*) FROM sums") == "4"


def test_what_cannot_be_verified_is_refused(server, folder, postgres):
    postgres.run("CREATE TABLE t (id INT PRIMARY KEY)")
    target = postgres.sink("t", type="upsert", primary_key="id")
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "CREATE TABLE log (id INT) APPEND ONLY",
        "CREATE SOURCE numbers (id INT) WITH (connector = 'datagen', datagen.rows.per.second = 1)",
        f"CREATE SINK files FROM log WITH (connector = 'file', path = '{folder}') FORMAT PLAIN ENCODE JSON",
        f"CREATE SINK streamed FROM numbers {target}",
        f"CREATE SINK out FROM t {target}",
        "CREATE ROLE ann",
    )
    for name, cause in [
        ("t", "not a sink"),
        ("nothing", "does not exist"),
        ("files", "upserts by key"),
        ("streamed", "reads a source"),
    ]:
        assert cause in server.refusal(f"VERIFY SINK {name}")[1]
    for query, cause in [
        ("SELECT id FROM t ORDER BY id % 2 LIMIT 3", "order of rows"),
        ("SELECT DISTINCT ON (id % 2) id FROM t", "order of rows"),
        ("SELECT sum(id::float8)::int AS id FROM t HAVING count(*) > 9", "rounds"),
    ]:
        server.run("DROP SINK streamed", f"CREATE SINK streamed AS {query} {target}")
        assert cause in server.refusal("VERIFY SINK streamed REPAIR")[1]
    server.run("ALTER SINK out PAUSE", "INSERT INTO t VALUES (1)", "FLUSH")
    assert "paused" in server.refusal("VERIFY SINK out")[1]
    server.run("SET ROLE ann")
    assert server.refusal("VERIFY SINK out")[0] == "42501"


def test_domains_and_lengths_hide_no_difference(server, postgres):
    postgres.run(
        "CREATE DOMAIN present AS int NOT NULL",
        "CREATE DOMAIN code AS varchar(3)",
        "CREATE TABLE t (id INT PRIMARY KEY, n present, a varchar(3), b code, c char(3)[])",
    )
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT, a TEXT, b TEXT, c TEXT[])",
        "INSERT INTO t SELECT generate_series(1, 6), 0, 'abc  ', 'abc', '{abc,d}'",
        f"CREATE SINK out FROM t {postgres.sink('t', type='upsert', primary_key='id', on_error='record')}",
    )
    assert verify(server) == []
    postgres.run(*(of.replace("'v'", "NULL") for of in DAMAGING_SQL))
    assert verify(server, "REPAIR") == DAMAGE
    for id, change in enumerate(["a = 'abcd'", "b = 'abcd'", "c = '{abcd,d}'"], 4):
        server.run(f"UPDATE t SET {change} WHERE id = {id}")
    assert verify(server) == [("different", f'{{"id":{id}}}') for id in (4, 5, 6)]


@pytest.mark.full
def test_a_key_that_mysql_sorts_by_number(server, mysql):
    mysql.run("CREATE TABLE t (k ENUM('new', 'done'), id INT, PRIMARY KEY (k, id))")
    server.run(
        "CREATE TABLE t (k TEXT, id INT, PRIMARY KEY (k, id))",
        "INSERT INTO t SELECT k, generate_series(1, 2000) FROM unnest('{new,done}'::text[]) k",
        f"CREATE SINK out FROM t {mysql.sink('t', type='upsert', primary_key='k, id')}",
    )
    assert verify(server) == []
    mysql.run("INSERT INTO t VALUES ('done', 0)")
    assert verify(server) == [("extra", '{"k":"done","id":0}')]


def test_a_table_that_rounds_and_trims_keys(server):
    server.run(
        "CREATE TABLE t (k TEXT, n NUMERIC, PRIMARY KEY (k, n))",
        "CREATE TABLE u (k CHAR(4), n NUMERIC(9, 1), PRIMARY KEY (k, n))",
        "INSERT INTO t VALUES ('a ', 1.25), ('b ', 2.25)",
        "CREATE SINK out INTO u FROM t",
    )
    assert verify(server) == []
    server.run("DELETE FROM t WHERE n > 2")
    server.expect("SELECT n FROM u", [("1.3",)])


def test_a_key_with_several_rows_is_not_sent_again(server):
    server.run(
        "CREATE TABLE t (id INT, n INT) APPEND ONLY",
        "CREATE TABLE u (id INT PRIMARY KEY, n INT)",
        "INSERT INTO t VALUES (1, 5), (1, 3), (2, 0)",
        "CREATE SINK out INTO u FROM t",
    )
    assert "several rows for some keys" in server.notices("VERIFY SINK out")
    server.run("DELETE FROM u")
    assert "still differs in 1" in server.notices("VERIFY SINK out REPAIR")
    assert server.rows("TABLE u") == [("2", "0")]


@pytest.mark.full
def test_a_tombstone_in_another_partition_deletes_nothing(server, broker):
    topic = broker.topic(2)
    for partition in (0, 1):
        broker.produce(topic, [('{"id":7}', '{"id":7}')], partition=partition)
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        f"CREATE SINK out FROM t WITH ({broker.options(topic)}) FORMAT UPSERT ENCODE JSON",
    )
    assert "several partitions" in server.notices("VERIFY SINK out REPAIR")
    assert verify(server) == [("extra", '{"id":7}')]


@pytest.mark.full
@pytest.mark.parametrize("kind", ["partition", "iceberg", "link", "redis"])
def test_the_rows_of_a_sink_that_names_the_target_otherwise_are_kept(
    server, request, folder, kind
):
    if kind == "partition":
        postgres = request.getfixturevalue("postgres")
        postgres.run(
            "CREATE TABLE whole (k TEXT PRIMARY KEY) PARTITION BY LIST (k)",
            "CREATE TABLE part PARTITION OF whole DEFAULT",
        )
        targets = [
            postgres.sink(of, type="upsert", primary_key="k")
            for of in ("whole", "part")
        ]
    elif kind == "iceberg":
        targets = [
            lake.sink(primary_key="k", path=folder / "db/t"),
            lake.sink(primary_key="k", warehouse__path=folder, table__name="db.t"),
        ]
    elif kind == "link":
        targets = [lake.sink(primary_key="k", path=folder / of) for of in ("t", "t/.")]
    else:
        options = f"connector = 'redis', redis.url = '{request.getfixturevalue('redis').url}', primary_key = 'k'"
        targets = [
            f"WITH ({options}) FORMAT UPSERT ENCODE JSON (key_format = 'user:{{k}}{end}')"
            for end in ("", ":cart")
        ]
    for name, target in zip(("out", "other"), targets, strict=True):
        server.run(
            f"CREATE TABLE of_{name} (k TEXT PRIMARY KEY)",
            f"INSERT INTO of_{name} VALUES ('{name}')",
            f"CREATE SINK {name} FROM of_{name} {target}",
        )
        lake.deliver(server)
    assert 'sink "other" may have' in server.notices("VERIFY SINK out REPAIR")
    assert [difference for difference, _ in verify(server)] == ["extra"]


@pytest.mark.full
def test_wider_iceberg_columns_hide_no_difference(server, folder):
    catalog, wide = LakeCatalog(folder), pyarrow.decimal128(20, 6)
    schema = pyarrow.schema([("id", wide, False), ("n", wide), ("r", "float64")])
    catalog.client().create_namespace("db")
    catalog.client().create_table("db.t", schema)
    server.run(
        "CREATE TABLE t (id NUMERIC(9, 2) PRIMARY KEY, n NUMERIC(9, 2), r REAL)",
        "INSERT INTO t SELECT generate_series(1, 4), 1.5, 1",
        f"CREATE SINK out FROM t {lake.sink(primary_key='id', **catalog.options('t'))}",
    )
    assert verify(server) == []
    rows = [
        ("1", "1.504", 1),
        ("2", "1.5", 1 + 1e-9),
        ("3.001", "1.5", 1),
        ("4", "1.5", 1),
    ]
    rows = [{"id": Decimal(id), "n": Decimal(n), "r": r} for id, n, r in rows]
    catalog.table("db.t").overwrite(pyarrow.Table.from_pylist(rows, schema))
    found = [difference for difference, _ in verify(server)]
    assert found == ["different", "different", "extra", "missing"]


@pytest.mark.full
def test_iceberg_rows_of_many_types_equal_themselves(server, folder):
    server.run(
        """CREATE TABLE t AS SELECT gen_random_uuid() k, now() at, '\\x00'::BYTEA b, 1.50 n, 'NaN'::FLOAT8 f, '{"a": 1}'::JSONB j,
           ARRAY[1, NULL] l, ROW(1, now())::STRUCT<a INT, b TIMESTAMPTZ> s, MAP {'a': 1} m, INTERVAL '1 day' i, NULL::DATE d""",
        f"CREATE SINK out FROM t {lake.sink(primary_key='k, at, b, n', path=folder / 't')}",
    )
    assert "compared 1 rows" in server.notices("VERIFY SINK out")
    assert verify(server) == []


def test_the_zone_of_a_sink_and_a_key_that_is_not_the_streams(server):
    server.run(
        "SET timezone = 'Asia/Tokyo'",
        "CREATE TABLE t (id INT PRIMARY KEY, at TIMESTAMPTZ)",
        "CREATE TABLE days (day DATE PRIMARY KEY, id INT)",
        "INSERT INTO t VALUES (1, '2024-01-02 08:00')",
        "CREATE SINK out INTO days AS SELECT at::date, id FROM t",
        "RESET timezone",
    )
    assert verify(server) == []
    server.run("DELETE FROM days")
    assert verify(server, "REPAIR") == [("missing", '{"day":"2024-01-02"}')]
    assert "Asia/Tokyo" in str(server.rows("SHOW CREATE SINK out"))
