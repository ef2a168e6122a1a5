"""Backfills as jobs, and replacements that catch up."""

import json
import re

import pytest

pytestmark = pytest.mark.cluster_sample

ROWS = 30_000
TABLE = f"CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, {ROWS})"
SLOWLY = "SET background_ddl = on; SET backfill_rate_limit = %d"


def counter(server, name):
    return sum(map(int, re.findall(rf"^{name}\S* (\d+)", server.metrics(), re.MULTILINE)))


def test_a_backfill_resumes_after_kills(server):
    server.run(TABLE, SLOWLY % 3000, "CREATE MATERIALIZED VIEW v AS SELECT count(*), sum(id) FROM t")
    assert "still being created" in server.refusal("SELECT * FROM v")[1]
    read = 0
    for _ in range(5):
        server.expect("FLUSH", lambda _: counter(server, "eddyline_backfill_rows_total") > ROWS / 10)
        read += counter(server, "eddyline_backfill_rows_total")
        server.restart()
    server.run("ALTER MATERIALIZED VIEW v SET backfill_rate_limit = DEFAULT", "WAIT")
    assert server.rows("SELECT * FROM v") == [(str(ROWS), str(ROWS * (ROWS + 1) // 2))]
    read += counter(server, "eddyline_backfill_rows_total")
    print(f"read {read} of {ROWS} rows")
    assert read < ROWS * 1.25


def test_a_replacement_in_the_background_survives_a_kill(server):
    server.run(TABLE, "CREATE MATERIALIZED VIEW v AS SELECT id FROM t WHERE id < 3", "CREATE MATERIALIZED VIEW n AS SELECT count(*) FROM v")
    server.run(SLOWLY % 10, "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id FROM t")
    server.restart()
    assert server.rows("SELECT * FROM n") == [("2",)] and len(server.rows("SHOW JOBS")) == 1
    server.run("ALTER MATERIALIZED VIEW v SET backfill_rate_limit = DEFAULT", "WAIT")
    assert server.rows("SELECT * FROM n") == [(str(ROWS),)]


def test_a_cancelled_replacement_leaves_the_old_view(server):
    server.run(
        TABLE,
        "CREATE MATERIALIZED VIEW v AS SELECT max(id) FROM t",
        SLOWLY % 10,
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT min(id) FROM t",
    )
    server.run(f"CANCEL JOBS {server.rows('SHOW JOBS')[0][0]}", f"INSERT INTO t VALUES ({ROWS + 1}); FLUSH")
    assert server.rows("SELECT * FROM v") == [(str(ROWS + 1),)] and server.rows("SHOW JOBS") == []


def test_views_share_a_topic_and_a_replacement_catches_up(server, broker):
    topic = broker.topic(2)
    messages = [json.dumps({"n": n}) for n in range(10_000)]
    broker.produce(topic, messages)
    server.run(f"CREATE SOURCE s (n int) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON")
    assert len(server.rows("SELECT * FROM s LIMIT 3")) == 3
    server.run(*(f"CREATE MATERIALIZED VIEW v{number} AS SELECT count(*) FROM s" for number in range(20)))
    counts = " UNION ".join(f"SELECT count FROM v{number}" for number in range(20))
    for total in [20_000, 30_000]:
        server.expect(counts, [(str(total - 10_000),)])
        before = counter(server, "eddyline_kafka_fetched_rows_total")
        broker.produce(topic, messages)
        server.expect(counts, [(str(total),)])
    assert counter(server, "eddyline_kafka_fetched_rows_total") - before == len(messages)
    server.run("CREATE OR REPLACE MATERIALIZED VIEW v0 AS SELECT count(*), max(n) FROM s")
    assert server.rows("SELECT * FROM v0") == [("30000", "9999")]
