"""What the Iceberg sink writes into a folder, as other engines read it."""

import datetime
import decimal
import os
import shutil
import time
import uuid

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness import IS_CLUSTER, until
from harness.lake import (
    assert_readers_agree,
    deliver,
    duck,
    metadata_file,
    ordered,
    pyiceberg,
    sink,
    source,
)

pytestmark = pytest.mark.cluster_nightly
ERROR = "SELECT coalesce(last_error, '') FROM eddy_catalog.sinks"
TYPES = [
    ("true", "boolean", True),
    ("-3::smallint", "int", -3),
    ("9007199254740993", "long", 9007199254740993),
    ("1.5::real", "float", 1.5),
    ("'-inf'::float8", "double", float("-inf")),
    ("(-12.34)::numeric(5,2)", "decimal(5, 2)", decimal.Decimal("-12.34")),
    ("2::numeric / 3", "decimal(38, 10)", decimal.Decimal("0.6666666667")),
    ("'é'::varchar(3)", "string", "é"),
    ("'\\x00ff'::bytea", "binary", b"\0\xff"),
    ("'1969-12-31'::date", "date", datetime.date(1969, 12, 31)),
    ("'01:02:03'::time", "time", datetime.time(1, 2, 3)),
    (
        "'2024-02-29 01:00'::timestamp",
        "timestamp",
        datetime.datetime.fromisoformat("2024-02-29 01:00"),
    ),
    (
        "'2024-02-29 01:00+01'::timestamptz",
        "timestamptz",
        datetime.datetime(2024, 2, 29, tzinfo=datetime.UTC),
    ),
    (f"'{uuid.UUID(int=7)}'::uuid", "uuid", uuid.UUID(int=7)),
    ("'1 mon'::interval", "string", "1 mon"),
    ("'[1,2]'::jsonb", "string", "[1, 2]"),
    ("'[1,2]'::json", "string", "[1,2]"),
    ("'10.0.0.0/8'::cidr", "string", "10.0.0.0/8"),
    ("int4range(1, 3)", "string", "[1,3)"),
    ("'high'::level", "string", "high"),
    ("ARRAY[1, NULL]", "list<int>", [1, None]),
    ("'[1,2]'::vector(2)", "list<float>", [1, 2]),
    ("ARRAY[ROW(1, 'a')::pair]", "list<struct<", [{"n": 1, "s": "a"}]),
    ("MAP {'k': 1}", "map<string, int>", [("k", 1)]),
]


def test_every_type(server, folder):
    columns = ", ".join(f"{value} AS c{at}" for at, (value, _, _) in enumerate(TYPES))
    server.run(
        "CREATE TYPE level AS ENUM ('low', 'high')",
        "CREATE TYPE pair AS (n int, s text)",
        f"CREATE TABLE t AS SELECT 1 AS id, {columns}",
    )
    server.run(
        "INSERT INTO t VALUES (2)",
        f"CREATE SINK s FROM t {sink(path=folder, primary_key='id')}",
    )
    deliver(server)
    [full] = pyiceberg(folder).scan("id = 1").to_arrow().to_pylist()
    for field, (_, name, value) in zip(
        pyiceberg(folder).schema().fields[1:], TYPES, strict=True
    ):
        assert str(field.field_type).startswith(name) and full[field.name] == value
    assert set(
        duck().execute(f"FROM iceberg_scan('{folder}') WHERE id = 2").fetchone()
    ) == {2, None}
    assert duck().execute(f"FROM iceberg_scan('{folder}') WHERE id = 1").fetchone()[
        1:-1
    ] == tuple(value for _, _, value in TYPES[:-1])
    server.run(f"CREATE TABLE back (*) {source(path=folder)}")
    same = ", ".join(
        f"c{at}::text"
        for at, (value, _, _) in enumerate(TYPES)
        if "vector" not in value and "/ 3" not in value
    )
    for number in range(3, 8):
        server.expect(
            f"SELECT id, {same} FROM back ORDER BY 1",
            server.rows(f"SELECT id, {same} FROM t ORDER BY 1"),
        )
        server.run(f"UPDATE t SET id = {number} WHERE c0")


