"""A slow view falls behind, stays consistent, says so, and catches up."""

import itertools
import random
import re
import time

import pytest

from harness import Server, connect, state, texts, until

pytestmark = pytest.mark.cluster_full

# A negative argument is a time in Unix seconds, until which the call takes 300 ms.
SLOW = """CREATE FUNCTION slow(x bigint) RETURNS bigint LANGUAGE javascript AS $$
const end = Math.min(Date.now() + 300, -Number(x) * 1000);
while (Date.now() < end) {}
return x $$"""
STATUS = "SELECT status FROM eddy_catalog.jobs WHERE name = '{}'"


def stall(server, seconds=600):
    """Commits rows that keep `slow` busy for about that long, and for at most a minute."""
    end = int(time.time()) + seconds + 1
    server.run(f"INSERT INTO t SELECT n, 0, -{end} FROM generate_series(-200, -1) n")


def release(server):
    """Makes those rows quick. The DROP ends the step that is busy with them."""
    server.run("UPDATE t SET x = 0 WHERE id < 0", "DROP MATERIALIZED VIEW own.spare")


def status(server, name="v"):
    return server.rows(STATUS.format(name))[0][0]


def catch_up(server, name="v"):
    server.expect(STATUS.format(name), [("running",)])


def noticed(connection, query):
    notices = []

    def handler(notice):
        notices.append(notice.message_primary)

    connection.add_notice_handler(handler)
    rows = texts(connection, query)
    connection.remove_notice_handler(handler)
    return rows, notices


@pytest.fixture
def ann(secured):
    secured.run(
        SLOW,
        "CREATE TABLE t (id int PRIMARY KEY, k int, x bigint)",
        "INSERT INTO t VALUES (1, 1, 10), (2, 2, 20)",
        "GRANT SELECT ON t TO ann",
    )
    connection = secured.login("ann")
    connection.execute("SET search_path = own, public")
    connection.execute("CREATE MATERIALIZED VIEW v AS SELECT id, k, slow(x) x FROM t")
    connection.execute("CREATE MATERIALIZED VIEW spare AS SELECT count(*) FROM v")
    return connection


def assert_current(server, view="own.v", query="TABLE t"):
    assert sorted(server.rows(f"TABLE {view}")) == sorted(server.rows(query))


@pytest.mark.cluster_sample
def test_writers_do_not_wait_for_the_view_of_another_role(secured, ann):
    secured.run("CREATE MATERIALIZED VIEW mine AS SELECT count(*) FROM t")
    stall(secured)
    secured.run(
        "UPDATE t SET x = 11 WHERE id = 1", "DELETE FROM t WHERE id = 2", "FLUSH"
    )
    assert secured.rows("TABLE mine") == [("201",)]
    rows, [warning] = noticed(ann, "SELECT x FROM v ORDER BY id")
    assert rows == [("10",), ("20",)]
    assert warning.startswith('materialized view "v" is lagging; its rows are as of 20')
    assert (status(secured), status(secured, "mine")) == ("lagging", "running")
    health = (
        "SELECT name, status, reason FROM eddy_catalog.health WHERE status <> 'healthy'"
    )
    secured.expect(f"{health} AND name <> 'spare'", [("v", "lagging", "fell_behind")])
    release(secured)
    catch_up(secured)
    secured.run("INSERT INTO t VALUES (3, 3, 30)")
    assert_current(secured)
    assert noticed(ann, "SELECT x FROM v WHERE id = 3") == ([("30",)], [])


@pytest.mark.parametrize("form", ["SELECT @ FROM t", "SELECT id FROM t WHERE @ = ''"])
def test_a_view_with_a_slow_expression_falls_behind(server, form):
    query = form.replace("@", "md5(repeat(s, 1000000))")
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, s text)",
        f"CREATE MATERIALIZED VIEW v WITH (may_lag = true) AS {query}",
        "SET statement_timeout = '30s'",
        "INSERT INTO t SELECT n, 'abcdefgh' FROM generate_series(1, 20000) n",
    )
    assert status(server) == "lagging"
    server.run("DROP MATERIALIZED VIEW v")


