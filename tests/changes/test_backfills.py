"""Backfills as jobs, and replacements that catch up."""

import json
import re

import pytest

from harness import Server, until

pytestmark = pytest.mark.cluster_full

ROWS = 30_000
TABLE = f"CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, {ROWS})"
SLOWLY = "SET background_ddl = on; SET backfill_rate_limit = %d"


def counter(server, name):
    return sum(
        map(int, re.findall(rf"^{name}\S* (\d+)", server.metrics(), re.MULTILINE))
    )


def test_a_backfill_resumes_after_kills(server):
    server.run(
        TABLE,
        SLOWLY % 1000,
        "CREATE MATERIALIZED VIEW v AS SELECT count(*), sum(id) FROM t",
    )
    assert "still being created" in server.refusal("SELECT * FROM v")[1]
    read = 0
    for _ in range(5):
        # Only the rows that are read after the FLUSH may be read again.
        read += until(
            lambda: counter(server, "eddyline_backfill_rows_total"),
            lambda rows: rows > ROWS / 20,
        )
        server.run("FLUSH")
        server.restart()
    server.run("ALTER MATERIALIZED VIEW v SET backfill_rate_limit = DEFAULT", "WAIT")
    assert server.rows("SELECT * FROM v") == [(str(ROWS), str(ROWS * (ROWS + 1) // 2))]
    read += counter(server, "eddyline_backfill_rows_total")
    assert read <= ROWS


def test_a_replacement_in_the_background_survives_a_kill(server):
    server.run(
        TABLE,
        "CREATE MATERIALIZED VIEW v AS SELECT id FROM t WHERE id < 3",
        "CREATE MATERIALIZED VIEW n AS SELECT count(*) FROM v",
    )
    server.run(SLOWLY % 10, "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id FROM t")
    server.restart()
    assert (
        server.rows("SELECT * FROM n") == [("2",)]
        and len(server.rows("SHOW JOBS")) == 1
    )
    server.run("ALTER MATERIALIZED VIEW v SET backfill_rate_limit = DEFAULT", "WAIT")
    assert server.rows("SELECT * FROM n") == [(str(ROWS),)]


@pytest.mark.parametrize("isolation", ["read committed", "repeatable read"])
@pytest.mark.cluster_sample
def test_a_dependent_has_the_new_rows_after_wait(tmp_path, isolation):
    server = Server(tmp_path, EDDYLINE_FAILPOINTS="meta.install_version=sleep(50)")
    server.run("CREATE TABLE t AS SELECT generate_series(1, 10) AS id")
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT id FROM t",
        "CREATE MATERIALIZED VIEW n AS SELECT count(*) FROM v",
    )
    server.run(
        "SET background_ddl = on", f"SET default_transaction_isolation = '{isolation}'"
    )
    for count in range(5):
        server.run(
            f"CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id FROM t WHERE id <= {count}",
            "WAIT",
            "BEGIN",
        )
        assert server.rows("SELECT * FROM n") == [(str(count),)]
        server.run("COMMIT")


def test_a_cancelled_replacement_leaves_the_old_view(server):
    server.run(
        TABLE,
        "CREATE MATERIALIZED VIEW v AS SELECT max(id) FROM t",
        SLOWLY % 10,
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT min(id) FROM t",
    )
    server.run(
        f"CANCEL JOBS {server.rows('SHOW JOBS')[0][0]}",
        f"INSERT INTO t VALUES ({ROWS + 1}); FLUSH",
    )
    assert (
        server.rows("SELECT * FROM v") == [(str(ROWS + 1),)]
        and server.rows("SHOW JOBS") == []
    )


@pytest.mark.full
def test_views_share_a_topic_and_a_replacement_catches_up(server, broker):
    topic = broker.topic(2)
    messages = [json.dumps({"n": n}) for n in range(10_000)]
    broker.produce(topic, messages)
    server.run(
        f"CREATE SOURCE s (n int) WITH ({broker.options(topic)}) FORMAT PLAIN ENCODE JSON"
    )
    assert len(server.rows("SELECT * FROM s LIMIT 3")) == 3
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW v{number} AS SELECT count(*) FROM s"
            for number in range(20)
        )
    )
    counts = " UNION ".join(f"SELECT count FROM v{number}" for number in range(20))
    for total in [20_000, 30_000]:
        server.expect(counts, [(str(total - 10_000),)])
        before = counter(server, "eddyline_kafka_fetched_rows_total")
        broker.produce(topic, messages)
        server.expect(counts, [(str(total),)])
    assert counter(server, "eddyline_kafka_fetched_rows_total") - before == len(
        messages
    )
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW v0 AS SELECT count(*), max(n) FROM s"
    )
    assert server.rows("SELECT * FROM v0") == [("30000", "9999")]
    server.run(
        SLOWLY % 0,
        "CREATE OR REPLACE MATERIALIZED VIEW v0 AS SELECT count(*), min(n) FROM s",
        "SET statement_timeout = '1s'",
    )
    assert server.refusal("WAIT")[0] == "57014"
    server.run(
        "RESET statement_timeout",
        "ALTER MATERIALIZED VIEW v0 SET backfill_rate_limit = 100000",
        "WAIT",
    )
    assert server.rows("SELECT * FROM v0") == [("30000", "0")]


def test_other_changes_do_not_undermine_a_pending_replacement(server):
    function = (
        "CREATE OR REPLACE FUNCTION f(n int) RETURNS int LANGUAGE sql AS 'SELECT n'"
    )
    factor = "CREATE OR REPLACE MATERIALIZED VIEW factor AS SELECT %d AS n"
    view = "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT %s"
    server.run(TABLE, "ALTER TABLE t ADD u int", function, factor % 0, view % 1)
    for change in [factor % 1, view % 2, "DROP MATERIALIZED VIEW v"]:
        server.run(SLOWLY % 0, view % "f(u) * n FROM t, factor", "RESET ALL")
        for drop in [
            "ALTER TABLE t DROP u",
            "DROP TABLE t",
            "DROP FUNCTION f",
            function,
        ]:
            assert server.refusal(drop)[0] == "2BP01"
        server.run(change)
        assert "dropped or replaced" in server.refusal("WAIT")[1]
    server.expect(
        "SELECT name FROM eddy_catalog.jobs ORDER BY 1", [("factor",), ("t",)]
    )


@pytest.mark.parametrize("in_background", ["on", "off"])
@pytest.mark.nightly
def test_twelve_backfills_stay_within_the_memory_limit(tmp_path, in_background):
    server = Server(tmp_path, EDDYLINE_MEMORY_LIMIT="512MiB")
    server.run(
        "CREATE TABLE t AS SELECT repeat(md5(n::text), 8) AS x FROM generate_series(1, 100000) n"
    )
    server.run(f"SET background_ddl = {in_background}")
    server.run(
        *(
            f"CREATE MATERIALIZED VIEW v{n} AS SELECT x, count(*) FROM t GROUP BY x"
            for n in range(12)
        ),
        "WAIT",
    )
    assert server.resident_peak() < 512 << 20
    server.run("INSERT INTO t SELECT * FROM t LIMIT 100; FLUSH")
    assert server.rows("SELECT count(*) FROM v0 WHERE count = 2") == [("100",)]
