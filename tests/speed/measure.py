"""Measurements for `docs/benchmarks.md`. Usage: tests/run.py --binary PATH --module
speed.measure serving | changes | nexmark | shared | large [name ...].
"""

import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import Postgres, Server, cpu_seconds, server_scope

KEY = "\\set aid random(1, 999000)\n"
KEYS = "".join(f"\\set k{n} random(1, 1000000)\n" for n in range(100))
READS = {
    "one key": KEY + "SELECT abalance FROM pgbench_accounts WHERE aid = :aid",
    "100 keys": KEYS
    + f"SELECT aid, abalance FROM pgbench_accounts WHERE aid IN ({', '.join(f':k{n}' for n in range(100))})",
    "page": KEY
    + "SELECT aid, abalance FROM pgbench_accounts WHERE aid >= :aid ORDER BY aid LIMIT 20",
    "join": KEY
    + "SELECT abalance, bbalance FROM pgbench_accounts a JOIN pgbench_branches b ON b.bid = a.bid WHERE aid = :aid",
}
CONSTRUCTS = {
    "filter": "SELECT id, v + 1 AS v FROM {t} WHERE v > 0",
    "sum": "SELECT g, sum(v) FROM {t} GROUP BY g",
    "distinct": "SELECT g, count(DISTINCT v) FROM {t} GROUP BY g",
    "max": "SELECT g, max(v) FROM {t} GROUP BY g",
    "percentile": "SELECT g, percentile_cont(0.5) WITHIN GROUP (ORDER BY v) FROM {t} GROUP BY g",
    "mode": "SELECT g, mode() WITHIN GROUP (ORDER BY v) FROM {t} GROUP BY g",
    "max_by": "SELECT g, max_by(id, v) FROM {t} GROUP BY g",
    "float statistics": "SELECT g, stddev(v::float8), corr(v, id) FROM {t} GROUP BY g",
    "ROLLUP": "SELECT g, sum(v) FROM {t} GROUP BY ROLLUP (g)",
    "top-N": "SELECT id, v FROM {t} ORDER BY v DESC, id LIMIT 10",
    "ROWS": "SELECT id, avg(v) OVER (PARTITION BY g ORDER BY id ROWS 10 PRECEDING) FROM {t}",
    "RANGE": "SELECT id, avg(v) OVER (PARTITION BY g ORDER BY id RANGE 100 PRECEDING) FROM {t}",
    "running max": "SELECT id, max(v) OVER (PARTITION BY g ORDER BY id) FROM {t}",
    "ranks": "SELECT id, v, row_number() OVER w, dense_rank() OVER w AS d FROM {t} WINDOW w AS (PARTITION BY g ORDER BY id)",
    "partition max": "SELECT id, max(v) OVER (PARTITION BY g) FROM {t}",
    "join": "SELECT a.id, b.v FROM {t} a JOIN {t} b ON b.id = a.v",
    "band join": "SELECT a.id, b.id AS b FROM {t} a JOIN {t} b ON b.v BETWEEN a.v AND a.v + 1",
    "NOT EXISTS": "SELECT id FROM {t} a WHERE NOT EXISTS (SELECT 1 FROM {t} b WHERE b.v = a.id)",
    "dynamic filter": "SELECT id FROM {t} WHERE v > (SELECT avg(v) FROM {t})",
    "ASOF join": "SELECT a.id, b.id AS b FROM {t} a ASOF JOIN {t} b ON a.g = b.g AND a.v > b.v",
    "temporal join": "SELECT a.id, b.v FROM {t} a JOIN {t} FOR SYSTEM_TIME AS OF PROCTIME() b ON b.id = a.v",
    "recursion": "WITH RECURSIVE r AS (SELECT id, v FROM {t} WHERE g = 0 UNION SELECT b.id, b.v FROM r JOIN {t} b ON b.id = r.v + 1 AND b.g = 1) SELECT * FROM r",
    "bit_or": "SELECT g, bit_or(v) FROM {t} GROUP BY g",
}
NEXMARK = ["q4", "q5", "q7", "q9", "q15", "q17", "q18", "q19", "q20"]


def rate(postgres, url, script, clients):
    command = [
        postgres.programs / "pgbench",
        "-n",
        "-M",
        "prepared",
        "-c",
        str(clients),
        "-T",
        "2",
        "-f",
        "-",
        url,
    ]
    report = subprocess.run(
        command, input=f"{script};\n", capture_output=True, text=True, check=True
    ).stdout
    return float(re.search(r"tps = ([\d.]+)", report)[1])


def settle(server):
    """Waits for the compaction after a load."""
    before = -1.0
    while cpu_seconds(server) - before > 0.1:
        before = cpu_seconds(server)
        time.sleep(1.5)


def serving(server, names):
    """pgbench's tables at scale 10 on both sides, with fsync. Medians of three alternating runs."""
    postgres = Postgres(wal_level="replica")
    urls = [
        f"postgresql://root@127.0.0.1:{server.connection.info.port}/dev",
        postgres.url,
    ]
    for url in urls:
        subprocess.run(
            [postgres.programs / "pgbench", "-i", "-q", "-s", "10", url],
            check=True,
            capture_output=True,
        )
    settle(server)
    for name in names or READS:
        for clients in (1, 8):
            runs = [
                [rate(postgres, url, READS[name], clients) for url in urls]
                for _ in range(3)
            ]
            ours, theirs = (statistics.median(side) for side in zip(*runs, strict=True))
            print(
                f"| {name} | {clients} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.2f} |",
                flush=True,
            )


