"""Debezium in Kafka Connect as a writer, and Flink as a reader."""

import random
from pathlib import Path

import pytest

from harness import Postgres, until
from harness.jvm import KafkaConnect, run_flink
from harness.lake import deliver

pytestmark = [pytest.mark.nightly, pytest.mark.cluster_nightly]

TABLES = {
    "film": "film_id INT PRIMARY KEY, title TEXT, description TEXT, release_year INT, rental_rate NUMERIC(4, 2), rating TEXT, special_features TEXT[], last_update TIMESTAMP",
    "film_actor": "actor_id INT, film_id INT, last_update TIMESTAMP, PRIMARY KEY (actor_id, film_id)",
    "customer": "customer_id INT PRIMARY KEY, last_name TEXT, email TEXT, activebool BOOLEAN, create_date DATE, picture BYTEA",
    "inventory": "inventory_id INT PRIMARY KEY, film_id INT, store_id INT",
    "rental": "rental_id INT PRIMARY KEY, rental_date TIMESTAMP, inventory_id INT, customer_id INT, return_date TIMESTAMP",
    "payment": "payment_id INT PRIMARY KEY, customer_id INT, rental_id INT, amount NUMERIC(7, 2), payment_date TIMESTAMPTZ",
}
VIEWS = [
    """SELECT store_id, rating::text, sum(amount), count(*) FROM payment JOIN rental USING (rental_id) JOIN inventory USING (inventory_id)
       JOIN film USING (film_id) GROUP BY 1, 2""",
    """SELECT c.*, count(rental_id), max(rental_date) FROM customer c LEFT JOIN rental r ON r.customer_id = c.customer_id AND return_date IS NULL
       GROUP BY 1, 2, 3, 4, 5, 6""",
    "SELECT title, description, release_year::int, rental_rate, special_features, f.last_update, actor_id FROM film f JOIN film_actor USING (film_id)",
    "SELECT payment_id, amount, payment_date FROM payment ORDER BY amount DESC, payment_id LIMIT 50",
]
WRITES = [
    "INSERT INTO rental (rental_date, inventory_id, customer_id) VALUES (now(), {n}, {n})",
    "UPDATE rental SET return_date = now() WHERE customer_id = {n} AND return_date IS NULL",
    "INSERT INTO payment (customer_id, rental_id, amount, payment_date) VALUES ({n}, {n}, {n} / 7.0, now())",
    "DELETE FROM payment WHERE customer_id = {n} AND payment_id % 3 = 0",
    "UPDATE film SET rating = 'R', rental_rate = {n} / 10.0, special_features = special_features || 'x,y'::text WHERE film_id = {n}",
    "UPDATE film_actor SET actor_id = actor_id + 200 WHERE film_id = {n}",
    "DELETE FROM customer WHERE customer_id = {n}",
]
MIGRATION = """ALTER TABLE payment ALTER amount TYPE numeric(7, 2), ADD note text DEFAULT 'none'; ALTER TABLE film DROP rental_duration;
    ALTER TYPE mpaa_rating ADD VALUE 'X'; UPDATE payment SET amount = 12345.67 WHERE payment_id = 1"""


def debezium(postgres, name, has_schemas):
    schemas = {
        f"{part}.converter{setting}": value
        for part in ("key", "value")
        for setting, value in [
            ("", "org.apache.kafka.connect.json.JsonConverter"),
            (".schemas.enable", str(has_schemas).lower()),
        ]
    }
    return schemas | {
        "name": name,
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "plugin.name": "pgoutput",
        "topic.prefix": name,
        "slot.name": name,
        "publication.name": name,
        "database.hostname": "127.0.0.1",
        "database.port": postgres.port,
        "database.user": "root",
        "database.password": "unused",
        "database.dbname": postgres.database,
    }


def test_views_over_debezium_equal_postgresql(server, kafka):
    postgres, chance = Postgres(fsync="off"), random.Random(1)
    postgres.run(Path(__file__).with_name("rentals.sql").read_text())
    forms = {"bare": False, "described": True}
    for form in forms:
        server.run(f"CREATE SCHEMA {form}", f"SET search_path = {form}")
        for table, columns in TABLES.items():
            topic = kafka.topic([[1]] * 2, f"{form}.public.{table}")
            server.run(
                f"CREATE TABLE {table} ({columns}) WITH ({kafka.options(topic)}) FORMAT DEBEZIUM ENCODE JSON"
            )
        for number, query in enumerate(VIEWS):
            server.run(f"CREATE MATERIALIZED VIEW v{number} AS {query}")
    connect = KafkaConnect(kafka, *(debezium(postgres, *of) for of in forms.items()))

    def write():
        for statement in chance.choices(WRITES, k=100):
            postgres.run(statement.format(n=chance.randrange(1, 600)))

    def compare():
        for form in forms:
            for number, query in enumerate(VIEWS):
                server.follows(postgres, f"TABLE {form}.v{number}", query)

    active = "SELECT count(*) FROM pg_replication_slots WHERE active"
    until(lambda: postgres.value(active), "2", 300)
    write()
    compare()
    # Killed before it has stored a position, Debezium takes a new snapshot, without deletes.
    start = postgres.value("SELECT pg_current_wal_lsn()")
    write()
    stored = f"SELECT count(*) FROM pg_replication_slots WHERE confirmed_flush_lsn > '{start}'"
    until(lambda: postgres.value(stored), "2")
    postgres.run(MIGRATION, "UPDATE film SET rating = 'X' WHERE film_id < 9")
    server.restart()
    write()
    # It sends its last changes again.
    connect.kill()
    write()
    connect.start()
    write()
    compare()
    assert server.rows("SELECT message FROM eddy_catalog.errors") == []


def test_flink_reads_debezium_and_upsert_sinks(server, kafka):
    server.run("CREATE TABLE t (id INT PRIMARY KEY, price NUMERIC(9, 2), note TEXT)")
    topics = {form: kafka.topic([[1]] * 2) for form in ("DEBEZIUM", "UPSERT")}
    for form, topic in topics.items():
        server.run(
            f"CREATE SINK {form} FROM t WITH ({kafka.options(topic)}, primary_key = 'id') FORMAT {form} ENCODE JSON"
        )
    for change in [
        "INSERT INTO t SELECT n, n / 4.0, 'é' || n FROM generate_series(1, 200) n",
        "UPDATE t SET price = price + 1 WHERE id % 3 = 0",
        "DELETE FROM t WHERE id % 5 = 0",
        "UPDATE t SET id = -id WHERE id % 7 = 0",
    ]:
        server.run(change)
        deliver(server)
    formats = {
        "DEBEZIUM": "'connector' = 'kafka', 'format' = 'debezium-json', 'scan.startup.mode' = 'earliest-offset'",
        "UPSERT": "'connector' = 'upsert-kafka', 'key.format' = 'json', 'value.format' = 'json'",
    }
    for form, topic in topics.items():
        rows = run_flink(
            f"""CREATE TABLE t (id INT, price DECIMAL(9, 2), note STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ({formats[form]}, 'topic' = '{topic}',
                'properties.bootstrap.servers' = '{kafka.address}', 'properties.isolation.level' = 'read_committed', 'scan.bounded.mode' = 'latest-offset')""",
            "SELECT * FROM t",
        )
        assert rows == sorted(server.rows("TABLE t"))
