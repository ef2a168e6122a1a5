"""What reads a view. `read` gives a consumer's current rows, and all that it has seen."""

import collections
import json

import psycopg

from harness import Broker, connect, texts


class Consumer:
    def __init__(self, world, view):
        self.world, self.view = world, view
        self.name = f"{view}_{type(self).__name__.lower()}"

    def definitions(self):
        return []

    def empty_target(self):
        """Before its sink is created again."""


class Reader(Consumer):
    """A client that queries the view."""

    def read(self):
        rows = self.world.server.rows(f"SELECT k, v FROM {self.view}")
        return rows, []


class Dependent(Consumer):
    def definitions(self):
        return [
            f"CREATE MATERIALIZED VIEW {self.name} AS SELECT k, max(v) AS v FROM {self.view} GROUP BY k",
            f"CREATE INDEX {self.name}_index ON {self.name} (v)",
        ]

    def read(self):
        query = f"SELECT k, v FROM {self.name} WHERE v > -1000 OR v IS NULL"
        return self.world.server.rows(query), []


class History(Consumer):
    def definitions(self):
        return [
            f"CREATE MATERIALIZED VIEW {self.name}_keyed AS SELECT k, max(v) AS v FROM {self.view} GROUP BY k",
            f"CREATE MATERIALIZED VIEW {self.name} AS SELECT k, v, valid_from, valid_to FROM history({self.name}_keyed)",
        ]

    def read(self):
        versions = self.world.server.rows(f"SELECT k, v, valid_to FROM {self.name}")
        return (
            [(k, v) for k, v, end in versions if end is None],
            [(k, v) for k, v, _ in versions],
        )


class Feed(Consumer):
    """It resumes after its last epoch, or else takes a new snapshot."""

    def __init__(self, world, view):
        super().__init__(world, view)
        self.client, self.epoch = None, None
        self.rows, self.seen = collections.Counter(), set()

    def subscribe(self):
        client = connect(self.world.server.url)
        start = f"WITH (SNAPSHOT = false) AS OF {self.epoch}" if self.epoch else ""
        if not self.epoch:
            self.rows.clear()
        epoch, self.epoch = self.epoch, None
        client.execute(f"DECLARE feed CURSOR FOR SUBSCRIBE TO {self.view} {start}")
        self.client, self.epoch = client, epoch

    def read(self):
        if not self.client:
            self.subscribe()
        try:
            changes = texts(self.client, "FETCH 10000 FROM feed")
        except psycopg.Error:
            self.client.close()
            self.client = None
            raise
        for self.epoch, difference, *row in changes:
            self.rows[tuple(row)] += int(difference)
            self.seen.add(tuple(row))
        assert not -self.rows, f"{self.name} retracted a row that it had not sent"
        return list(self.rows.elements()), self.seen


class Target(Consumer):
    """A table in PostgreSQL, whose trigger keeps each row that arrives."""

    def __init__(self, world, view):
        super().__init__(world, view)
        world.oracle.run(
            f"""CREATE TABLE {self.name} (k bigint PRIMARY KEY, v numeric);
            CREATE TABLE {self.name}_seen (LIKE {self.name});
            CREATE FUNCTION {self.name}() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN INSERT INTO {self.name}_seen VALUES (new.*); RETURN NULL; END';
            CREATE TRIGGER seen AFTER INSERT OR UPDATE ON {self.name}
            FOR EACH ROW EXECUTE FUNCTION {self.name}()"""
        )

    def definitions(self):
        options = self.world.oracle.sink(self.name, type="upsert", primary_key="k")
        return [f"CREATE SINK {self.name} FROM {self.view} {options}"]

    def empty_target(self):
        self.world.oracle.run(f"DELETE FROM {self.name}")

    def read(self):
        rows = self.world.oracle.rows
        return rows(f"TABLE {self.name}"), rows(f"TABLE {self.name}_seen")


class Debezium(Consumer):
    def __init__(self, world, view):
        super().__init__(world, view)
        self.broker = world.shared(Broker, world.folder / "broker")
        self.topic = self.broker.topic()

    def definitions(self):
        return [
            f"""CREATE SINK {self.name} AS SELECT k, v::text AS v FROM {self.view}
            WITH ({self.broker.options(self.topic)}, primary_key = 'k') FORMAT DEBEZIUM ENCODE JSON"""
        ]

    def empty_target(self):
        self.topic = self.broker.topic()

    def read(self):
        rows, seen = {}, []
        for key, value in self.broker.read(self.topic):
            event = json.loads(value or "{}")
            if after := event.get("payload", event).get("after"):
                rows[key] = after["k"], after["v"]
                seen.append(rows[key])
            else:
                rows.pop(key, None)
        return list(rows.values()), seen


CONSUMERS = {
    kind.__name__: kind for kind in (Dependent, History, Feed, Target, Debezium)
}
