"""Small queries beside PostgreSQL, for `docs/benchmarks.md`. Usage: tests/run.py
--binary PATH --module reads.measure WORKLOAD.
"""

import itertools
import re
import statistics
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness import Postgres, Server, connect, server_scope
from reads import application, forum, tpcc
from speed.driver import main, new_folder, print_header, print_row
from speed.measure import settle

WORKLOADS = {"application": application, "tpcc": tpcc, "forum": forum}
USERS = 10_000


def reported(pattern, command, script=None):
    report = subprocess.run(
        list(map(str, command)),
        input=script,
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    return float(re.search(pattern, report)[1])


def compared(rate, sides, runs):
    """The first side's median rate, and its ratio to the second's. A first run fills the caches."""
    _, *rounds = [[rate(side) for side in sides] for _ in range(1 + runs)]
    ours, theirs = map(statistics.median, zip(*rounds, strict=True))
    return f"{ours:,.0f} ({ours / theirs:.2f})"


def loaded(workload):
    server, postgres = sides = Server(new_folder()), Postgres()
    for side in sides:
        side.run(*workload.TABLES.format(users=USERS).split(";"))
    if workload is application:
        postgres.run("CREATE UNIQUE INDEX ON by_kind (user_id, kind)")
    postgres.run("VACUUM ANALYZE", "CHECKPOINT")
    settle(server)
    return sides


def pgbench(postgres, query, options, side):
    script = f"\\set n random(0, {USERS - 1})\n\\set m random(0, {USERS * 100 // 60 - 5})\n{query};\n"
    return reported(
        r"tps = ([\d.]+)",
        [postgres.programs / "pgbench", "-n", *options, "-f-", side.url],
        script,
    )


def shapes(
    workloads=tuple(WORKLOADS),
    modes=("prepared", "simple"),
    clients=(1, 8),
    first=20,
    runs=3,
):
    """pgbench runs each of a workload's first queries for a second at a time."""
    settings = [(mode, count) for mode in modes for count in clients]
    for workload in map(WORKLOADS.get, workloads):
        with server_scope():
            sides = loaded(workload)
            print_header("Query", *(f"{mode}, {count}" for mode, count in settings))
            for name, query in list(workload.QUERIES.items())[:first]:
                print_row(
                    name,
                    *(
                        compared(
                            partial(
                                pgbench,
                                sides[1],
                                query,
                                ["-T1", "-M", mode, "-c", count],
                            ),
                            sides,
                            runs,
                        )
                        for mode, count in settings
                    ),
                )


def repeat(server, statements, stop, rest):
    """Runs statements until stopped. After each it rests for a multiple of its time."""
    with connect(server.url) as connection:
        for statement in itertools.takewhile(lambda _: not stop.is_set(), statements):
            start = time.monotonic()
            connection.execute(statement)
            stop.wait((time.monotonic() - start) * rest)


def latency(seconds=3):
    """The p99 of one client in microseconds: idle, and beside other work. The events go
    to the table that is read, its index and its view.
    """
    server, postgres = loaded(application)
    queries = dict(list(application.QUERIES.items())[:5])

    def p99(query):
        folder = new_folder()
        pgbench(
            postgres,
            query,
            [f"-T{seconds}", "-Mprepared", "-l", f"--log-prefix={folder}/log"],
            server,
        )
        return statistics.quantiles(
            [
                int(line.split()[2])
                for line in next(folder.iterdir()).read_text().splitlines()
            ],
            n=100,
        )[-1]

    ingest = "INSERT INTO events SELECT 'new' || n, now(), 'k1', n FROM generate_series(1, 1000) n"
    scan = "SELECT amount, count(DISTINCT user_id) FROM events GROUP BY 1"
    loads = {
        "ingest, half of the time": ([ingest], 1),
        "scans": ([scan], 0),
        "backfills": (
            [f"CREATE MATERIALIZED VIEW v AS {scan}", "DROP MATERIALIZED VIEW v"],
            0,
        ),
    }
    print_header("Load", *queries)
    idle = [[p99(query) for _ in range(2)][-1] for query in queries.values()]
    print_row("none", *(f"{own:,.0f}" for own in idle))
    for name, (statements, rest) in loads.items():
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            load = pool.submit(repeat, server, itertools.cycle(statements), stop, rest)
            try:
                print_row(
                    name,
                    *(
                        f"{busy:,.0f} ({busy / own:.1f})"
                        for busy, own in zip(
                            map(p99, queries.values()), idle, strict=True
                        )
                    ),
                )
            finally:
                stop.set()
            load.result()


def rest(clients=(1, 8), runs=3):
    """Requests per second from `wrk`, which must be installed, and their ratio to
    prepared statements on the wire.
    """
    server, postgres = loaded(application)
    paths = {
        "one text key": "users/rows?id=u",
        "latest 20 events": "events/rows?columns=at,kind,amount&order=-at&limit=20&user_id=u",
    }
    script = new_folder() / "requests.lua"

    def rate(name, count, protocol):
        if protocol == "wire":
            return pgbench(
                postgres,
                application.QUERIES[name],
                ["-T1", "-Mprepared", "-c", count],
                server,
            )
        script.write_text(
            f"request = function() return wrk.format(nil, '/v1/tables/{paths[name]}' .. math.random(0, {USERS - 1})) end"
        )
        # A line about errors would come between these two.
        return reported(
            r"read\nRequests/sec: +([\d.]+)",
            ["wrk", "-t1", "-d1", "-c", count, "-s", script, server.http],
        )

    print_header("Query", *(f"{count} clients" for count in clients))
    for name in paths:
        print_row(
            name,
            *(
                compared(partial(rate, name, count), ("REST", "wire"), runs)
                for count in clients
            ),
        )


def sysbench(clients=(1, 8), rows=1_000_000, runs=3):
    """`sysbench oltp_read_only`, which must be installed, in transactions per second."""
    server, postgres = sides = Server(new_folder()), Postgres()

    def command(side, *arguments):
        info = side.connection.info
        address = {
            "host": info.host,
            "port": info.port,
            "user": info.user,
            "password": info.password,
            "db": info.dbname,
        }
        options = [f"--pgsql-{name}={value}" for name, value in address.items()]
        return [
            "sysbench",
            "oltp_read_only",
            "--db-driver=pgsql",
            f"--table-size={rows}",
            *options,
            *arguments,
        ]

    def rate(count, side):
        return reported(
            r"transactions: +\d+ +\(([\d.]+)",
            command(side, f"--threads={count}", "--time=4", "run"),
        )

    for side in sides:
        subprocess.run(command(side, "prepare"), check=True, capture_output=True)
    postgres.run("VACUUM ANALYZE", "CHECKPOINT")
    settle(server)
    print_header("Clients", "Transactions")
    for count in clients:
        print_row(count, compared(partial(rate, count), sides, runs))


if __name__ == "__main__":
    main(__doc__, shapes, sysbench, latency, rest)
