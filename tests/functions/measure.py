"""Rows per CPU-second of an addition in a view, in each language, beside RisingWave's
`arrow-udf` server.
"""

import argparse
import os
import tempfile
import time
from pathlib import Path

from harness import Server, server_scope
from harness.functions import FunctionServer, function_python

FUNCTIONS = {
    "SQL": "LANGUAGE sql AS 'SELECT a + b'",
    "JavaScript": "LANGUAGE javascript AS 'return a + b'",
    "Python by row": "LANGUAGE python AS 'def plus(a, b): return a + b'",
    "Python by column": "LANGUAGE python AS 'from pyarrow.compute import add\ndef plus(a, b): return add(a, b)' WITH (batch = true)",
}
TABLES = {
    "append-only": ("APPEND ONLY", ""),
    "keyed, IMMUTABLE": ("", "IMMUTABLE"),
    "keyed, results stored": ("", ""),
}


def cpu_seconds(*roots):
    """Of some processes and their children."""
    total = 0
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = stat.read_text().rsplit(")", 1)[1].split()
        except OSError:
            continue
        if int(stat.parent.name) in roots or int(fields[1]) in roots:
            total += sum(map(int, fields[11:15]))
    return total / os.sysconf("SC_CLK_TCK")


def settled(*roots):
    last = -1
    while (now := cpu_seconds(*roots)) - last > 0.05:
        last = now
        time.sleep(1)
    return now


def main(rows, folder):
    server = Server(folder, EDDYLINE_PYTHON=function_python())
    flight = FunctionServer(
        "@udf(['BIGINT', 'BIGINT'], 'BIGINT')\ndef plus(a, b): return a + b"
    )
    ours = [process.pid for process in server.processes]
    print(
        "| Input | Function | M rows per CPU-second | Times the link | Times its server alone |\n|---|---|--:|--:|--:|"
    )
    for label, (kind, volatility) in TABLES.items():
        server.run(
            f"CREATE TABLE t (a bigint {'' if kind else 'PRIMARY KEY'}, b bigint) {kind}"
        )
        server.run(
            *(
                f"INSERT INTO t SELECT i, i % 1000 FROM generate_series({first}, {first + 499_999}) i"
                for first in range(0, rows, 500_000)
            )
        )
        for name, rest in {
            "USING LINK": f"USING LINK '{flight.url}'",
            **FUNCTIONS,
        }.items():
            server.run(
                f"CREATE FUNCTION plus(a bigint, b bigint) RETURNS bigint {volatility} {rest}",
                "SELECT plus(1, 2)",
                "FLUSH",
            )
            before, served = settled(*ours), cpu_seconds(flight.process.pid)
            server.run(
                "CREATE MATERIALIZED VIEW v AS SELECT sum(plus(a, b)) FROM t", "FLUSH"
            )
            used, served = (
                settled(*ours) - before,
                cpu_seconds(flight.process.pid) - served,
            )
            assert server.rows("SELECT * FROM v") == server.rows(
                "SELECT sum(a + b) FROM t"
            )
            if name == "USING LINK":
                link, alone = used + served, served
            print(
                f"| {label} | {name} | {rows / (used + served) / 1e6:.2f} | {link / (used + served):.1f} | {alone / (used + served):.1f} |"
            )
            server.run("DROP FUNCTION plus CASCADE")
        server.run("DROP TABLE t")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workload", choices=["addition"])
    parser.add_argument("--millions", type=int, default=10)
    with tempfile.TemporaryDirectory() as folder, server_scope():
        main(parser.parse_args().millions * 1_000_000, Path(folder))