@pytest.mark.parametrize(
    "transforms",
    [
        "year(d), bucket(4, s), truncate(10, id)",
        "month(ts), truncate(2, s), bucket(3, n)",
        "day(ts), n, bucket(id, 5)",
        "hour(ts), d",
    ],
)
def test_partition_values_are_those_of_pyiceberg(server, folder, transforms):
    rows = "SELECT i, '1970-01-01'::date + i * 99, '1970-01-01'::timestamp + i * interval '333 h 1 s', repeat('é', i % 4) || i, i * 1.28 FROM generate_series(-6, 6) i"
    server.run(
        "CREATE TABLE t (id int, d date, ts timestamp, s text, n numeric(9, 2)) APPEND ONLY",
        f"INSERT INTO t {rows}",
        "INSERT INTO t VALUES (NULL)",
    )
    server.run(f"CREATE SINK s FROM t {sink(path=folder, partition_by=transforms)}")
    deliver(server)
    table = pyiceberg(folder)
    assert table.spec().fields[0].field_id == 1000
    for task in table.scan().plan_files():
        for at, part in enumerate(table.spec().fields):
            field = table.schema().find_field(part.source_id)
            values = pq.read_table(task.file.file_path)[field.name]
            values = values.cast(
                {"d": pa.int32(), "ts": pa.int64()}.get(field.name, values.type)
            ).to_pylist()
            assert set(map(part.transform.transform(field.field_type), values)) == {
                task.file.partition[at]
            }
    for where in [
        "true",
        "id < -1",
        "id IN (3, -4)",
        "s = 'ééé3'",
        "s > 'é'",
        "n = -1.28",
        "d IS NULL",
        "d <= '1970-01-01'",
        "ts < '1970-01-01T00:00:00' OR id = 5",
    ]:
        assert_readers_agree(server, folder, "SELECT * FROM t", where)


def test_bounds_cover_all_row_groups_and_long_strings(server, folder):
    server.kill()
    server.start(EDDYLINE_MEMORY_LIMIT="256MiB")
    server.run(
        "CREATE TABLE t (id int, s text, f float8) APPEND ONLY",
        f"CREATE SINK s FROM t {sink(path=folder, paused='true')}",
    )
    server.run(
        "INSERT INTO t SELECT i, repeat('ÿ', 200) || i, CASE i WHEN 7 THEN 'NaN'::float8 ELSE i END FROM generate_series(1, 30000) i",
        "ALTER SINK s RESUME",
    )
    deliver(server)
    assert (
        max(
            pq.read_metadata(file).num_row_groups
            for file in folder.glob("data/*.parquet")
        )
        > 1
    )
    for where in ["id = 1", "id >= 30000", f"s = '{'ÿ' * 200}9999'", "f < 2"]:
        assert_readers_agree(server, folder, "SELECT * FROM t", where)
    assert server.rows(f"SELECT id FROM read_iceberg('{folder}') WHERE f > 1e9") == [
        ("7",)
    ]


@pytest.mark.parametrize("version", [2, 3])
def test_deletes_of_one_file_are_merged(server, folder, version):
    server.run(
        'CREATE TABLE t ("Id" int PRIMARY KEY)',
        "INSERT INTO t SELECT generate_series(1, 100)",
    )
    server.run(
        f"CREATE SINK s FROM t {sink(path=folder, type='upsert', primary_key='Id', format_version=version)}"
    )
    deliver(server)
    files = f"SELECT content, file_format, record_count FROM read_iceberg('{folder}', metadata_table => 'files') ORDER BY 1"
    for count in (1, 2, 3):
        server.run(f'DELETE FROM t WHERE "Id" = {count}')
        server.expect(
            files,
            [
                ("0", "PARQUET", "100"),
                ("1", "PUFFIN" if version == 3 else "PARQUET", str(count)),
            ],
        )
    assert_readers_agree(server, folder, "SELECT * FROM t")
    assert server.rows(f"SELECT count(*) FROM read_iceberg('{folder}')") == [("97",)]
    server.run('DELETE FROM t WHERE "Id" <= 50')
    server.expect(files, [("0", "PARQUET", "50")])
    server.run("DELETE FROM t")
    server.expect(files, [])
    assert_readers_agree(server, folder, "SELECT * FROM t")


def test_added_and_widened_columns(server, folder):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, n int)",
        "INSERT INTO t VALUES (1, 1), (2, 2)",
    )
    server.run(
        f"CREATE SINK s FROM t {sink(path=folder, type='upsert', auto__schema__change='true')}"
    )
    deliver(server)
    server.run("ALTER TABLE t ADD COLUMN s text DEFAULT 'x'")
    server.expect(
        f"SELECT * FROM read_iceberg('{folder}') ORDER BY 1",
        [("1", "1", "x"), ("2", "2", "x")],
    )
    server.run(
        "SET allow_state_loss = on",
        "ALTER TABLE t ALTER id TYPE bigint, ALTER n TYPE bigint",
        "UPDATE t SET n = 1e12 WHERE id = 1",
    )
    deliver(server)
    assert_readers_agree(server, folder, "SELECT * FROM t")


