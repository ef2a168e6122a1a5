"""Concurrent sessions have the results that they have in PostgreSQL. Every test runs on
both, except where the design differs.
"""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import TIMEOUT, Server, server_scope
from transactions.interleaving import Sessions

WRITES = {
    "INSERT": "INSERT INTO t VALUES (3, 30)",
    "COPY": "COPY t (id, v) FROM STDIN (FORMAT csv) <<< 3,30",
    "MERGE": "MERGE INTO t USING (VALUES (3, 30)) s (id, v) ON t.id = s.id WHEN NOT MATCHED THEN INSERT VALUES (s.id, s.v)",
    "prepared": "prepared INSERT INTO t VALUES (3, 30)",
    "EXECUTE": "EXECUTE put (3, 30)",
}
# A statement, its result once the row (3, 10) is committed, and a check.
DDL = {
    "ADD COLUMN": (
        "ALTER TABLE t ADD c int NOT NULL DEFAULT 5",
        "",
        "SELECT c FROM t => 5, 5, 5",
    ),
    "TYPE": (
        "ALTER TABLE t ALTER v TYPE bigint USING v + 1",
        "",
        "TABLE t => 1 11, 2 21, 3 11",
    ),
    "RENAME": (
        "ALTER TABLE t RENAME TO renamed",
        "",
        "SELECT id FROM renamed => 1, 2, 3",
    ),
    "TRUNCATE": ("TRUNCATE t", "", "TABLE t => no rows"),
    "DROP": ("DROP TABLE t", "", "TABLE t => error 42P01"),
    "CHECK": (
        "ALTER TABLE t ADD CHECK (id < 3)",
        "=> error 23514",
        "SELECT id FROM t => 1, 2, 3",
    ),
    "UNIQUE": (
        "CREATE UNIQUE INDEX ON t (v)",
        "=> error 23505",
        "SELECT id FROM t => 1, 2, 3",
    ),
}
eddyline_only = pytest.mark.parametrize(
    "system",
    [pytest.param("eddyline", marks=pytest.mark.cluster_sample)],
    indirect=True,
)


@pytest.fixture(scope="module")
def eddyline_server(tmp_path_factory, request):
    with server_scope() as scope:
        server = Server(tmp_path_factory.mktemp("server"))
        request.addfinalizer(scope.pop_all().close)
    return server


@pytest.fixture(
    params=["postgres", pytest.param("eddyline", marks=pytest.mark.cluster_sample)]
)
def system(request):
    return request.param


@pytest.fixture
def sessions(request, system):
    with contextlib.closing(
        Sessions(request.getfixturevalue(f"{system}_server").url)
    ) as opened:
        yield opened


@pytest.mark.parametrize("ddl", DDL)
def test_asynchronous_commit_precedes_ddl(sessions, ddl):
    statement, result, check = DDL[ddl]
    sessions.run(f"""
        a: SET synchronous_commit = off
        a: INSERT INTO t VALUES (3, 10)
        a: {statement} {result}
        a: {check}""")


@pytest.mark.parametrize(
    "step",
    [
        "a: INSERT INTO child VALUES (3)",
        "b: INSERT INTO child VALUES (3)",
        "b: SELECT v FROM t WHERE id = 3 => 30",
        "b: DELETE FROM t WHERE id = 3 RETURNING v => 30",
    ],
)
def test_asynchronous_commit_is_visible(sessions, step):
    sessions.run(f"""
        b: SELECT 1
        a: SET synchronous_commit = off
        a: INSERT INTO t VALUES (3, 30)
        {step}""")


