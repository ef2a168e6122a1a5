"""A damaged file affects only its table, and has remedies."""

import re
import struct

import pytest

from harness import Server, state, until
from storage.tables import load

pytestmark = pytest.mark.cluster_full
ROWS = 5000


def health(name):
    return f"SELECT status, reason FROM eddy_catalog.health WHERE name = '{name}'"


def level_0(server):
    return int(
        server.rows("SELECT count(*) FROM eddy_catalog.sst_files WHERE level = 0")[0][0]
    )


@pytest.fixture
def loaded(tmp_path):
    server = Server(tmp_path, EDDYLINE_FLUSH_INTERVAL="0s")
    server.run("CREATE TABLE other (n int PRIMARY KEY)", "INSERT INTO other VALUES (0)")
    load(server.connection, ROWS)
    return server


def damage(server, at=0.5):
    """Zeroes bytes in the largest file. Returns the file and what it held."""
    files = (server.folder / "store/sst").iterdir()
    file = max(files, key=lambda file: file.stat().st_size)
    server.kill()
    whole = file.read_bytes()
    start = min(int(len(whole) * at), len(whole) - 64)
    file.write_bytes(whole[:start] + bytes(64) + whole[start + 64 :])
    server.start(**server.variables)
    return file, whole


def section_starts(contents):
    """Where the blocks of each table begin in a file: see docs/FORMAT.md."""
    tail = len(contents) - 20
    at = tail - struct.unpack_from("<I", contents, tail)[0] + 4
    starts, start = {}, 0
    while at < tail:
        table, _, index, length, _, filters = struct.unpack_from(
            "<IQQIII", contents, at
        )
        starts[table], start = start, index + length
        at += 32 + 20 * filters
    return starts


def damage_state(server, name):
    """Damages the first block of a state table in all files."""
    server.run("FLUSH", "VACUUM FULL")
    tables = server.rows("SELECT * FROM eddy_catalog.state_tables")
    (table,) = [int(row[0]) for row in tables if re.fullmatch(name, row[2])]
    server.kill()
    for file in (server.folder / "store/sst").glob("*.sst"):
        contents = bytearray(file.read_bytes())
        if (start := section_starts(contents).get(table)) is not None:
            contents[start + 8] ^= 0xFF
            file.write_bytes(contents)
    server.start(**server.variables)
    assert server.rows("VERIFY STORE")


def commit_often(server, first):
    for n in range(first, first + 40):
        server.run(f"INSERT INTO other VALUES ({n})")
    until(lambda: level_0(server), lambda files: files < 10)


@pytest.mark.cluster_sample
def test_compaction_goes_on_and_the_file_can_be_put_back(loaded):
    loaded.run("DELETE FROM t WHERE k < 10")
    file, whole = damage(loaded)
    commit_often(loaded, 1)
    loaded.expect(health("t"), [("failed", "damaged")])
    assert (
        file.name
        in loaded.rows("SELECT cause FROM eddy_catalog.health WHERE name = 't'")[0][0]
    )
    assert loaded.rows(health("other"))[0][0] == "healthy"
    assert loaded.refusal("SELECT max(padding) FROM t")[0] == "XX001"
    loaded.run("VACUUM FULL")
    loaded.restart()
    commit_often(loaded, 100)
    assert loaded.rows("SELECT count(*) FROM other") == [("81",)]

    file.write_bytes(whole)
    assert loaded.rows("VERIFY STORE") == []
    loaded.run("RECOVER")
    loaded.expect(health("t"), lambda rows: rows[0][0] == "healthy")
    loaded.expect("SELECT max(level) FROM eddy_catalog.sst_files", [("30",)])
    assert loaded.rows("SELECT count(padding), min(k) FROM t") == [
        (str(ROWS - 10), "10")
    ]


