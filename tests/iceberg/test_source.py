"""Iceberg tables that other engines write, under views and in SELECT."""

import contextlib
import os
import random
import time
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyiceberg.exceptions import ValidationError
from pyiceberg.table import StaticTable
from pyiceberg.types import LongType

from harness import SHARED
from harness.lake import (
    Spark,
    batch,
    deliver,
    duck,
    expect,
    iceberg,
    ordered,
    sink,
    source,
    tuples,
)

pytestmark = pytest.mark.cluster_nightly
PUBLIC = SHARED / "data/formats/iceberg"


@pytest.fixture
def table(lake_catalog):
    lake_catalog.namespaces.add("db")
    return lake_catalog.client().create_table("db.t", batch([]).schema)


@pytest.mark.full
@pytest.mark.cluster_full
def test_deletes_and_overwrites_of_rows_without_a_key(server, lake_catalog, table):
    options = source(**lake_catalog.options())
    queries = [
        "SELECT g FROM lake",
        "SELECT g, max(id), count(*) FROM lake GROUP BY g",
        "SELECT a.id, b.g FROM lake a JOIN copy b ON a.g = b.id",
        "SELECT id FROM lake ORDER BY id LIMIT 3",
    ]
    server.run(f"CREATE SOURCE lake (*) {options}", f"CREATE TABLE copy (*) {options}")
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW v{at} AS {query}"
            for at, query in enumerate(queries)
        )
    )
    chance = random.Random(1)
    for step in range(6):
        table.append(batch(chance.choices(range(12), k=40)))
        table.overwrite(batch([step]), f"id = {chance.randrange(12)}")
        if step == 2:
            table.update_schema().update_column("g", LongType()).add_column(
                "new", LongType()
            ).commit()
            server.restart()
        expect(
            server, "TABLE copy", tuples(table.scan().to_arrow().select(["id", "g"]))
        )
        for at, query in enumerate(queries):
            expect(server, f"TABLE v{at}", server.rows(query))
    for statement in [
        "DELETE FROM copy",
        "TRUNCATE copy",
        "ALTER TABLE copy ADD new int",
    ]:
        assert "Iceberg" in server.refusal(statement)[1]
    table.update_schema().rename_column("g", "h").commit()
    table.delete("h = 1")
    expect(server, "SELECT DISTINCT g FROM copy", [[0], [2]])
    table.update_schema().delete_column("h").commit()
    server.expect(
        "SELECT cause FROM eddy_catalog.health WHERE name = 'copy'",
        lambda rows: "dropped it" in str(rows),
    )
    server.run("DROP TABLE copy CASCADE")


def test_a_load_resumes_inside_its_files(server, lake_catalog, table):
    for start in range(0, 6000, 1500):
        table.append(batch(range(start, start + 1500)))
    server.run(
        f"CREATE SOURCE lake (*) {source(source_rate_limit=2000, **lake_catalog.options())}"
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) AS n, count(DISTINCT id) FROM lake"
    )
    for condition, change in [
        ("n BETWEEN 1 AND 5999", "id < 0"),
        ("n = 6000", "g > 0"),
        ("n BETWEEN 2001 AND 5999", "id < 0"),
    ]:
        server.expect(f"SELECT {condition} FROM v", [("t",)])
        server.run("FLUSH")
        server.restart()
        table.delete(change)
    expect(server, "TABLE v", [[2000, 2000]])


def test_append_only_readers_stop_at_a_delete(server, lake_catalog, table):
    table.append(batch([1, 2]))
    options = source(**lake_catalog.options())
    server.run(
        f"CREATE TABLE events (*) APPEND ONLY {options}",
        f"CREATE TABLE keyed (*, PRIMARY KEY (id)) {options}",
    )
    expect(server, "SELECT id FROM events JOIN keyed USING (id)", [[1], [2]])
    table.delete("id = 1")
    expect(server, "SELECT id FROM keyed", [[2]])
    server.expect(
        "SELECT cause FROM eddy_catalog.health WHERE name = 'events'",
        lambda rows: "deletes rows" in str(rows),
    )


