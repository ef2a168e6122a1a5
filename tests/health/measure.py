"""Reported lag beside a probe's. Usage: tests/run.py --binary PATH --module health.measure lag."""

import json
import time

from confluent_kafka import Producer

from harness import Broker, Server
from speed.driver import main, new_folder, print_header, print_row


def lag(seconds=12):
    """A topic gets 100 messages a second with their send time. A view reads half that
    rate, and a sink delivers a quarter.
    """
    server, broker = Server(new_folder()), Broker(new_folder())
    topic, producer = broker.topic(), Producer(broker.config)
    for name, rate in (("prompt", 10_000), ("throttled", 50)):
        server.run(
            f"CREATE TABLE {name} (sent float8) APPEND ONLY WITH ({broker.options(topic)}, source_rate_limit = {rate}) FORMAT PLAIN ENCODE JSON"
        )
    server.run(
        "CREATE TABLE delivered (sent float8) APPEND ONLY",
        "CREATE SINK s INTO delivered FROM throttled WITH (sink_rate_limit = 25)",
    )
    names = ("prompt", "throttled", "delivered")
    query = "SELECT lag_ms, (SELECT (1000 * (extract(epoch FROM now()) - max(sent)))::int FROM {0}) FROM eddy_catalog.health WHERE name = '{0}'"
    print_header("Second", *(f"{name}: reported / probed, ms" for name in names))
    for tick in range(1, seconds * 100 + 1):
        producer.produce(topic, json.dumps({"sent": time.time()}))
        time.sleep(0.01)
        if tick % 200 == 0:
            print_row(
                str(tick // 100),
                *(
                    " / ".join(map(str, server.rows(query.format(name))[0]))
                    for name in names
                ),
            )


if __name__ == "__main__":
    main(__doc__, lag)