def test_the_copy_of_a_damaged_file_is_replaced(loaded, tmp_path):
    copy = tmp_path / "copy"
    loaded.variables.update(
        EDDYLINE_BACKUP_URL=str(copy), EDDYLINE_BACKUP_INTERVAL="200ms"
    )
    file, whole = damage(loaded)
    # No query has read the file.
    loaded.expect(health("t"), [("failed", "damaged")])
    # The first backup that is copied may be older than the file.
    until(lambda: [marker.name for marker in copy.glob("damaged/sst/*")], [file.name])
    until(lambda: (copy / "sst" / file.name).exists(), True)
    file.write_bytes(whole)
    until(lambda: list(copy.glob("damaged/sst/*")), [])
    assert (copy / "sst" / file.name).read_bytes() == whole


@pytest.mark.parametrize("at", [0.5, 1])
def test_repair_keeps_what_is_left_of_a_table(loaded, at):
    # One file then has all of its rows, and those of no other table.
    loaded.run("DROP TABLE other", "VACUUM FULL")
    loaded.run("CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n FROM t")
    loaded.run("INSERT INTO t VALUES (-1, 0, 'newer')")
    damage(loaded, at)
    assert loaded.rows("VERIFY STORE")
    code, message = loaded.refusal("REPAIR TABLE t")
    assert code == "55000" and "allow_state_loss" in message
    loaded.run("SET allow_state_loss = on")
    assert "has lost the changes" in loaded.notices("REPAIR TABLE t")
    left = int(loaded.rows("SELECT count(padding) FROM t")[0][0])
    assert left == 1 if at == 1 else ROWS / 2 < left < ROWS
    assert loaded.rows("SELECT n FROM total") == [(str(left),)]
    load(loaded.connection, ROWS)
    assert loaded.rows("SELECT n FROM total") == [(str(ROWS + 1),)]
    assert loaded.rows("VERIFY STORE") == []
    loaded.expect("SELECT DISTINCT status FROM eddy_catalog.health", [("healthy",)])


def test_repair_rebuilds_a_view(loaded):
    query = "SELECT k, padding, md5(padding) || md5(padding || 'a') AS more FROM t"
    loaded.run(f"CREATE MATERIALIZED VIEW wide AS {query}")
    loaded.run("CREATE MATERIALIZED VIEW total AS SELECT count(more) FROM wide")
    damage(loaded)
    # A read finds it.
    assert loaded.refusal("SELECT max(more), max(padding) FROM wide")[0] == "XX001"
    loaded.expect(health("wide"), [("failed", "damaged")])
    assert loaded.refusal("REPAIR TABLE wide")[0] == "42P01"
    loaded.run("REPAIR MATERIALIZED VIEW wide")
    assert loaded.rows(f"{query} EXCEPT TABLE wide") == []
    assert loaded.rows("TABLE total") == [(str(ROWS),)]
    loaded.expect("SELECT DISTINCT status FROM eddy_catalog.health", [("healthy",)])
    loaded.expect("VERIFY STORE", [])


def test_repair_tells_everyone_who_has_the_lost_rows(loaded):
    loaded.run(
        "CREATE TABLE child (k bigint CONSTRAINT parent REFERENCES t)",
        "INSERT INTO child SELECT k FROM t",
        "ALTER TABLE t ADD CONSTRAINT whole UNIQUE (k)",
        "CREATE TABLE copy (k bigint PRIMARY KEY)",
        "CREATE SINK feeds INTO copy AS SELECT k FROM t",
        "CREATE SUBSCRIPTION changes FROM t WITH (retention = '1 day')",
        "DECLARE reader SUBSCRIPTION CURSOR FOR changes SINCE last",
        "INSERT INTO t VALUES (-1, 0, 'newer')",
        "FETCH 10 FROM reader",
        "FETCH 10 FROM reader",
        "CLOSE reader",
        "VACUUM FULL",
    )
    damage(loaded, 0.1)
    loaded.run("VERIFY STORE", "SET allow_state_loss = on")
    warnings = loaded.notices("REPAIR TABLE t")
    assert 'constraint "parent" does not hold' in warnings
    assert 'constraint "whole"' not in warnings
    assert 'the target of sink "feeds" keeps' in warnings
    is_valid = "SELECT convalidated FROM pg_constraint WHERE conname = 'parent'"
    validate = "ALTER TABLE child VALIDATE CONSTRAINT parent"
    assert loaded.rows(is_valid) == [("f",)]
    assert loaded.refusal(validate)[0] == "23503"
    loaded.run("DELETE FROM child WHERE k NOT IN (SELECT k FROM t)", validate)
    assert loaded.rows(is_valid) == [("t",)]
    resume = (
        "DECLARE reader SUBSCRIPTION CURSOR FOR changes SINCE last; FETCH 1 FROM reader"
    )
    assert loaded.refusal(resume)[0] == "72000"
    loaded.run(
        "DECLARE fresh SUBSCRIPTION CURSOR FOR changes", "DELETE FROM t WHERE k = -1"
    )
    assert len(loaded.rows("FETCH 1 FROM fresh WITH (timeout = '20s')")) == 1


