"""The cost of exact numbers, for `docs/benchmarks.md`. Usage: tests/run.py --binary
PATH --module speed.decimals tpch [OPTION ...].
"""

import statistics

from environments import python_environment
from harness import ROOT, Server, run_program, server_scope
from speed.commits import cpu_milliseconds
from speed.driver import main, new_folder, print_header, print_row

TPCH = ROOT / "tests/tpch"
TYPES = ("double precision", "numeric(15,2)", "numeric")


def load(server, file, table, of):
    definition = next(
        line
        for line in (TPCH / "tables.sql").read_text().splitlines()
        if "TABLE lineitem" in line
    )
    server.run(definition.replace("lineitem", table).replace("NUMERIC(15, 2)", of))
    with file.open("rb") as rows:
        rows.readline()
        while lines := rows.readlines(32 << 20):
            with server.connection.cursor().copy(
                f"COPY {table} FROM STDIN CSV"
            ) as copy:
                copy.write(b"".join(lines))


def tpch(scale=1.0, runs=3):
    """Median CPU time of q1 and q6 as a query and as the backfill of a view, by the
    type of the prices.
    """
    folder = new_folder()
    run_program(
        python_environment("tpc") / "bin/tpchgen-cli",
        "csv",
        "-s",
        str(scale),
        "--tables",
        "lineitem",
        cwd=folder,
    )
    with server_scope():
        server = Server(new_folder())
        for at, of in enumerate(TYPES):
            load(server, folder / "lineitem.csv", f"t{at}", of)
        server.run("VACUUM FULL")
        print_header("Query", "As", *(f"`{of}`, ms" for of in TYPES))
        for name in ("q1", "q6"):
            for form, statements in {
                "query": ["{}"],
                "view": [
                    "CREATE MATERIALIZED VIEW v AS {}",
                    "DROP MATERIALIZED VIEW v",
                ],
            }.items():
                queries = [
                    (TPCH / f"{name}.sql").read_text().replace("lineitem", f"t{at}")
                    for at in range(len(TYPES))
                ]
                rounds = [
                    [
                        cpu_milliseconds(
                            server, [sql.format(query) for sql in statements]
                        )
                        for query in queries
                    ]
                    for _ in range(runs)
                ]
                costs = [
                    statistics.median(samples) for samples in zip(*rounds, strict=True)
                ]
                print_row(
                    name,
                    form,
                    *(f"{cost:,.0f} ({cost / costs[0]:.2f})" for cost in costs),
                )


if __name__ == "__main__":
    main(__doc__, tpch)
