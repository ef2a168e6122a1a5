"""TPC-H beside DuckDB, for `docs/benchmarks.md`. Usage: tests/run.py --binary PATH
--module reads.analytics WORKLOAD.
"""

import json
import statistics
import subprocess

from environments import python_environment
from harness import ROOT, Server, run_program
from speed.commits import cpu_milliseconds
from speed.driver import main, new_folder, print_header, print_row, seconds_of
from speed.measure import settle

TPCH = ROOT / "tests/tpch"
QUERIES = {
    f"q{number}": (TPCH / f"q{number}.sql").read_text() for number in range(1, 23)
}


def load(server, scale):
    """Returns the folder with the tables as CSV."""
    folder = new_folder()
    run_program(
        python_environment("tpc") / "bin/tpchgen-cli",
        "csv",
        "-s",
        str(scale),
        cwd=folder,
    )
    server.run((TPCH / "tables.sql").read_text())
    for file in folder.glob("*.csv"):
        with (
            file.open("rb") as rows,
            server.connection.cursor().copy(
                f"COPY {file.stem} FROM STDIN CSV HEADER"
            ) as copy,
        ):
            while part := rows.read(1 << 20):
                copy.write(part)
    settle(server)
    return folder


def backfill(server, query):
    """CPU milliseconds, and megabytes of operator state in memory."""
    cost = cpu_milliseconds(server, [f"CREATE MATERIALIZED VIEW v AS {query}"])
    state = sum(
        int(row[-1])
        for row in server.rows("EXPLAIN ANALYZE MATERIALIZED VIEW v")
        if not row[2].startswith(" ")
    )
    server.run("DROP MATERIALIZED VIEW v")
    settle(server)
    return cost, state / 1e6


def tpch(scale=1, runs=3):
    """CPU time of each query with empty caches, with warm ones, and as the backfill of a view."""
    server = Server(new_folder())
    command = [
        python_environment("tpc") / "bin/python",
        ROOT / "tests/reads/duckdb_tpch.py",
        load(server, scale),
        str(runs),
    ]
    peer = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    print_header(
        "Query", "DuckDB, ms", "First SELECT", "SELECT", "Backfill", "State, MB"
    )
    ratios, states = [], []
    for name, query in QUERIES.items():
        server.restart()
        first, *later = (
            max(cpu_milliseconds(server, [query]), 10) for _ in range(1 + runs)
        )
        view, state = backfill(server, query)
        ratios.append(
            [cost / peer[name] for cost in (first, statistics.median(later), view)]
        )
        states.append(state)
        print_row(
            name,
            f"{peer[name]:.0f}",
            *(f"{ratio:.1f}" for ratio in ratios[-1]),
            f"{state:,.0f}",
        )
    means = map(statistics.geometric_mean, [peer.values(), *zip(*ratios, strict=True)])
    print_row(
        "geometric mean",
        *(f"{mean:.1f}" for mean in means),
        f"{sum(states):,.0f} in all",
    )


def limited(scale=3, mebibytes=1024, forms=("query", "view"), names=tuple(QUERIES)):
    """Seconds of each query under a memory limit."""
    server = Server(new_folder(), EDDYLINE_MEMORY_LIMIT=f"{mebibytes}MiB")
    load(server, scale)
    print_header("Query", "As", "Seconds", "Peak RSS, MiB")
    for form in forms:
        for name in names:
            seconds = seconds_of(
                server,
                "CREATE MATERIALIZED VIEW v AS " * (form == "view") + QUERIES[name],
            )
            print_row(name, form, f"{seconds:.1f}", server.resident_peak() >> 20)
            server.run("DROP MATERIALIZED VIEW IF EXISTS v")


if __name__ == "__main__":
    main(__doc__, tpch, limited)
