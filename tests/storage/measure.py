"""The store on a bucket with S3's latency, for `docs/benchmarks.md`. Usage:
tests/run.py --binary PATH --module storage.measure WORKLOAD.
"""

import contextlib
import functools
import itertools
import json
import multiprocessing
import os
import random
import shutil
import statistics
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import TIMEOUT, Bucket, Cluster, Server, connect, server_scope, until
from speed.commits import TRICKLE
from speed.driver import (
    main,
    monthly_dollars,
    new_folder,
    print_header,
    print_row,
    seconds_of,
)
from speed.measure import settle
from storage.tables import load, value

LEVEL_0 = "SELECT count(*) FROM eddy_catalog.sst_files WHERE level = 0"
LIVE_BYTES = "SELECT sum(size_bytes)::bigint FROM eddy_catalog.sst_files"


def on_bucket(**variables):
    bucket = Bucket(has_latency=True)
    return Server(
        new_folder() / "data", EDDYLINE_STORE_URL=bucket.url, **variables
    ), bucket


def p99(values):
    return statistics.quantiles(values, n=100, method="inclusive")[-1]


def during(seconds, pause=0):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield
        time.sleep(pause)


@contextlib.contextmanager
def writing(url, statement, per_second):
    """Runs `statement(n)` at a rate, and gives the list of the times of the acknowledgements."""
    stop, times = threading.Event(), []

    def write():
        with connect(url) as connection:
            start = time.monotonic()
            while not stop.wait(start + len(times) / per_second - time.monotonic()):
                connection.execute(statement(len(times)))
                times.append(time.monotonic())

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield times
        finally:
            stop.set()
            writer.result()


def measure_trickle(kind, inputs, views, seconds):
    server, bucket = on_bucket()
    server.run(
        *(
            f"CREATE {kind} t{n} (k int, v int, at timestamptz AS proctime()) {TRICKLE}"
            for n in range(inputs)
        )
    )
    for n in range(views):
        server.run(
            f"CREATE MATERIALIZED VIEW v{n} AS SELECT k, count(*), sum(v::bigint + {n}), max(at) FROM t{n % inputs} GROUP BY k"
        )
    time.sleep(10)
    rows, before, start = (
        value(server.connection, "SELECT sum(count) FROM v0"),
        bucket.counts(),
        time.monotonic(),
    )
    ages, thirds, names = [], [0, 0, 0], itertools.cycle(range(views))
    for third in range(3):
        for _ in during(seconds / 3, 0.23):
            newest = value(server.connection, f"SELECT max(max) FROM v{next(names)}")
            ages.append(time.time() - newest.timestamp())
            thirds[third] = max(thirds[third], value(server.connection, LEVEL_0))
    elapsed, rows = (
        time.monotonic() - start,
        int(value(server.connection, "SELECT sum(count) FROM v0") - rows),
    )
    dollars = monthly_dollars(bucket.counts() - before, elapsed / 3600)
    return (
        f"{rows / elapsed:.1f}",
        f"{p99(ages):.2f}",
        ", ".join(map(str, thirds)),
        f"{dollars:.1f}",
    )


def trickle(loads=("pipelines", "views"), pipelines=500, views=200, seconds=1200):
    """Each input is offered 10 rows a second. Freshness is the age of a view's newest
    row at the client.
    """
    print_header(
        "Load",
        "Rows/s per view",
        "Freshness p99, s",
        "Peak level 0 files in each third",
        "$/month",
    )
    shapes = {
        "pipelines": (f"{pipelines} pipelines", "SOURCE", pipelines, pipelines),
        "views": (f"{views} views on one table", "TABLE", 1, views),
    }
    for title, *shape in (shapes[name] for name in loads):
        with server_scope():
            print_row(title, *measure_trickle(*shape, seconds))


def evict_from_page_cache(folder):
    for path in folder.glob("store/sst/*"):
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def cold(rows=10_000_000, runs=3):
    """Reads after a restart without the disk cache; medians of alternating runs."""
    (remote, bucket), local = on_bucket(), Server(new_folder())
    for server in (remote, local):
        load(server.connection, rows)
        settle(server)

    def run_cold(server, statement, context=None, keeps_page_cache=False):
        if not keeps_page_cache:
            evict_from_page_cache(server.folder)
        server.restart_cold()
        with context or contextlib.nullcontext() as rounds:
            seconds = seconds_of(server, statement)
        server.run("DROP MATERIALIZED VIEW IF EXISTS totals")
        return rounds.count if rounds else seconds

    print_header(
        "Read",
        "Rounds",
        "MB fetched",
        "On the bucket, s",
        "On a local disk",
        "Ratio",
        "In the page cache",
    )
    for title, statement in {
        "A range of 5,000 keys": f"SELECT * FROM t WHERE k BETWEEN {rows // 2} AND {rows // 2 + 4999}",
        "A scan of one column": "SELECT sum(v) FROM t",
        "A scan of all columns": "SELECT sum(k), sum(v), max(padding) FROM t",
        "A backfill of an aggregate": "CREATE MATERIALIZED VIEW totals AS SELECT v, count(*) FROM t GROUP BY v",
    }.items():
        times = [
            [
                run_cold(remote, statement),
                run_cold(local, statement),
                run_cold(local, statement, None, True),
            ]
            for _ in range(runs)
        ]
        there, here, cached = map(statistics.median, zip(*times, strict=True))
        before = bucket.sent_bytes
        rounds = run_cold(remote, statement, bucket.counting_rounds())
        print_row(
            title,
            rounds,
            f"{(bucket.sent_bytes - before) / 1e6:.0f}",
            f"{there:.2f}",
            f"{here:.2f}",
            f"{there / here:.2f}",
            f"{cached:.2f}",
        )


