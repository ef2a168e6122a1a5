"""Faults for `test_health.py`. Each is a generator: it builds a pipeline that ends in
`last`, then breaks it, then repairs it.

It yields the server first, and then the expected status, reason and object at fault.
"""

import os
import signal
import threading
import time
from functools import partial

from harness import (
    Broker,
    Bucket,
    Model,
    Postgres,
    Redis,
    Server,
    Web,
    at_scope_exit,
    until,
)

TARGET = "freshness = '3 seconds'"
VIEW = f"CREATE MATERIALIZED VIEW last WITH ({TARGET}) AS SELECT count(*) FROM origin"
TABLE = "CREATE TABLE origin (n int PRIMARY KEY)"


def kafka(fault, folder):
    server, broker = Server(folder / "server"), Broker(folder / "broker")
    topic = broker.topic()
    server.run(
        f"CREATE SOURCE origin (n int) WITH ({broker.options(topic)}, source_rate_limit = 50) FORMAT PLAIN ENCODE JSON",
        VIEW,
    )
    broker.produce(topic, ['{"n": 1}'])
    server.expect("TABLE last", [("1",)])
    yield server
    if fault == "down":
        broker.stop()
        yield "stalled", "source_unavailable", "origin"
        broker.start()
    elif fault == "frozen":
        broker.process.send_signal(signal.SIGSTOP)
        yield "stalled", "source_unavailable", "origin"
        broker.process.send_signal(signal.SIGCONT)
    else:
        if fault == "shared":
            server.run(
                f"CREATE TABLE fast (n int) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON"
            )
            for count in range(1, 21):
                broker.produce(topic, ['{"n": 1}'] * 100)
                server.expect("SELECT count(*) FROM fast", [(str(1 + count * 100),)])
        else:
            broker.produce(
                topic,
                ['{"n": 1}'] * 20_000,
                timestamp=int(1000 * time.time()) + 3_600_000 * (fault == "future"),
            )
        yield "lagging", "source_backlog", "origin"
        server.run("ALTER SOURCE origin SET source_rate_limit = DEFAULT")


def files(folder):
    server = Server(folder / "server")
    server.run(
        f"CREATE TABLE origin (n int) WITH (connector = 'file', path = '{folder}/*.json', source_rate_limit = 50) FORMAT PLAIN ENCODE JSON",
        VIEW,
    )
    yield server
    (folder / "rows.json").write_text('{"n": 1}\n' * 20_000)
    yield "lagging", "source_backlog", "origin"
    server.run("ALTER TABLE origin SET source_rate_limit = DEFAULT")


def database(fault, folder):
    server, postgres = Server(folder / "server"), Postgres()
    postgres.run(TABLE, "INSERT INTO origin VALUES (1)")
    server.run(postgres.source())
    server.capture("origin")
    server.run(VIEW)
    server.expect("TABLE last", [("1",)])
    yield server
    if fault == "down":
        postgres.kill()
        yield "stalled", "source_unavailable", "shop"
        postgres.start()
    elif fault == "slow":
        sender = int(postgres.value("SELECT pid FROM pg_stat_replication"))
        os.kill(sender, signal.SIGSTOP)
        try:
            postgres.run("INSERT INTO origin VALUES (2)")
            yield "lagging", "source_backlog", "shop"
        finally:
            os.kill(sender, signal.SIGCONT)
    else:
        postgres.run("DROP TABLE origin")
        yield "failed", "incomplete", "origin"
        server.expect(
            "SELECT now() - since > interval '3 s' FROM eddy_catalog.health WHERE name = 'origin'",
            [("t",)],
        )
        postgres.run(TABLE)
        server.run("ALTER TABLE origin RESNAPSHOT")


def registry(folder):
    server, broker, repaired = (
        Server(folder / "server"),
        Broker(folder / "broker"),
        threading.Event(),
    )
    schema = (
        '{"type": "record", "name": "row", "fields": [{"name": "n", "type": "int"}]}'
    )
    topic, web = (
        broker.topic(),
        Web(lambda *_: (200, {"schema": schema}) if repaired.is_set() else (503, {})),
    )
    server.run(
        f"CREATE SOURCE origin (n int) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE AVRO (schema.registry = '{web.url}')",
        VIEW,
    )
    yield server
    broker.produce(topic, [b"\0\0\0\0\1\2"])
    yield "stalled", "source_unavailable", "origin"
    repaired.set()


def source_bucket(folder):
    server, bucket = Server(folder / "server"), Bucket()
    server.run(
        f"CREATE SOURCE origin (n int) WITH (connector = 'file', path = '{bucket.url.replace('?', '/in/?')}') FORMAT PLAIN ENCODE JSON",
        VIEW,
    )
    yield server
    bucket.is_down = True
    yield "stalled", "source_unavailable", "origin"
    bucket.is_down = False


def target_database(fault, folder):
    server, postgres = Server(folder / "server"), Postgres()
    postgres.run(TABLE)
    server.run(
        TABLE,
        f"CREATE SINK last FROM origin {postgres.sink('origin', type='upsert', primary_key='n', freshness='3s')}",
        "INSERT INTO origin VALUES (0)",
    )
    until(lambda: postgres.value("SELECT count(*) FROM origin"), "1")
    yield server
    postgres.kill() if fault == "down" else postgres.run("BEGIN", "LOCK origin")
    server.run("INSERT INTO origin VALUES (1)")
    yield (
        ("stalled", "sink_unavailable", "last")
        if fault == "down"
        else ("lagging", "sink_backlog", "last")
    )
    postgres.start() if fault == "down" else postgres.run("COMMIT")


