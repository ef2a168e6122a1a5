"""Messages with an `id`, and a table `t` that reads them."""

import json

from confluent_kafka import Producer

from harness import TIMEOUT

JSON = "FORMAT PLAIN ENCODE JSON"
GAPS = "SELECT message FROM eddy_catalog.errors WHERE kind = 'source' ORDER BY time"


def values(ids):
    return [json.dumps({"id": id}) for id in ids]


def send(producer, topic, ids, partition=0):
    failures = []
    for value in values(ids):
        producer.produce(
            topic,
            value,
            partition=partition,
            on_delivery=lambda error, _: failures.extend(filter(None, [error])),
        )
    assert (producer.flush(TIMEOUT), failures) == (0, [])


def produce(kafka, topic, ids, partition=0):
    send(Producer(kafka.config | {"enable.idempotence": True}), topic, ids, partition)


def begin(kafka, name, **settings):
    """A producer inside a transaction."""
    settings = {key.replace("_", "."): value for key, value in settings.items()}
    producer = Producer(kafka.config | {"transactional.id": name} | settings)
    producer.init_transactions(TIMEOUT)
    producer.begin_transaction()
    return producer


def table(options):
    return f"CREATE TABLE t (id INT) WITH ({options}) {JSON}"


def expect_ids(server, *ranges, relation="t"):
    ids = sorted(id for part in ranges for id in part)
    server.expect(f"SELECT id FROM {relation} ORDER BY id", [(str(id),) for id in ids])


def expect_health(server, name, status, *phrases):
    query = f"SELECT status, coalesce(cause, '') FROM eddy_catalog.health WHERE name = '{name}'"
    server.expect(
        query,
        lambda rows: rows[0][0] == status and all(of in rows[0][1] for of in phrases),
    )