def recovery(rows=1_400_000, changes=20_000):
    """From a kill until changes to a join are committed."""
    server, bucket = on_bucket()
    for table in "ab":
        load(server.connection, rows, table)
    before = value(server.connection, LIVE_BYTES)
    server.run(
        "CREATE MATERIALIZED VIEW pairs AS SELECT count(*) FROM a JOIN b ON a.k + 1 = b.k + 1 AND a.padding >= b.padding"
    )
    settle(server)
    print_header("Disk cache", "Join state, MB", "Rounds", "Seconds")
    state, offsets = (
        (value(server.connection, LIVE_BYTES) - before) / 1e6,
        itertools.count(),
    )

    def recover(restart):
        start = time.monotonic()
        restart()
        server.run(
            f"INSERT INTO a SELECT k, 0, 'z' FROM generate_series({next(offsets)}, {rows - 1}, {rows // changes}) k"
        )
        assert value(server.connection, "SELECT * FROM pairs") == rows
        return time.monotonic() - start

    for title, restart in [("kept", server.restart), ("lost", server.restart_cold)]:
        with bucket.counting_rounds() as rounds:
            recover(restart)
        print_row(title, f"{state:.0f}", rounds.count, f"{recover(restart):.1f}")


def look_up(url, keys, seconds):
    """Latencies in ms. It runs in a process of its own, where it cannot wait for the
    mock's interpreter lock.
    """
    times = []
    with connect(url) as connection:
        for _, key in zip(during(seconds), itertools.cycle(keys), strict=False):
            start = time.monotonic()
            connection.execute("SELECT v FROM t WHERE k = %s", [key], prepare=True)
            times.append((time.monotonic() - start) * 1000)
    return times


def hot(rows=1_500_000, keys=200, seconds=60):
    """Lookups of a few keys by one client, while another upserts 50 times 10 of them a
    second. Medians of five alternating runs.

    The control sends the upserts to a second server on the same cores.
    """
    print_header(
        "Nodes",
        "Store",
        "p99 without writes, ms",
        "With writes",
        "Ratio",
        "Control",
        "Upserts/s",
    )
    hot_keys = random.Random(0).sample(range(rows), keys)

    def upsert(n):
        return "INSERT INTO t VALUES " + ", ".join(
            f"({hot_keys[(10 * n + at) % keys]}, {n}, '')" for at in range(10)
        )

    for nodes, store in itertools.product([1, 3], ["bucket", "local disk"]):
        with server_scope():
            variables = (
                {"EDDYLINE_STORE_URL": Bucket(has_latency=True).url}
                if store == "bucket"
                else {}
            )
            url = (
                Server(new_folder(), **variables).url
                if nodes == 1
                else Cluster(
                    new_folder(), ["meta-0", "compute-0", "frontend-0"], **variables
                ).urls[0]
            )
            with connect(url) as connection:
                load(connection, rows)
                # Compaction of the load would inflate the baseline.
                connection.execute("VACUUM FULL")
            other = Server(new_folder())
            load(other.connection, keys)
            runs = []
            with multiprocessing.get_context("spawn").Pool(1) as client:
                lookups = functools.partial(
                    client.apply, look_up, (url, hot_keys, seconds / 15)
                )
                lookups()
                for _ in range(5):
                    idle = p99(lookups())
                    with writing(other.url, upsert, 50):
                        control = p99(lookups())
                    with writing(url, upsert, 50) as written:
                        runs.append(
                            (
                                idle,
                                p99(lookups()),
                                control,
                                len(written) * 150 / seconds,
                            )
                        )
            idle, busy, control, rate = map(statistics.median, zip(*runs, strict=True))
            print_row(
                nodes,
                store,
                f"{idle:.2f}",
                f"{busy:.2f}",
                f"{busy / idle:.1f}",
                f"{control:.2f}",
                f"{rate:.0f}",
            )