@pytest.mark.cluster_sample
def test_an_overwrite_of_two_snapshots_is_one_change(server, lake_catalog, table):
    table.append(batch(range(20_000)))
    server.run(
        f"CREATE SOURCE lake (*) {source(**lake_catalog.options())}",
        "CREATE MATERIALIZED VIEW v AS SELECT count(*), max(id) FROM lake",
    )
    expect(server, "TABLE v", [[20_000, 19_999]])
    table.overwrite(batch(range(1, 20_001)))
    while (rows := server.rows("TABLE v")) != [("20000", "20000")]:
        assert rows == [("20000", "19999")]


def test_a_repeated_key_keeps_its_other_row(server, lake_catalog, table):
    table.append(batch([1, 2, 3]))
    server.run(
        f"CREATE TABLE keyed (*, PRIMARY KEY (g)) {source(**lake_catalog.options())}"
    )
    table.append(batch([4, 5]))
    expect(server, "SELECT id FROM keyed", [[3], [4], [5]])
    table.delete("id IN (1, 3, 5)")
    expect(server, "SELECT id FROM keyed", [[2], [4]])


def test_a_key_that_merges_values_of_the_lake_is_refused(server, lake_catalog):
    lake_catalog.namespaces.add("db")
    lake_catalog.client().create_table(
        "db.t",
        pa.schema(
            {
                "at": pa.timestamp("us"),
                "x": pa.float64(),
                "n": pa.int64(),
                "d": pa.decimal128(9, 2),
            }
        ),
    )
    options = source(**lake_catalog.options())
    for columns in [
        "at date PRIMARY KEY",
        "at timestamp(0) PRIMARY KEY",
        "x float8 PRIMARY KEY",
        "d int PRIMARY KEY",
        "n bigint, k bigint AS n / 2, PRIMARY KEY (k)",
    ]:
        assert "key" in server.refusal(f"CREATE TABLE t ({columns}) {options}")[1]
    server.run(
        f"CREATE TABLE t (at timestamp, n int, d numeric(9, 2), PRIMARY KEY (at, n, d)) {options}"
    )


def test_a_view_follows_when_pyiceberg_expires_the_snapshot_that_it_has_read(
    server, lake_catalog, table
):
    table.append(batch([0]))
    server.run(
        f"CREATE SOURCE lake (*) {iceberg(poll_interval='2s', **lake_catalog.options())}",
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM lake",
    )
    for count in (1, 2):
        expect(server, "TABLE v", [[count]])
        read = table.current_snapshot().snapshot_id
        table.append(batch([count]))
        table.maintenance.expire_snapshots().by_id(read).commit()
    expect(server, "TABLE v", [[3]])


def test_a_widened_column_stalls_until_the_source_is_replaced(
    server, lake_catalog, table
):
    create = f"CREATE OR REPLACE SOURCE lake (*) {source(**lake_catalog.options())}"
    server.run(create, "CREATE MATERIALIZED VIEW v AS SELECT id FROM lake")
    table.update_schema().update_column("g", LongType()).commit()
    table.append(pa.table({"id": [1, 2], "g": [2**40, 0]}))
    server.expect(
        "SELECT status FROM eddy_catalog.health WHERE name = 'v'", [("stalled",)]
    )
    server.run(create)
    expect(server, "TABLE v", [[1], [2]])
    table.delete("id = 1")
    expect(server, "TABLE v", [[2]])