def changes(server, names):
    """CPU per durable update of one row under one view, in ten partitions of 100,000
    and of 1 M rows in all.
    """
    sizes = (100_000, 1_000_000)
    for rows in sizes:
        server.run(
            f"CREATE TABLE t{rows} (id INT PRIMARY KEY, g INT, v INT)",
            f"INSERT INTO t{rows} SELECT n, n % 10, n FROM generate_series(1, {rows}) n",
        )
    for name in names or CONSTRUCTS:
        costs = []
        for rows in sizes:
            server.run(
                f"CREATE MATERIALIZED VIEW v AS {CONSTRUCTS[name].format(t=f't{rows}')}"
            )
            settle(server)
            cpu, deadline, count = cpu_seconds(server), time.monotonic() + 2, 0
            while time.monotonic() < deadline:
                count += 1
                server.run(
                    f"UPDATE t{rows} SET v = v + 1 WHERE id = {count * 7919 % rows + 1}"
                )
            costs.append((cpu_seconds(server) - cpu) / count * 1000)
            server.run("DROP MATERIALIZED VIEW v")
        print(
            f"| {name} | {costs[0]:.1f} | {costs[1]:.1f} | {costs[1] / costs[0]:.1f} |",
            flush=True,
        )


def nexmark(_server, names):
    """10 M events with 1 s checkpoints, beside DBSP's implementation of the same
    queries. NEXMARK_DATA holds the events in both programs' formats.
    """
    data = os.environ["NEXMARK_DATA"]
    for query in names or NEXMARK:
        ours = [
            os.environ["TESTED_PROGRAM"],
            "bench",
            "nexmark",
            "--queries",
            query,
            "--events",
            "10000000",
            "--input",
            data,
            "--checkpoint-interval",
            "1s",
            "--json",
        ]
        theirs = [
            os.environ["NEXMARK_DBSP"],
            f"{data}/events.bin",
            query,
            "2",
            "40000",
            "1",
        ]
        ours, theirs = (
            json.loads(
                subprocess.run(
                    command, capture_output=True, text=True, check=True
                ).stdout.splitlines()[-1]
            )
            for command in (ours, theirs)
        )
        cpu, memory = (
            (ours["cpu_seconds"], theirs["cpu_secs"]),
            (ours["peak_rss_bytes"] >> 20, theirs["peak_rss_mb"]),
        )
        print(
            f"| {query} | {cpu[0]:.1f} | {cpu[1]:.1f} | {cpu[1] / cpu[0]:.1f} | {memory[0]} | {memory[1]:.0f} |",
            flush=True,
        )


def shared(server, _names):
    """One and ten views over a join of 1 M orders and 100,000 customers: stored rows,
    the shared index included, and MB of join state in memory.
    """
    server.run(
        "CREATE TABLE customers (id INT PRIMARY KEY, region INT, name TEXT)",
        "CREATE TABLE orders (id INT PRIMARY KEY, customer INT, amount INT)",
    )
    server.run(
        "INSERT INTO customers SELECT n, n % 20, md5(n::text) FROM generate_series(1, 100000) n"
    )
    server.run(
        "INSERT INTO orders SELECT n, 1 + n * 31 % 100000, n % 977 FROM generate_series(1, 1000000) n",
        "CREATE INDEX ON orders (customer)",
    )
    for setting in ("on", "off"):
        server.run(f"SET streaming_enable_delta_join = {setting}")
        sizes = []
        for view in range(10):
            server.run(
                f"CREATE MATERIALIZED VIEW v{view} AS SELECT region, sum(amount + {view}) FROM orders JOIN customers c ON c.id = customer GROUP BY 1"
            )
            if view in (0, 9):
                server.run("FLUSH")
                settle(server)
                own = "name LIKE 'v%join%'" + (
                    " OR name LIKE 'v%progress%' OR name LIKE '%idx%'"
                    if setting == "on"
                    else ""
                )
                sizes += [
                    server.rows(
                        f"SELECT sum(rows_in_files) FROM eddy_catalog.state_tables WHERE {own}"
                    )[0][0]
                ]
                sizes += [
                    server.rows(
                        "SELECT sum(state_bytes) FROM eddy_catalog.operators WHERE operator LIKE '%Join%'"
                    )[0][0]
                ]
        print(
            f"| {setting} | {' | '.join(f'{int(size) / 10**6:.1f}' for size in sizes)} |",
            flush=True,
        )
        server.run(*(f"DROP MATERIALIZED VIEW v{view}" for view in range(10)))


def large(server, names):
    """A one-to-one join of 20 M rows a side, or of so many millions, under a limit of 1 GiB."""
    server.kill()
    server.start(EDDYLINE_MEMORY_LIMIT="1GiB")
    rows = int(names[0] if names else 20) * 1_000_000
    server.run(
        *(f"CREATE TABLE {table} (k BIGINT, v BIGINT) APPEND ONLY" for table in "ab"),
        "CREATE MATERIALIZED VIEW v AS SELECT count(*), sum(a.v + b.v) FROM a JOIN b USING (k)",
    )
    start, cpu = time.monotonic(), cpu_seconds(server)
    for first in range(0, rows, 500_000):
        server.run(
            *(
                f"INSERT INTO {table} SELECT n::bigint * 7919 % {rows}, n FROM generate_series({first}, {first + 499_999}) n"
                for table in "ab"
            )
        )
    server.run("FLUSH")
    assert server.rows("SELECT * FROM v") == [(str(rows), str(rows * (rows - 1)))]
    print(
        f"| {rows:,} | {time.monotonic() - start:.0f} | {cpu_seconds(server) - cpu:.0f} | {server.resident_peak() >> 20} |"
    )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, server_scope():
        measured = Server(Path(folder) / "server")
        {
            function.__name__: function
            for function in (serving, changes, nexmark, shared, large)
        }[sys.argv[1]](measured, sys.argv[2:])
