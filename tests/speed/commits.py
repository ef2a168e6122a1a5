"""The cost of commits, for `docs/benchmarks.md`. Usage: tests/run.py --binary PATH
--module speed.commits WORKLOAD [OPTION ...].

The options of a workload are the parameters of its function: `rate --clients 1 8 --scripts insert`.
"""

import contextlib
import itertools
import re
import signal
import statistics
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg

from harness import (
    TIMEOUT,
    Bucket,
    Cluster,
    Postgres,
    Server,
    connect,
    cpu_seconds,
    server_scope,
    state,
    until,
)
from speed.driver import (
    main,
    monthly_dollars,
    new_folder,
    print_header,
    print_row,
    seconds_of,
)
from speed.measure import settle

PGBENCH_SCRIPTS = {
    "insert": "\\set k random(1, 100)\nINSERT INTO t0 VALUES (:k, 1);\n",
    "tpcb": None,
}
TRICKLE = "WITH (connector = 'datagen', datagen.rows.per.second = '10', fields.k.max = '100') FORMAT PLAIN ENCODE JSON"
INSERT_TABLES, INSERTS_PER_SECOND = 20, 100
LAYOUTS = {"dedicated": Cluster.NODES, "combined": ("all-0", "all-1", "all-2")}


def pipeline(number, kind="TABLE", options="", join=""):
    """The statements that create a relation and an aggregate view of it."""
    return [
        f"CREATE {kind} t{number} (k int, v int) {options}",
        f"CREATE MATERIALIZED VIEW v{number} AS SELECT k, count(*), sum(v) FROM t{number} {join} GROUP BY k",
    ]


