"""Transactions that spill to temporary files, and DDL that writes no rows. A fail point
makes every batch of rows a part.
"""

import json
import os
import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness import Server, Web, connect, state, texts, until

pytestmark = pytest.mark.cluster_full

ROWS = 10_000
SERIES = f"generate_series(1, {ROWS}) n"
FIRST_SEED, LAST_SEED = map(int, os.environ.get("SEEDS", "0-1").split("-"))

TABLES = """
CREATE TABLE parent (id int PRIMARY KEY, code int UNIQUE DEFERRABLE, v int CHECK (v < 1000));
CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE, v int);
CREATE INDEX ON child (parent);
CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree DEFERRABLE, name text UNIQUE, v int);
CREATE INDEX ON tree (up);
CREATE TABLE log (id int, v int);
"""
NAMES = ["parent", "child", "tree", "log"]
VIEWS = [
    "SELECT p.v, count(*), sum(c.v), max(c.id) FROM parent p JOIN child c ON c.parent = p.id GROUP BY 1",
    "SELECT id, v FROM log ORDER BY id DESC, v LIMIT 5",
    "SELECT up, count(DISTINCT v) FROM tree GROUP BY up",
]
LOADS = [
    "INSERT INTO parent SELECT n, n, n % 7 FROM {series} ON CONFLICT (id) DO NOTHING",
    "INSERT INTO child SELECT id + {k}, id, 1 FROM parent ON CONFLICT (id) DO UPDATE SET v = child.v + 1 RETURNING id, v",
    "INSERT INTO tree SELECT n, least(n + 9000, {last}), 'n' || n, 0 FROM {series} ON CONFLICT (name) DO UPDATE SET v = tree.v + 1",
    "INSERT INTO log SELECT n / 2, n % 5 FROM {series}",
]
STATEMENTS = [
    *LOADS,
    "INSERT INTO parent SELECT -n, -(n % 9000), 0 FROM {series}",
    "INSERT INTO child SELECT -(n % 9000) - 1, NULL, 0 FROM {series}",
    "INSERT INTO child SELECT n % 9000, NULL, 0 FROM {series} ON CONFLICT (id) DO UPDATE SET v = 2",
    "INSERT INTO child SELECT n + 50000, n, 0 FROM {series} ON CONFLICT DO NOTHING",
    "INSERT INTO tree VALUES (-{k}, NULL, 'n{k}', 0)",
    "INSERT INTO log SELECT id, v + 1 FROM log WHERE v = {m}",
    "UPDATE parent SET code = code + {m}",
    "UPDATE parent SET id = id + 100000, code = code + 100000 WHERE id < 100000 AND id % {m} > 0",
    "UPDATE parent SET v = CASE id WHEN {k} THEN 1000 ELSE 0 END",
    "UPDATE child SET id = CASE id WHEN {k} THEN id + 1 ELSE id END",
    "UPDATE {table} SET v = (v + id) % 9 WHERE id % {m} > 0 RETURNING id, v",
    "UPDATE {table} SET v = 3 WHERE id = {k}",
    "DELETE FROM {table} WHERE id % {m} = 0",
    "DELETE FROM {table} WHERE id < {k}",
    "DELETE FROM {table} WHERE id = {k}",
    "TRUNCATE log",
    "SELECT * FROM {table} WHERE id IN ({k}, {k} + 1)",
    "SELECT id FROM {table} WHERE id > {k} ORDER BY id LIMIT 3",
    "SELECT * FROM {table}",
    "ALTER TABLE log ADD IF NOT EXISTS c{m} text DEFAULT 'd{k}'",
]


def spilling(folder, *fail_points, **variables):
    return Server(
        folder,
        EDDYLINE_FAILPOINTS=";".join(
            ["store.spill_early=error", "actors_evict=error", *fail_points]
        ),
        **variables,
    )


def spilled_bytes(server):
    return sum(
        map(
            float,
            re.findall(
                r"^eddyline_spilled_bytes (\S+)", server.metrics(), re.MULTILINE
            ),
        )
    )


