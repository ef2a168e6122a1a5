"""Measurements for `docs/benchmarks.md`. From `tests`: TESTED_PROGRAM=... python -m speed.measure serving | changes [name ...]."""

import re
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from databases.conftest import Eddyline
from databases.servers import Postgres
from event_time.measure import cpu_seconds

KEY = "\\set aid random(1, 999000)\n"
KEYS = "".join(f"\\set k{n} random(1, 1000000)\n" for n in range(100))
READS = {
    "one key": KEY + "SELECT abalance FROM pgbench_accounts WHERE aid = :aid",
    "100 keys": KEYS + f"SELECT aid, abalance FROM pgbench_accounts WHERE aid IN ({', '.join(f':k{n}' for n in range(100))})",
    "page": KEY + "SELECT aid, abalance FROM pgbench_accounts WHERE aid >= :aid ORDER BY aid LIMIT 20",
    "join": KEY + "SELECT abalance, bbalance FROM pgbench_accounts a JOIN pgbench_branches b ON b.bid = a.bid WHERE aid = :aid",
    "TPC-B": None,
}
CONSTRUCTS = {
    "filter": "SELECT id, v + 1 AS v FROM {t} WHERE v > 0",
    "sum": "SELECT g, sum(v) FROM {t} GROUP BY g",
    "distinct": "SELECT g, count(DISTINCT v) FROM {t} GROUP BY g",
    "max": "SELECT g, max(v) FROM {t} GROUP BY g",
    "percentile": "SELECT g, percentile_cont(0.5) WITHIN GROUP (ORDER BY v) FROM {t} GROUP BY g",
    "top-N": "SELECT id, v FROM {t} ORDER BY v DESC, id LIMIT 10",
    "ROWS": "SELECT id, avg(v) OVER (PARTITION BY g ORDER BY id ROWS 10 PRECEDING) FROM {t}",
    "RANGE": "SELECT id, avg(v) OVER (PARTITION BY g ORDER BY id RANGE 100 PRECEDING) FROM {t}",
    "join": "SELECT a.id, b.v FROM {t} a JOIN {t} b ON b.id = a.v",
}


def rate(postgres, url, script, clients):
    files = ["-f", "-"] if script else []
    command = [postgres.programs / "pgbench", "-n", "-M", "prepared", "-c", str(clients), "-T", "2", *files, url]
    report = subprocess.run(command, input=f"{script};\n", capture_output=True, text=True, check=True).stdout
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
    urls = [f"postgresql://root@127.0.0.1:{server.connection.info.port}/dev", postgres.url]
    try:
        for url in urls:
            subprocess.run([postgres.programs / "pgbench", "-i", "-q", "-s", "10", url], check=True, capture_output=True)
        settle(server)
        for name in names or READS:
            for clients in (1, 8):
                runs = [[rate(postgres, url, READS[name], clients) for url in urls] for _ in range(3)]
                ours, theirs = (statistics.median(side) for side in zip(*runs, strict=True))
                print(f"| {name} | {clients} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.2f} |", flush=True)
    finally:
        postgres.remove()


def changes(server, names):
    """CPU per durable update of one row under one view, in ten partitions of 100,000 and of 1 M rows in all."""
    sizes = (100_000, 1_000_000)
    for rows in sizes:
        server.run(f"CREATE TABLE t{rows} (id INT PRIMARY KEY, g INT, v INT)", f"INSERT INTO t{rows} SELECT n, n % 10, n FROM generate_series(1, {rows}) n")
    for name in names or CONSTRUCTS:
        costs = []
        for rows in sizes:
            server.run(f"CREATE MATERIALIZED VIEW v AS {CONSTRUCTS[name].format(t=f't{rows}')}")
            settle(server)
            cpu, deadline, count = cpu_seconds(server), time.monotonic() + 2, 0
            while time.monotonic() < deadline:
                count += 1
                server.run(f"UPDATE t{rows} SET v = v + 1 WHERE id = {count * 7919 % rows + 1}")
            costs.append((cpu_seconds(server) - cpu) / count * 1000)
            server.run("DROP MATERIALIZED VIEW v")
        print(f"| {name} | {costs[0]:.1f} | {costs[1]:.1f} | {costs[1] / costs[0]:.1f} |", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        measured = Eddyline(Path(folder) / "server")
        try:
            {"serving": serving, "changes": changes}[sys.argv[1]](measured, sys.argv[2:])
        finally:
            measured.kill()
