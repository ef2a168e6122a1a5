"""CPU time of the `dist` profile beside `release`. Usage: tests/run.py --binary target/release/eddyline --module speed.profiles compare."""

import json
import os
import statistics
import subprocess
from functools import partial
from pathlib import Path
from unittest import mock

from harness import Server, cpu_seconds, server_scope
from speed.commits import pipeline
from speed.driver import main, new_folder, print_header, print_row
from speed.measure import settle

PAIRS = 5
NEXMARK = ("q1", "q4", "q9", "q21")
# Each statement, and how often a run repeats it.
STATEMENTS = {
    "SELECT by key": ("SELECT v FROM big WHERE id = 7", 2000),
    "one-row INSERT": ("INSERT INTO t0 VALUES (1, 1)", 400),
    "planning a join": ("EXPLAIN SELECT a.k, sum(b.v) FROM big a JOIN big b ON a.v = b.id GROUP BY 1", 150),
    "join and aggregate of 500,000 rows": ("SELECT a.k, sum(b.v), count(DISTINCT a.v) FROM big a JOIN big b ON a.v = b.id GROUP BY 1", 4),
}


def nexmark_cpu(query, binary):
    command = [binary, "bench", "nexmark", "--queries", query, "--events", "1000000", "--json"]
    return json.loads(subprocess.run(command, capture_output=True, text=True, check=True).stdout)["cpu_seconds"]


def statement_cpu(statement, count, server):
    before = cpu_seconds(server)
    server.run(*[statement] * count)
    return cpu_seconds(server) - before


def loaded_server(binary):
    with mock.patch.dict(os.environ, TESTED_PROGRAM=str(binary)):
        server = Server(new_folder())
    assert binary.samefile(f"/proc/{server.process.pid}/exe")
    server.run(*pipeline(0), "CREATE TABLE big (id int PRIMARY KEY, k int, v int)")
    server.run("INSERT INTO big SELECT n, n % 100, n * 31 % 500000 FROM generate_series(1, 500000) n")
    settle(server)
    return server


def print_ratios(name, measure, dist, release):
    ratios = []
    for pair in range(PAIRS):
        cpu = {side: measure(side) for side in ((dist, release) if pair % 2 else (release, dist))}
        ratios.append(cpu[dist] / cpu[release])
    print_row(name, f"{statistics.median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}")


def compare():
    release = Path(os.environ["TESTED_PROGRAM"])
    dist = release.parents[1] / "dist" / release.name
    if not dist.exists():
        print("\nSkipped. Run `cargo xtask dist` first.")
        return
    print_header("Workload", "CPU time, `dist` / `release`", "Range")
    with server_scope():
        servers = loaded_server(dist), loaded_server(release)
        for name, (statement, count) in STATEMENTS.items():
            print_ratios(name, partial(statement_cpu, statement, count), *servers)
    for query in NEXMARK:
        print_ratios(f"Nexmark {query}", partial(nexmark_cpu, query), dist, release)


if __name__ == "__main__":
    main(__doc__, compare)