def test_an_append_only_sink_takes_up_a_column_without_duplicates(server, folder):
    server.run(
        "CREATE TABLE t (n int) APPEND ONLY", "INSERT INTO t VALUES (1), (1), (NULL)"
    )
    server.run(
        f"CREATE SINK s FROM t {sink(path=folder, auto__schema__change='true', commit_checkpoint_interval=600)}"
    )
    deliver(server)
    server.run(
        "INSERT INTO t VALUES (1)", "ALTER TABLE t ADD COLUMN s text DEFAULT 'x'"
    )
    for more in [
        "ALTER SINK s SET commit_checkpoint_interval = 1",
        "INSERT INTO t VALUES (1)",
        "FLUSH",
    ]:
        server.expect(
            f"SELECT * FROM read_iceberg('{folder}') ORDER BY 1",
            server.rows("TABLE t ORDER BY 1"),
        )
        server.run(more)


@pytest.mark.parametrize("mode", ["keep", "overwrite"])
def test_a_new_column_leaves_the_rows_of_other_writers(server, folder, mode):
    server.run("CREATE TABLE t (n int) APPEND ONLY", "INSERT INTO t VALUES (1), (1)")
    server.run(
        f"CREATE SINK s FROM t {sink(path=folder, auto__schema__change='true', mode=mode)}"
    )
    deliver(server)
    server.run(f"CREATE SINK other AS SELECT n FROM t {sink(path=folder)}")
    deliver(server)
    server.run("ALTER TABLE t ADD COLUMN s text DEFAULT 'x'")
    server.expect(
        f"SELECT * FROM read_iceberg('{folder}')",
        lambda rows: ordered(rows) == [("1", "x")] * 2 + [("1", None)] * 2,
    )


def test_a_new_column_before_the_first_commit_still_overwrites(server, folder):
    server.run(
        "CREATE TABLE t (n int) APPEND ONLY",
        "INSERT INTO t VALUES (1)",
        f"CREATE SINK old AS SELECT -n AS n FROM t {sink(path=folder)}",
    )
    deliver(server)
    server.run(
        "DROP SINK old",
        f"CREATE SINK s FROM t {sink(path=folder, auto__schema__change='true', mode='overwrite')}",
        "ALTER TABLE t ADD s text",
    )
    server.expect(f"SELECT * FROM read_iceberg('{folder}')", [("1", None)])


def test_a_new_sink_overwrites_on_request(server, folder):
    server.run(
        "CREATE TABLE t (k float8 PRIMARY KEY)",
        "INSERT INTO t VALUES (1), (2), ('NaN')",
        f"CREATE SINK s FROM t {sink(path=folder, type='upsert')}",
    )
    deliver(server)
    assert "has rows" in server.notices(
        f"CREATE OR REPLACE SINK s FROM t {sink(path=folder, type='upsert')}"
    )
    create = (
        f"CREATE SINK s FROM t {sink(path=folder, type='upsert', mode='overwrite')}"
    )
    for change in [
        ["DROP SINK s", "DELETE FROM t WHERE k = 1", create],
        ["UPDATE t SET k = -k"],
        ["DROP SINK s", "DELETE FROM t", create],
        ["INSERT INTO t VALUES (3)"],
    ]:
        server.run(*change)
        server.expect(
            f"SELECT * FROM read_iceberg('{folder}') ORDER BY 1",
            server.rows("TABLE t ORDER BY 1"),
        )
    server.run("ALTER SINK s PAUSE")
    folder.rename(folder.with_name("moved"))
    assert (
        "does not exist"
        in server.refusal("ALTER SINK s SET commit_checkpoint_interval = 2")[1]
    )


