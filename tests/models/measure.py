"""HNSW beside pgvector, for `docs/benchmarks.md`. Usage: tests/run.py --binary PATH
--module models.measure clustered [rows] | texts [FOLDER [rows]] | build [rows].
"""

import os
import re
import struct
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import psycopg

from harness import Server, server_scope, start_pgvector

QUERIES = 500


def clustered(rows="500000"):
    """1,000 overlapping Gaussian clusters in 128 dimensions, each spread in 16
    directions of its own.
    """
    draw, count = np.random.default_rng(1), 2 * int(rows) + QUERIES
    centres, directions, cluster = (
        draw.normal(size=(1000, 128)),
        draw.normal(size=(1000, 16, 128)) / 4,
        draw.integers(1000, size=count),
    )
    vectors = (centres[cluster] + draw.normal(size=(count, 128)) * 0.5).astype(
        np.float32
    )
    for at in range(1000):
        vectors[cluster == at] += (
            draw.normal(size=((cluster == at).sum(), 16)) @ directions[at] * 1.5
        )
    return vectors, "<->", "vector_l2_ops"


def texts(folder=sys.prefix, rows="20000"):
    """all-MiniLM-L6-v2 of distinct sentences in the comments and documentation below a
    folder: by default, of the installed packages.
    """
    sys.path.append(str(Path(__file__).parents[2] / "examples/retrieval"))
    from model_server import embed

    files = sorted(
        file
        for file in Path(folder).rglob("*")
        if file.suffix in (".py", ".md", ".rst", ".txt")
    )
    found = sorted(
        {
            text
            for file in files
            for text in re.findall(
                r"[A-Z][a-z]+(?: [a-z,]+){5,14}\.", file.read_text(errors="ignore")
            )
        }
    )
    chosen = (
        np.random.default_rng(1)
        .choice(found, int(rows) + QUERIES, replace=False)
        .tolist()
    )
    vectors = np.array(
        [
            vector
            for at in range(0, len(chosen), 64)
            for vector in embed(chosen[at : at + 64])
        ],
        np.float32,
    )
    # The replacements are the same vectors under other keys, slightly moved.
    moved = vectors[QUERIES:][::-1] + np.random.default_rng(2).normal(
        0, 0.002, vectors[QUERIES:].shape
    ).astype(np.float32)
    return (
        np.concatenate([vectors, moved / np.linalg.norm(moved, axis=1, keepdims=True)]),
        "<=>",
        "vector_cosine_ops",
    )


def cpu_seconds(process):
    """Of a server and its children, living or not."""
    children = subprocess.run(
        ["pgrep", "-P", str(process.pid)], capture_output=True, text=True, check=False
    ).stdout.split()
    fields = [
        Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[11:15]
        for pid in [process.pid, *children]
        if Path(f"/proc/{pid}").exists()
    ]
    return sum(int(ticks) for own in fields for ticks in own) / os.sysconf("SC_CLK_TCK")


def resident_bytes(process):
    return int(Path(f"/proc/{process.pid}/statm").read_text().split()[1]) * os.sysconf(
        "SC_PAGE_SIZE"
    )


def settle(database):
    before = -1.0
    while cpu_seconds(database.process) - before > 0.15:
        before = cpu_seconds(database.process)
        time.sleep(1.5)


def load(database, table, vectors, first=0):
    head = struct.pack(">ihh", 4 + 4 * vectors.shape[1], vectors.shape[1], 0)
    with database.connection.cursor().copy(
        f"COPY {table} FROM STDIN (FORMAT binary)"
    ) as copy:
        rows = (
            struct.pack(">hii", 2, 4, key) + head + vector.tobytes()
            for key, vector in enumerate(vectors.astype(">f4"), first)
        )
        copy.write(b"PGCOPY\n\xff\r\n\0" + bytes(8) + b"".join(rows) + b"\xff\xff")


def search(database, name, operator, queries, vectors):
    exact = [
        set(np.argpartition(row, 10)[:10].tolist())
        for part in np.array_split(queries, 10)
        for row in (vectors**2).sum(axis=1) - 2 * part @ vectors.T
    ]
    statement, literals = (
        f"SELECT id FROM items ORDER BY v {operator} %s::vector LIMIT 10",
        [str(query.tolist()) for query in queries],
    )
    settle(database)
    for ef in (40, 100):
        database.run(f"SET hnsw.ef_search = {ef}")

        def run():
            return [
                {
                    key
                    for (key,) in database.connection.execute(
                        statement, [literal], prepare=True
                    )
                }
                for literal in literals
            ]

        found, cpu = run(), cpu_seconds(database.process)
        for _ in range(4):
            run()
        rate = 4 * len(literals) / (cpu_seconds(database.process) - cpu)
        print(
            f"| {name} | ef_search {ef} | recall {np.mean([len(a & b) for a, b in zip(found, exact, strict=True)]) / 10:.3f} | {rate:,.0f} queries per CPU-second |",
            flush=True,
        )


