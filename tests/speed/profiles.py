"""CPU time of two builds. Usage: tests/run.py --binary target/release/eddyline --module
speed.profiles WORKLOAD.
"""

import json
import os
import statistics
import subprocess
import time
from functools import partial
from pathlib import Path
from unittest import mock

from harness import Cluster, Server, connect, cpu_seconds, server_scope
from reads import analytics
from speed.commits import pipeline
from speed.driver import main, new_folder, print_header, print_row
from speed.measure import settle

PAIRS = 5
NEXMARK = ("q1", "q4", "q9", "q21")
MORE_NEXMARK = ("q3", "q5", "q7", "q8", "q15", "q19", "q22")
# Each statement, and how often a run repeats it.
STATEMENTS = {
    "SELECT by key": ("SELECT v FROM big WHERE id = 7", 2000),
    "one-row INSERT": ("INSERT INTO t0 VALUES (1, 1)", 400),
    "planning a join": (
        "EXPLAIN SELECT a.k, sum(b.v) FROM big a JOIN big b ON a.v = b.id GROUP BY 1",
        150,
    ),
    "join and aggregate of 500,000 rows": (
        "SELECT a.k, sum(b.v), count(DISTINCT a.v) FROM big a JOIN big b ON a.v = b.id GROUP BY 1",
        4,
    ),
}


def nexmark_cpu(query, binary):
    command = [
        binary,
        "bench",
        "nexmark",
        "--queries",
        query,
        "--events",
        "1000000",
        "--json",
    ]
    return json.loads(
        subprocess.run(command, capture_output=True, text=True, check=True).stdout
    )["cpu_seconds"]


def statement_cpu(statement, count, server):
    before = cpu_seconds(server)
    server.run(*[statement] * count)
    return cpu_seconds(server) - before


def loaded_server(binary):
    with mock.patch.dict(os.environ, TESTED_PROGRAM=str(binary)):
        server = Server(new_folder())
    assert binary.samefile(f"/proc/{server.process.pid}/exe")
    server.run(*pipeline(0), "CREATE TABLE big (id int PRIMARY KEY, k int, v int)")
    server.run(
        "INSERT INTO big SELECT n, n % 100, n * 31 % 500000 FROM generate_series(1, 500000) n"
    )
    settle(server)
    return server


def print_ratios(name, measure, tested, baseline, pairs=PAIRS):
    ratios = []
    for pair in range(pairs):
        cpu = {
            side: measure(side)
            for side in ((tested, baseline) if pair % 2 else (baseline, tested))
        }
        ratios.append(cpu[tested] / cpu[baseline])
    print_row(
        name,
        f"{statistics.median(ratios):.2f}",
        f"{min(ratios):.2f} to {max(ratios):.2f}",
    )
    return statistics.median(ratios)


def compare():
    """The `dist` profile beside `release`."""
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


def previous(pairs=7):
    """The tested binary beside the release build that TESTED_PREVIOUS_PROGRAM names."""
    binaries = (
        Path(os.environ["TESTED_PROGRAM"]),
        Path(os.environ["TESTED_PREVIOUS_PROGRAM"]),
    )
    print_header("Workload", "CPU time, tested / previous", "Range")
    with server_scope():
        servers = [loaded_server(binary) for binary in binaries]
        for name, (statement, count) in STATEMENTS.items():
            print_ratios(
                name,
                partial(statement_cpu, statement, count * (1 if count < 10 else 5)),
                *servers,
                pairs,
            )
        for server in servers:
            analytics.load(server, 0.2)
        print_ratios(
            "TPC-H at scale 0.2",
            partial(statement_cpu, ";".join(analytics.QUERIES.values()), 1),
            *servers,
            pairs,
        )
    ratios = [
        print_ratios(f"Nexmark {query}", partial(nexmark_cpu, query), *binaries, pairs)
        for query in NEXMARK + MORE_NEXMARK
    ]
    print_row("Nexmark, geometric mean", f"{statistics.geometric_mean(ratios):.3f}", "")


def cluster_client(binary, rival_reads):
    """A connection to a new cluster, whose other frontend may be busy."""
    nodes = Cluster(new_folder(), program=binary)
    client = connect(nodes.urls[0])
    client.execute("CREATE TABLE t0 (id int, v int)")
    client.execute("CREATE TABLE big (id int PRIMARY KEY, v int)")
    client.execute("INSERT INTO big SELECT n, n FROM generate_series(1, 1000) n")
    return client, connect(nodes.urls[1]) if rival_reads else None


def cluster_seconds(statement, count, clients):
    client, rival = clients
    seconds = 0
    for number in range(count):
        if rival and number % 20 == 0:
            rival.execute("SELECT v FROM big WHERE id = 1")
        start = time.monotonic()
        client.execute(statement)
        seconds += time.monotonic() - start
    return seconds


def cluster(pairs=21):
    """The latency of one client on three meta nodes, a compute node and two frontends,
    beside that of TESTED_PREVIOUS_PROGRAM.
    """
    binaries = os.environ["TESTED_PROGRAM"], os.environ["TESTED_PREVIOUS_PROGRAM"]
    print_header("Workload", "Time, tested / previous", "Range")
    for rival_reads, where in [(False, "one frontend"), (True, "two frontends")]:
        with server_scope():
            clients = [cluster_client(binary, rival_reads) for binary in binaries]
            for name in ("SELECT by key", "one-row INSERT"):
                measure = partial(cluster_seconds, *STATEMENTS[name])
                print_ratios(f"{name}, {where} in use", measure, *clients, pairs)


if __name__ == "__main__":
    main(__doc__, compare, previous, cluster)