def nexmark(queries=("q4", "q9", "q20"), events=10_000_000):
    """The memory limit is a quarter of the operator state of a run that keeps it all in memory."""

    def run(query, *flags):
        command = [
            os.environ["TESTED_PROGRAM"],
            "bench",
            "nexmark",
            "--json",
            "--queries",
            query,
            "--events",
            str(events),
            *flags,
        ]
        return json.loads(
            subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout
        )

    print_header(
        "Query",
        "Memory limit, MiB",
        "Events/s on the bucket",
        "On a local disk",
        "Ratio",
    )
    for query in queries:
        with server_scope():
            limit, bucket = (
                run(query, "--memory-limit", "20GiB")["state_bytes"] // 4 >> 20,
                Bucket(has_latency=True),
            )
            stores = [["--store-url", bucket.url, "--backup-retention", "0s"], []]
            there, here = (
                run(query, "--memory-limit", f"{limit}MiB", *flags)["events_per_second"]
                for flags in stores
            )
            bucket.objects.clear()
            print_row(
                query, limit, f"{there:,.0f}", f"{here:,.0f}", f"{there / here:.2f}"
            )


def restore(rows=500_000, seconds=38, retention=60):
    """Loses the data directory under writes. Then deletes 90 % of the restored rows and
    waits for the bucket to shrink.
    """
    server, bucket = on_bucket(EDDYLINE_BACKUP_RETENTION=f"{retention}s")
    load(server.connection, rows)
    server.run(
        "CREATE MATERIALIZED VIEW totals AS SELECT v, count(*) FROM t GROUP BY v"
    )
    with writing(
        server.url, lambda n: f"INSERT INTO t VALUES ({rows + n}, {n % 100})", 100
    ) as times:
        time.sleep(seconds)
    server.kill()
    shutil.rmtree(server.folder)
    server.start(**server.variables, EDDYLINE_RESTORE="latest")
    count, last = server.connection.execute("SELECT count(*), max(k) FROM t").fetchone()
    assert count == last + 1 > rows, (
        "the restored rows are no prefix of the written ones"
    )
    assert (
        server.rows("VERIFY MATERIALIZED VIEW totals")
        == server.rows("VERIFY STORE")
        == []
    )
    before, start = value(server.connection, LIVE_BYTES), time.monotonic()
    server.run("DELETE FROM t WHERE v >= 10")
    after = until(
        lambda: bucket.stored_bytes(""),
        lambda size: size < before / 5,
        retention + 3 * TIMEOUT,
    )
    print_header(
        "Seconds of writes lost", "MB before the DELETE", "After", "Seconds until then"
    )
    print_row(
        f"{times[-1] - times[last - rows]:.1f}",
        f"{before / 1e6:.1f}",
        f"{after / 1e6:.1f}",
        f"{time.monotonic() - start:.0f}",
    )


def soak(seconds=7200, rows=300_000, mebibytes=512):
    """Upserts and lookups, while a table and two views are created and dropped about once a second."""
    server, _ = on_bucket(
        EDDYLINE_MEMORY_LIMIT=f"{mebibytes}MiB", EDDYLINE_BACKUP_RETENTION="5m"
    )
    load(server.connection, rows)
    server.run(
        "CREATE MATERIALIZED VIEW totals AS SELECT v, count(*), max(k) FROM t GROUP BY v"
    )
    print_header("Minute", "DDL cycles", "Median RSS, MiB", "Peak")
    upsert = "INSERT INTO t SELECT (k * 7919) % {0}, k % 100, md5(k::text) FROM generate_series({1}::bigint, {1} + 99) k"
    cycles = itertools.count()
    with writing(server.url, lambda n: upsert.format(rows, 100 * n), 10):
        for period in range(1, 9):
            sizes = []
            for _, n in zip(during(seconds / 8, 1), cycles, strict=False):
                server.run(
                    f"CREATE TABLE d{n} AS SELECT generate_series(0, 99) AS v",
                    f"CREATE MATERIALIZED VIEW j{n} AS SELECT * FROM d{n} JOIN totals USING (v)",
                    f"CREATE MATERIALIZED VIEW s{n} AS SELECT sum(count) FROM j{n}",
                )
                assert (
                    value(
                        server.connection,
                        f"SELECT sum FROM s{n}, t WHERE k = {n * 7919 % rows}",
                    )
                    == rows
                )
                server.run(f"DROP MATERIALIZED VIEW j{n} CASCADE", f"DROP TABLE d{n}")
                sizes.append(
                    int(
                        Path(f"/proc/{server.process.pid}/statm").read_text().split()[1]
                    )
                    * os.sysconf("SC_PAGE_SIZE")
                    >> 20
                )
            print_row(
                f"{period * seconds / 480:.0f}",
                n + 1,
                statistics.median_low(sizes),
                max(sizes),
            )


if __name__ == "__main__":
    main(__doc__, trickle, cold, recovery, hot, nexmark, restore, soak)