@pytest.mark.parametrize(
    "lock",
    [
        "SELECT pg_advisory_xact_lock(1)",
        "LOCK TABLE t",
        "SELECT 1 FROM t WHERE id = 2 FOR UPDATE",
    ],
)
def test_asynchronous_commit_precedes_the_release_of_locks(sessions, lock):
    def increment(connection):
        connection.execute("SET synchronous_commit = off")
        for _ in range(25):
            with connection.transaction():
                connection.execute(lock)
                (value,) = connection.execute("SELECT v FROM t WHERE id = 1").fetchone()
                connection.execute(f"UPDATE t SET v = {value + 1} WHERE id = 1")

    sessions.run("a: UPDATE t SET v = 0")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, [sessions[name] for name in "abcd"]))
    sessions.step("a: SELECT v FROM t WHERE id = 1 => 100")


def test_asynchronous_commit_precedes_its_notification(sessions):
    sessions.run("""
        a: SET synchronous_commit = off; TABLE t
        b: LISTEN changed""")
    for value in range(20):
        writer = sessions.pool.submit(
            sessions["a"].execute,
            f"BEGIN; UPDATE t SET v = {value}; NOTIFY changed; COMMIT",
        )
        try:
            assert list(sessions["b"].notifies(timeout=TIMEOUT, stop_after=1))
            sessions.step(f"b: SELECT v FROM t WHERE id = 1 => {value}")
        finally:
            writer.result()


def test_now_archives_every_row_that_it_deletes(sessions):
    sessions.run("""
        a: CREATE TABLE archive (id int, at timestamptz); INSERT INTO events VALUES (1, '2020-01-01')
        a: BEGIN; INSERT INTO archive SELECT * FROM events WHERE at < now(); SELECT pg_sleep(0.01)
        b: INSERT INTO events VALUES (2); SELECT pg_sleep(0.01)
        a: DELETE FROM events WHERE at < now(); COMMIT
        a: SELECT id FROM archive UNION ALL SELECT id FROM events => 1, 2""")


@pytest.mark.parametrize(
    "write",
    [
        "INSERT INTO events VALUES (2, current_timestamp), (3, transaction_timestamp()), (4, localtimestamp)",
        "INSERT INTO events VALUES (2)",
        "COPY events (id) FROM STDIN <<< 2",
        "INSERT INTO events VALUES (0) ON CONFLICT (id) DO UPDATE SET at = now()",
        "UPDATE events SET at = DEFAULT WHERE id = 0",
        "MERGE INTO events USING (VALUES (2)) s (id) ON events.id = s.id WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id)",
        "DELETE FROM events WHERE id = 0 RETURNING at = now() => True",
        "prepared INSERT INTO events VALUES (9, now())",
        "SAVEPOINT s; ROLLBACK TO s; INSERT INTO events SELECT 2, (SELECT now())",
    ],
)
def test_now_is_the_time_of_the_transaction(sessions, write):
    sessions.run(f"""
        a: prepared INSERT INTO events VALUES (9, now())
        a: DELETE FROM events
        a: BEGIN; INSERT INTO events VALUES (0, now()), (1, now()); SELECT pg_sleep(0.01)
        a: {write}
        a: SELECT DISTINCT at = now() FROM events => True
        a: COMMIT
        a: SELECT count(DISTINCT at), max(at) < now() FROM events => 1 True""")


def test_now_starts_at_begin_and_other_clocks_advance(sessions):
    sessions.run("""
        a: BEGIN
        b: SELECT pg_sleep(0.01)
        b: INSERT INTO events VALUES (1); SELECT pg_sleep(0.01)
        a: SELECT now() < at, at < statement_timestamp(), statement_timestamp() <= clock_timestamp() FROM events => True True True
        a: COMMIT; SELECT pg_sleep(0.01)
        a: INSERT INTO events VALUES (2); SELECT pg_sleep(0.01); INSERT INTO events VALUES (3)
        a: SELECT count(DISTINCT at) FROM events => 2""")


@pytest.mark.parametrize("write", WRITES)
def test_waiting_write_binds_to_a_rebuilt_table(sessions, write):
    sessions.run(f"""
        b: PREPARE put (int, int) AS INSERT INTO t VALUES ($1, $2)
        b: {WRITES[write]}
        b: DELETE FROM t WHERE id = 3
        a: BEGIN; ALTER TABLE t RENAME TO old; CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t SELECT * FROM old
        b: {WRITES[write]} => waits
        a: DROP TABLE old; COMMIT
        b: ...
        a: TABLE t => 1 10, 2 20, 3 30""")


