"""A later file gives what the first would have given, or its rows are recorded and
health says so.
"""

import datetime
import decimal
import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from changes.test_apply import cli

pytestmark = pytest.mark.cluster_full

HEALTH = (
    "SELECT name, status, at_fault, rejected_rows FROM eddy_catalog.health ORDER BY 1"
)
FAST = "poll_interval = '50ms', settle = '0ms'"


def save(folder, name, content):
    """The file appears at once."""
    unfinished = folder.parent / "unfinished"
    unfinished.write_bytes(content if isinstance(content, bytes) else content.encode())
    unfinished.rename(folder / name)


def watch(server, folder, table="t"):
    server.run(
        f"CREATE TABLE {table} (*) WITH (connector = 'file', path = '{folder}/', {FAST})"
    )


def upload(server, content, table="t", **parameters):
    query = "&".join(f"{name}={value}" for name, value in parameters.items())
    return server.post(f"/v1/tables/{table}/file?{query}", content, "text/csv").json()


def rejects(server, count):
    server.expect("SELECT max(rejected_rows) FROM eddy_catalog.health", [(str(count),)])


def test_an_inferred_column_cuts_no_later_value(server, folder):
    first = ["10001", "1.5", "2024-01-13", "2024-01-13 10:00:00", "true"]
    cuts = ["02134", "007.5", "2024-01-14 18:30", "2024-01-14 10:00+02", "1"]
    lines = [
        ",".join([*first[:at], cut, *first[at + 1 :]]) for at, cut in enumerate(cuts)
    ]
    save(folder, "1.csv", "a,b,c,d,e\n" + ",".join(first))
    watch(server, folder)
    assert upload(server, (folder / "1.csv").read_bytes(), "u")["count"] == 1
    save(folder, "2.csv", "\n".join(["a,b,c,d,e", *lines, ""]))
    rejects(server, 5)
    assert server.rows("SELECT count(*) FROM t") == [("1",)]
    for line, cut in zip(lines, cuts, strict=True):
        refused = upload(server, f"a,b,c,d,e\n{line}\n", "u", mode="append")
        assert cut in refused["error"]["message"]
    server.run("CREATE TABLE declared (a int)")
    assert upload(server, "a\n02134\n", "declared", mode="append")["count"] == 1


def test_typed_files_and_messages_are_not_cut_either(server, folder, broker):
    def parquet(name, amount, day):
        pq.write_table(
            pa.table({"amount": [amount], "day": [day]}), folder.parent / "p"
        )
        save(folder, name, (folder.parent / "p").read_bytes())

    day = datetime.date(2024, 1, 14)
    parquet("1.parquet", 1, day)
    watch(server, folder)
    parquet("2.parquet", 1.5, day)
    parquet("3.parquet", decimal.Decimal("2.25"), day)
    parquet("4.parquet", 2, datetime.datetime.combine(day, datetime.time(18, 30)))
    parquet("5.parquet", 3.0, datetime.datetime.combine(day, datetime.time()))
    rejects(server, 3)
    server.expect("SELECT sum(amount) FROM t", [("4",)])
    topic = broker.topic()
    broker.produce(topic, [json.dumps({"zip": 10001, "day": "2024-01-13"})])
    server.run(
        "DROP TABLE t",
        f"CREATE TABLE m (*) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON",
    )
    broker.produce(topic, ['{"zip": "02134"}', '{"day": "2024-01-14T18:30:00"}'])
    rejects(server, 2)