@pytest.mark.parametrize(
    ("kind", "target"), [("MATERIALIZED VIEW", ""), ("SINK", "INTO copy")]
)
def test_a_job_whose_state_cannot_be_loaded_fails_alone(loaded, kind, target):
    loaded.run(
        "CREATE TABLE copy (k bigint PRIMARY KEY, n bigint)",
        f"CREATE {kind} counts {target} AS SELECT k, count(*) AS n FROM t GROUP BY k",
    )
    damage_state(loaded, r"counts_agg_\d+")
    until(lambda: state(loaded.connection, "DELETE FROM t WHERE k >= 10"), None)
    until(lambda: state(loaded.connection, "DELETE FROM t WHERE k >= 5"), None)
    loaded.expect(health("counts"), [("failed", "damaged")])
    loaded.expect(health("t"), lambda rows: rows[0][0] == "healthy")
    loaded.run("TRUNCATE copy", "SET allow_state_loss = on", f"REPAIR {kind} counts")
    result = f"SELECT count(*) FROM {'copy' if target else 'counts'}"
    loaded.expect(result, loaded.rows("SELECT count(*) FROM t"))


def test_a_repaired_index_is_read_no_more(loaded):
    loaded.run(
        "CREATE TABLE items (id int PRIMARY KEY, n int)",
        "INSERT INTO items SELECT i, i FROM generate_series(1, 20000) i",
        "CREATE INDEX by_n ON items (n)",
        "CREATE MATERIALIZED VIEW joined AS SELECT id FROM other JOIN items USING (n)",
    )
    damage_state(loaded, "by_n")
    loaded.run("REPAIR INDEX by_n")
    # A block is not retried.
    loaded.run("BEGIN; INSERT INTO other SELECT generate_series(1, 20000); COMMIT")
    assert loaded.rows("SELECT count(*) FROM joined") == [("20000",)]


def test_repair_warns_of_a_lost_position(tmp_path):
    (tmp_path / "rows.csv").write_text("n\n1\n")
    server = Server(tmp_path / "data", EDDYLINE_FLUSH_INTERVAL="0s")
    server.run(
        f"CREATE TABLE t (n int) APPEND ONLY WITH (connector = 'file', path = '{tmp_path}/*.csv') FORMAT PLAIN ENCODE CSV"
    )
    server.expect("TABLE t", [("1",)])
    damage_state(server, r"t_offsets_\d+")
    assert "store it twice" in server.refusal("REPAIR TABLE t")[1]
    server.run("SET allow_state_loss = on")
    assert "has lost its position" in server.notices("REPAIR TABLE t")


def test_repair_loses_nothing_of_a_file_that_was_put_back(loaded):
    file, whole = damage(loaded)
    assert loaded.rows("VERIFY STORE")
    loaded.expect(health("t"), [("failed", "damaged")])
    file.write_bytes(whole)
    assert "no known damage" in loaded.notices("REPAIR TABLE t")
    assert loaded.rows("SELECT count(padding) FROM t") == [(str(ROWS),)]
