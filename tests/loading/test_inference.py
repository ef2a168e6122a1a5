"""`(*)`, the functions that read files, and uploads: each way of saving a file gives
the same rows, or a message with the cause.
"""

import datetime
import decimal
import gzip
import json

import fastavro
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness import free_port, state
from harness.bucket import StoredObject

CLEAN = "Order ID,Day,Total (€),Zip\n1,2024-02-01,1234.50,01067\n2,2024-01-13,,80331\n"
ROWS = [("1", "2024-02-01", "1234.50", "01067"), ("2", "2024-01-13", None, "80331")]
SAVED = {
    "clean": CLEAN.encode(),
    "german": b"Orders;;;\r\n\r\nOrder ID;Day;Total;Zip\r\n1;01.02.2024;1.234,50;01067\r\n2;13.01.2024;;80331\r\n;;;\r\n",
    "american": b'"order id","day","total","zip",""\n"1","2/1/24","1,234.50","01067",""\n"2","1/13/24","","80331",""\n',
    "french": "sep=;\nORDER-ID;day;total;zip\n1;01/02/2024;1\u202f234,50;01067\n2;13/01/2024;;80331\n".encode(
        "utf-8-sig"
    ),
    "unicode_text": CLEAN.replace(",", "\t").encode("utf-16"),
    "padded": CLEAN.replace(",", ", ").encode(),
    "compressed": gzip.compress(CLEAN.encode()),
}


def types(server, table):
    return ", ".join(f"{row[0]} {row[1]}" for row in server.rows(f"DESCRIBE {table}"))


def files(path):
    return f"WITH (connector = 'file', path = '{path}')"


@pytest.mark.cluster_sample
def test_every_way_of_saving_and_loading_gives_the_same_rows(server, folder):
    for name, content in SAVED.items():
        path = folder / f"{name}.csv"
        path.write_bytes(content)
        assert server.rows(f"SELECT * FROM read_csv('{path}')") == ROWS, name
        assert (
            '"order_id" bigint, "day" date, "total" numeric, "zip" text'
            in server.notices(
                f"CREATE TABLE {name} (*, PRIMARY KEY (order_id)) {files(path)} -- a comment"
            )
        )
        assert (
            server.post(f"/v1/tables/{name}_upload/file", content, "text/csv").json()[
                "count"
            ]
            == 2
        )
    server.restart()
    for name in SAVED:
        server.expect(f"TABLE {name} ORDER BY 1", ROWS)
        assert server.rows(f"TABLE {name}_upload ORDER BY 1") == ROWS
    assert (
        "date_order = 'dmy', decimal_separator = ','"
        in server.rows("SHOW CREATE TABLE german")[0][1]
    )


def test_what_is_ambiguous_is_named_and_an_option_settles_it(server, folder):
    for content, option, value, expected in [
        (b"d\n01/02/2024\n", "date_order", "dmy", ("2024-02-01",)),
        (b'n\n"1,234"\n', "decimal_separator", ".", ("1234",)),
        (b"n;t\n1.234;a\n", "decimal_separator", ",", ("1234", "a")),
        (b'ids,n\n"1,2",1.250\n', "decimal_separator", ".", ("1,2", "1.250")),
        (b"d\n24-01-15\n", "date_order", "ymd", ("2024-01-15",)),
        (b"column_2,\n1,2\n", "header", "true", ("1", "2")),
        (b"1;a\n2;b\n", "header", "false", ("1", "a")),
        (b"t\nK\xf6ln\n", "encoding", "win1252", ("Köln",)),
    ]:
        (folder / "f").write_bytes(content)
        assert (
            option
            in server.refusal(
                f"CREATE TABLE t (*) {files(folder / 'f')} FORMAT PLAIN ENCODE CSV"
            )[1]
        )
        assert server.rows(
            f"SELECT * FROM read_csv('{folder}/f', {option} => '{value}') LIMIT 1"
        ) == [expected]
        server.run(
            f"CREATE OR REPLACE SOURCE s (*) {files(folder / 'f')} FORMAT PLAIN ENCODE CSV ({option} = '{value}')"
        )
        assert server.rows("TABLE s LIMIT 1") == [expected]
    (folder / "f").write_text(",n,n\n0,1,x\n1,2,y\n2,NA,z\n")
    assert 'because of the value "NA"' in server.notices(
        f"SELECT * FROM read_csv('{folder}/f')"
    )
    assert server.rows(
        f"SELECT sum(column_1), sum(n), max(n_2) FROM read_csv('{folder}/f', null => 'NA')"
    ) == [("3", "3", "z")]
    assert (
        "line 4"
        in server.refusal(f"SELECT * FROM read_csv('{folder}/f') AS t (n int)")[1]
    )