@pytest.mark.cluster_sample
def test_a_table_is_widened_and_its_rejected_rows_are_replayed(server, folder):
    save(folder, "1.csv", "id,amount\n1,10\n2,20\n")
    watch(server, folder)
    server.run("CREATE MATERIALIZED VIEW total AS SELECT count(*), max(amount) FROM t")
    save(folder, "2.csv", "id,amount\n3,12.50\n4,n/a\n5,1\n")
    degraded = [("t", "degraded", "t", "2"), ("total", "degraded", "t", "2")]
    server.expect(HEALTH, degraded)
    server.restart()
    server.expect(HEALTH, degraded)
    server.run("ALTER TABLE t ALTER amount TYPE numeric")
    assert "1 of 2 messages" in server.notices("REPLAY ERRORS OF t")
    rejects(server, 1)
    save(folder, "3.csv", "id,amount\n6,20.5\n")
    server.expect("TABLE total", [("5", "20.5")])
    server.run("ALTER TABLE t ALTER amount TYPE text")
    server.run("BEGIN", "REPLAY ERRORS OF t", "ROLLBACK")
    rejects(server, 1)
    server.run("REPLAY ERRORS OF t", "REPLAY ERRORS OF t")
    server.restart()
    server.expect(
        HEALTH, [("t", "healthy", None, "0"), ("total", "healthy", None, "0")]
    )
    save(folder, "4.csv", "id,amount\n7,x\n")
    server.expect("SELECT string_agg(id::text, '' ORDER BY id) FROM t", [("1234567",)])


def test_a_rewrite_under_load_reads_each_message_once(server, broker):
    topic = broker.topic(partitions=3)
    server.run(
        f"""CREATE TABLE t (id int, old int, v int) WITH ({broker.options(topic)})
        FORMAT PLAIN ENCODE JSON""",
        "CREATE MATERIALIZED VIEW ids AS SELECT count(*), count(DISTINCT id) AS ids FROM t",
    )
    statements = [
        ["ALTER TABLE t ALTER v TYPE bigint"],
        ["BEGIN", "ALTER TABLE t ALTER v TYPE text", "ROLLBACK"],
        ["ALTER TABLE t DROP old"],
        ["ALTER TABLE t ALTER v TYPE numeric"],
    ]
    for number, change in enumerate(statements):
        rows = [{"id": 20_000 * number + n, "old": n, "v": n} for n in range(20_000)]
        broker.produce(topic, map(json.dumps, rows))
        server.run(*change)
    server.expect("TABLE ids", [("80000", "80000")])
    assert server.rows("SELECT * FROM t WHERE id = 60001") == [("60001", "1")]


def test_the_errors_of_a_source_are_dismissed(server, folder):
    server.run(
        f"""CREATE SOURCE s (n int) WITH (connector = 'file', path = '{folder}/', {FAST})
        FORMAT PLAIN ENCODE CSV""",
        "CREATE MATERIALIZED VIEW v AS SELECT sum(n) FROM s",
        "CREATE ROLE other LOGIN",
    )
    save(folder, "1.csv", "n\n1\nx\n")
    rejects(server, 1)
    metrics = server.metrics()
    assert 'reason="rejected_rows",at_fault="v"' in metrics
    server.run("SET ROLE other")
    assert server.refusal("DISMISS ERRORS OF s")[0] == "42501"
    server.run("RESET ROLE", "DISMISS ERRORS OF s")
    rejects(server, 0)


def test_the_formats_of_the_first_file_apply_to_later_ones(server, folder):
    contents = [
        "day;total\n13.02.2024;950,50\n",
        "day;total\n01.03.2024;1.234,50\n",
        "day;total\n04/13/2024;1\n05/06/2024;2\n",
    ]
    save(folder, "0.csv", contents[0])
    watch(server, folder)
    for number, content in enumerate(contents):
        answer = upload(server, content, "u", mode="append" if number else "create")
        assert "error" not in answer, answer
        if number:
            save(folder, f"{number}.csv", content)
    expected = [
        ("2024-02-13", "950.50"),
        ("2024-03-01", "1234.50"),
        ("2024-04-13", "1"),
        ("2024-05-06", "2"),
    ]
    server.expect("TABLE t ORDER BY 1", expected)
    assert server.rows("TABLE u ORDER BY 1") == expected
    save(folder, "more.csv", "day;total;tax\n13.07.2024;1;2\n")
    server.expect("SELECT message LIKE '%\"tax\"%' FROM eddy_catalog.errors", [("t",)])
    rejects(server, 0)


def test_the_century_of_short_years_is_named_and_can_be_set(server):
    born = "born\n6/17/47\n"
    assert "century_start" in json.dumps(upload(server, born)["notices"])
    upload(server, born, "u", century_start=1930)
    upload(server, "born\n6/18/29\n", "u", mode="append")
    assert server.rows("TABLE u ORDER BY 1") == [("1947-06-17",), ("2029-06-18",)]


