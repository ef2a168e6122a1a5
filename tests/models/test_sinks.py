"""Sinks into real Redis and pgvector, and capture from pgvector."""

import json
import random
import time

import pytest

from harness import until

pytestmark = pytest.mark.cluster_nightly

FEATURES = "CREATE MATERIALIZED VIEW features AS SELECT account, kind, count(*) AS n, max(note) AS note, avg(v) AS taste FROM events GROUP BY 1, 2"


def sink(name, redis, encode, **options):
    more = "".join(f", {option} = '{value}'" for option, value in options.items())
    return f"CREATE SINK {name} FROM features WITH (connector = 'redis', redis.url = '{redis.url}', primary_key = 'account, kind'{more}) FORMAT UPSERT ENCODE {encode}"


def create(server):
    server.run(
        "CREATE TABLE events (id int PRIMARY KEY, account int, kind text, note text, v vector(2))",
        FEATURES,
    )


@pytest.mark.full
def test_targets_equal_the_view_after_five_kills(server, redis, pgvector):
    draw = random.Random(4)
    create(server)
    pgvector.run(
        "CREATE TABLE features (account int, kind text, n bigint, note text, taste vector(2), PRIMARY KEY (account, kind))"
    )
    pgvector.run("CREATE INDEX ON features USING hnsw (taste vector_l2_ops)")
    server.run(
        f"CREATE SINK vectors FROM features {pgvector.sink('features', type='upsert', primary_key='account, kind')}",
        sink("objects", redis, "JSON"),
        sink(
            "strings",
            redis,
            "TEMPLATE (key_format = 's:\\{{account}\\}:{kind}', value_format = '{\"n\": {n}} {note}')",
        ),
        sink(
            "hashes",
            redis,
            "TEMPLATE (key_format = 'h:{account}:{kind}', redis_value_type = 'hash')",
            ttl="1 day",
        ),
        sink(
            "fields",
            redis,
            "TEMPLATE (key_format = 'f:{account}', redis_value_type = 'hash', field_format = '{kind}', value_format = '{taste}')",
        ),
    )
    for kill in range(5):
        for _ in range(3):
            row = f"n, n * {draw.randrange(1, 99)} % 700, chr(97 + n % 3), nullif(E'é\\r\\n' || n % 4, E'é\\r\\n0'), ARRAY[n % 7, {draw.randrange(9)}]"
            server.run(
                f"INSERT INTO events SELECT {row} FROM generate_series({kill * 300}, {kill * 300 + 1500}) n",
                f"DELETE FROM events WHERE account % 5 = {draw.randrange(5)}",
            )
        time.sleep(draw.random() / 20)
        if kill == 2:
            redis.kill()
            redis.start()
        server.restart()
    rows = server.rows("SELECT * FROM features ORDER BY 1, 2")
    until(lambda: pgvector.rows("SELECT * FROM features ORDER BY 1, 2"), rows)
    until(
        lambda: redis.all("s:*"),
        {
            f"s:{{{account}}}:{kind}": f'{{"n": {n}}} {note or "NULL"}'
            for account, kind, n, note, _ in rows
        },
    )
    names = ("account", "kind", "n", "note", "taste")
    until(
        lambda: redis.all("h:*"),
        {
            f"h:{row[0]}:{row[1]}": {
                name: cell for name, cell in zip(names, row, strict=True) if cell
            }
            for row in rows
        },
    )
    until(
        lambda: redis.all("f:*"),
        {
            f"f:{account}": {row[1]: row[4] for row in rows if row[0] == account}
            for account in {row[0] for row in rows}
        },
    )
    objects = {
        f'{{"account":{a},"kind":"{k}"}}': dict(
            zip(names, (int(a), k, int(n), note, json.loads(taste)), strict=True)
        )
        for a, k, n, note, taste in rows
    }
    until(
        lambda: {key: json.loads(value) for key, value in redis.all("{*").items()},
        objects,
    )
    assert (
        86_000 < redis.call("TTL", f"h:{rows[0][0]}:{rows[0][1]}") <= 86_400
        and redis.call("TTL", f"f:{rows[0][0]}") == -1
    )


def test_wrong_redis_sinks_are_refused_and_lost_data_is_reported(server, redis):
    create(server)
    for statement, message in [
        (
            sink(
                "s", redis, "TEMPLATE (key_format = '{account}', value_format = '{n}')"
            ),
            "exactly the columns of primary_key",
        ),
        (
            sink(
                "s",
                redis,
                "TEMPLATE (key_format = '{account}:{kind}', value_format = '{m}')",
            ),
            'it has no "m"',
        ),
        (
            sink("s", redis, "TEMPLATE (key_format = '{account}:{kind}')"),
            "needs value_format",
        ),
        (sink("s", redis, "AVRO"), "JSON or TEMPLATE"),
        (sink("s", redis, "JSON", ttl="0s"), "ttl"),
        (sink("s", redis, "JSON").replace("p%40ss", "wrong"), "WRONGPASS"),
        (
            sink("s", redis, "JSON").replace(redis.url, f'["{redis.url[:-2]}"]'),
            "cluster support disabled",
        ),
    ]:
        assert message in server.refusal(statement)[1]
    redis.call("SET", "f:1", "taken")
    server.run(
        sink(
            "s",
            redis,
            "JSON (key_format = 'f:{account}', redis_value_type = 'hash', field_format = '{kind}')",
            on_error="record",
        )
    )
    server.run("INSERT INTO events VALUES (1, 1, 'a'), (2, 2, 'a')")
    server.expect(
        server.errors("s", "message"),
        lambda rows: len(rows) == 1 and "holds a string" in rows[0][0],
    )
    until(lambda: sorted(redis.all("f:*")), ["f:1", "f:2"])
    redis.call("FLUSHDB")
    server.run("INSERT INTO events VALUES (3, 3, 'a')")
    server.expect(
        "SELECT coalesce(last_error, '') FROM eddy_catalog.sinks",
        lambda rows: "Redis has 0 changes of this sink" in rows[0][0],
    )


@pytest.mark.cluster_full
def test_vectors_are_captured_from_pgvector(server, pgvector):
    pgvector.run("CREATE TABLE items (id int PRIMARY KEY, likes int, v vector(1000))")
    insert = "INSERT INTO items SELECT {}, 0, array_agg(random())::vector FROM generate_series(1, 1000)"
    pgvector.run(insert.format(1))
    server.run(pgvector.source())
    server.capture("items")
    server.run("CREATE INDEX ON items USING hnsw (v vector_cosine_ops)")
    # The log leaves out a large value that has not changed.
    pgvector.run(insert.format(2), "UPDATE items SET likes = 1")
    server.follows(pgvector, "SELECT * FROM items")
    assert server.rows(
        f"SELECT id FROM items ORDER BY v <=> '{pgvector.value('SELECT v FROM items WHERE id = 2')}' LIMIT 1"
    ) == [("2",)]
    server.run("DROP SOURCE shop CASCADE")
