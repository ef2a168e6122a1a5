"""Files as people save them."""

import gzip
import json
import time

import pytest
import zstandard

CSV = 'id,name\n1,Zoë\n2,"a;b, c"\n'
ROWS = [{"id": 1, "name": "Zoë"}, {"id": 2, "name": "a;b, c"}]
LINES = "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in ROWS)
SAVED = {
    "semicolons": ("csv", 'id;name\n1;Zoë\n2;"a;b, c"\n'.encode()),
    "tabs in UTF-16": ("csv", "id\tname\r\n1\tZoë\r\n2\ta;b, c\r\n".encode("utf-16")),
    "CR": ("csv", CSV.replace("\n", "\r").encode()),
    "a title": ("csv", ("Export of 1 May\n\n" + CSV).encode("utf-8-sig")),
    "a line of spaces": ("csv", CSV.replace("\n2", "\n  \n2").encode()),
    "an unnamed column": ("csv", CSV.replace("\n", ",\n").encode()),
    "lines with CR": ("json", LINES.replace("\n", "\r").encode()),
    "an array": ("json", json.dumps(ROWS, indent=2).encode("utf-16")),
}


def table(server, name, path, encode, options=""):
    server.run(
        f"CREATE TABLE {name} (id INT, name TEXT) WITH (connector = 'file', path = '{path}'{options}) FORMAT PLAIN ENCODE {encode}"
    )


@pytest.mark.parametrize("how", SAVED)
def test_a_saved_file_gives_the_clean_files_rows(server, folder, how):
    encode, content = SAVED[how]
    for name, pack in [
        ("plain", bytes),
        ("gzip", gzip.compress),
        ("zstd", zstandard.compress),
    ]:
        (folder / name).write_bytes(pack(content))
        table(server, name, folder / name, encode, ", settle = '0s'")
    server.run("CREATE TABLE rest (id INT, name TEXT)")
    answer = server.post(
        "/v1/tables/rest/rows",
        content,
        "text/csv" if encode == "csv" else "application/x-ndjson",
    )
    assert answer.ok, answer.text
    for name in ["plain", "gzip", "zstd", "rest"]:
        server.expect(
            f"SELECT * FROM {name} ORDER BY id", [("1", "Zoë"), ("2", "a;b, c")]
        )
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []


def test_another_character_set_is_named(server, folder):
    (folder / "a.csv").write_bytes(CSV.encode("cp1252"))
    table(server, "guessed", folder / "a.csv", "CSV")
    server.expect(
        server.errors("guessed", "expression, message LIKE '%option encoding%'"),
        [("name", "t")],
    )
    table(server, "stated", folder / "a.csv", "CSV (encoding = 'win1252')")
    server.expect("SELECT name FROM stated WHERE id = 1", [("Zoë",)])


def test_decompression_ends_at_its_limit(server, folder):
    (folder / "a.gz").write_bytes(gzip.compress(b"id,name\n" + b"\n" * (64 << 20)))
    table(server, "t", folder / "a.gz", "CSV", ", max_decompressed_bytes = 1000000")
    server.expect(
        server.errors("t", "message LIKE '%max_decompressed_bytes%'"), [("t",)]
    )


def test_a_slow_writer_gives_no_cut_value(server, folder):
    table(server, "t", folder / "*.csv", "CSV", ", poll_interval = '100ms'")
    with (folder / "a.csv").open("w") as file:
        for part in ["", "name,id\na,1\nb,12", "345\n"]:
            print(part, end="", file=file, flush=True)
            time.sleep(1.5)
    server.expect("SELECT id FROM t ORDER BY id", [("1",), ("12345",)])
    assert server.rows(server.errors("t")) == []


@pytest.mark.cluster_sample
@pytest.mark.parametrize("kind", ["", "APPEND ONLY"])
def test_statements_and_a_connector_share_a_table_without_a_key(server, folder, kind):
    server.run(
        f"CREATE TABLE t (n INT) {kind} WITH (connector = 'file', path = '{folder}/*.json', poll_interval = '100ms') FORMAT PLAIN ENCODE JSON"
    )
    server.run(
        "CREATE TABLE feed (n INT) APPEND ONLY",
        "CREATE SINK s INTO t FROM feed",
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM t",
    )
    for step, change in enumerate(
        [
            lambda: None,
            server.restart,
            lambda: server.run("ALTER TABLE t SET PARALLELISM = 3"),
        ],
        1,
    ):
        change()
        (folder / f"{step}.json").write_text('{"n": 0}\n' * 100)
        server.run(
            "INSERT INTO t SELECT generate_series(1, 100)",
            "INSERT INTO feed SELECT generate_series(1, 100)",
        )
        server.expect(
            "SELECT count(*), (SELECT count FROM v) FROM t", [(str(300 * step),) * 2]
        )