def outcome(connection, statement):
    try:
        cursor = connection.execute(statement)
    except psycopg.Error as error:
        print(error)
        return error.sqlstate
    return cursor.statusmessage, sorted(
        cursor.fetchall(), key=repr
    ) if cursor.description else None


def random_statement(rng, template):
    first = rng.choice([1, 1, 4000])
    last = first + ROWS
    series = f"generate_series({first}, {last}) n"
    return template.format(
        series=series,
        last=last,
        k=rng.randrange(1, ROWS),
        m=rng.randrange(2, 5),
        table=rng.choice(NAMES),
    )


@pytest.mark.parametrize("seed", range(FIRST_SEED, LAST_SEED + 1))
@pytest.mark.cluster_nightly
@pytest.mark.full
def test_random_transactions_equal_postgres(tmp_path, postgres, seed):
    rng = random.Random(seed)
    server = spilling(tmp_path)
    postgres.run(TABLES)
    server.run(
        TABLES,
        "SET on_duplicate_key = error",
        *(f"CREATE MATERIALIZED VIEW v{n} AS {query}" for n, query in enumerate(VIEWS)),
    )

    def fails(statement, ours=None):
        print(statement)
        expected = outcome(postgres.connection, statement)
        is_equal = outcome(server.connection, ours or statement) == expected
        assert is_equal, f"{statement}: {str(expected)[:200]}"
        return isinstance(expected, str)

    for templates in [
        LOADS + rng.choices(STATEMENTS, k=4),
        *(rng.choices(STATEMENTS, k=6) for _ in range(3)),
    ]:
        begin = rng.choice(
            [
                None,
                "BEGIN",
                "BEGIN; SET CONSTRAINTS tree_up_fkey DEFERRED",
                "BEGIN ISOLATION LEVEL SERIALIZABLE",
            ]
        )
        assert not (begin and fails(begin))
        for template in templates:
            assert not (begin and fails("SAVEPOINT s"))
            if (fails(random_statement(rng, template)) or rng.random() < 0.1) and begin:
                assert not fails("ROLLBACK TO s")
        fails("COMMIT")
        assert not any(fails(f"SELECT * FROM {name}") for name in NAMES)
        assert not any(
            fails(query, f"SELECT * FROM v{n}") for n, query in enumerate(VIEWS)
        )
    until(lambda: spilled_bytes(server), 0)
    server.restart()
    assert not any(fails(query, f"SELECT * FROM v{n}") for n, query in enumerate(VIEWS))


@pytest.mark.cluster_sample
def test_nothing_sees_a_part_of_a_commit(tmp_path):
    server = spilling(tmp_path, "transaction.step@part=sleep(60)")
    received = []
    web = Web(
        lambda _method, _path, _headers, body: (
            received.append(json.loads(body)) or (200, {})
        )
    )
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, v int)",
        "CREATE MATERIALIZED VIEW total AS SELECT v, count(*) AS n FROM t GROUP BY v",
        "CREATE MATERIALIZED VIEW versions AS SELECT * FROM history(total)",
        "CREATE SUBSCRIPTION feed FROM total",
        "DECLARE c SUBSCRIPTION CURSOR FOR feed",
        f"CREATE SINK out FROM total WITH (connector = 'http', url = '{web.url}', force_append_only = 'true') FORMAT PLAIN ENCODE JSON",
    )
    seen = set()
    with ThreadPoolExecutor() as pool, connect(server.url) as reader:
        done = pool.submit(
            server.run,
            f"INSERT INTO t SELECT n, 0 FROM {SERIES}",
            "UPDATE t SET v = 1, id = id + 1",
        )
        while not done.done():
            seen.update(
                texts(
                    reader,
                    "SELECT count(*), coalesce(sum(v), 0), (SELECT coalesce(max(n), 0) FROM total) FROM t",
                )[0]
            )
        done.result()
    assert seen <= {"0", str(ROWS)}
    server.expect(
        "SELECT count(*) > 4 FROM eddy_catalog.barriers WHERE kind = 'spill'", [("t",)]
    )
    assert server.rows("SELECT n FROM versions") == [(str(ROWS),)] * 2
    assert [
        server.rows("FETCH 1 FROM c WITH (timeout = '20s')")[0][1] for _ in range(3)
    ] == [str(ROWS)] * 3
    until(lambda: received, [{"v": 0, "n": ROWS}, {"v": 1, "n": ROWS}])