def test_declared_dates_are_never_half_swapped(server, folder):
    days = [datetime.date(2023, 1, 1) + datetime.timedelta(n) for n in range(365)]
    # The first conclusive date lies beyond the first read, or in another file.
    (folder / "a.csv").write_text(
        "Order Day,iso\n"
        + "".join(f"{day:%d/%m/%Y},{day}\n" for day in days[:12] * 1000 + days)
    )
    for day in days[:20]:
        (folder / f"{day}.json").write_text(
            json.dumps({"order_day": f"{day:%d/%m/%Y}", "iso": str(day)})
        )
    for encoding, count in (("csv", "12365"), ("json", "20")):
        server.run(
            f"CREATE TABLE of_{encoding} (order_day date, iso date) {files(folder / f'*.{encoding}')} FORMAT PLAIN ENCODE {encoding}"
        )
        server.expect(
            f"SELECT count(*) FROM of_{encoding} WHERE order_day = iso", [(count,)]
        )
    server.run(
        f"CREATE TABLE one (order_day date) {files(folder / '2023-01-02.json')} WITH (on_error = 'stop') FORMAT PLAIN ENCODE JSON"
    )
    server.expect("TABLE one", [("2023-02-01",)])
    server.expect(
        "SELECT message LIKE '%ambiguous in \"02/01/2023\"%' FROM eddy_catalog.errors",
        [("t",)],
    )


def test_the_date_order_is_found_late_in_a_file_and_in_binary_files(server, folder):
    days = ["01/02/2024", "13/02/2024"]
    (folder / "csv").write_text(
        "n,d\n" + "1,\n" * 50_000 + "".join(f"1,{day}\n" for day in days)
    )
    pq.write_table(pa.table({"d": days}), folder / "parquet")
    with open(folder / "avro", "wb") as file:
        fastavro.writer(
            file,
            {
                "type": "record",
                "name": "r",
                "fields": [{"name": "d", "type": "string"}],
            },
            [{"d": day} for day in days],
        )
    for encoding in ("csv", "parquet", "avro"):
        for option in ("", ", date_order => 'dmy'"):
            assert server.rows(
                f"SELECT min(d), max(d) FROM read_{encoding}('{folder}/{encoding}'{option}) t (d date)"
            ) == [("2024-02-01", "2024-02-13")]


def test_the_date_order_outlasts_its_file_and_a_restart(server, folder):
    (folder / "first.csv").write_text("d\n13/02/2024\n")
    server.run(
        f"CREATE TABLE t (d date) {files(folder / '*.csv')} FORMAT PLAIN ENCODE CSV"
    )
    server.expect("SELECT count(*) FROM t", [("1",)])
    (folder / "first.csv").unlink()
    server.run("FLUSH")
    server.restart()
    for number in range(12):
        (folder / f"{number}.csv").write_text("d\n01/03/2024\n")
    server.expect("SELECT count(*) FROM t WHERE d = '2024-03-01'", [("12",)])