@pytest.mark.parametrize("write", ["INSERT", "COPY", "MERGE", "prepared"])
def test_waiting_write_binds_to_a_swapped_table(sessions, write):
    sessions.run(f"""
        a: BEGIN; LOCK TABLE t, spare
        b: BEGIN
        b: {WRITES[write]} => waits
        a: ALTER TABLE t RENAME TO old; ALTER TABLE spare RENAME TO t; ALTER TABLE old RENAME TO spare; COMMIT
        b: ...
        b: COMMIT
        a: TABLE t => 3 30
        a: TABLE spare => 1 10, 2 20""")


@pytest.mark.parametrize(
    ("ddl", "end", "result"),
    [
        ("DROP TABLE t", "COMMIT", "error 42P01"),
        ("DROP TABLE t", "ROLLBACK", "3 30"),
        ("SAVEPOINT s; DROP TABLE t", "ROLLBACK TO s", "3 30"),
        ("TRUNCATE t", "COMMIT", "3 30"),
        ("ALTER TABLE t ADD c int DEFAULT 5", "COMMIT", "3 30 5"),
        ("ALTER TABLE t DROP v", "COMMIT", "error 42703"),
        ("ALTER TABLE t ADD CHECK (v < 30)", "COMMIT", "error 23514"),
    ],
)
def test_write_waits_for_ddl(sessions, ddl, end, result):
    sessions.run(f"""
        a: BEGIN; {ddl}
        b: INSERT INTO t (id, v) VALUES (3, 30) RETURNING * => waits
        a: {end}
        b: ... => {result}""")
    if not result.startswith("error"):
        sessions.step(f"b: SELECT * FROM t WHERE id = 3 => {result}")


@pytest.mark.parametrize("ddl", DDL)
def test_ddl_waits_for_an_open_writer(sessions, ddl):
    statement, result, check = DDL[ddl]
    sessions.run(f"""
        a: BEGIN; INSERT INTO t VALUES (3, 0)
        b: {statement} => waits
        a: UPDATE t SET v = 10 WHERE id = 3; COMMIT
        b: ... {result}
        a: {check}""")


def test_ddl_waits_for_ddl_until_its_lock_timeout(sessions):
    sessions.run("""
        a: BEGIN; ALTER TABLE t ADD c int DEFAULT 5
        c: SET lock_timeout = '20ms'
        c: DROP TABLE t => error 55P03
        b: ALTER TABLE t ADD d int DEFAULT 6 => waits
        a: COMMIT
        b: ...
        a: TABLE t => 1 10 5 6, 2 20 5 6""")


@eddyline_only
@pytest.mark.parametrize(
    "statement",
    [
        "LOCK TABLE t",
        "UPDATE t SET v = 0",
        *(statement for statement, _, _ in DDL.values()),
    ],
)
def test_readers_are_never_blocked(sessions, statement):
    sessions.run(f"""
        a: BEGIN; {statement}
        b: TABLE t => 1 10, 2 20
        b: BEGIN ISOLATION LEVEL REPEATABLE READ
        b: SELECT v FROM t WHERE id = 1 => 10
        a: COMMIT""")