@pytest.mark.cluster_nightly
@pytest.mark.full
def test_a_sink_with_another_key_keeps_moved_rows(tmp_path):
    server = Server(tmp_path, EDDYLINE_MEMORY_LIMIT="256MiB")
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, name int, pad text); CREATE TABLE copy (id int, name int PRIMARY KEY, pad text)",
        "CREATE SINK s INTO copy FROM t",
        "CREATE MATERIALIZED VIEW versions AS SELECT * FROM history(t)",
        f"INSERT INTO t SELECT n, n, repeat('x', 2000) FROM {SERIES}",
        "UPDATE t SET id = -id",
    )
    server.expect("SELECT count(*), max(id) FROM copy", [(str(ROWS), "-1")])
    assert server.rows("SELECT count(*), count(valid_to) FROM versions") == [
        (str(2 * ROWS), str(ROWS))
    ]


def test_rows_of_one_commit_are_not_late(tmp_path):
    server = spilling(tmp_path)
    server.run(
        "CREATE TABLE t (at timestamp, WATERMARK FOR at AS at) APPEND ONLY",
        "CREATE MATERIALIZED VIEW v AS SELECT window_start, count(*) FROM tumble(t, at, interval '1 hour') GROUP BY 1 EMIT ON WINDOW CLOSE",
        f"INSERT INTO t SELECT timestamp '2020-01-01' + n * interval '1 second' FROM {SERIES}",
    )
    assert server.rows("SELECT count(*) FROM t") == [(str(ROWS),)]
    server.expect("SELECT count FROM v ORDER BY 1", [("3599",), ("3600",)])


@pytest.mark.parametrize(
    "fault",
    [
        "transaction.step@part=error(1)",
        "transaction.step@part=exit(2)",
        "temporary_file.append=error(1)",
    ],
)
@pytest.mark.cluster_sample
def test_a_failed_commit_leaves_nothing(tmp_path, fault):
    server = spilling(tmp_path, fault)
    server.run(
        "CREATE TABLE t (id int)",
        "INSERT INTO t VALUES (0)",
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM t",
    )
    assert state(server.connection, f"INSERT INTO t SELECT n FROM {SERIES}")
    if "exit" in fault:
        server.kill()
        server.start()
    until(lambda: state(server.connection, "INSERT INTO t VALUES (0)"), None)
    assert server.rows("SELECT count(*), (SELECT * FROM v) FROM t") == [("2", "2")]
    until(lambda: spilled_bytes(server), 0)


def test_loads_run_beside_each_other_and_beside_writers(tmp_path):
    server = spilling(tmp_path)
    server.run("CREATE TABLE t (id int PRIMARY KEY, body text)")
    meeting = threading.Barrier(4, timeout=60)

    def load(number, kind):
        with (
            connect(server.url) as connection,
            connection.cursor().copy(f"COPY t FROM STDIN ({kind})") as copy,
        ):
            copy.set_types(["int4", "text"])
            for row in range(ROWS):
                copy.write_row((3 * row + number, "é\n" * 40))
            meeting.wait()

    with ThreadPoolExecutor(3) as pool:
        loads = pool.map(
            load, range(3), ["FORMAT text", "FORMAT binary", "FORMAT text"]
        )
        until(lambda: meeting.n_waiting == 3 and spilled_bytes(server) > 0, True)
        server.run("INSERT INTO t VALUES (-1, NULL)")
        meeting.wait()
        list(loads)
    assert server.rows(
        "SELECT count(*), count(DISTINCT body), max(length(body)) FROM t"
    ) == [(str(3 * ROWS + 1), "1", "80")]
    with (
        pytest.raises(psycopg.Error, match=f"line {ROWS + 1}"),
        server.connection.cursor().copy("COPY t FROM STDIN CSV") as copy,
    ):
        copy.write(f"-2,{'x' * 100}\n" * ROWS + "x,x\n")
    assert server.rows("SELECT min(id) FROM t") == [("-1",)]