@pytest.mark.parametrize(
    "content",
    [
        "Account:,12345\nPeriod:,January\n\nday,text,amount\n2024-01-13,rent,5\n2024-01-14,tea,6\n",
        '# exported "today\nday,text,amount\n2024-01-13,rent,5\n# page 2\n2024-01-14,tea,6\n',
        "day,text,amount\n2024-01-13,rent,5,\n2024-01-14,tea,6,\n",
    ],
    ids=["preamble", "comments", "trailing_commas"],
)
def test_what_surrounds_the_rows_is_left_out(server, folder, content):
    expected = [("2024-01-13", "rent", "5"), ("2024-01-14", "tea", "6")]
    save(folder, "1.csv", content)
    watch(server, folder)
    upload(server, content, "u")
    for table in "tu":
        server.expect(f"SELECT day, text, amount FROM {table} ORDER BY 1", expected)


def test_a_doubtful_header_is_refused_with_the_option_that_settles_it(server):
    colors = "name,,\nAda,red,blue\nBob,tan,gray\n"
    refusal = upload(server, colors)["error"]
    assert "may be a title or the header" in refusal["message"]
    assert "skip_lines" in refusal["hint"]
    assert upload(server, colors, skip_lines=1)["count"] == 1
    years = "country,2019,2020\nPeru,1,2\n"
    assert "header" in upload(server, years, "u")["error"]["hint"]
    assert upload(server, years, "u", header="true")["count"] == 1


def test_the_shell_includes_a_script_with_a_byte_order_mark(server, tmp_path):
    (tmp_path / "a.sql").write_text("SELECT 6 * 7;", encoding="utf-8-sig")
    assert "42" in cli(server.url, "sql", "-c", f"\\i {tmp_path}/a.sql")


def test_padding_and_empty_rows_of_a_later_file_are_detected(server, folder):
    save(folder, "1.csv", "id,name\n1,Ada\n")
    watch(server, folder)
    save(folder, "2.csv", 'id, name\n2, Bo\n,\n3, "Lee, Ann"\n')
    save(folder, "3.csv", "id,name\n4, Cy\n")
    server.expect(
        "SELECT name FROM t ORDER BY id", [("Ada",), ("Bo",), ("Lee, Ann",), (" Cy",)]
    )


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("id;v\n1;1.234,50\n", "id,v\n2,2.125\n"),
        ("id,v\n1,10:00\n", "id,v\n2,2024-01-14 10:00\n"),
        ('{"v": "2024-01-14"}\n', '{"v": 2024}\n'),
    ],
    ids=["separators", "time", "json_number"],
)
def test_a_doubtful_later_value_is_rejected(server, folder, first, second):
    extension = "json" if first.startswith("{") else "csv"
    save(folder, f"1.{extension}", first)
    watch(server, folder)
    save(folder, f"2.{extension}", second)
    rejects(server, 1)
    assert server.rows("SELECT count(*) FROM t") == [("1",)]


def test_a_detected_comment_hides_no_row(server, folder):
    save(folder, "1.csv", "# exported\nid,n\nA1,1\n# a note\nA2,2\n")
    watch(server, folder)
    save(folder, "2.csv", "id,n\n#1001,3\n# a note\n")
    server.expect("SELECT id FROM t ORDER BY n", [("A1",), ("A2",), ("#1001",)])


@pytest.mark.parametrize(
    ("key", "reader", "doubt"),
    [
        (1, "SELECT 1", "may be newer"),
        (
            2,
            "CREATE MATERIALIZED VIEW h AS SELECT id FROM history(t)",
            '"h" has gone on',
        ),
        (2, "SELECT 1", None),
    ],
    ids=["same_key", "history", "in_order"],
)
def test_a_replay_out_of_order_stays_degraded(server, folder, key, reader, doubt):
    save(folder, "1.csv", f"id,v\n{key},12.5\n1,99\n")
    server.run(
        f"""CREATE TABLE t (id int PRIMARY KEY, v int) WITH (connector = 'file', path = '{folder}/', {FAST})
        FORMAT PLAIN ENCODE CSV""",
        reader,
    )
    rejects(server, 1)
    server.run("ALTER TABLE t ALTER v TYPE numeric")
    notices = server.notices("REPLAY ERRORS OF t")
    assert doubt in notices if doubt else notices == ""
    rejects(server, 1 if doubt else 0)
    server.run("DISMISS ERRORS OF t")
    rejects(server, 0)


