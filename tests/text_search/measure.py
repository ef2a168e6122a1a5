"""Lexemes, matches, ranks and indexed searches of real texts beside PostgreSQL, for
`docs/benchmarks.md`. Fails if an answer differs.
"""

import argparse
import itertools
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import Postgres, Server, cpu_seconds, server_scope, until
from text_search import inputs
from text_search.oracle import load, quoted, use_unicode

SEARCHES = [
    "watermark",
    "timezone offset",
    '"memory limit"',
    "checksum or digest",
    "parameter",
    "the default value",
    "device",
]
SHAPES = {
    "count": "SELECT count(*) FROM docs WHERE d @@ {query}",
    "best 10": "SELECT id, ts_rank(d, {query}) AS r FROM docs WHERE d @@ {query} ORDER BY r DESC, id LIMIT 10",
}
OWN_QUERY = "FROM docs JOIN (SELECT id, to_tsquery('english', query) AS q FROM texts) t USING (id)"
PER_TEXT = {
    "english lexemes": "SELECT id, d FROM docs",
    "simple lexemes": "SELECT id, to_tsvector('simple', body) FROM docs",
    "matches of a query per text": f"SELECT id, q, d @@ q {OWN_QUERY}",
    "ranks of a query per text": f"SELECT id, ts_rank(d, q), ts_rank_cd(d, q) {OWN_QUERY}",
}
INDEXED_QUERIES = 200


def cpu(side):
    """With that of PostgreSQL's running and ended backends."""
    if isinstance(side, Server):
        return cpu_seconds(side)
    ticks = 0
    for pid in [
        side.process.pid,
        *Path(f"/proc/{side.process.pid}/task/{side.process.pid}/children")
        .read_text()
        .split(),
    ]:
        ticks += sum(
            map(
                int,
                Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:15],
            )
        )
    return ticks / os.sysconf("SC_CLK_TCK")


def cost(side, *statements):
    start, used = time.monotonic(), cpu(side)
    side.run(*statements)
    return f"{time.monotonic() - start:.1f} s ({cpu(side) - used:.1f} CPU-seconds)"


def rates(postgres, side, statement, seconds):
    """Queries of one client per second, and per CPU-second of the server."""
    command = [
        postgres.programs / "pgbench",
        "-n",
        "-M",
        "prepared",
        "-T",
        str(seconds),
        "-f",
        "-",
        side.url,
    ]
    used = cpu(side)
    output = subprocess.run(
        command, input=statement, capture_output=True, text=True, check=True
    ).stdout
    until(
        lambda: postgres.value(
            "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'"
        ),
        "0",
    )
    time.sleep(0.1)
    return float(re.search(r"tps = ([\d.]+)", output)[1]), int(
        re.search(r"actually processed: (\d+)", output)[1]
    ) / (cpu(side) - used)


def differences(postgres, server, name, statements):
    """Prints how many rows differ, and the first of them. The first column is a key."""
    rows, found = 0, []
    for statement in statements:
        ours, theirs = (
            {key: rest for key, *rest in side.rows(statement)}
            for side in (server, postgres)
        )
        rows += len(theirs)
        found += [
            (statement, key, ours.get(key), theirs.get(key))
            for key in sorted(ours.keys() | theirs.keys())
            if ours.get(key) != theirs.get(key)
        ]
    print(f"{name}: {len(found)} of {rows} rows differ")
    for statement, key, ours, theirs in found[:20]:
        ours, theirs = (
            set(" ".join(row or ["no row"]).split()) for row in (ours, theirs)
        )
        print(
            f"  {statement}: row {key} has {sorted(ours - theirs)}, and in PostgreSQL {sorted(theirs - ours)}"
        )
    return len(found)


def compare(folder, count, seconds):
    chance, texts = (
        random.Random(1),
        list(itertools.islice(inputs.many_real_texts(), count)),
    )
    assert len(texts) == count, f"there are only {len(texts)} texts"
    queries = [
        inputs.query(
            chance,
            chance.choices(inputs.words_of(text), k=3),
            flags=["", "", "", ":*"],
            depth=2,
        )
        for text in texts
    ]
    postgres, server = (
        use_unicode(Postgres(shared_buffers="1GB", autovacuum="off")),
        Server(folder),
    )
    print(
        f"{count} texts, {sum(len(text.encode()) for text in texts) / 1e6:.1f} MB; PostgreSQL {postgres.value('SHOW server_version')}"
    )
    load(
        [postgres, server],
        "texts",
        "body text, query text",
        list(zip(texts, queries, strict=True)),
    )
    for name, side in [("PostgreSQL", postgres), ("Eddyline", server)]:
        stored = cost(
            side,
            "CREATE TABLE docs (id int PRIMARY KEY, body text, d tsvector)",
            "INSERT INTO docs SELECT id, body, to_tsvector('english', body) FROM texts",
        )
        print(
            f"{name}: parsed and stored in {stored}, indexed in {cost(side, 'CREATE INDEX ON docs USING gin (d)')}"
        )
    postgres.run("VACUUM ANALYZE")
    server.run("VACUUM FULL")

    different = sum(
        differences(postgres, server, name, [statement])
        for name, statement in PER_TEXT.items()
    )
    ranked = "SELECT id, ts_rank(d, {0}), ts_rank_cd(d, {0}) FROM docs WHERE d @@ {0}"
    sample = [
        ranked.format(f"to_tsquery('english', {quoted(query)})")
        for query in [query for query in queries if "!" not in query][
            :: count // INDEXED_QUERIES or 1
        ]
    ]
    different += differences(
        postgres, server, f"matches and ranks of {len(sample)} indexed queries", sample
    )

    print(
        "| Search | Matches | Query | Per second | PostgreSQL | Ratio | Per CPU-second | PostgreSQL | Ratio |"
    )
    for search in SEARCHES:
        statements = {
            name: shape.format(
                query=f"websearch_to_tsquery('english', {quoted(search)})"
            )
            for name, shape in SHAPES.items()
        }
        for name, statement in statements.items():
            assert server.rows(statement) == postgres.rows(statement), statement
            assert "GIN index scan" in str(server.rows(f"EXPLAIN {statement}")), (
                statement
            )
            pairs = zip(
                *(
                    rates(postgres, side, statement, seconds)
                    for side in (server, postgres)
                ),
                strict=True,
            )
            figures = " | ".join(
                f"{ours:,.0f} | {theirs:,.0f} | {ours / theirs:.2f}"
                for ours, theirs in pairs
            )
            print(
                f"| `{search}` | {int(postgres.value(statements['count'])):,} | {name} | {figures} |"
            )
    return different


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workload", choices=["searches"])
    parser.add_argument("--texts", type=int, default=100_000)
    parser.add_argument("--seconds", type=int, default=2, help="of each rate")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, server_scope():
        sys.exit(compare(Path(name), options.texts, options.seconds) > 0)