def test_a_constant_default_writes_no_rows(server, postgres):
    columns = [
        "int NOT NULL DEFAULT 6 * 7",
        "varchar(3) DEFAULT 'ab   '",
        "numeric(6, 2) DEFAULT 1.005",
        "jsonb DEFAULT '{\"a\": [1]}'",
        "text[] DEFAULT '{}'",
        "timestamp(0) DEFAULT '2020-01-01 10:00:00.7'",
        "mood DEFAULT 'ok'",
    ]

    def both(*statements):
        for statement in [
            *statements,
            "SELECT t::text FROM t",
            "SELECT t::text FROM t WHERE id IN (1, 2, 9)",
            "SELECT * FROM t WHERE v = 3",
        ]:
            assert outcome(server.connection, statement) == outcome(
                postgres.connection, statement
            ), statement

    both(
        "CREATE TYPE mood AS ENUM ('ok'); CREATE TABLE t (id int PRIMARY KEY, v int); CREATE INDEX ON t (v)",
        "INSERT INTO t SELECT n, n FROM generate_series(1, 8) n",
    )
    server.run("VACUUM FULL", "CREATE MATERIALIZED VIEW old AS SELECT * FROM t")
    both("BEGIN", "ALTER TABLE t ADD c0 int DEFAULT 1")
    both(
        "UPDATE t SET v = 0",
        "CREATE MATERIALIZED VIEW undone AS SELECT c0 FROM t WITH NO DATA",
        "ROLLBACK",
    )
    both(
        *(f"ALTER TABLE t ADD c{n} {column}" for n, column in enumerate(columns)),
        "ALTER TABLE t ADD bad varchar(1) DEFAULT 'ab'",
    )
    server.run("CREATE MATERIALIZED VIEW new AS SELECT sum(c0), count(c1) FROM t")
    both(
        "ALTER TABLE t ALTER c0 SET DEFAULT 0",
        "INSERT INTO t VALUES (9)",
        "UPDATE t SET c1 = NULL WHERE id = 1",
    )
    server.restart()
    both("DELETE FROM t WHERE id = 8", "ALTER TABLE t DROP c3", "VACUUM FULL")
    both("ALTER TABLE t ALTER c2 TYPE text")
    assert server.rows("SELECT *, (SELECT count(*) FROM old) FROM new") == [
        ("294", "7", "8")
    ]
    # No row of an append-only table can be rewritten.
    server.run(
        "CREATE TABLE events (id int) APPEND ONLY; INSERT INTO events VALUES (1)"
    )
    server.run(
        *(
            f"ALTER TABLE events ADD c{n} {column}"
            for n, column in enumerate([*columns, "timestamptz(3) DEFAULT now()"])
        )
    )
    assert server.rows(
        "SELECT c0, now() - c7 BETWEEN '-1 second' AND '1 minute' FROM events"
    ) == [("42", "t")]
    assert (
        server.refusal("ALTER TABLE events ADD r float DEFAULT random()")[0] == "0A000"
    )


@pytest.mark.parametrize("prepare", [False, True])
def test_existing_rows_get_the_time_of_the_transaction(server, prepare):
    server.run("CREATE TABLE t (id int); INSERT INTO t VALUES (1)")
    with connect(server.url) as connection:
        connection.execute("BEGIN")
        connection.execute(
            "ALTER TABLE t ADD a timestamptz DEFAULT now(), ADD b timestamp DEFAULT localtimestamp",
            prepare=prepare,
        )
        assert texts(connection, "SELECT a = now(), b = localtimestamp FROM t") == [
            ("t", "t")
        ]