@pytest.mark.parametrize(
    ("ddl", "rows"),
    [
        ("ALTER TABLE fresh ADD z int DEFAULT 4", "1 4"),
        (
            "ALTER TABLE fresh ADD z int DEFAULT 4; INSERT INTO fresh VALUES (2, 5); ALTER TABLE fresh ADD y int DEFAULT 6",
            "1 4 6, 2 5 6",
        ),
        (
            "ALTER TABLE fresh ADD z int; UPDATE fresh SET z = 4; ALTER TABLE fresh DROP id",
            "4",
        ),
        ("ALTER TABLE fresh ALTER id TYPE bigint USING id + 1", "2"),
        ("TRUNCATE fresh; INSERT INTO fresh VALUES (2)", "2"),
    ],
)
def test_staged_ddl_does_not_conflict_with_itself(sessions, ddl, rows):
    sessions.run(f"""
        a: BEGIN; CREATE TABLE fresh (id int); INSERT INTO fresh VALUES (1)
        a: {ddl}
        a: COMMIT
        b: TABLE fresh => {rows}""")


def test_foreign_key_blocks_for_update(sessions):
    sessions.run("""
        b: BEGIN; INSERT INTO child VALUES (1)
        a: BEGIN; SELECT id FROM t WHERE id = 1 FOR UPDATE => waits
        b: COMMIT
        a: ...
        a: DELETE FROM t WHERE id = 1 AND NOT EXISTS (SELECT 1 FROM child WHERE parent = id) RETURNING id => no rows
        a: COMMIT
        a: TABLE child => 1""")


def test_cascade_conflicts_with_a_child_outside_its_snapshot(sessions):
    sessions.run("""
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; INSERT INTO child VALUES (2)
        b: INSERT INTO child VALUES (1)
        a: DELETE FROM t WHERE id = 2
        a: DELETE FROM t => error 40001""")


@pytest.mark.parametrize(
    ("action", "ddl", "result", "rows"),
    [
        ("CASCADE", "ADD z int", "1", "no rows"),
        ("SET NULL", "ADD z int DEFAULT 3", "1", "2 None 77 3"),
        ("CASCADE", "DROP CONSTRAINT link", "1", "2 1 77"),
        ("SET NULL", "ALTER p SET NOT NULL", "error 23502", "2 1 77"),
        ("SET NULL", "ADD CHECK (p IS NOT NULL)", "error 23514", "2 1 77"),
    ],
)
def test_cascade_waits_for_ddl_on_the_child(sessions, action, ddl, result, rows):
    sessions.run(f"""
        a: CREATE TABLE d (k int PRIMARY KEY, p int CONSTRAINT link REFERENCES t ON DELETE {action}, x int); INSERT INTO d VALUES (2, 1, 77)
        a: BEGIN; ALTER TABLE d {ddl}
        b: DELETE FROM t WHERE id = 1 RETURNING id => waits
        a: COMMIT
        b: ... => {result}
        b: TABLE d => {rows}""")


def test_a_removed_reference_does_not_block_for_update(sessions):
    sessions.run("""
        a: INSERT INTO child VALUES (1), (2)
        a: BEGIN; DELETE FROM child WHERE parent = 1
        b: BEGIN; SELECT id FROM t FOR UPDATE NOWAIT
        a: DELETE FROM child RETURNING parent => 2""")


def test_a_write_of_no_rows_blocks_ddl(sessions):
    sessions.run("""
        a: BEGIN; UPDATE t SET v = 0 WHERE id = 9
        b: ALTER TABLE t DROP v => waits
        a: COMMIT
        b: ...""")


def test_version_conflict_ignores_a_row_that_came_and_went(sessions):
    sessions.run("""
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t
        b: INSERT INTO t VALUES (3, 30)
        b: DELETE FROM t WHERE id = 3
        a: INSERT INTO t VALUES (3, 31); COMMIT
        b: SELECT v FROM t WHERE id = 3 => 31""")


@eddyline_only
def test_asynchronous_commit_precedes_a_read_of_durable_rows(sessions):
    sessions.run("""
        a: SET synchronous_commit = off; SET read_freshness = committed
        a: INSERT INTO t VALUES (3, 30)
        a: SELECT v FROM t WHERE id = 3 => 30""")


@pytest.mark.parametrize("option", ["SKIP LOCKED", "NOWAIT", "OF t"])
def test_locking_clause_waits_for_ddl(sessions, option):
    sessions.run(f"""
        a: BEGIN; ALTER TABLE t ADD z int
        b: SELECT id FROM t FOR UPDATE {option} => waits
        a: COMMIT
        b: ... => 1, 2""")