def test_values_that_iceberg_lacks_are_rejected(server, folder):
    server.run(
        "CREATE TABLE t (id numeric PRIMARY KEY, n numeric[], d date)",
        f"CREATE SINK s FROM t {sink(path=folder, type='upsert')}",
    )
    server.run(
        "INSERT INTO t VALUES (1, '{NaN}', NULL), (2, NULL, 'infinity'), (3.00000000001, NULL, NULL), (3, '{1}', NULL)"
    )
    server.expect(ERROR, lambda rows: "NaN" in rows[0][0])
    server.run("ALTER SINK s SET on_error = 'record'")
    server.expect(f"SELECT id::int FROM read_iceberg('{folder}')", [("3",)])
    server.expect(server.errors("s", "count(*)"), [("3",)])


def test_expiry_and_orphan_removal(server, folder):
    options = sink(
        path=folder,
        type="upsert",
        snapshot_expiration_max_age_millis=0,
        orphan_file_min_age="1s",
    )
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, n int)",
        "INSERT INTO t VALUES (1, 0)",
        f"CREATE SINK s FROM t {options}",
    )
    deliver(server)
    [first] = folder.glob("data/*.parquet")
    orphan, pending, foreign = (
        shutil.copy(first, first.with_stem(name))
        for name in (f"{first.stem}a", f"{first.stem}b", "foreign")
    )
    os.utime(pending, (time.time() + 600,) * 2)
    until(
        lambda: (
            server.run("UPDATE t SET n = n + 1") or first.exists() or orphan.exists()
        ),
        False,
    )
    deliver(server)
    until(lambda: len(list(folder.glob("data/*.parquet"))), 3)
    assert pending.exists() and foreign.exists()
    assert_readers_agree(server, folder, "SELECT * FROM t")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"partition_by": "hour(id)"}, "not a transform of type int"),
        ({"partition_by": "bucket(0, id)"}, "not a transform"),
        ({"partition_by": "x"}, "names no column"),
        ({"format_version": 1}, "format_version"),
        ({"write_mode": "copy-on-write"}, "merge-on-read"),
        ({"catalog.type": "hive"}, "rest"),
        ({"create_table_if_not_exists": "false"}, "does not exist"),
        ({"type": "append-only"}, "type = 'upsert'"),
    ],
)
def test_refusals(server, folder, options, message):
    server.run("CREATE TABLE t (id int PRIMARY KEY)")
    assert (
        message
        in server.refusal(
            f"CREATE SINK s FROM t {sink(**{'path': folder, 'type': 'upsert'} | options)}"
        )[1]
    )
    assert not list(folder.iterdir())


@pytest.mark.skipif(IS_CLUSTER, reason="a cluster refuses an old copy of its nodes")
def test_a_table_that_is_ahead_of_a_restored_server(server, folder, tmp_path):
    server.run(
        "CREATE TABLE t (id int) APPEND ONLY",
        f"CREATE SINK s FROM t {sink(path=folder)}",
        "FLUSH",
    )
    server.kill()
    shutil.copytree(server.folder, tmp_path / "saved")
    server.restart()
    server.run("INSERT INTO t VALUES (1)")
    server.expect(f"SELECT * FROM read_iceberg('{folder}')", [("1",)])
    server.kill()
    before = metadata_file(folder)
    shutil.rmtree(server.folder)
    (tmp_path / "saved").rename(server.folder)
    server.restart()
    server.expect(ERROR, lambda rows: "ahead" in str(rows))
    assert metadata_file(folder) == before


@pytest.mark.cluster_sample
def test_copy_to_parquet(server, folder, bucket):
    query = "SELECT i, md5(i::text) AS s FROM generate_series(1, 9000) i"
    url = bucket.url.replace("?", "/out.parquet?").replace("key=secret", "key=hunter")
    for target in (folder / "out.parquet", url):
        assert (
            server.connection.execute(
                f"COPY ({query}) TO '{target}' WITH (FORMAT parquet)"
            ).statusmessage
            == "COPY 9000"
        )
        assert (
            server.refusal(
                f"COPY (SELECT 1 / (i - 8999) FROM ({query}) q) TO '{target}' (FORMAT parquet)"
            )[0]
            == "22012"
        )
        assert server.rows(f"SELECT * FROM read_parquet('{target}')") == server.rows(
            query
        )
    assert pq.read_table(folder).num_rows == 9000 and len(list(folder.iterdir())) == 1
    assert (
        "hunter"
        not in server.post(
            "/v1/sql", f"COPY missing TO '{url}' (FORMAT parquet)", "text/plain"
        ).text
    )
    server.run("CREATE ROLE guest", "SET ROLE guest")
    assert (
        server.refusal(f"COPY ({query}) TO '{folder}/b.parquet' (FORMAT parquet)")[0]
        == "42501"
    )
