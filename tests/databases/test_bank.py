"""pgbench's bank under kills of both sides: every read must see whole transactions.
`BANK_SECONDS` and `BANK_SCALE` make it larger.
"""

import contextlib
import os
import random
import subprocess
import threading
import time

import psycopg
import pymysql
import pytest

from databases.test_capture import numbers
from harness import IS_CLUSTER, MariaDb, MySql, Postgres

pytestmark = [pytest.mark.cluster_nightly, pytest.mark.long]

# A cluster shows a new state with each checkpoint, not with each barrier, so it needs
# longer for as many states.
SECONDS, SCALE = (
    float(os.environ.get("BANK_SECONDS", "45" if IS_CLUSTER else "15")),
    int(os.environ.get("BANK_SCALE", "1")),
)
TABLES = ["pgbench_accounts", "pgbench_tellers", "pgbench_branches", "pgbench_history"]
VIEWS = {
    "accounts": "SELECT bid, sum(abalance) total FROM pgbench_accounts GROUP BY bid",
    "busy": "SELECT t.tid, n, moved FROM (SELECT tid, count(*) n, sum(delta) moved FROM pgbench_history GROUP BY tid) h JOIN pgbench_tellers t ON h.tid = t.tid",
    "rich": "SELECT aid, abalance FROM pgbench_accounts ORDER BY abalance DESC, aid LIMIT 10",
}
BALANCES = """SELECT (SELECT sum(total) FROM accounts), (SELECT sum(tbalance) FROM pgbench_tellers), (SELECT sum(bbalance) FROM pgbench_branches),
    (SELECT coalesce(sum(moved), 0) FROM busy)"""


def create_bank(database):
    if isinstance(database, Postgres):
        database.program("pgbench", "-i", "-q", "-s", str(SCALE), database.url)
        return database.run("ALTER TABLE pgbench_history REPLICA IDENTITY FULL")
    database.run(
        "CREATE TABLE pgbench_accounts (aid INT PRIMARY KEY, bid INT, abalance INT, filler CHAR(84))",
        "CREATE TABLE pgbench_tellers (tid INT PRIMARY KEY, bid INT, tbalance INT)",
        "CREATE TABLE pgbench_branches (bid INT PRIMARY KEY, bbalance INT)",
        "CREATE TABLE pgbench_history (tid INT, bid INT, aid INT, delta INT, mtime DATETIME(6))",
    )
    for branch in range(SCALE):
        database.run(
            f"INSERT INTO pgbench_accounts SELECT {branch * 100_000 + 1} + n, {branch + 1}, 0, '' FROM {numbers(5)}",
            f"INSERT INTO pgbench_tellers SELECT {branch * 10 + 1} + n, {branch + 1}, 0 FROM {numbers(1)}",
            f"INSERT INTO pgbench_branches VALUES ({branch + 1}, 0)",
        )


def transfer(database, stop, seed):
    """Runs pgbench, or its transaction against MySQL, until it is told to stop. It
    comes back after a kill.
    """
    chance = random.Random(seed)
    while not stop.wait(0.1):
        if isinstance(database, Postgres):
            subprocess.run(
                [
                    database.programs / "pgbench",
                    "-n",
                    "-c",
                    "2",
                    "-T",
                    "2",
                    "-R",
                    "500",
                    database.url,
                ],
                capture_output=True,
                check=False,
            )
            continue
        with (
            contextlib.suppress(pymysql.Error),
            database.connect(
                client_flag=pymysql.constants.CLIENT.MULTI_STATEMENTS
            ) as connection,
        ):
            while not stop.wait(0.002):
                account, teller, branch = (
                    chance.randint(1, count * SCALE) for count in (100_000, 10, 1)
                )
                delta = chance.randint(-5000, 5000)
                with connection.cursor() as cursor:
                    cursor.execute(f"""BEGIN; UPDATE pgbench_accounts SET abalance = abalance + {delta} WHERE aid = {account};
                        UPDATE pgbench_tellers SET tbalance = tbalance + {delta} WHERE tid = {teller};
                        UPDATE pgbench_branches SET bbalance = bbalance + {delta} WHERE bid = {branch};
                        INSERT INTO pgbench_history VALUES ({teller}, {branch}, {account}, {delta}, now(6)); COMMIT""")


@pytest.mark.parametrize(
    "kind",
    [
        Postgres,
        pytest.param(MySql, marks=pytest.mark.nightly),
        pytest.param(MariaDb, marks=pytest.mark.nightly),
    ],
)
@pytest.mark.full
def test_balances_agree_at_every_read(kind, server):
    database = kind()
    database.use("bank")
    create_bank(database)
    stop = threading.Event()
    writers = [
        threading.Thread(target=transfer, args=[database, stop, seed])
        for seed in range(2)
    ]
    for writer in writers:
        writer.start()
    try:
        server.run(database.source())
        server.capture(*TABLES)
        server.run(
            "WAIT",
            *(
                f"CREATE MATERIALIZED VIEW {name} AS {query}"
                for name, query in VIEWS.items()
            ),
        )
        seen, reads, retained = set(), 0, 0
        for round_number in range(7):
            if round_number == 3:
                # A table that is copied again stays consistent with the others.
                server.run(
                    "SET background_ddl = on", "ALTER TABLE pgbench_accounts RESNAPSHOT"
                )
            end = time.monotonic() + SECONDS / 7
            while time.monotonic() < end:
                with contextlib.suppress(psycopg.errors.SerializationFailure):
                    [balances] = server.rows(BALANCES)
                    assert len(set(balances)) == 1, balances
                    seen.add(balances)
                    reads += 1
                retained = max(
                    retained,
                    int(
                        server.rows(
                            "SELECT retained_bytes FROM eddy_catalog.cdc_sources"
                        )[0][0]
                        or 0
                    ),
                )
                time.sleep(0.01)
            if round_number < 6 and round_number % 2:
                database.kill()
                database.start()
            elif round_number < 6:
                server.restart()
        server.source_status("streaming")
        assert [server.verified(table) for table in TABLES] == [[]] * 4
    finally:
        stop.set()
        for writer in writers:
            writer.join()
    for name, query in VIEWS.items():
        server.follows(database, f"SELECT * FROM {name}", query)
    transactions = database.value("SELECT count(*) FROM pgbench_history")
    print(
        f"{database.value('SELECT version()')}: {transactions} transactions, {reads} reads of {len(seen)} states, at most {retained >> 20} MiB retained"
    )
    assert len(seen) > 10 and retained < 256 << 20
    server.run("UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = 4711")
    assert server.verified("pgbench_accounts") == [("different", "(aid)=(4711)")]