def test_foreign_key_waits_for_for_update(sessions):
    sessions.run("""
        a: BEGIN; SELECT id FROM t WHERE id = 1 FOR UPDATE
        b: INSERT INTO child VALUES (2)
        b: INSERT INTO child VALUES (1) => waits
        a: DELETE FROM t WHERE id = 1; COMMIT
        b: ... => error 23503""")


def test_foreign_key_to_a_unique_column_locks_the_row(sessions):
    sessions.run("""
        a: ALTER TABLE t ADD UNIQUE (v); CREATE TABLE referrer (v int REFERENCES t (v))
        b: BEGIN; INSERT INTO referrer VALUES (10)
        a: SELECT id FROM t FOR UPDATE SKIP LOCKED => 2
        a: SELECT id FROM t FOR UPDATE NOWAIT => error 55P03""")


@pytest.mark.parametrize(
    "statement",
    [
        *(
            f"SELECT id FROM t FOR {mode}"
            for mode in ("KEY SHARE", "SHARE", "NO KEY UPDATE")
        ),
        "UPDATE t SET v = 0",
    ],
)
def test_foreign_key_admits_weaker_locks(sessions, statement):
    sessions.run(f"""
        b: BEGIN; INSERT INTO child VALUES (1)
        a: BEGIN; {statement}
        b: INSERT INTO child VALUES (2); COMMIT
        a: COMMIT
        a: TABLE child => 1, 2""")


@pytest.mark.parametrize(
    ("held", "compatible"),
    [("KEY SHARE", 3), ("SHARE", 2), ("NO KEY UPDATE", 1), ("UPDATE", 0)],
)
def test_row_lock_modes_conflict(sessions, held, compatible):
    sessions.run(f"a: BEGIN; SELECT id FROM t WHERE id = 1 FOR {held}")
    for strength, mode in enumerate(["KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE"]):
        sessions.step(
            f"b: SELECT id FROM t WHERE id = 1 FOR {mode} NOWAIT => {1 if strength < compatible else 'error 55P03'}"
        )


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM t WHERE id = 1",
        "UPDATE t SET id = 9 WHERE id = 1",
        "INSERT INTO t VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET id = 9",
        "WITH d AS (DELETE FROM t WHERE id = 1 RETURNING id) SELECT * FROM d",
    ],
)
def test_key_share_blocks_only_the_removal_of_its_key(sessions, statement):
    sessions.run(f"""
        a: BEGIN; SELECT id FROM t WHERE id = 1 FOR KEY SHARE
        b: UPDATE t SET id = id, v = 7 WHERE id = 1; DELETE FROM t WHERE id = 2
        b: {statement} => waits
        a: COMMIT
        b: ...
        a: SELECT count(*) FROM t WHERE id < 3 => 0""")


def test_key_share_holder_updates_while_a_delete_waits(sessions):
    sessions.run("""
        a: BEGIN; SELECT id FROM t WHERE id = 1 FOR KEY SHARE
        b: DELETE FROM t WHERE id = 1 RETURNING v => waits
        a: UPDATE t SET v = 7 WHERE id = 1; COMMIT
        b: ... => 7""")


@pytest.mark.parametrize(
    ("held", "value"),
    [("SELECT id FROM t WHERE id = 1 FOR KEY SHARE", 9), ("DROP INDEX by_v", 2)],
)
def test_update_of_a_unique_key_waits(sessions, held, value):
    sessions.run(f"""
        a: UPDATE t SET v = id
        a: CREATE UNIQUE INDEX by_v ON t (v)
        a: BEGIN; {held}
        b: UPDATE t SET v = {value} WHERE id = 1 RETURNING v => waits
        a: COMMIT
        b: ... => {value}""")