def test_no_value_is_lost_or_changed_silently(server, folder):
    (folder / "f").write_text("a,a,a_2,ชื่อ\n192.168.100.200,1.250,3,4\n")
    assert server.rows(f"SELECT *, ชื่อ FROM read_csv('{folder}/f')") == [
        ("192.168.100.200", "1.250", "3", "4", "4")
    ]
    assert (
        'no column "b"'
        in server.refusal(f"SELECT * FROM read_csv('{folder}/f') t (a_2 int, b int)")[1]
    )
    (folder / "f").write_text('[{"a": 1}, {"a": 2}')
    assert "truncated" in server.refusal(f"SELECT * FROM read_json('{folder}/f')")[1]
    with open(folder / "f", "wb") as file:
        fastavro.writer(
            file,
            {
                "type": "record",
                "name": "r",
                "fields": [{"name": "u", "type": ["int", "string"]}],
            },
            [{"u": 1}, {"u": "a"}],
        )
    assert server.rows(f"SELECT * FROM read_avro('{folder}/f')") == [("1",), ('"a"',)]


def test_an_upload_fits_its_table(server):
    server.run("CREATE TABLE t (note text, n numeric DEFAULT 7)")
    lines = '{"note": "01/02/2024"}\n{"n": 1}\n'
    late_field = (json.dumps({"note": "x" * (1 << 20)}) + "\n") * 17 + lines
    for content, total in [
        (gzip.compress(lines.encode()), "8"),
        (lines.encode("utf-16"), "8"),
        ('[note],n\n"1,2",1.250\n', "1.250"),
        (late_field, "127"),
    ]:
        response = server.post(
            "/v1/tables/t/file?mode=replace", content, "application/octet-stream"
        )
        assert response.ok, response.text
        assert server.rows("SELECT sum(n) FROM t") == [(total,)]
    assert (
        server.post(
            "/v1/tables/u/file", "--x", "multipart/form-data; boundary=x"
        ).status_code
        == 415
    )


def test_parquet_avro_and_json_files(server, folder):
    for year, number in ((2023, pa.int32()), (2024, pa.int64())):
        (folder / f"year={year}").mkdir()
        pq.write_table(
            pa.table(
                {
                    "Order ID": pa.array([year], number),
                    "total": [decimal.Decimal("1.50")],
                    "tags": [["a"]],
                    "place": [{"x": 1}],
                }
            ),
            folder / f"year={year}/f.parquet",
        )
    server.run(f"CREATE TABLE p AS SELECT * FROM read_parquet('{folder}/**/*.parquet')")
    assert (
        types(server, "p")
        == "order_id bigint, total numeric(3,2), tags text[], place jsonb, year bigint"
    )
    assert server.rows("TABLE p ORDER BY 1 LIMIT 1") == [
        ("2023", "1.50", "{a}", '{"x": 1}', "2023")
    ]
    with open(folder / "f.avro", "wb") as file:
        fastavro.writer(
            file,
            {"type": "record", "name": "r", "fields": [{"name": "id", "type": "long"}]},
            [{"id": 1}],
        )
    (folder / "f.json").write_text(
        json.dumps([{"Id": 1, "code": "12"}, {"id": 2, "more": [1]}], indent=2)
    )
    query = f"SELECT * FROM read_avro('{folder}/f.avro') RIGHT JOIN read_json('{folder}/f.json') USING (id) ORDER BY 1"
    server.run(f"PREPARE q AS {query}", "CREATE TABLE other (n int)")
    assert (
        server.rows("EXECUTE q")
        == server.rows(query)
        == [("1", "12", None), ("2", None, "[1]")]
    )


