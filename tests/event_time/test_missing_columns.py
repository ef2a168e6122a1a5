"""A source reports a column that no field of its records fills, once, and keeps the rows."""

import io
import json

import fastavro
import pytest

pytestmark = pytest.mark.cluster_nightly

COLUMNS = "id INT, user_id INT, note TEXT"
WARNING = 'no field matches column "user_id"'
HINT = 'Perhaps you meant the field "userId".'


def records(numbers):
    return [json.dumps({"id": number, "userId": number}) for number in numbers]


def assert_reported_once(server, rows):
    server.expect("SELECT count(id), count(user_id) FROM t", [(str(rows), "0")])
    [(column, sqlstate, payload, message)] = server.rows(
        server.errors("t", "expression, sqlstate, payload, message")
    )
    assert (column, sqlstate, payload) == ("user_id", "42703", None)
    assert message.startswith(WARNING) and message.endswith(HINT)


@pytest.mark.parametrize("on_error", ["record", "stop"])
def test_kafka_json(server, broker, on_error):
    topic = broker.topic()
    server.run(
        f"CREATE TABLE t ({COLUMNS}) WITH ({broker.options(topic)}, on_error = '{on_error}') FORMAT PLAIN ENCODE JSON"
    )
    for count in (1, 2, 3):
        broker.produce(topic, records([count]))
        assert_reported_once(server, count)


def test_kafka_avro(server, broker, tmp_path):
    schema = {
        "type": "record",
        "name": "event",
        "fields": [{"name": name, "type": "int"} for name in ("id", "userId")],
    }
    (tmp_path / "event.avsc").write_text(json.dumps(schema))
    topic, message = broker.topic(), io.BytesIO()
    fastavro.schemaless_writer(message, schema, {"id": 1, "userId": 1})
    broker.produce(topic, [message.getvalue()] * 3)
    server.run(
        f"CREATE TABLE t ({COLUMNS}) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO (schema.location = '{tmp_path}/event.avsc')"
    )
    assert_reported_once(server, 3)


def file_table(server, folder, encoding, contents):
    folder.mkdir()
    for number, lines in enumerate(contents):
        (folder / f"{number}.txt").write_text("\n".join(lines) + "\n")
    server.run("SET streaming_parallelism = 1")
    server.run(
        f"CREATE TABLE t ({COLUMNS}) WITH (connector = 'file', path = '{folder}/*.txt') FORMAT PLAIN ENCODE {encoding}"
    )


def test_json_files(server, tmp_path):
    file_table(
        server, tmp_path / "in", "JSON", [records([number]) for number in range(20)]
    )
    assert_reported_once(server, 20)


def test_a_csv_file_names_the_similar_field(server, tmp_path):
    file_table(server, tmp_path / "in", "CSV", [["id,userId,note", "1,1,a"]])
    server.expect(
        server.errors("t", f"expression, message LIKE '%{HINT}'"), [("user_id", "t")]
    )


def test_a_sparse_column_is_not_reported_and_an_absent_one_is(server, tmp_path):
    lines = [
        json.dumps({"id": number} | ({"note": "rare"} if number == 700 else {}))
        for number in range(3000)
    ]
    file_table(server, tmp_path / "in", "JSON", [lines])
    server.expect("SELECT count(*) FROM t", [("3000",)])
    assert server.rows(server.errors("t", "expression")) == [("user_id",)]


def test_a_webhook(server):
    server.run(f"CREATE TABLE t ({COLUMNS}) WITH (connector = 'webhook')")
    for count in (1, 2, 3):
        assert server.post("/v1/webhooks/t", records([count])[0]).status_code == 200
        assert_reported_once(server, count)
