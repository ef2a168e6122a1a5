"""Measurements for `docs/benchmarks.md`. Usage: tests/run.py --binary PATH --module
databases.measure snapshot | changes | latency.
"""

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from harness import (
    Postgres,
    Server,
    cpu_seconds,
    debezium_classpath,
    server_scope,
    spawn,
    until,
)


def snapshot(postgres, server):
    """pgbench's accounts at scale 200, beside COPY TO into a client that discards them."""
    rows = 20_000_000
    postgres.program("pgbench", "-i", "-q", "-s", str(rows // 100_000), postgres.url)
    server.run(postgres.source())
    for _ in range(3):
        began = time.monotonic()
        postgres.program("psql", postgres.url, "-c", "COPY pgbench_accounts TO STDOUT")
        copied, cpu = time.monotonic(), cpu_seconds(server)
        server.capture("pgbench_accounts")
        server.run("WAIT")
        copy, ours, cpu = (
            copied - began,
            time.monotonic() - copied,
            cpu_seconds(server) - cpu,
        )
        assert server.rows("SELECT count(*) FROM pgbench_accounts") == [(str(rows),)]
        print(
            f"COPY {copy:.1f} s, snapshot {ours:.1f} s, ratio {copy / ours:.2f}, {cpu:.1f} CPU s, peak {server.resident_peak() >> 20} MiB"
        )
        server.run("DROP TABLE pgbench_accounts")


class Debezium:
    """Debezium's engine with its default format, JSON. It only counts its records."""

    def __init__(self, postgres, folder):
        properties = {
            "name": "measure", "connector.class": "io.debezium.connector.postgresql.PostgresConnector", "plugin.name": "pgoutput", "topic.prefix": "dbz",
            "offset.storage": "org.apache.kafka.connect.storage.FileOffsetBackingStore", "offset.storage.file.filename": folder / "offsets",
            "database.hostname": "127.0.0.1", "database.port": postgres.port, "database.user": "root", "database.password": "unused",
            "database.dbname": postgres.database, "snapshot.mode": "no_data", "converter.schemas.enable": "false",
        }  # fmt: skip
        (folder / "properties").write_text(
            "".join(f"{name}={value}\n" for name, value in properties.items())
        )
        command = [
            "java",
            "-cp",
            debezium_classpath(),
            Path(__file__).with_name("Count.java"),
            folder / "properties",
        ]
        self.process = spawn(command, stdout=subprocess.PIPE, text=True)

    def wait_for(self, records):
        assert f"records {records}\n" in self.process.stdout


def changes(postgres, server):
    """Rounds of 250,000 pgbench transactions, which are 1 M changes. Each reader in
    turn catches up with them. The first round warms the JVM.
    """
    transactions = 250_000
    postgres.program("pgbench", "-i", "-q", "-s", "10", postgres.url)
    postgres.run("ALTER TABLE pgbench_history REPLICA IDENTITY FULL")
    server.run(
        postgres.source(),
        "IMPORT FOREIGN SCHEMA public FROM SERVER shop INTO public",
        "WAIT",
    )
    postgres.run("ALTER SYSTEM SET wal_sender_timeout = 0", "SELECT pg_reload_conf()")
    debezium = Debezium(postgres, server.folder.parent)
    try:
        until(
            lambda: postgres.value(
                "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
            ),
            "2",
        )
        for done in range(1, 5):
            server.run("ALTER SOURCE shop PAUSE")
            subprocess.run(["kill", "-STOP", str(debezium.process.pid)], check=True)
            postgres.program(
                "pgbench",
                "-n",
                "-M",
                "prepared",
                "-c",
                "2",
                "-t",
                str(transactions // 2),
                postgres.url,
            )
            began, cpu = time.monotonic(), cpu_seconds(server)
            server.run("ALTER SOURCE shop RESUME")
            end = postgres.value("SELECT pg_current_wal_lsn()")
            until(
                lambda end=end: postgres.value(
                    f"SELECT '{end}' <= write_lsn FROM pg_stat_replication WHERE application_name = 'eddyline' UNION ALL SELECT false"
                ),
                "t",
            )
            server.expect(
                "SELECT count(*) FROM pgbench_history", [(str(done * transactions),)]
            )
            server.run("FLUSH")
            ours, seconds = cpu_seconds(server) - cpu, time.monotonic() - began
            began, cpu = time.monotonic(), cpu_seconds(debezium)
            subprocess.run(["kill", "-CONT", str(debezium.process.pid)], check=True)
            debezium.wait_for(4 * done * transactions)
            theirs = cpu_seconds(debezium) - cpu
            print(
                f"Eddyline {ours:.2f} CPU s in {seconds:.1f} s, Debezium {theirs:.2f} CPU s in {time.monotonic() - began:.1f} s, ratio {theirs / ours:.1f}"
            )
    finally:
        debezium.process.kill()


def latency(postgres, server):
    """pgbench at 1,000 transactions a second for a minute. Each one's last statement
    notes the time, and a client polls a view of those times.
    """
    postgres.program("pgbench", "-i", "-q", "-s", "10", postgres.url)
    postgres.run(
        "ALTER TABLE pgbench_history REPLICA IDENTITY FULL, ADD n BIGSERIAL, ADD at TIMESTAMPTZ DEFAULT clock_timestamp()"
    )
    server.run(
        postgres.source(),
        "IMPORT FOREIGN SCHEMA public FROM SERVER shop INTO public",
        "WAIT",
    )
    server.run("CREATE MATERIALIZED VIEW seen AS SELECT count(*) FROM pgbench_history")
    command = [
        postgres.programs / "pgbench",
        "-n",
        "-M",
        "prepared",
        "-c",
        "4",
        "-R",
        "1000",
        "-T",
        "60",
        postgres.url,
    ]
    writer, visible_at, cpu = (
        subprocess.Popen(command, stdout=subprocess.DEVNULL),
        [],
        cpu_seconds(server),
    )
    while writer.poll() is None:
        count = int(server.rows("SELECT * FROM seen")[0][0])
        visible_at += [time.time()] * (count - len(visible_at))
        time.sleep(0.002)
    written = postgres.rows(
        "SELECT extract(epoch FROM at) FROM pgbench_history ORDER BY at"
    )
    cuts = statistics.quantiles(
        [
            1000 * (seen - float(at))
            for seen, (at,) in zip(visible_at, written, strict=False)
        ],
        n=100,
    )
    print(
        f"{len(written)} transactions: p50 {cuts[49]:.0f} ms, p99 {cuts[98]:.0f} ms, {cpu_seconds(server) - cpu:.1f} CPU s"
    )


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, server_scope():
        settings = {"synchronous_commit": "off"} if sys.argv[1] != "latency" else {}
        sides = (
            Postgres(max_wal_size="4GB", **settings),
            Server(Path(folder) / "server"),
        )
        {"snapshot": snapshot, "changes": changes, "latency": latency}[sys.argv[1]](
            *sides
        )