def test_the_option_decides_whether_writers_wait(secured, ann):
    create = "CREATE OR REPLACE MATERIALIZED VIEW {} AS SELECT id, k, slow(x) x FROM t"
    assert state(ann, create.format("w WITH (may_lag = false)")) == "42501"
    secured.run(create.format("w"), create.format("own.v WITH (may_lag = false)"))
    stall(secured, 2)
    assert (status(secured, "w"), status(secured)) == ("running", "running")
    assert_current(secured)
    secured.run("DROP MATERIALIZED VIEW own.v CASCADE", "DELETE FROM t")
    secured.run(create.format("w WITH (may_lag = true)"))
    stall(secured)
    assert status(secured, "w") == "lagging"


VIEWS = {
    "joined": "SELECT v.id, v.x, u.y FROM v JOIN u ON u.k = v.k",
    "sums": "SELECT k, count(*) n, sum(x) s FROM v GROUP BY k",
    "best": "SELECT id, x FROM v ORDER BY x DESC, id LIMIT 3",
    "missing": "SELECT id FROM t EXCEPT ALL SELECT id FROM v",
    "events": "SELECT k, count(*) FROM log WHERE k IN (SELECT k FROM v) GROUP BY k",
    "kinds": "SELECT bag.k, v.id FROM bag JOIN v ON v.id = bag.k",
}


def change(generator):
    key, other = generator.randrange(1, 30), generator.randrange(5)
    return generator.choice(
        [
            f"INSERT INTO t VALUES ({key}, {other}, {key * other}) ON CONFLICT (id) DO UPDATE SET k = excluded.k",
            f"UPDATE t SET x = x + 1 WHERE k = {other} AND id > 0",
            f"DELETE FROM t WHERE id = {key}",
            f"INSERT INTO u VALUES ({other}, {key}); INSERT INTO log VALUES ({other})",
            f"DELETE FROM u WHERE y % 5 = {other}",
        ]
    )


@pytest.mark.parametrize(
    "event", ["nothing", "kill", "VACUUM FULL", "TRUNCATE t", "ALTER TABLE t ADD z int"]
)
def test_readers_lag_together_and_are_consistent(secured, ann, event):
    secured.run(
        "CREATE TABLE u (k int, y int); CREATE TABLE log (k int) APPEND ONLY",
        "CREATE MATERIALIZED VIEW bag AS SELECT k FROM u UNION ALL SELECT k FROM log",
        "GRANT SELECT ON u, log, bag TO ann",
    )
    for name, query in VIEWS.items():
        ann.execute(f"CREATE MATERIALIZED VIEW {name} AS {query}")
    ann.execute("CREATE INDEX ON v (k)")
    generator = random.Random(event)
    secured.run(*(change(generator) for _ in range(20)))
    stall(secured)
    secured.run(*(change(generator) for _ in range(20)))
    assert {status(secured, name) for name in VIEWS} == {"lagging"}
    if event == "kill":
        secured.restart()
    elif event != "nothing":
        secured.run(event)
    secured.run("SET search_path = own, public")
    release(secured)

    def has_caught_up():
        secured.run(change(generator))
        sums = f"SELECT count(*) FROM (TABLE sums EXCEPT ({VIEWS['sums']})) x"
        assert secured.rows(f"SELECT count(*), ({sums}) FROM missing") == [("0", "0")]
        return status(secured) == "running"

    until(has_caught_up, True)
    secured.run(*(change(generator) for _ in range(5)))
    assert_current(secured, "v", "SELECT id, k, x FROM t")
    for name, query in VIEWS.items():
        assert_current(secured, name, query)


def test_a_lagging_view_can_be_replaced_or_dropped(secured, ann):
    ann.execute("CREATE MATERIALIZED VIEW w AS SELECT slow(x) FROM t")
    stall(secured)
    assert (status(secured), status(secured, "w")) == ("lagging", "lagging")
    ann.execute("DROP MATERIALIZED VIEW w, spare")
    ann.execute("CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT * FROM t")
    catch_up(secured)
    assert_current(secured)


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE MATERIALIZED VIEW w AS TABLE own.v",
        "SET allow_state_loss = on; ALTER TABLE t ALTER k TYPE bigint",
        "ALTER MATERIALIZED VIEW own.v SET PARALLELISM = 3",
    ],
)
def test_a_statement_that_needs_the_view_waits_for_it(secured, ann, statement):
    stall(secured, 2)
    secured.run(
        "DELETE FROM t WHERE id = 1", statement, "INSERT INTO t VALUES (3, 3, 3)"
    )
    assert_current(secured)
    assert_current(secured, "w" if " w " in statement else "own.v")


