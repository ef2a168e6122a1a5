"""Where a project's rows come from. Each input keeps a copy of them in the oracle, and
has arrived when its `probes` give the same rows on both sides.
"""

import json
from datetime import datetime, timedelta

from databases.test_migrations import is_postgres
from harness import Broker

ITEMS = 6
START = datetime.fromisoformat("2020-01-01")


class Captured:
    """Three tables of one source. An order exists only together with its item, and an
    item keeps its `code`. `reviews` has no key.
    """

    tables = ("items", "orders", "reviews")
    probes = (
        "SELECT id, stock FROM items",
        "SELECT id, amount FROM orders",
        "SELECT item, stars FROM reviews",
    )

    def __init__(self, world):
        self.world, self.upstream = world, world.upstream
        self.everywhere(
            "CREATE TABLE items (id INT PRIMARY KEY, code INT, stock INT, price NUMERIC(10,2))",
            "CREATE TABLE orders (id INT PRIMARY KEY, item INT, amount INT)",
            "CREATE TABLE reviews (item INT, stars INT)",
        )
        if is_postgres(self.upstream):
            self.upstream.run("ALTER TABLE reviews REPLICA IDENTITY FULL")

    def definitions(self):
        return [
            self.upstream.source(),
            *(f"CREATE TABLE {t} (*) FROM shop TABLE '{t}'" for t in self.tables),
        ]

    def everywhere(self, *statements):
        self.upstream.run(*statements)
        self.world.oracle.run(*statements)

    def write(self, chance):
        """One transaction."""
        number, amount = self.world.number(), chance.randint(1, 20)
        known = self.world.oracle.rows("SELECT id FROM items ORDER BY id")
        [item] = chance.choice(known) if known else [None]
        order = "INSERT INTO orders (id, item, amount) VALUES ({}, {}, {})".format
        changes = [
            [order(number, item, amount)],
            [
                f"UPDATE orders SET amount = amount + {amount} WHERE item = {item}",
                f"UPDATE items SET stock = {amount}, price = {amount}.0049 WHERE id = {item}",
            ],
            [f"INSERT INTO reviews (item, stars) VALUES ({item}, {amount % 2})"] * 2,
            [
                f"DELETE FROM orders WHERE item = {item}",
                f"DELETE FROM reviews WHERE item = {item}",
                f"DELETE FROM items WHERE id = {item}",
            ],
        ]
        new_item = [
            f"INSERT INTO items (id, code, stock, price) VALUES ({number}, {number % ITEMS}, {amount}, {amount}.25)",
            order(number, number, amount),
        ]
        is_new = chance.randrange(ITEMS) >= len(known) - 2
        self.everywhere(
            "BEGIN", *(new_item if is_new else chance.choice(changes)), "COMMIT"
        )


class Local:
    tables, probes = ("goals",), ("TABLE goals",)
    DEFINITION = "CREATE TABLE goals (code int PRIMARY KEY, goal int)"

    def __init__(self, world):
        self.world = world
        world.oracle.run(self.DEFINITION)

    def definitions(self):
        return [self.DEFINITION]

    def write(self, chance):
        code = chance.randrange(ITEMS)
        upsert = f"""INSERT INTO goals VALUES ({code}, {chance.randint(1, 20)})
            ON CONFLICT (code) DO UPDATE SET goal = excluded.goal"""
        statement = chance.choice(
            [upsert, upsert, f"DELETE FROM goals WHERE code = {code}"]
        )
        self.world.run(statement)
        self.world.oracle.run(statement)


class Topic:
    """Its times increase, so no row is late."""

    tables, probes = ("clicks",), ("SELECT id FROM clicks",)

    def __init__(self, world):
        self.world, self.broker = world, world.shared(Broker, world.folder / "broker")
        self.topic, self.code_type = self.broker.topic(), "int"
        world.oracle.run("CREATE TABLE clicks (id int, code int, at timestamp)")

    def definitions(self):
        return [
            f"""CREATE TABLE clicks (id int, code {self.code_type}, at timestamp,
            WATERMARK FOR at AS at) APPEND ONLY
            WITH ({self.broker.options(self.topic)}, scan.startup.mode = 'earliest')
            FORMAT PLAIN ENCODE JSON"""
        ]

    def write(self, chance):
        number, code = self.world.number(), chance.randrange(ITEMS)
        at = str(START + timedelta(seconds=20 * number + 1))
        message = json.dumps({"id": number, "code": code, "at": at})
        self.broker.produce(self.topic, [message])
        self.world.oracle.run(f"INSERT INTO clicks VALUES ({number}, {code}, '{at}')")


class Files:
    """No view reads `weight`, whose type is too narrow for a fraction."""

    tables, probes = ("visits",), ("SELECT id FROM visits",)

    def __init__(self, world):
        self.world, self.folder = world, world.folder / "visits"
        self.folder.mkdir()
        self.weight_type = "int"
        world.oracle.run("CREATE TABLE visits (id int, code int)")

    def definitions(self):
        return [
            f"""CREATE TABLE visits (id int, code int, weight {self.weight_type}) APPEND ONLY
            WITH (connector = 'file', path = '{self.folder}/*.csv', poll_interval = '100ms', settle = '0ms')
            FORMAT PLAIN ENCODE CSV"""
        ]

    def write(self, chance, weight=1):
        """Files are read by several shards, so it waits for the one before."""
        self.world.settle()
        number, code = self.world.number(), chance.randrange(ITEMS)
        text = chance.choice(
            ["id,code,weight\n{0},{1},{2}\n", "code;id;weight\r\n{1};{0};{2}\r\n"]
        )
        unfinished = self.folder / "unfinished"
        unfinished.write_text(text.format(number, code, weight), newline="")
        unfinished.rename(self.folder / f"{number:05}.csv")
        self.world.oracle.run(f"INSERT INTO visits VALUES ({number}, {code})")


INPUTS = [Captured, Local, Topic, Files]