@pytest.mark.cluster_sample
def test_kafka_messages(server, broker):
    topic = broker.topic(2)
    create = f"CREATE TABLE t (*) INCLUDE OFFSET AS at_offset WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON"
    assert "there is no record" in server.refusal(create)[1]
    broker.produce(topic, ["1;2,5"])
    assert "delimiter" in server.refusal(create.replace("JSON", "CSV"))[1]
    broker.produce(
        topic,
        [
            '{"id": 1, "at": "2024-01-31T10:00:00Z", "day": "13/01/2024"}',
            "garbage",
            '{"id": 2.5, "ok": true, "day": "01/02/2024"}',
        ],
    )
    server.run(create)
    server.expect(
        "SELECT id + 1, at, day, NOT ok FROM t ORDER BY 1",
        [
            ("2", "2024-01-31 10:00:00+00", "2024-01-13", None),
            ("3.5", None, "2024-02-01", "f"),
        ],
    )


@pytest.mark.cluster_full
def test_an_upload_is_one_transaction(server):
    def upload(content, parameters=""):
        return server.post(f"/v1/tables/t/file?{parameters}", content, "text/csv")

    assert upload("n\n1\n", "dry_run=true").json()["rows"] == [[1]]
    assert "line 3" in upload("a,b\n1,2\n3\n4,5\n").json()["detail"]
    assert [
        upload("n\n1\n").status_code,
        upload("n\n1\n").status_code,
        upload("m\n1\n", "mode=append").status_code,
    ] == [200, 409, 400]
    server.run("CREATE MATERIALIZED VIEW v AS SELECT sum(n) FROM t")
    for content, parameters, total in [
        ("2\n", "mode=append&header=false", "3"),
        ("N\n5\nx\n", "mode=replace", "3"),
        ("N\n5\n", "mode=replace", "5"),
    ]:
        upload(content, parameters)
        assert server.rows("TABLE v") == [(total,)]


def test_functions_have_the_limits_of_sources_and_hide_credentials(
    server, folder, bucket
):
    (folder / "f.csv").write_text("n\n1\n")
    (folder / "link.csv").symlink_to("/etc/passwd")
    query = f"SELECT * FROM read_csv('{folder}/f.csv')"
    assert state(server.connection, f"CREATE VIEW v AS {query}") == "0A000"
    assert state(server.connection, query.replace("f.csv", "*.csv")) == "42501"
    url = bucket.url.replace("?", "/f.csv?").replace("key=secret", "key=hunter")
    response = server.post("/v1/sql", f"SELECT * FROM read_csv('{url}')", "text/plain")
    assert response.json()["error"]["code"] == "58P01" and "hunter" not in response.text
    server.run(f"PREPARE q AS {query}", "CREATE ROLE guest", "SET ROLE guest")
    assert [
        state(server.connection, text)
        for text in (query, f"{query} AS t (n int)", "EXECUTE q")
    ] == ["42501"] * 3


def test_files_in_a_bucket_with_latency(server, bucket):
    bucket.has_latency = True
    for number in range(20):
        bucket.objects[f"in/{number}.csv"] = StoredObject(SAVED["german"], 0)
    url = bucket.url.replace("?", "/in/*.csv?")
    assert server.rows(f"SELECT * FROM read_csv('{url}')") == ROWS * 20
    server.run(f"CREATE TABLE t (*) {files(url)}")
    server.expect("SELECT * FROM t ORDER BY 1", sorted(ROWS * 20))


def test_create_warns_and_errors_name_the_fix(server, folder):
    assert "no file in" in server.notices(
        f"CREATE TABLE t (n int) APPEND ONLY {files(folder / '*.cvs')} FORMAT PLAIN ENCODE CSV"
    )
    assert "cannot connect" in server.notices(
        f"CREATE SINK s FROM t WITH (connector = 'http', url = 'http://127.0.0.1:{free_port()}')"
    )
    assert "* is ignored" in server.notices("CREATE TABLE u (*, n int)")
    source = "CREATE SOURCE k (n int) WITH (connector = 'kafka', topic = 't', properties.bootstrap.servers = '127.0.0.1:1') FORMAT"
    assert "FORMAT PLAIN ENCODE JSON" in server.refusal(f"{source} JSON")[1]
    assert (
        'instead of "properties.bootstrap.servers"'
        in server.refusal(f"{source} PLAIN ENCODE JSON")[1]
    )