def build(rows="100000"):
    """Eddyline alone: a build without and with a writer, and the memory that the first search adds."""
    vectors, operator, operator_class = clustered(rows)
    queries, (first, second) = vectors[:QUERIES], np.split(vectors[QUERIES:], 2)
    create = f"CREATE INDEX near ON items USING hnsw (v {operator_class})"
    with tempfile.TemporaryDirectory() as folder, server_scope():
        server = Server(Path(folder) / "server")
        server.run(
            f"CREATE TABLE items (id int PRIMARY KEY, v vector({vectors.shape[1]}))"
        )
        for at in range(0, len(first), 50_000):
            load(server, "items", first[at : at + 50_000], at)
        settle(server)
        start, cpu = time.monotonic(), cpu_seconds(server.process)
        server.run(create)
        print(
            f"| built in {time.monotonic() - start:.1f} s | {cpu_seconds(server.process) - cpu:.1f} CPU-seconds |",
            flush=True,
        )
        settle(server)
        before = resident_bytes(server.process)
        server.run(
            f"SELECT id FROM items ORDER BY v {operator} '{queries[0].tolist()}' LIMIT 10"
        )
        print(
            f"| the first search adds {(resident_bytes(server.process) - before) >> 20} MiB |",
            flush=True,
        )
        search(server, "Eddyline", operator, queries, first)
        server.run("DROP INDEX near")
        with (
            ThreadPoolExecutor() as pool,
            psycopg.connect(server.url, autocommit=True) as other,
        ):
            times, running = [time.monotonic()], pool.submit(other.execute, create)
            while not running.done():
                server.run(
                    f"INSERT INTO items VALUES ({-len(times)}, '{second[len(times) % len(second)].tolist()}')"
                )
                times.append(time.monotonic())
            running.result()
        median, slowest = np.percentile(np.diff(times) * 1000, [50, 100])
        print(
            f"| built in {times[-1] - times[0]:.1f} s beside {len(times) - 1} inserts | latency p50 {median:.0f} ms | max {slowest:.0f} ms |",
            flush=True,
        )


def main(kind, *arguments):
    if kind == "build":
        return build(*arguments)
    vectors, operator, operator_class = {"clustered": clustered, "texts": texts}[kind](
        *arguments
    )
    queries, (first, second) = vectors[:QUERIES], np.split(vectors[QUERIES:], 2)
    with tempfile.TemporaryDirectory() as folder, server_scope():
        ours, theirs = (
            Server(Path(folder) / "server"),
            start_pgvector(
                shared_buffers="2GB", maintenance_work_mem="2GB", max_wal_size="8GB"
            ),
        )
        ours.connection.prepare_threshold = theirs.connection.prepare_threshold = 0
        for name, database in (("Eddyline", ours), ("pgvector", theirs)):
            database.run(
                f"CREATE TABLE items (id int PRIMARY KEY, v vector({vectors.shape[1]}))"
            )
            for at in range(0, len(first), 50_000):
                load(database, "items", first[at : at + 50_000], at)
            settle(database)
            start, cpu = time.monotonic(), cpu_seconds(database.process)
            database.run(
                f"CREATE INDEX near ON items USING hnsw (v {operator_class}) WITH (m = 16, ef_construction = 64)"
            )
            print(
                f"| {name} | built in {time.monotonic() - start:.1f} s | {cpu_seconds(database.process) - cpu:.1f} CPU-seconds |",
                flush=True,
            )
            search(database, name, operator, queries, first)
        writer = ours.rows(
            "SELECT sum(state_bytes) FROM eddy_catalog.operators WHERE operator LIKE 'VectorIndex%'"
        )[0][0]
        index = theirs.value("SELECT pg_relation_size('near')")
        print(
            f"| MiB | writer's graph {int(writer) >> 20} | peak RSS {ours.resident_peak() >> 20} | pgvector's index {int(index) >> 20} |",
            flush=True,
        )
        start = time.monotonic()
        for at in range(0, len(second), len(second) // 100):
            load(ours, "items", second[at : at + len(second) // 100], at)
        search(
            ours,
            f"Eddyline, every row replaced in {time.monotonic() - start:.0f} s",
            operator,
            queries,
            second,
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
