"""Damaged Arrow or Parquet input is the sender's error, and must not raise the alert for
a bug, even if a decoder panics.
"""

import pyarrow as pa
import pyarrow.parquet as pq

from sql_types.oracle import outcome

TABLE = pa.table({"i": [1, None, 3], "s": ["a", "b", None]})


def damaged(content, places, bits):
    return (
        content[:at] + bytes([content[at] ^ bits]) + content[at + 1 :] for at in places
    )


def test_an_arrow_stream(server):
    server.run("CREATE TABLE t (i BIGINT, s TEXT)")
    stream = pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, TABLE.schema) as writer:
        writer.write_table(TABLE)
    content = stream.getvalue().to_pybytes()
    answers = [
        server.post("/v1/tables/t/rows", body, "application/vnd.apache.arrow.stream")
        for body in damaged(content, range(0, len(content), 4), 0x7F)
    ]
    assert {answer.status_code for answer in answers} == {200, 400}
    assert "eddyline_panics_total 0\n" in server.metrics()


def test_a_parquet_file(server, folder):
    pq.write_table(
        TABLE, folder / "good.parquet", compression="none", write_statistics=False
    )
    states = set()
    for number, content in enumerate(
        damaged((folder / "good.parquet").read_bytes(), range(4, 80), 0x06)
    ):
        (folder / f"{number}.parquet").write_bytes(content)
        query = f"SELECT * FROM read_parquet('{folder}/{number}.parquet')"
        states.add(str(outcome(server, query)[0]))
    assert "22000" in states and "XX000" not in states, states
    assert "eddyline_panics_total 0\n" in server.metrics()