@pytest.mark.full
def test_a_large_commit_does_not_wait_and_is_caught_up_in_parts(limited):
    limited.run(
        SLOW,
        "CREATE TABLE t (id int PRIMARY KEY, k text, x bigint)",
        "CREATE MATERIALIZED VIEW v WITH (may_lag = true) AS SELECT id, k, slow(x) x FROM t",
    )
    limited.run(
        f"INSERT INTO t SELECT n, repeat(md5(n::text), 300), -{int(time.time()) + 30}"
        " FROM generate_series(1, 60000) n"
    )
    assert status(limited) == "lagging"

    def has_caught_up():
        assert limited.rows("SELECT count(*) FROM v")[0][0] in ("0", "60000")
        return status(limited) == "running"

    until(has_caught_up, True)
    assert limited.rows("SELECT count(*) FROM v JOIN t USING (id, x)") == [("60000",)]
    print(f"peak: {limited.resident_peak() >> 20} MiB")
    assert limited.resident_peak() < 1.15 * (512 << 20)


def test_readers_of_a_lagging_view_neither_wait_nor_fail(secured, ann):
    secured.run("SET statement_timeout = '20s'", "CREATE TABLE copy (x bigint)")
    secured.run("INSERT INTO t VALUES (3, 3, 30)", "FLUSH")
    # Barriers without rows follow the checkpoint.
    time.sleep(0.5)
    before = secured.rows("SELECT sum(x) FROM own.v")
    stall(secured)
    for _ in range(3):
        assert secured.rows("SELECT sum(x) FROM own.v") == before
        secured.run("INSERT INTO copy SELECT x FROM own.v")
        secured.run("UPDATE t SET k = (SELECT max(k) FROM own.v) WHERE id = 1")
        time.sleep(0.2)


def test_the_warning_gives_the_time_of_the_rows(tmp_path):
    server = Server(tmp_path / "server", EDDYLINE_TIME_TRAVEL_RETENTION="1h")
    server.run(
        SLOW,
        "CREATE TABLE t (id int PRIMARY KEY, k int, x bigint)",
        "CREATE MATERIALIZED VIEW v WITH (may_lag = true) AS SELECT slow(x) FROM t",
        "INSERT INTO t VALUES (1, 1, 1)",
    )
    stall(server)
    for _ in range(3):
        rows, [warning] = noticed(server.connection, "SELECT count(*) FROM v")
        as_of = re.search(r"as of (.*) \(", warning)[1]
        then = f"SELECT count(*) FROM t FOR SYSTEM_TIME AS OF '{as_of}'"
        assert rows == server.rows(then) == [("1",)]
        time.sleep(0.2)


def test_a_view_whose_history_is_kept_does_not_lag(secured, ann):
    ann.execute("CREATE MATERIALIZED VIEW h AS SELECT * FROM history(v)")
    stall(secured, 2)
    assert status(secured) == "running"


def test_a_waiting_statement_does_not_make_writers_wait(secured, ann):
    stall(secured)
    ann.pgconn.send_query(b"CREATE MATERIALIZED VIEW w AS TABLE v")
    secured.run("SET statement_timeout = '9s'")
    for key in range(3, 13):
        secured.run(f"INSERT INTO t VALUES ({key}, 0, 0)")
        time.sleep(0.2)


def test_an_input_is_replaced_when_its_reader_has_caught_up(secured, ann):
    create = (
        "CREATE OR REPLACE MATERIALIZED VIEW one AS SELECT {} AS id FROM t WHERE id = 1"
    )
    secured.run(create.format("id"), "GRANT SELECT ON one TO ann")
    ann.execute("CREATE MATERIALIZED VIEW j AS SELECT x FROM v JOIN one USING (id)")
    stall(secured, 2)
    secured.run(create.format("id + 1"))
    assert secured.rows("TABLE own.j") == [("20",)]