def cache(folder):
    server, redis = Server(folder / "server"), Redis()
    server.run(
        TABLE,
        f"CREATE SINK last FROM origin WITH (connector = 'redis', redis.url = '{redis.url}', primary_key = 'n') FORMAT UPSERT ENCODE JSON",
    )
    yield server
    redis.kill()
    server.run("INSERT INTO origin VALUES (1)")
    yield "stalled", "sink_unavailable", "last"
    redis.start()


def target(code, expected, folder):
    server, repaired = Server(folder / "server"), threading.Event()
    at_scope_exit(repaired.set)
    web = Web(lambda *_: (200 if repaired.wait(0 if code else None) else code, {}))
    options = f"connector = 'http', url = '{web.url}', on_error = 'stop', {TARGET}"
    server.run(
        "CREATE TABLE origin (n int) APPEND ONLY",
        f"CREATE SINK last FROM origin WITH ({options})",
    )
    yield server
    server.run("INSERT INTO origin VALUES (1)")
    yield *expected, "last"
    repaired.set()
    server.run("ALTER SINK last RESUME")


def endpoint(fault, folder):
    server, model = Server(folder / "server"), Model()
    server.run(
        "CREATE TABLE docs (body text)",
        f"CREATE MATERIALIZED VIEW origin AS SELECT openai_embedding({model.options()}, body) FROM docs",
        VIEW,
    )
    yield server
    if fault == "down":
        model.fault = 503, {}, {}
    else:
        model.is_open.clear()
    server.run("INSERT INTO docs VALUES ('text')")
    yield (
        ("stalled", "model_unavailable", "origin")
        if fault == "down"
        else ("lagging", "model_slow", "origin")
    )
    model.fault = None
    model.is_open.set()


def store(folder):
    bucket = Bucket()
    server = Server(folder / "server", EDDYLINE_STORE_URL=bucket.url)
    server.run(
        f"CREATE TABLE origin (t text) WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON",
        VIEW,
    )
    yield server
    bucket.is_down = True
    (folder / "rows.json").write_text(f'{{"t": "{"x" * 4000}"}}\n' * 2000)
    yield "stalled", "store_unavailable", "origin"
    bucket.is_down = False


def slow_store(folder):
    bucket, web = Bucket(), Web(lambda *_: (200, {}))
    server = Server(folder / "server", EDDYLINE_STORE_URL=bucket.url)
    server.run(
        f"CREATE TABLE origin (t text) APPEND ONLY WITH (connector = 'file', path = '{folder}/*.json') FORMAT PLAIN ENCODE JSON"
    )
    server.run(
        f"CREATE SINK last FROM origin WITH (connector = 'http', url = '{web.url}', batch.rows = 1000, {TARGET})"
    )
    yield server
    bucket.has_latency, bucket.latency = True, lambda _: 25
    (folder / "rows.json").write_text(
        "".join(f'{{"t": "{os.urandom(2000).hex()}"}}\n' for _ in range(1000))
    )
    yield "lagging", "store_slow", "origin"
    bucket.has_latency = False


def watermark(folder):
    server = Server(folder / "server")
    for table in ("origin", "busy"):
        server.run(
            f"CREATE TABLE {table} (at timestamp, WATERMARK FOR at AS at) APPEND ONLY WITH (watermark.idle_timeout = 'off')"
        )
    query = "SELECT date_trunc('second', at), count(*) FROM (TABLE origin UNION ALL TABLE busy) u GROUP BY 1"
    server.run(
        f"CREATE MATERIALIZED VIEW last WITH ({TARGET}) AS {query} EMIT ON WINDOW CLOSE",
        "INSERT INTO origin VALUES (now())",
    )
    yield server
    for _ in range(10):
        server.run("INSERT INTO busy VALUES (now())")
        time.sleep(0.5)
    yield "lagging", "watermark", "origin"
    server.run("INSERT INTO origin VALUES (now())")


def quarantine(folder):
    server = Server(folder / "server")
    server.run(
        f"CREATE TABLE origin (n int) WITH (connector = 'file', path = '{folder}/*.json', on_error = 'stop') FORMAT PLAIN ENCODE JSON",
        VIEW,
    )
    yield server
    (folder / "rows.json").write_text('{"n": "text"}\n')
    yield "failed", "quarantined", "origin"
    (folder / "rows.json").unlink()
    server.run("RECOVER")


FAULTS = {
    "broker down": partial(kafka, "down"),
    "broker frozen": partial(kafka, "frozen"),
    "topic backlog": partial(kafka, "backlog"),
    "backlog behind a faster reader": partial(kafka, "shared"),
    "file backlog": files,
    "registry down": registry,
    "source bucket down": source_bucket,
    "database down": partial(database, "down"),
    "database slow": partial(database, "slow"),
    "captured table dropped": partial(database, "dropped"),
    "target database down": partial(target_database, "down"),
    "target database locked": partial(target_database, "locked"),
    "cache down": cache,
    "target down": partial(target, 503, ("stalled", "sink_unavailable")),
    "target slow": partial(target, None, ("lagging", "sink_backlog")),
    "target rejects": partial(target, 422, ("failed", "sink_stopped")),
    "model down": partial(endpoint, "down"),
    "model slow": partial(endpoint, "slow"),
    "future timestamps": partial(kafka, "future"),
    "store down": store,
    "store slow": slow_store,
    "stuck watermark": watermark,
    "quarantine": quarantine,
}