@pytest.mark.parametrize(
    "clauses",
    [
        "FOR UPDATE SKIP LOCKED LIMIT 1",
        "LIMIT 1 FOR UPDATE SKIP LOCKED",
        "FOR UPDATE OF t SKIP LOCKED OFFSET 0 FETCH FIRST ROW ONLY",
    ],
)
def test_locking_clause_precedes_or_follows_limit(sessions, clauses):
    sessions.run(f"""
        a: BEGIN
        a: SELECT id FROM t ORDER BY id {clauses} => 1
        b: SELECT id FROM t ORDER BY id {clauses} => 2""")


@pytest.mark.parametrize(
    ("end", "result"), [("COMMIT", "error 40001"), ("ROLLBACK", "1")]
)
def test_version_conflict_prevents_a_double_booking(sessions, end, result):
    sessions.run(f"""
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE t SET id = id WHERE id = 1
        b: BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE spare
        b: UPDATE t SET id = id WHERE id = 1 RETURNING id => waits
        a: INSERT INTO spare SELECT 1, 1 WHERE NOT EXISTS (SELECT 1 FROM spare); {end}
        b: ... => {result}""")


@pytest.mark.parametrize(
    ("change", "reversal", "statement"),
    [
        (
            "UPDATE t SET v = 11",
            "UPDATE t SET v = 10",
            "UPDATE t SET v = 12 WHERE id = 1",
        ),
        (
            "UPDATE t SET v = 11",
            "UPDATE t SET v = 10",
            "SELECT id FROM t WHERE id = 1 FOR UPDATE",
        ),
        (
            "BEGIN; UPDATE t SET v = 11",
            "UPDATE t SET v = 10; COMMIT",
            "DELETE FROM t WHERE id = 1",
        ),
        (
            "DELETE FROM t",
            "INSERT INTO t VALUES (1, 10)",
            "INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET v = 0",
        ),
    ],
)
def test_version_conflict_follows_a_reversed_change(
    sessions, change, reversal, statement
):
    sessions.run(f"""
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t
        b: {change}
        b: {reversal}
        a: {statement} => error 40001""")


def test_version_conflict_needs_a_write_to_the_same_row(sessions):
    sessions.run("""
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t
        b: SELECT id FROM t FOR UPDATE; UPDATE t SET v = 21 WHERE id = 2; INSERT INTO child VALUES (1)
        a: UPDATE t SET v = v + 1 WHERE id = 1; UPDATE t SET v = v + 1 WHERE id = 1; COMMIT
        a: TABLE t => 1 12, 2 21""")


@pytest.mark.parametrize("rows", [100, 10_050])
def test_load_waits_for_row_locks(sessions, system, rows):
    replace = (
        " ON CONFLICT (id) DO UPDATE SET v = excluded.v" if system == "postgres" else ""
    )
    sessions.run(f"""
        b: BEGIN; UPDATE t SET v = v + 1 WHERE id = 1
        a: INSERT INTO t SELECT n, 7 FROM generate_series(1, {rows}) n{replace} => waits
        b: SELECT pg_sleep(0.3)
        a: ... => waits
        b: COMMIT
        a: ...
        a: SELECT v, count(*) FROM t GROUP BY v => 7 {rows}""")


