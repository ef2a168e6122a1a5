"""Changes of large tables, for `docs/benchmarks.md`. Usage: tests/run.py --binary PATH
--module changes.measure WORKLOAD.
"""

import os
import random
import time
from pathlib import Path

from harness import Bucket, Postgres, Server, server_scope
from speed.driver import main, new_folder, print_header, print_row, seconds_of
from speed.measure import settle

TABLE = "CREATE TABLE t (id bigint {}, account int, price numeric(12, 2), at timestamp, note text)"
BLOCK_ROWS = 100_000
SHAPES = {
    "key": [TABLE.format("PRIMARY KEY")],
    "no-key": [TABLE.format("")],
    "index": [TABLE.format("PRIMARY KEY"), "CREATE INDEX ON t (account)"],
    "view": [
        TABLE.format("PRIMARY KEY"),
        "CREATE MATERIALIZED VIEW v AS SELECT account, sum(price) FROM t GROUP BY 1",
    ],
    "constraints": [
        "CREATE TABLE accounts (id int PRIMARY KEY); INSERT INTO accounts SELECT generate_series(0, 99999)",
        TABLE.format("PRIMARY KEY"),
        "ALTER TABLE t ADD UNIQUE (account, id), ADD FOREIGN KEY (account) REFERENCES accounts, ADD CHECK (price >= 0)",
    ],
}


def copy(connection, rows):
    """Sends CSV lines of about 100 bytes with ascending IDs. Half of each is random
    hexadecimal text.
    """
    rng = random.Random(0)
    block = "".join(
        f"#{row:05},{rng.randrange(100_000)},{rng.random() * 1000:.2f},2024-03-{row % 28 + 1:02} 10:{row % 60:02}:00,{rng.randbytes(29).hex()}\n"
        for row in range(BLOCK_ROWS)
    ).encode()
    with connection.cursor().copy("COPY t FROM STDIN CSV") as stream:
        for number in range(rows // BLOCK_ROWS):
            # Other digits for each block, so that no text repeats.
            letters = bytes.maketrans(b"abcdef", bytes(rng.sample(b"abcdef", 6)))
            stream.write(block.translate(letters).replace(b"#", b"%d" % number))


def cpu_seconds(pids):
    """Of processes and their children."""
    stats = [
        Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids
    ]
    children = [
        child
        for pid in pids
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    ]
    return sum(int(ticks) for fields in stats for ticks in fields[11:15]) / os.sysconf(
        "SC_CLK_TCK"
    ) + (cpu_seconds(children) if children else 0)


def limited(mebibytes, bucket):
    store = {"EDDYLINE_STORE_URL": Bucket(has_latency=True).url} if bucket else {}
    return Server(new_folder(), EDDYLINE_MEMORY_LIMIT=f"{mebibytes}MiB", **store)


def large(
    rows=(1_000_000, 10_000_000, 50_000_000),
    others=5_000_000,
    shapes=tuple(SHAPES),
    mebibytes=512,
    bucket=0,
):
    """Seconds of each statement, and the peak resident size so far in MiB. Shapes other
    than `key` have `others` rows.
    """
    print_header("Table", "Rows", "COPY", "UPDATE", "ADD COLUMN", "TRUNCATE")
    for shape, count in (
        (name, size)
        for name in shapes
        for size in (rows if name == "key" else [others])
    ):
        with server_scope():
            server = limited(mebibytes, bucket)
            server.run(*SHAPES[shape])
            start = time.monotonic()
            copy(server.connection, count)
            cells = [f"{time.monotonic() - start:.1f} ({server.resident_peak() >> 20})"]
            for statement, condition, expected in [
                ("UPDATE t SET price = price + 2000", "price >= 2000", count),
                (
                    "ALTER TABLE t ADD status text NOT NULL DEFAULT 'new'",
                    "status = 'new'",
                    count,
                ),
                ("TRUNCATE t", "true", 0),
            ]:
                cells.append(
                    f"{seconds_of(server, statement):.3g} ({server.resident_peak() >> 20})"
                )
                assert server.rows(f"SELECT count(*) FROM t WHERE {condition}") == [
                    (str(expected),)
                ]
            print_row(shape, f"{count:,}", *cells)


def replace(rows=5_000_000, mebibytes=512, bucket=0):
    """Replaces a view under an index and a copy of it."""
    print_header("Changed rows", "Seconds", "Peak RSS, MiB")
    server = limited(mebibytes, bucket)
    server.run(*SHAPES["key"])
    copy(server.connection, rows)
    view = (
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id, {} AS account, note FROM t"
    )
    server.run(
        view.format("account"),
        "CREATE INDEX ON v (account)",
        "CREATE MATERIALIZED VIEW w AS SELECT * FROM v",
    )
    for changed, account in [(0, "abs(account)"), (rows, "-1 - account")]:
        print_row(
            f"{changed:,}",
            f"{seconds_of(server, view.format(account)):.1f}",
            server.resident_peak() >> 20,
        )
        assert server.rows("SELECT count(*) FROM w WHERE account < 0") == [
            (str(changed),)
        ]


def load(rows=10_000_000, shapes=tuple(SHAPES), mebibytes=512):
    """CPU seconds of one COPY, until compaction has settled here and a checkpoint has
    ended in PostgreSQL.
    """
    print_header("Table", "Eddyline", "PostgreSQL", "Ratio")
    for shape in shapes:
        seconds = []
        for is_ours in (True, False):
            with server_scope():
                server = (
                    limited(mebibytes, 0)
                    if is_ours
                    else Postgres(
                        wal_level="replica", max_wal_size="8GB", autovacuum="off"
                    )
                )
                pids = [
                    process.pid
                    for process in (server.processes if is_ours else [server.process])
                ]
                server.run(*SHAPES[shape])
                before = cpu_seconds(pids)
                copy(server.connection, rows)
                settle(server) if is_ours else server.run("CHECKPOINT")
                seconds.append(cpu_seconds(pids) - before)
        print_row(
            shape,
            *(f"{value:.1f}" for value in seconds),
            f"{seconds[0] / seconds[1]:.2f}",
        )


if __name__ == "__main__":
    main(__doc__, large, replace, load)