def test_renamed_fields_and_unordered_files_under_a_watermark(
    server, lake_catalog, table
):
    days = [
        pa.table(
            {
                "at": pa.array([day * 86_400 * 10**6] * 300, pa.timestamp("us")),
                "s": [{"x": 1}] * 300,
            }
        )
        for day in (9, 1, 7, 2)
    ]
    events = lake_catalog.client().create_table("db.events", days[0].schema)
    for rows in days:
        events.append(rows)
    server.run(
        f"CREATE SOURCE lake (*, WATERMARK FOR at AS at) {source(source_rate_limit=500, **lake_catalog.options('events'))}"
    )
    events.update_schema().rename_column("s.x", "y").commit()
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT window_start, sum((s).x) FROM TUMBLE(lake, at, INTERVAL '1 day') GROUP BY 1 EMIT ON WINDOW CLOSE"
    )
    expect(server, "SELECT sum FROM v", [[300]] * 3)


def test_a_large_copy_without_a_key_reads_its_counts_after_a_restart(
    server, lake_catalog, table
):
    table.append(batch(range(70_000)))
    server.run(
        "SET streaming_parallelism = 1",
        f"CREATE TABLE copy (*) {source(**lake_catalog.options())}",
    )
    expect(server, "SELECT count(*) FROM copy", [[70_000]])
    server.run("FLUSH")
    server.restart()
    table.append(batch(range(1000)))
    table.delete("id >= 69500")
    expect(server, "SELECT count(*) FROM copy", [[70_500]])


def test_select_prunes_and_reads_older_snapshots(server, lake_catalog, table):
    table.update_spec().add_identity("g").commit()
    table.append(batch(range(6)))
    first = table.current_snapshot()
    server.run(f"CREATE SOURCE lake (*) {source(**lake_catalog.options())}")
    recent = "SELECT count(*) FROM lake FOR SYSTEM_TIME AS OF now()"
    assert server.connection.execute(recent, prepare=True).fetchone() == (6,)
    table.append(batch(range(6, 12)))
    time.sleep(0.01)
    assert server.connection.execute(recent, prepare=True).fetchone() == (12,)
    [(committed,)] = server.rows('SELECT min(committed_at) FROM "lake$snapshots"')
    for moment in (first.snapshot_id, f"'{committed}'"):
        assert server.rows(
            f"SELECT max(l.id) FROM lake FOR SYSTEM_TIME AS OF {moment} l"
        ) == [("5",)]
    assert (
        "no snapshot"
        in server.refusal("SELECT * FROM lake FOR SYSTEM_TIME AS OF INTERVAL '1 day'")[
            1
        ]
    )
    for (path,) in server.rows('SELECT file_path FROM "lake$files"'):
        if 7 not in pq.ParquetFile(path).read()["id"].to_pylist():
            Path(path).write_bytes(b"damaged")
    assert server.rows("SELECT id FROM lake WHERE g = 1 AND id BETWEEN 5 AND 9") == [
        ("7",)
    ]
    assert server.rows("SELECT count(*) FROM lake") == [("12",)]
    assert ".parquet" in server.refusal("TABLE lake")[1]


