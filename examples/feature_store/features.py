"""Sends purchases to Kafka and reads features of customers in the three ways that Python programs do."""

import asyncio
import datetime
import json
import os
import pathlib
import random
import time
import urllib.request

import asyncpg
import pandas
import sqlalchemy
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

KAFKA = os.environ.get("KAFKA", "127.0.0.1:9092")
POSTGRES = os.environ.get("POSTGRES", "127.0.0.1:4566")
HTTP = os.environ.get("HTTP", "127.0.0.1:4567")
EVENTS = 20_000
# Of each four purchases, one is old, two are recent, and one is about to be an hour old.
AGES = [7200, 60, 600, 3590]


def produce():
    """Purchases of 1,000 customers; returns what each of them spent, in cents."""
    admin = AdminClient({"bootstrap.servers": KAFKA})
    admin.create_topics([NewTopic("purchases", 4, 1)])["purchases"].result()
    producer = Producer({"bootstrap.servers": KAFKA, "linger.ms": 5})
    spent = {}
    for n in range(EVENTS):
        customer, cents = random.randrange(1000), random.randrange(100, 50_000)
        spent[customer] = spent.get(customer, 0) + cents
        category = random.choice(["books", "garden", "music", "toys"])
        at = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=AGES[n % len(AGES)])
        event = {"customer": customer, "amount": f"{cents / 100:.2f}", "category": category, "at": at.isoformat()}
        producer.produce("purchases", json.dumps(event), key=str(customer))
        producer.poll(0)
    producer.flush()
    return spent


async def prepare():
    """Creates the source and the views, and waits until all events are in."""
    sql = pathlib.Path(__file__).with_name("features.sql").read_text().replace("{{kafka}}", KAFKA)
    client = await asyncpg.connect(f"postgresql://root@{POSTGRES}/dev")
    await client.execute(sql)
    while await client.fetchval("SELECT sum(purchases) FROM customer_features") != EVENTS:
        time.sleep(0.1)
    return client


async def main():
    spent = produce()
    client = await prepare()
    customer = next(iter(spent))

    # One customer, as a service asks: a lookup by key.
    features = await client.fetchrow("SELECT * FROM customer_features WHERE customer = $1", customer)
    print("asyncpg:", dict(features))
    assert int(features["spent"] * 100) == spent[customer]

    # All customers, as a training job asks.
    frame = pandas.read_sql("SELECT * FROM customer_features", sqlalchemy.create_engine(f"postgresql+psycopg://root@{POSTGRES}/dev"))
    print("pandas:", frame.describe(), sep="\n")
    assert len(frame) == len(spent) and int(frame["purchases"].sum()) == EVENTS

    # Some customers at once, over REST; one of them is not known.
    wanted = [*list(spent)[:3], -1]
    body = json.dumps({"keys": [[c] for c in wanted], "columns": ["customer", "spent"]}).encode()
    request = urllib.request.Request(f"http://{HTTP}/v1/views/customer_features/lookup", body, {"content-type": "application/json"})
    answer = json.load(urllib.request.urlopen(request))
    print("REST:", answer)
    assert [row and row[0] for row in answer["rows"]] == [*wanted[:3], None]

    # The last hour shrinks by itself.
    recent, deadline = "SELECT sum(purchases) FROM last_hour", time.monotonic() + 60
    print("last hour:", int(await client.fetchval(recent)), "purchases")
    while await client.fetchval(recent) != EVENTS // 2:
        assert time.monotonic() < deadline
        await asyncio.sleep(0.5)
    print("a little later:", int(await client.fetchval(recent)))

    await client.close()


asyncio.run(main())