@pytest.mark.parametrize(
    ("ddl", "check"),
    [
        ("ADD w int NOT NULL DEFAULT 4", "TABLE t => 1 10 4, 2 20 4"),
        (
            "ADD w int DEFAULT 4; ALTER TABLE t ALTER w SET DEFAULT 5",
            "SELECT w FROM t WHERE id = 1 => 4",
        ),
        (
            "ADD w int DEFAULT 4; UPDATE t SET w = 5",
            "SELECT count(*) FROM t WHERE w = 4 => 2",
        ),
        ("DROP v; ALTER TABLE t ADD v int", "TABLE t => 1 None, 2 None"),
    ],
)
def test_old_snapshot_reads_with_the_new_catalog(sessions, ddl, check):
    sessions.run(f"""
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE spare
        b: ALTER TABLE t {ddl}
        a: {check}""")


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM t WHERE id IN ({})",
        "MERGE INTO t USING ({}) s ON id = n WHEN MATCHED THEN DELETE",
    ],
)
@pytest.mark.parametrize(
    ("kind", "change"),
    [
        (
            "TABLE",
            "ALTER TABLE picked RENAME TO replaced; CREATE TABLE picked AS SELECT 2 AS n",
        ),
        ("TABLE", "ALTER TABLE picked DROP n; ALTER TABLE picked ADD n int DEFAULT 2"),
        ("VIEW", "CREATE OR REPLACE VIEW picked AS SELECT 0 AS other, 2 AS n"),
    ],
)
def test_waiting_write_binds_what_it_reads(sessions, statement, kind, change):
    sessions.run(f"""
        a: CREATE {kind} picked AS SELECT 0 AS other, 1 AS n
        a: BEGIN; LOCK t; {change}
        b: {statement.format("SELECT n FROM picked")} => waits
        a: COMMIT
        b: ...
        a: SELECT id FROM t => 1""")


@pytest.mark.parametrize(
    ("statement", "with_index", "without"),
    [
        (
            "INSERT INTO t VALUES (3, 10) ON CONFLICT DO NOTHING RETURNING id",
            "no rows",
            "3",
        ),
        ("UPDATE t SET v = v WHERE v = 10 RETURNING id", "1", "1"),
    ],
)
def test_waiting_write_binds_to_the_current_indexes(
    sessions, statement, with_index, without
):
    sessions.run(f"""
        a: BEGIN; CREATE UNIQUE INDEX by_v ON t (v)
        b: {statement} => waits
        a: COMMIT
        b: ... => {with_index}
        a: BEGIN; DROP INDEX by_v
        b: {statement} => waits
        c: SELECT id FROM t WHERE v = 20 FOR UPDATE => waits
        a: COMMIT
        b: ... => {without}
        c: ... => 2""")


@pytest.mark.parametrize(
    "waiting",
    [
        "SELECT id FROM t WHERE id = 1 FOR UPDATE",
        "DELETE FROM t WHERE id = 1 RETURNING id",
    ],
)
def test_referencing_transaction_locks_the_parent_before_its_waiter(sessions, waiting):
    sessions.run(f"""
        a: BEGIN; INSERT INTO child VALUES (1)
        b: {waiting} => waits
        a: UPDATE t SET v = 0 WHERE id = 1; SELECT id FROM t WHERE id = 1 FOR UPDATE; COMMIT
        b: ... => 1""")


@pytest.mark.parametrize(("order", "first", "second"), [("ASC", 1, 2), ("DESC", 2, 1)])
def test_ordered_locking_does_not_deadlock(sessions, order, first, second):
    sessions.run(f"""
        a: BEGIN; UPDATE t SET v = 3 WHERE id = {first}
        b: SELECT v FROM t ORDER BY id {order} FOR UPDATE => waits
        a: UPDATE t SET v = 4 WHERE id = {second}; COMMIT
        b: ... => 3, 4""")


@pytest.mark.parametrize(
    ("change", "result"),
    [("UPDATE t SET v = 0", "10"), ("DELETE FROM t", "error 40001")],
)
def test_key_share_in_a_snapshot_conflicts_only_with_a_removal(
    sessions, change, result
):
    sessions.run(f"""
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t
        b: {change}
        a: SELECT v FROM t WHERE id = 1 FOR KEY SHARE => {result}""")


def test_waiting_insert_does_not_copy_a_dropped_column(sessions):
    sessions.run("""
        a: BEGIN; LOCK spare; ALTER TABLE t DROP v; ALTER TABLE t ADD v int DEFAULT 8
        b: INSERT INTO spare SELECT id, v FROM t RETURNING v => waits
        a: COMMIT
        b: ... => 8, 8""")
