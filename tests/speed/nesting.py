"""The time of each construct at the manual's limit and at a tenth of it, and of its cancellation.

Run with `tests/run.py --binary BINARY --module speed.nesting [PART OF A NAME]`.
"""

import statistics
import sys
import tempfile
import time
from pathlib import Path

import psycopg

from harness import Server, state
from limits.constructs import CONSTRUCTS, SCHEMA, Construct
from limits.reference_constructs import reference_constructs

LONGEST_CHAIN = 1500
TIMEOUT_MS = 5000
MAX_RATIO = 15


def deepest(client: psycopg.Connection, construct: Construct) -> int:
    """The parser checks the limits, and the binder then ends at a missing table."""
    low, high = 10, LONGEST_CHAIN
    while low < high:
        middle = (low + high + 1) // 2
        if state(client, f"WITH x AS (TABLE no) ({construct.nested(middle)})") in (
            "54001",
            "42601",
        ):
            high = middle - 1
        else:
            low = middle
    return low


def timed(
    client: psycopg.Connection, statement: str, timeout_ms: int
) -> tuple[float, str | None]:
    """In milliseconds, with the SQLSTATE."""
    client.execute(f"SET statement_timeout = {timeout_ms}")
    start = time.monotonic()
    outcome = state(client, f"{statement} -- {start}")
    elapsed = 1000 * (time.monotonic() - start)
    client.execute("RESET statement_timeout")
    return elapsed, outcome


def measure(client: psycopg.Connection, name: str, construct: Construct) -> float:
    depth = deepest(client, construct)
    few = min(
        timed(client, construct.nested(depth // 10), TIMEOUT_MS)[0] for _ in "123"
    )
    many, outcome = timed(client, construct.nested(depth), TIMEOUT_MS)
    half = max(int(many / 2), 1)
    late = timed(client, construct.nested(depth), half)[0] - half
    print(
        f"{name}; depth {depth}; {few:.1f} and {many:.1f} ms; ratio {many / few:.0f};"
        f" cancelled in {late:.0f} ms; {outcome or ''}",
        flush=True,
    )
    return many / few


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        server = Server(Path(folder))
        server.run(*SCHEMA)
        constructs = CONSTRUCTS | reference_constructs(server.connection)
        ratios = [
            measure(server.connection, name, construct)
            for name, construct in constructs.items()
            if any(part in name for part in sys.argv[1:] or [""])
        ]
        within = sum(ratio <= MAX_RATIO for ratio in ratios)
        median = statistics.median(ratios)
        print(f"{within} of {len(ratios)} within {MAX_RATIO}; median {median:.0f}")
        server.kill()


if __name__ == "__main__":
    main()
