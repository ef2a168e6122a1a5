"""The CPU time of Iceberg sinks: appends beside PyArrow, and upserts by the size of the change."""

import argparse
import tempfile
import time
import types
from pathlib import Path

import pyarrow.parquet as pq

from harness import Bucket, Server, cpu_seconds, server_scope
from harness.lake import sink

COLUMNS = "n bigint, amount float8, at timestamp, city text, note text"
VALUES = "i, i * 7919 % 1000003, i % 9973 / 100.0::float8, '2026-01-01'::timestamp + i * interval '1 ms', 'city ' || i % 500, left(md5(i::text), 16)"


def cpu_of(server, *statements):
    """Until the sinks have delivered, and the server has settled."""

    def used():
        return sum(
            cpu_seconds(types.SimpleNamespace(process=process))
            for process in server.processes
        )

    start, last = used(), -1
    server.run(*statements, "FLUSH")
    while used() - last > 0.1 or server.rows(
        "SELECT 1 FROM eddy_catalog.sinks WHERE backlog > 0 AND status <> 'paused'"
    ):
        last = used()
        time.sleep(1)
    return used() - start


def load(server, definition, rows):
    inserts = (
        f"INSERT INTO t SELECT {VALUES} FROM generate_series({first}::bigint, {first + 99_999}) i"
        for first in range(0, rows, 100_000)
    )
    cpu_of(server, f"CREATE TABLE t {definition}", *inserts)


def append(server, path, rows, folder):
    load(server, f"(id bigint, {COLUMNS}) APPEND ONLY", rows)
    scan = cpu_of(server, "CREATE SINK b FROM t WITH (connector = 'blackhole')")
    log = (
        cpu_of(server, f"CREATE SINK s FROM t {sink(path=path, paused='true')}") - scan
    )
    write = cpu_of(server, "ALTER SINK s RESUME")
    server.run(
        f"COPY (SELECT * FROM read_iceberg('{path}')) TO '{folder}/rows.parquet' (FORMAT parquet)"
    )
    table = pq.read_table(folder / "rows.parquet")
    assert table.num_rows == rows
    start = time.process_time()
    pq.write_table(table, folder / "rows.parquet", compression="zstd")
    theirs = time.process_time() - start
    for name, seconds in [
        ("PyArrow", theirs),
        ("from the log to the table", write),
        ("with the log", log + write),
    ]:
        print(
            f"{name}: {rows / seconds / 1e6:.2f} M rows per CPU-second, {theirs / seconds:.2f} of PyArrow"
        )


def upsert(server, path, rows, version):
    load(server, f"(id bigint PRIMARY KEY, {COLUMNS})", rows)
    create = (
        f"CREATE SINK s FROM t {sink(path=path, type='upsert', format_version=version)}"
    )
    print(f"first load of {rows} rows: {cpu_of(server, create):.1f} CPU-seconds")
    for at, step in enumerate([100, 100, 1000, 10_000]):
        change = f"INSERT INTO t (id, n) SELECT generate_series({at}, {rows - 1}, {step}), -1"
        # Pausing would discard the index, so the table's share is measured with a
        # change that has no effect.
        both, table = cpu_of(server, change), cpu_of(server, change)
        print(
            f"{rows // step} upserts: {both:.2f} CPU-seconds; the same statement without a change: {table:.2f}"
        )
    assert server.rows(
        f"SELECT count(*), sum(n) FROM read_iceberg('{path}')"
    ) == server.rows("SELECT count(*), sum(n) FROM t")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workload", choices=["append", "upsert"])
    parser.add_argument("--millions", type=int, default=20)
    parser.add_argument("--format", type=int, default=2)
    parser.add_argument("--bucket", action="store_true", help="with the latency of S3")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, server_scope():
        measured = Server(Path(name) / "server", EDDYLINE_MEMORY_LIMIT="1GiB")
        target = (
            Bucket(has_latency=True).url.replace("?", "/t?")
            if options.bucket
            else f"{name}/t"
        )
        if options.workload == "append":
            append(measured, target, options.millions * 10**6, Path(name))
        else:
            upsert(measured, target, options.millions * 10**6, options.format)
        print("peak RSS:", measured.resident_peak())