def test_a_record_is_not_replayed_under_another_header(server, folder):
    save(folder, "1.csv", "id,net,tax\n1,1,1\n")
    watch(server, folder)
    save(folder, "2.csv", "id,net,tax\n2,12.5,3\n")
    rejects(server, 1)
    save(folder, "2.csv", "id,tax,net\n2,3,12.5\n3,1,1\n")
    rejects(server, 2)
    server.run("ALTER TABLE t ALTER net TYPE numeric, ALTER tax TYPE numeric")
    assert "files were rewritten" in server.notices("REPLAY ERRORS OF t")
    assert server.rows("SELECT id FROM t") == [("1",)]


def test_apply_says_that_loaded_rows_are_not_read_again(server, folder):
    table = f"CREATE TABLE t ({{}}) WITH (connector = ''file'', path = ''{folder}/'') FORMAT PLAIN ENCODE CSV"
    server.run(f"APPLY FILES ('a.sql' = '{table.format('id int')}')")
    [row] = server.rows(f"APPLY FILES ('a.sql' = '{table.format('id int, x int')}')")
    assert "the rows that it has are not read again" in row


def test_a_burst_of_dead_letters_is_replayed_whole(server, folder):
    save(folder, "1.csv", "v\n1\n")
    watch(server, folder)
    save(folder, "2.csv", "v\n" + "0.5\n" * 3000)
    rejects(server, 3000)
    server.run("ALTER TABLE t ALTER v TYPE numeric", "REPLAY ERRORS OF t")
    assert server.rows("SELECT sum(v) FROM t") == [("1501.0",)]


@pytest.mark.parametrize(
    ("clauses", "doubt"),
    [
        ("INCLUDE OFFSET AS o WITH ({}) FORMAT PLAIN", "INCLUDE columns are NULL"),
        ("WITH ({}) FORMAT DEBEZIUM", "may have changed or deleted"),
    ],
    ids=["include", "changelog"],
)
def test_a_replay_says_what_it_cannot_know(server, broker, clauses, doubt):
    topic, row = broker.topic(), {"id": 1, "v": 5_000_000_000}
    broker.produce(topic, [json.dumps(row | {"op": "c", "after": row})])
    options = f"{broker.options(topic)}, scan.startup.mode = 'earliest'"
    server.run(
        f"CREATE TABLE t (id int PRIMARY KEY, v int) {clauses.format(options)} ENCODE JSON"
    )
    rejects(server, 1)
    server.run("ALTER TABLE t ALTER v TYPE bigint")
    assert doubt in server.notices("REPLAY ERRORS OF t")
    assert "replayed before" in server.notices("REPLAY ERRORS OF t")
    rejects(server, 1)


def test_a_time_gains_the_zone_that_its_connector_assumes(server, folder):
    save(folder, "1.csv", "at\n2024-02-01 18:30\n")
    watch(server, folder)
    server.expect("SELECT count(*) FROM t", [("1",)])
    server.run("SET timezone = 'Asia/Tokyo'", "ALTER TABLE t ALTER at TYPE timestamptz")
    save(folder, "2.csv", "at\n2024-02-01 18:30\n")
    server.expect("SELECT count(*), count(DISTINCT at) FROM t", [("2", "1")])


def test_a_view_does_not_dismiss_the_errors_of_its_table(server, folder):
    save(folder, "1.csv", "v\n1\n")
    watch(server, folder)
    server.run("CREATE MATERIALIZED VIEW copied AS TABLE t")
    save(folder, "2.csv", "v\n0.5\n")
    rejects(server, 1)
    assert server.refusal("DISMISS ERRORS OF copied")[0] == "42809"


def test_an_inferred_time_may_be_infinite(server, folder):
    save(folder, "1.csv", "at\n2024-02-01 18:30\n")
    watch(server, folder)
    save(folder, "2.csv", "at\ninfinity\n-infinity\nepoch\n")
    rejects(server, 1)
    server.expect("SELECT count(*) FROM t WHERE NOT isfinite(at)", [("2",)])
