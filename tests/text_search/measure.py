"""Indexed searches of real texts beside PostgreSQL, for `docs/benchmarks.md`."""

import argparse
import itertools
import re
import subprocess
import tempfile
import time
from pathlib import Path

from harness import Postgres, Server, server_scope
from text_search.inputs import real_texts
from text_search.oracle import load, quoted, use_unicode

SEARCHES = ["watermark", "timezone offset", '"memory limit"', "checksum or digest", "parameter", "the default value"]
SHAPES = {
    "count": "SELECT count(*) FROM docs WHERE d @@ {query}",
    "best 10": "SELECT id, ts_rank(d, {query}) AS r FROM docs WHERE d @@ {query} ORDER BY r DESC, id LIMIT 10",
}


def rate(postgres, side, statement):
    command = [postgres.programs / "pgbench", "-n", "-M", "prepared", "-T", "2", "-f", "-", side.url]
    output = subprocess.run(command, input=statement, capture_output=True, text=True, check=True).stdout
    return float(re.search(r"tps = ([\d.]+)", output)[1])


def compare(folder, count):
    postgres, server = use_unicode(Postgres()), Server(folder)
    texts = [[text] for text in itertools.islice(real_texts(), count)]
    load([postgres, server], "texts", "body text", texts)
    for name, side in [("PostgreSQL", postgres), ("Eddyline", server)]:
        start = time.monotonic()
        side.run("CREATE TABLE docs (id int PRIMARY KEY, body text, d tsvector)", "INSERT INTO docs SELECT *, to_tsvector(body) FROM texts")
        loaded = time.monotonic()
        side.run("CREATE INDEX ON docs USING gin (d)")
        print(f"{name}: {len(texts)} texts parsed and stored in {loaded - start:.1f} s, indexed in {time.monotonic() - loaded:.1f} s")
    postgres.run("VACUUM ANALYZE")
    server.run("VACUUM FULL")
    for search in SEARCHES:
        statements = {name: shape.format(query=f"websearch_to_tsquery('english', {quoted(search)})") for name, shape in SHAPES.items()}
        for name, statement in statements.items():
            assert server.rows(statement) == postgres.rows(statement), statement
            ours, theirs = (rate(postgres, side, statement) for side in (server, postgres))
            print(f"| `{search}` | {postgres.value(statements['count'])} | {name} | {ours:.0f} | {theirs:.0f} | {ours / theirs:.2f} |")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("workload", choices=["searches"])
    parser.add_argument("--texts", type=int, default=100_000)
    with tempfile.TemporaryDirectory() as name, server_scope():
        compare(Path(name), parser.parse_args().texts)