def test_damaged_metadata_is_an_error(server, folder):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY)",
        "INSERT INTO t SELECT generate_series(1, 9)",
        f"CREATE SINK s FROM t {sink(path=folder, type='upsert', format_version=3)}",
    )
    for statement in ["DELETE FROM t WHERE id = 1", "DROP SINK s"]:
        deliver(server)
        server.run(statement)
    query = f"SELECT sum(id) FROM read_iceberg('{folder}')"
    for file in folder.glob("*/[!.]*"):
        saved = file.read_bytes()
        after_header = saved.find(saved[-16:]) + 16
        for damaged in [
            b"",
            saved[: len(saved) // 2],
            saved[:after_header],
            saved[::-1],
        ]:
            file.write_bytes(damaged)
            answer = server.post("/v1/sql", query, "text/plain")
            assert (
                server.rows(query) == [("44",)]
                if answer.ok
                else answer.json()["error"]["code"] != "XX000"
            ), file
        file.write_bytes(saved)


@pytest.mark.needs_shared
def test_public_tables(server, folder):
    """Every version of each table. DuckDB compares our export with what it or PyIceberg reads."""
    root = Path(os.environ.get("ICEBERG_TABLES", PUBLIC))
    server.kill()
    wrong, compared = [], 0
    with contextlib.chdir(root):
        server.start()
        for file in sorted(root.glob("**/*.metadata.json")):
            answer = server.post(
                "/v1/sql",
                f"COPY (SELECT * FROM read_iceberg('{file}')) TO '{folder}/ours.parquet' (FORMAT parquet)",
                "text/plain",
            )
            try:
                duck().execute(
                    f"CREATE OR REPLACE TABLE theirs AS FROM iceberg_scan('{file}')"
                )
            except duckdb.Error:
                try:
                    duck().register(
                        "scanned",
                        StaticTable.from_metadata(str(file)).scan().to_arrow(),
                    )
                    duck().execute("CREATE OR REPLACE TABLE theirs AS FROM scanned")
                except ValueError, OSError, ValidationError:
                    print("neither reads", file, answer.text)
                    continue
            compared += 1
            if not answer.ok:
                wrong.append((file, answer.text))
                continue
            duck().execute(
                f"CREATE OR REPLACE TABLE cast_rows AS FROM '{folder}/ours.parquet' LIMIT 0; INSERT INTO cast_rows FROM theirs"
            )
            ours, theirs = (
                ordered(
                    duck().execute(f"SELECT COLUMNS(*)::text FROM {name}").fetchall()
                )
                for name in (f"'{folder}/ours.parquet'", "cast_rows")
            )
            wrong += [(file, ours[:4], theirs[:4])] * (ours != theirs)
    print(compared, *wrong, sep="\n")
    assert compared and not wrong


@pytest.mark.nightly
def test_a_view_follows_spark(server, folder):
    spark = Spark(folder)
    query = (
        "SELECT g, count(*) AS n, sum(v) AS total, max(id) AS last FROM {} GROUP BY g"
    )
    for name, version, mode in [
        ("a", 2, "copy-on-write"),
        ("b", 2, "merge-on-read"),
        ("c", 3, "merge-on-read"),
    ]:
        modes = ", ".join(
            f"'write.{verb}.mode' = '{mode}'" for verb in ("merge", "delete", "update")
        )
        rows = "SELECT id, int(id % 5) AS g, id * 2 AS v FROM range(3000)"
        spark.sql(
            f"CREATE TABLE db.{name} USING iceberg PARTITIONED BY (bucket(2, id)) TBLPROPERTIES ('format-version' = '{version}', {modes}) AS {rows}"
        )
        server.run(
            f"CREATE SOURCE {name} (*) {source(warehouse__path=folder, table__name=f'db.{name}')}"
        )
        server.run(f"CREATE MATERIALIZED VIEW of_{name} AS {query.format(name)}")
        for statement in [
            """MERGE INTO {} t USING (SELECT id * 7 AS id FROM range(600)) s ON t.id = s.id WHEN MATCHED AND g = 0 THEN DELETE
               WHEN MATCHED THEN UPDATE SET v = -v, g = g + 1 WHEN NOT MATCHED THEN INSERT (id, g, v) VALUES (s.id, 9, 1)""",
            "DELETE FROM {} WHERE id % 11 = 0",
            "CALL system.rewrite_data_files(table => '{}', options => map('rewrite-all', 'true'))",
            "CALL system.expire_snapshots('{}', TIMESTAMP '2100-01-01')",
            "UPDATE {} SET v = NULL WHERE id % 13 = 0",
            "INSERT OVERWRITE {0} SELECT * FROM {0} WHERE g < 3",
            "REPLACE TABLE {0} USING iceberg AS SELECT id, g, id AS v FROM {0} WHERE g < 2",
        ]:
            spark.sql(statement.format(f"db.{name}"))
            answer = spark.sql(query.format(f"db.{name}"))
            expect(server, f"TABLE of_{name}", answer)
            expect(server, query.format(name), answer)