def with_reader(server):
    """A table of root's, and a connection of a role that may only read it."""
    server.run(
        SLOW,
        "CREATE TABLE t (id int PRIMARY KEY, k int, x bigint)",
        "CREATE USER bob; GRANT SELECT ON t TO bob; CREATE SCHEMA bob AUTHORIZATION bob",
    )
    return connect(server.url, user="bob")


def test_writers_do_not_wait_for_the_backfill_of_another_role(server):
    with with_reader(server) as bob:
        stall(server)
        bob.execute("SET background_ddl = on")
        bob.execute("CREATE MATERIALIZED VIEW bob.v AS SELECT id, slow(x) FROM t")
        server.run("SET statement_timeout = '25s'")
        for key in range(3):
            server.run(f"INSERT INTO t VALUES ({key}, 0, 0)")
        assert status(server) == "creating"
        server.run("UPDATE t SET x = 0 WHERE id < 0")
        catch_up(server)
        assert_current(server, "bob.v", "SELECT id, x FROM t")


@pytest.mark.parametrize(
    "reader",
    [
        "MATERIALIZED VIEW bob.v AS SELECT slow(x) FROM t WHERE to_timestamp(k) < now()",
        "SINK bob.v AS SELECT slow(x) FROM t WITH (connector = 'blackhole')",
    ],
    ids=["view", "sink"],
)
def test_a_slow_job_of_another_role_that_cannot_lag_is_quarantined(tmp_path, reader):
    server = Server(tmp_path / "server", EDDYLINE_FAILPOINTS="actors_work_limit=error")
    with with_reader(server) as bob:
        bob.execute(f"CREATE {reader}")
        server.run("SET statement_timeout = '25s'")
        stall(server)
        server.run("INSERT INTO t VALUES (1, 0, 0)")
    reason = (
        "SELECT status, reason LIKE '%writers of another role%' FROM eddy_catalog.jobs"
    )
    server.expect(f"{reason} WHERE name = 'v'", [("quarantined", "t")])


@pytest.mark.parametrize(
    ("link", "written"),
    [
        ("SINK bob.s INTO bob.o FROM t", "t"),
        ("MATERIALIZED VIEW bob.j AS SELECT id FROM t JOIN bob.o USING (id)", "bob.o"),
    ],
    ids=["sink", "join"],
)
def test_a_view_of_a_table_that_its_owner_links_to_another_role_falls_behind(
    server, link, written
):
    with with_reader(server) as bob:
        bob.execute("CREATE TABLE bob.o (id int PRIMARY KEY, k int, x bigint)")
        bob.execute("CREATE MATERIALIZED VIEW bob.v AS SELECT id, slow(x) FROM bob.o")
        bob.execute(f"CREATE {link}")
    server.run(
        "SET statement_timeout = '25s'",
        f"INSERT INTO {written} SELECT n, 0, -1e10 FROM generate_series(-200, -1) n",
        "INSERT INTO t VALUES (1, 0, 0)",
    )
    server.expect(STATUS.format("v"), [("lagging",)])
    server.run("DROP MATERIALIZED VIEW bob.v")


@pytest.mark.full
def test_many_views_step_while_others_rejoin(server):
    """The barriers of a step must not reach the inputs, which may be starting or busy."""
    server.run(
        SLOW,
        "CREATE TABLE t (id int PRIMARY KEY, k int, x bigint)",
        "SET statement_timeout = '40s'",
    )
    views = [f"v{n}" for n in range(12)]
    for view in views:
        server.run(
            f"CREATE MATERIALIZED VIEW {view} WITH (may_lag = true)"
            " AS SELECT id, k, slow(x) x FROM t"
        )
    keys = itertools.count()
    for _ in range(3):
        stall(server, 2)
        server.run("DELETE FROM t WHERE id < 0")

        def behind():
            server.run(f"INSERT INTO t VALUES ({next(keys)}, 0, 0)")
            return server.rows(
                "SELECT 1 FROM eddy_catalog.jobs WHERE status <> 'running'"
            )

        until(behind, [], 120)
    for view in views:
        assert_current(server, view)