@pytest.mark.cluster_nightly
@pytest.mark.full
def test_a_table_larger_than_memory_is_loaded_and_changed(tmp_path):
    server = Server(tmp_path, EDDYLINE_MEMORY_LIMIT="512MiB")
    server.run("CREATE TABLE t (id int PRIMARY KEY, v int, body text)")
    with server.connection.cursor().copy("COPY t FROM STDIN") as copy:
        for first in range(0, 300_000, 100):
            copy.write(
                "".join(
                    f"{row}\t0\t{'x' * 2000}\n" for row in range(first, first + 100)
                )
            )
    server.run("UPDATE t SET v = 1", "ALTER TABLE t ADD w int DEFAULT 2")
    assert server.rows("SELECT sum(v + w) FROM t") == [("900000",)]
    server.run("TRUNCATE t")
    assert server.rows("SELECT count(*) FROM t") == [("0",)]
    assert server.resident_peak() < 512 << 20


def test_rows_that_a_transaction_inserts_before_a_rewrite_can_be_changed(server):
    server.run(
        "CREATE TABLE t (v int)",
        "BEGIN; INSERT INTO t VALUES (1), (2); ALTER TABLE t ALTER v TYPE bigint; COMMIT",
    )
    server.run("BEGIN; DELETE FROM t WHERE v = 1; UPDATE t SET v = 3; COMMIT")
    assert server.rows("SELECT * FROM t") == [("3",)]


@pytest.mark.full
def test_temporal_joins_see_the_whole_commit(tmp_path):
    # A join holds back 2 MiB, which the padded rows exceed.
    server = Server(
        tmp_path,
        EDDYLINE_FAILPOINTS="store.spill_early=error",
        EDDYLINE_MEMORY_LIMIT="128MiB",
    )
    joined = "CREATE MATERIALIZED VIEW {} AS SELECT l.pad, r.v FROM {} l JOIN {} FOR SYSTEM_TIME AS OF proctime() r ON r.id = l.v"
    load = f"INSERT INTO {{}} SELECT n, {ROWS + 1} - n, repeat('x', {{}}) FROM {SERIES}"
    server.run(
        *(
            f"CREATE TABLE {name} (id int PRIMARY KEY, v int, pad text)"
            for name in ["orders", "prices", "tree"]
        )
    )
    server.run(
        "CREATE MATERIALIZED VIEW total AS SELECT sum(v) AS pad, min(id) AS v FROM orders"
    )
    server.run(
        *(
            joined.format(*names.split())
            for names in [
                "sold orders prices",
                "parents tree tree",
                "once total prices",
            ]
        )
    )
    server.run(
        "BEGIN",
        load.format("orders", 1200),
        load.format("prices", 1300),
        "COMMIT",
        load.format("tree", 1200),
    )
    assert server.rows(
        "SELECT count(*) FROM sold UNION SELECT count(*) FROM parents"
    ) == [(str(ROWS),)]
    server.run("UPDATE prices SET v = 0", "UPDATE orders SET v = id")
    assert server.rows("SELECT v FROM once") == [(str(ROWS),)]
    server.run(
        "BEGIN; UPDATE prices SET v = -1; INSERT INTO orders VALUES (-1, 7, 'new'); COMMIT"
    )
    assert server.rows("SELECT v FROM sold WHERE pad = 'new'") == [("-1",)]
    assert server.refusal(load.format("tree", 5000))[0] == "53200"


def test_rows_without_a_key_keep_their_order(server):
    server.run(
        "CREATE TABLE quotes (id serial, at int, n int); CREATE TABLE trades AS SELECT 1 AS at"
    )
    server.run(f"INSERT INTO quotes (at, n) SELECT 0, n FROM {SERIES}")
    assert server.rows(
        "SELECT id, n FROM trades t ASOF JOIN quotes q ON t.at >= q.at"
    ) == [(str(ROWS), str(ROWS))]


@pytest.mark.full
def test_an_insert_sorts_more_rows_than_fit_in_memory(tmp_path):
    server = Server(tmp_path, EDDYLINE_MEMORY_LIMIT="256MiB")
    server.run("CREATE TABLE t (id serial, n int, pad text)")
    server.run(
        "INSERT INTO t (n, pad) SELECT n, repeat('x', 500) FROM generate_series(1, 200000) n ORDER BY n DESC"
    )
    assert server.rows("SELECT count(*) FROM t WHERE id + n = 200001") == [("200000",)]
