"""Measurements for `docs/benchmarks.md`. Usage: tests/run.py --binary PATH --module
event_time.measure windows | expiry | subquery.
"""

import os
import sys
import tempfile
import time
from pathlib import Path

from harness import Server, cpu_seconds, server_scope


def resident_mib(server):
    return (
        int(Path(f"/proc/{server.process.pid}/statm").read_text().split()[1])
        * os.sysconf("SC_PAGE_SIZE")
        / 2**20
    )


def value(server, query):
    return server.connection.execute(query).fetchone()[0]


def windows(server):
    """50 M events over 1 M keys, 1 M in each minute of event time, read at 500,000 a
    second. One line for each tenth.
    """
    events = 50_000_000
    fields = f"fields.n.kind = 'sequence', fields.n.start = 0, fields.n.end = {events - 1}, fields.k.min = 0, fields.k.max = 999999"
    server.run(
        "CREATE SOURCE events (n BIGINT, k BIGINT, ts TIMESTAMPTZ AS to_timestamp(n * 6 / 100000), WATERMARK FOR ts AS ts - INTERVAL '5 seconds') "
        f"WITH (connector = 'datagen', datagen.split.num = 2, datagen.rows.per.second = 500000, {fields}) FORMAT PLAIN ENCODE JSON",
        "CREATE SINK counts AS SELECT window_start, k, count(*) FROM TUMBLE(events, ts, INTERVAL '1 minute') GROUP BY 1, 2 "
        "EMIT ON WINDOW CLOSE WITH (connector = 'blackhole')",
    )
    read, cpu, samples = 0, cpu_seconds(server), []
    while read < events:
        time.sleep(0.25)
        samples.append(
            (
                resident_mib(server),
                float(
                    value(
                        server,
                        "SELECT coalesce(sum(size_bytes), 0) FROM eddy_catalog.sst_files",
                    )
                )
                / 2**20,
            )
        )
        now = value(server, "SELECT rows_in FROM eddy_catalog.jobs")
        if now * 10 // events > read * 10 // events:
            memory, store = zip(*samples, strict=True)
            used = cpu_seconds(server) - cpu
            print(
                f"{now / 1e6:5.1f} M: {used / (now - read) * 1e6:.2f} us/event, RSS {max(memory):.0f} MiB, store {sum(store) / len(store):.0f} MiB (peak {max(store):.0f})"
            )
            read, cpu, samples = now, cpu + used, []
    print(
        server.rows(
            "SELECT rows_out, (SELECT sum(late_rows) FROM eddy_catalog.watermarks) FROM eddy_catalog.jobs"
        )
    )


def expiry(server):
    """1 M rows expire evenly over 60 s. A row's delay ends with the first answer that lacks it."""
    rows, start = 1_000_000, time.time() + 15
    server.run(
        "CREATE TABLE t (n INT PRIMARY KEY, ts TIMESTAMPTZ)",
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM t WHERE ts > now()",
    )
    server.run(
        f"INSERT INTO t SELECT n, to_timestamp({start}) + n * INTERVAL '60 microseconds' FROM generate_series(0, {rows - 1}) n"
    )
    server.run("INSERT INTO t VALUES (-1, now() + INTERVAL '1 day')")
    assert time.time() < start
    answers, gone = [], 0
    while gone < rows:
        time.sleep(0.005)
        now_gone = rows + 1 - value(server, "SELECT * FROM v")
        answers += [(range(gone, now_gone), time.time())] * (now_gone > gone)
        gone = now_gone
    delays = sorted(at - start - n * 60e-6 for numbers, at in answers for n in numbers)
    print(
        "delay in ms:",
        ", ".join(
            f"{name} {delays[int(share * (rows - 1))] * 1000:.0f}"
            for name, share in [("min", 0), ("p50", 0.5), ("p99", 0.99), ("max", 1)]
        ),
    )
    time.sleep(5)
    cpu = cpu_seconds(server)
    time.sleep(30)
    print(f"idle: {(cpu_seconds(server) - cpu) / 30:.2%} of a core")


def subquery(server):
    """One updated row under `v > (SELECT avg(v) ..)`, with a durable commit. The sizes alternate."""
    sizes, changes = (100_000, 1_000_000), 500
    for rows in sizes:
        server.run(
            f"CREATE TABLE t{rows} (n INT PRIMARY KEY, v INT)",
            f"INSERT INTO t{rows} SELECT n, n FROM generate_series(1, {rows}) n",
        )
        server.run(
            f"CREATE MATERIALIZED VIEW v{rows} AS SELECT n FROM t{rows} WHERE v > (SELECT avg(v) FROM t{rows})"
        )
    time.sleep(5)
    for rows in sizes * 3:
        cpu = cpu_seconds(server)
        for n in range(changes):
            server.run(
                f"UPDATE t{rows} SET v = v + {rows if n % 3 else -rows} WHERE n = {n * 197 + 1}"
            )
        print(
            f"{rows} rows: {(cpu_seconds(server) - cpu) / changes * 1000:.2f} ms of CPU per change"
        )
    print([server.rows(f"VERIFY MATERIALIZED VIEW v{rows}") for rows in sizes])


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, server_scope():
        started = Server(folder, EDDYLINE_MEMORY_LIMIT="1GiB")
        {"windows": windows, "expiry": expiry, "subquery": subquery}[sys.argv[1]](
            started
        )
