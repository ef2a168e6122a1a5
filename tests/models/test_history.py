"""`history()` and training sets. LABELS is the number of labels."""

import os
import random
import time

import psycopg
import pytest

from harness import Postgres

pytestmark = pytest.mark.cluster_nightly

VIEWS = {
    "spent": "SELECT account, sum(amount) AS value FROM payments GROUP BY 1",
    "paid": "SELECT account, count(*) AS value FROM payments WHERE amount > 50 GROUP BY 1",
    "largest": "SELECT account, max(amount) AS value FROM payments GROUP BY 1",
}


def copy(source, query, target, table):
    with (
        source.connection.cursor().copy(f"COPY ({query}) TO STDOUT") as out,
        target.connection.cursor().copy(f"COPY {table} FROM STDIN") as into,
    ):
        into.write(b"".join(out))


def test_a_training_set_has_the_features_that_queries_saw_at_the_time(server):
    """PostgreSQL gets what queries of the views returned after each change, so it knows
    nothing of our periods.
    """
    labels, draw, postgres = (
        int(os.environ.get("LABELS", "5000")),
        random.Random(5),
        Postgres(fsync="off"),
    )
    accounts, moments = labels // 50, []
    server.run("CREATE TABLE payments (id int PRIMARY KEY, account int, amount int)")
    for name, query in VIEWS.items():
        server.run(
            f"CREATE MATERIALIZED VIEW {name} AS {query}",
            f"CREATE MATERIALIZED VIEW {name}_history AS SELECT * FROM history({name})",
        )
        postgres.run(
            f"CREATE TABLE {name} (account int, value bigint, seen timestamptz, PRIMARY KEY (account, seen))"
        )
    for step in range(12):
        rows = f"n * {draw.randrange(1, 50)} % {4 * accounts}, n * {draw.choice([2, 3, 7, 11, 13])} % {accounts}, n * {draw.randrange(1, 999)} % 100"
        if step > 0:
            server.run(
                f"INSERT INTO payments SELECT {rows} FROM generate_series(1, {accounts}) n",
                f"DELETE FROM payments WHERE account % 7 = {step % 7}",
            )
        moments.append(server.rows("SELECT clock_timestamp()")[0][0])
        for name in VIEWS:
            copy(
                server,
                f"SELECT n, value, '{moments[-1]}' FROM generate_series(0, {accounts}) n LEFT JOIN {name} ON account = n",
                postgres,
                name,
            )
        if step == 6:
            server.restart()
    for database in (server, postgres):
        database.run(
            "CREATE TABLE labels (id int PRIMARY KEY, account int, at timestamptz)"
        )
        database.run(
            f"INSERT INTO labels SELECT n, n % {accounts + 1}, (ARRAY{moments}::timestamptz[])[1 + n / 7 % 12] FROM generate_series(1, {labels}) n"
        )
    features = ", ".join(
        f"CASE WHEN {name}.valid_to IS NULL OR at < {name}.valid_to THEN {name}.value END AS {name}"
        for name in VIEWS
    )
    joins = " ".join(
        f"ASOF LEFT JOIN {name}_history {name} ON {name}.account = l.account AND at >= {name}.valid_from"
        for name in VIEWS
    )
    lateral = " ".join(
        f"LEFT JOIN LATERAL (SELECT value FROM {name} WHERE account = l.account AND seen <= at ORDER BY seen DESC LIMIT 1) {name} ON true"
        for name in VIEWS
    )
    start = time.monotonic()
    ours = server.rows(f"SELECT id, {features} FROM labels l {joins} ORDER BY id")
    middle = time.monotonic()
    theirs = postgres.rows(
        f"SELECT id, spent.value, paid.value, largest.value FROM labels l {lateral} ORDER BY id"
    )
    print(
        f"{labels} labels: {middle - start:.1f} s, PostgreSQL {time.monotonic() - middle:.1f} s"
    )
    assert [pair for pair in zip(ours, theirs, strict=True) if pair[0] != pair[1]][
        :5
    ] == []
    assert 0.1 < sum(row[1] is None for row in ours) / labels < 0.6


def test_periods_of_a_key_follow_each_other(server):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, a int, b int)",
        "INSERT INTO t VALUES (1, 1, 1)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW h AS SELECT a, valid_from, valid_to FROM history(t)",
        "CREATE MATERIALIZED VIEW one AS SELECT count(*) FROM t",
    )
    server.run(
        "CREATE MATERIALIZED VIEW counts AS SELECT * FROM history(public.one) AS h",
        "ALTER TABLE t RENAME TO u",
    )
    for change in [
        "UPDATE u SET a = 2",
        "UPDATE u SET a = a",
        "UPDATE u SET b = 2",
        "DELETE FROM u",
        "INSERT INTO u VALUES (1, 3, 3)",
    ]:
        server.run(change)
    periods = "SELECT a, valid_to = lead(valid_from) OVER (ORDER BY valid_from), valid_from < valid_to FROM h ORDER BY valid_from"
    assert server.rows(periods) == [
        ("1", "t", "t"),
        ("2", "t", "t"),
        ("2", "f", "t"),
        ("3", None, None),
    ]
    assert server.rows("SELECT count FROM counts ORDER BY valid_from") == [
        ("1",),
        ("0",),
        ("1",),
    ]
    assert "history(u)" in server.rows("SHOW CREATE MATERIALIZED VIEW h")[0][1].replace(
        '"', ""
    )
    assert (
        server.refusal("SELECT * FROM history(u)")[0]
        == psycopg.errors.FeatureNotSupported.sqlstate
    )
    assert (
        "already has a column"
        in server.refusal("CREATE MATERIALIZED VIEW again AS SELECT * FROM history(h)")[
            1
        ]
    )