def pgbench(postgres, url, *arguments, script=None):
    command = [
        postgres.programs / "pgbench",
        *map(str, arguments),
        *(["-f", "-"] if script else []),
        url,
    ]
    done = subprocess.run(
        command, input=script or "", capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def rate(
    scripts=tuple(PGBENCH_SCRIPTS), clients=(1, 8, 64), seconds=5, runs=3, scale=10
):
    """Transactions per second, with fsync on both sides. Only Eddyline maintains a
    view. Medians of alternating runs.
    """
    server, postgres = (
        Server(new_folder()),
        Postgres(wal_level="replica", fsync="on", max_connections=max(clients) + 20),
    )
    urls = [server.url, postgres.url]
    table, view = pipeline(0)
    server.run(table, view)
    postgres.run(table)
    print_header("Script", "Clients", "Eddyline", "PostgreSQL", "Ratio")
    for name in scripts:
        if name == "tpcb":
            for url in urls:
                pgbench(postgres, url, "-i", "-q", "-s", scale)
            server.run(
                "CREATE MATERIALIZED VIEW balances AS SELECT bid, sum(abalance) FROM pgbench_accounts GROUP BY bid"
            )
            settle(server)
        for count in clients:
            options = ["-n", "-M", "prepared", "-c", count, "-T", seconds]
            reports = [
                pgbench(postgres, url, *options, script=PGBENCH_SCRIPTS[name])
                for url in urls * runs
            ]
            rates = [
                float(re.search(r"tps = ([\d.]+)", report)[1]) for report in reports
            ]
            ours, theirs = statistics.median(rates[::2]), statistics.median(rates[1::2])
            print_row(
                name, count, f"{ours:,.0f}", f"{theirs:,.0f}", f"{ours / theirs:.2f}"
            )


def insert_latency(inserts):
    servers = [
        Server(new_folder(), EDDYLINE_STORE_URL=Bucket(has_latency=True).url),
        Server(new_folder()),
    ]
    for server in servers:
        server.run(*pipeline(0))
    pairs = [
        [
            seconds_of(server, f"INSERT INTO t0 VALUES ({n % 100}, 1)")
            for server in servers
        ]
        for n in range(inserts)
    ]
    remote, local = (
        statistics.median(side) * 1000 for side in zip(*pairs, strict=True)
    )
    print_header("Statement", "p50 on the bucket, ms", "On a local disk", "Ratio")
    print_row("INSERT", f"{remote:.2f}", f"{local:.2f}", f"{remote / local:.2f}")


def load_setup(name, width):
    """The title of a load, and the statements that create it."""
    more_views = [
        f"CREATE MATERIALIZED VIEW v{n} AS SELECT k, sum(v + {n}) FROM t0 GROUP BY k"
        for n in range(1, width)
    ]
    return {
        "source": ("1 source and view", pipeline(0, "SOURCE", TRICKLE)),
        "table": ("1 table with a connector and view", pipeline(0, "TABLE", TRICKLE)),
        "pipelines": (
            f"{width} independent pipelines",
            [sql for n in range(width) for sql in pipeline(n, "SOURCE", TRICKLE)],
        ),
        "views": (
            f"{width} views on one table",
            pipeline(0, "TABLE", TRICKLE) + more_views,
        ),
        "inserts": (
            f"{INSERTS_PER_SECOND} INSERT/s to {INSERT_TABLES} tables",
            [sql for n in range(INSERT_TABLES) for sql in pipeline(n)],
        ),
    }[name]


def offer_inserts(url, table, start, end):
    """Inserts at one table's share of the rate, and returns the number of rows."""
    with connect(url) as connection:
        for done in itertools.count():
            time.sleep(
                max(
                    start
                    + (done * INSERT_TABLES + table) / INSERTS_PER_SECOND
                    - time.monotonic(),
                    0,
                )
            )
            if time.monotonic() >= end:
                return done
            connection.execute(f"INSERT INTO t{table} VALUES ({done % 100}, 1)")


def measure_load(server, store, title, writers, warmup, seconds):
    store.has_latency = True
    with ThreadPoolExecutor(INSERT_TABLES) as pool:
        start = time.monotonic()
        writing = [
            pool.submit(
                offer_inserts, server.url, table, start, start + warmup + seconds
            )
            for table in range(writers)
        ]
        time.sleep(warmup)
        before, start, thirds = store.counts(), time.monotonic(), []
        for third in (1, 2, 3):
            files = []
            while not files or time.monotonic() < start + seconds * third / 3:
                time.sleep(1)
                files.append(
                    int(
                        server.rows(
                            "SELECT count(*) FROM eddy_catalog.sst_files WHERE level = 0"
                        )[0][0]
                    )
                )
            thirds.append(str(max(files)))
        counts, hours = store.counts() - before, (time.monotonic() - start) / 3600
    if writers:
        title += f", {sum(writer.result() for writer in writing) / (warmup + seconds):.0f} done"
    dollars = monthly_dollars(counts, hours)
    hourly = [f"{counts[kind] / hours:,.0f}" for kind in ("PUT", "GET", "LIST", "HEAD")]
    return title, *hourly, f"{dollars:.1f}", ", ".join(thirds)


def bucket(
    loads=("source", "table", "pipelines", "views", "inserts"),
    inserts=500,
    seconds=120,
    warmup=10,
    width=50,
):
    """Latency and request costs on a bucket with S3's latency. A connector reads 10
    rows a second. Loads run side by side.
    """
    if inserts:
        with server_scope():
            insert_latency(inserts)
    if not loads:
        return
    prepared = []
    for name in loads:
        title, statements = load_setup(name, width)
        store = Bucket()
        server = Server(new_folder(), EDDYLINE_STORE_URL=store.url)
        server.run(*statements)
        prepared.append(
            (server, store, title, INSERT_TABLES if name == "inserts" else 0)
        )
    print_header(
        "Load",
        "PUT/h",
        "GET/h",
        "LIST/h",
        "HEAD/h",
        "$/month",
        "Peak level 0 files in each third",
    )
    with ThreadPoolExecutor(len(loads)) as pool:
        for cells in pool.map(
            lambda load: measure_load(*load, warmup, seconds), prepared
        ):
            print_row(*cells)


def cpu_milliseconds(server, statements):
    before = cpu_seconds(server)
    server.run(*statements)
    return (cpu_seconds(server) - before) * 1000


def create_pipelines(server, numbers, join=""):
    for number in numbers:
        server.run(*pipeline(number, join=join), f"INSERT INTO t{number} VALUES (1, 1)")


def creation_cost(server, size, join, creates):
    """Drops each new pipeline again, which keeps the number of views at `size`."""
    total = 0
    for _ in range(creates):
        total += cpu_milliseconds(server, pipeline(size, join=join))
        server.run(f"DROP TABLE t{size} CASCADE")
    return total / creates


def views(
    graphs=("shared", "independent"), sizes=(10, 100, 1000), inserts=1000, creates=50
):
    """The server's CPU time per INSERT that changes one view, and per CREATE TABLE with
    a view. Ratios are to the first size.
    """
    print_header("Graph", "Views", "INSERT, ms", "Ratio", "CREATE, ms", "Ratio")
    for graph in graphs:
        join, first = (
            {"shared": "JOIN dimension USING (k)", "independent": ""}[graph],
            None,
        )
        with server_scope():
            server = Server(new_folder())
            server.run(
                "CREATE TABLE dimension (k int PRIMARY KEY)",
                "INSERT INTO dimension SELECT generate_series(0, 9)",
            )
            for existing, size in itertools.pairwise([0, *sorted(sizes)]):
                create_pipelines(server, range(existing, size), join)
                insert = (
                    cpu_milliseconds(
                        server,
                        (
                            f"INSERT INTO t0 VALUES ({n % 10}, 1)"
                            for n in range(inserts)
                        ),
                    )
                    / inserts
                )
                costs = insert, creation_cost(server, size, join, creates)
                first = first or costs
                cells = [
                    (f"{cost:.2f}", f"{cost / base:.1f}" if base else "")
                    for cost, base in zip(costs, first, strict=True)
                ]
                print_row(graph, f"{size:,}", *itertools.chain(*cells))


def restart(sizes=(10, 100, 1000, 10_000)):
    """The time from a kill until the first and the last of many independent pipelines
    have committed a row.
    """
    server = Server(new_folder())
    print_header(
        "Views",
        "Ready, ms",
        "First commits, ms",
        "Per view",
        "CPU, ms",
        "Per view",
        "Peak RSS, MiB",
    )
    for existing, size in itertools.pairwise([0, *sorted(sizes)]):
        create_pipelines(server, range(existing, size))
        server.kill()
        start = time.monotonic()
        server.start()
        ready = (time.monotonic() - start) * 1000
        for table in (0, size - 1):
            until(
                lambda table=table: state(
                    server.connection, f"INSERT INTO t{table} VALUES (2, 1)"
                ),
                None,
                10 * TIMEOUT,
            )
        total, cpu = (time.monotonic() - start) * 1000, cpu_seconds(server) * 1000
        assert server.rows(f"SELECT k FROM v{size - 1} ORDER BY k") == [("1",), ("2",)]
        times = (
            f"{ready:,.0f}",
            f"{total:,.0f}",
            f"{total / size:.2f}",
            f"{cpu:,.0f}",
            f"{cpu / size:.2f}",
        )
        print_row(f"{size:,}", *times, server.resident_peak() >> 20)


def write_until(stop, url, numbers, acknowledged):
    """Inserts numbered rows, and appends each acknowledged number with its time. It
    never repeats a row.
    """
    while not stop.wait(0.05):
        with (
            contextlib.suppress(psycopg.OperationalError),
            connect(url, options=f"-c statement_timeout={TIMEOUT}s") as connection,
        ):
            while not stop.wait(0.01):
                number = next(numbers)
                connection.execute(f"INSERT INTO t0 VALUES ({number % 100}, {number})")
                acknowledged.append((number, time.monotonic()))


def wait_for_writes(logs, seconds):
    """Waits until every writer has had a row acknowledged at least `seconds` from now."""
    end = time.monotonic() + seconds
    until(lambda: all(log and log[-1][1] > end for log in logs), True, 2 * TIMEOUT)


def freeze_node(cluster, name, numbers, writers, seconds, recovery):
    """Freezes a node under writes through the others. Returns the longest pause of any
    writer, and the acknowledged numbers.
    """
    urls = itertools.cycle(url for url in cluster.urls if url != cluster.url(name))
    stop, logs = threading.Event(), [[] for _ in range(writers)]
    with ThreadPoolExecutor(writers) as pool:
        running = [
            pool.submit(write_until, stop, next(urls), numbers, log) for log in logs
        ]
        try:
            wait_for_writes(logs, 1)
            cluster.processes[name].send_signal(signal.SIGSTOP)
            time.sleep(seconds)
            cluster.processes[name].send_signal(signal.SIGCONT)
            # The return of the node can pause writes too.
            wait_for_writes(logs, recovery)
        finally:
            stop.set()
            for writer in running:
                writer.result()
    pause = max(
        later - earlier
        for log in logs
        for (_, earlier), (_, later) in itertools.pairwise(log)
    )
    return pause, {number for log in logs for number, _ in log}


def check_rows(url, acknowledged):
    with connect(url) as connection:
        until(lambda: state(connection, "FLUSH"), None)
        stored = [number for (number,) in connection.execute("SELECT v FROM t0")]
        assert acknowledged <= set(stored), f"lost rows: {acknowledged - set(stored)}"
        assert len(stored) == len(set(stored)), "a row was inserted twice"
        assert connection.execute(
            "SELECT (SELECT sum(count) FROM v0) = count(*) FROM t0"
        ).fetchone()[0], "the view differs"


def freeze(layouts=tuple(LAYOUTS), freezes=30, seconds=8, recovery=4, writers=4):
    """Write pauses when the meta leader gets SIGSTOP, with dedicated meta nodes and
    with all roles on each node. A lost row is an error.
    """
    print_header("Roles", "Freeze", "Leader", "Longest write pause, s", "Rows verified")
    for layout in layouts:
        with server_scope():
            cluster, numbers, acknowledged, pauses = (
                Cluster(new_folder(), LAYOUTS[layout]),
                itertools.count(),
                set(),
                [],
            )
            with connect(cluster.urls[0]) as connection:
                connection.execute("; ".join(pipeline(0)))
            for run in range(1, freezes + 1):
                leader = cluster.leader()
                pause, written = freeze_node(
                    cluster, leader, numbers, writers, seconds, recovery
                )
                pauses.append(pause)
                acknowledged |= written
                check_rows(cluster.urls[0], acknowledged)
                print_row(layout, run, leader, f"{pause:.1f}", f"{len(acknowledged):,}")
            print_row(layout, "all", "", f"{max(pauses):.1f}", f"{len(acknowledged):,}")


if __name__ == "__main__":
    main(__doc__, rate, bucket, views, restart, freeze)
