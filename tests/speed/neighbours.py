"""The latency of an INSERT and a lookup beside each noisy neighbour, and without one.

Run with `tests/run.py --binary BINARY --module speed.neighbours`.
"""

import statistics
import tempfile
import time
from pathlib import Path

import psycopg

from harness import Server, connect

SECONDS = 5
NESTED = "replace(" * 150 + "v" + ", 'a', 'b')" * 150
SLOW = """CREATE FUNCTION slow(x int) RETURNS int LANGUAGE javascript AS $$
const end = Date.now() + 500; while (Date.now() < end) {} return x $$"""
SEVEN = ", ".join(f"j t{n}" for n in range(6))

# The statements that root runs first, and those that ann leaves running.
NEIGHBOURS: dict[str, tuple[list[str], list[str]]] = {
    "nested calls": ([], [f"SELECT {NESTED} FROM quiet WHERE id = 0;" * 2000]),
    "a large join in a view": (
        [
            "CREATE TABLE j AS SELECT n FROM generate_series(1, 20) n; CREATE TABLE k (n int)",
            f"CREATE MATERIALIZED VIEW v AS SELECT k.n FROM k, {SEVEN}",
            "GRANT INSERT ON k TO ann",
        ],
        ["INSERT INTO k VALUES (1)"],
    ),
    "a slow function in a view": (
        [
            SLOW,
            "CREATE TABLE t (n int); GRANT ALL ON t TO ann",
            "CREATE MATERIALIZED VIEW v AS SELECT slow(n) FROM t",
            "ALTER MATERIALIZED VIEW v OWNER TO ann",
        ],
        ["INSERT INTO t SELECT generate_series(1, 200)"],
    ),
    "four slow queries": (
        [SLOW],
        ["SELECT slow(n::int) FROM generate_series(1, 200) n"] * 4,
    ),
    "990 connections": ([], ["SELECT 1"] * 990),
}


def p99_ms(client: psycopg.Connection) -> tuple[float, ...]:
    """Of an INSERT and of a lookup."""
    statements = [
        "INSERT INTO quiet VALUES (%s, 'a')",
        "SELECT v FROM quiet WHERE id = %s",
    ]
    samples: list[list[float]] = [[], []]
    end = time.monotonic() + SECONDS
    while time.monotonic() < end or len(samples[0]) < 2:
        key = time.monotonic_ns()
        for statement, times in zip(statements, samples, strict=True):
            start = time.monotonic()
            client.execute(statement, [key], prepare=True)
            times.append(1000 * (time.monotonic() - start))
    return tuple(
        statistics.quantiles(times, n=100, method="inclusive")[-1] for times in samples
    )


def main() -> None:
    for name, (setup, noise) in NEIGHBOURS.items():
        with tempfile.TemporaryDirectory() as folder:
            server = Server(Path(folder))
            server.run(
                "CREATE TABLE quiet (id bigint PRIMARY KEY, v text)",
                "INSERT INTO quiet VALUES (0, 'a')",
                "CREATE USER ann; GRANT SELECT ON quiet TO ann",
                *setup,
            )
            idle = p99_ms(server.connection)
            others = [connect(server.url, user="ann") for _ in noise]
            for other, statement in zip(others, noise, strict=True):
                other.pgconn.send_query(statement.encode())
            beside = p99_ms(server.connection)
            pairs = zip(("INSERT", "lookup"), idle, beside, strict=True)
            print(
                name,
                *(f"{of} {a:.2f} to {b:.2f} ms ({b / a:.1f})" for of, a, b in pairs),
                sep="; ",
            )
            server.kill()
            for other in others:
                other.close()


if __name__ == "__main__":
    main()
