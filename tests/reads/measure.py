"""Small queries beside PostgreSQL, for `docs/benchmarks.md`. Usage: tests/run.py --binary PATH --module reads.measure WORKLOAD."""

import re
import statistics
import subprocess
from functools import partial

from harness import Postgres, Server
from reads.application import QUERIES, TABLES
from speed.driver import main, new_folder, print_header, print_row
from speed.measure import settle


def reported(pattern, command, script=None):
    report = subprocess.run(list(map(str, command)), input=script, capture_output=True, text=True, check=True).stdout
    return float(re.search(pattern, report)[1])


def compared(rate, sides, runs):
    """Our median rate, and its ratio to PostgreSQL's."""
    rounds = [[rate(side) for side in sides] for _ in range(runs)]
    ours, theirs = map(statistics.median, zip(*rounds, strict=True))
    return f"{ours:,.0f} ({ours / theirs:.2f})"


def shapes(names=tuple(QUERIES), modes=("prepared", "simple"), clients=(1, 8), users=10_000, runs=3):
    """pgbench runs each query of `application.py` for a second at a time."""
    server, postgres = sides = Server(new_folder()), Postgres()
    for side in sides:
        side.run(*TABLES.format(users=users).split(";"))
    postgres.run("CREATE UNIQUE INDEX ON by_kind (user_id, kind)", "VACUUM ANALYZE", "CHECKPOINT")
    settle(server)

    def rate(query, mode, count, side):
        script = f"\\set n random(0, {users - 1})\n\\set m random(0, {users * 100 // 60 - 5})\n{query};\n"
        return reported(r"tps = ([\d.]+)", [postgres.programs / "pgbench", "-n", "-M", mode, "-c", count, "-T1", "-f-", side.url], script)

    settings = [(mode, count) for mode in modes for count in clients]
    print_header("Query", *(f"{mode}, {count}" for mode, count in settings))
    for name in names:
        print_row(name, *(compared(partial(rate, QUERIES[name], *setting), sides, runs) for setting in settings))


def sysbench(clients=(1, 8), rows=1_000_000, runs=3):
    """`sysbench oltp_read_only`, which must be installed, in transactions per second."""
    server, postgres = sides = Server(new_folder()), Postgres()

    def command(side, *arguments):
        info = side.connection.info
        address = {"host": info.host, "port": info.port, "user": info.user, "password": info.password, "db": info.dbname}
        options = [f"--pgsql-{name}={value}" for name, value in address.items()]
        return ["sysbench", "oltp_read_only", "--db-driver=pgsql", f"--table-size={rows}", *options, *arguments]

    def rate(count, side):
        return reported(r"transactions: +\d+ +\(([\d.]+)", command(side, f"--threads={count}", "--time=4", "run"))

    for side in sides:
        subprocess.run(command(side, "prepare"), check=True, capture_output=True)
    postgres.run("VACUUM ANALYZE", "CHECKPOINT")
    settle(server)
    print_header("Clients", "Transactions")
    for count in clients:
        print_row(count, compared(partial(rate, count), sides, runs))


if __name__ == "__main__":
    main(__doc__, shapes, sysbench)
