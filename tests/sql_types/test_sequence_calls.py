"""`currval` and `lastval` read the number of their own row, and defaults call the
session's functions on every path of a write.
"""

import pytest

from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full

NUMBERED = """CREATE SEQUENCE s
CREATE TABLE t (n int, code text DEFAULT 'A-' || nextval('s'), c int DEFAULT currval('s'), mine boolean DEFAULT (current_user IS NOT NULL))"""


def test_currval_reads_the_number_of_its_own_row(postgres, server):
    agree(
        postgres,
        server,
        """CREATE SEQUENCE s
        SELECT nextval('s')
        CREATE TABLE t (n int, before int DEFAULT currval('s'), id int DEFAULT nextval('s'), c int DEFAULT CURRVAL('s'), l int DEFAULT lastval())
        INSERT INTO t (n) VALUES (1)
        INSERT INTO t (n) VALUES (2), (3)
        INSERT INTO t (n) SELECT generate_series(4, 600)
        INSERT INTO t DEFAULT VALUES
        TABLE t
        SELECT g, nextval('s'), currval('s'), lastval() FROM generate_series(1, 3) g
        CREATE TABLE tree (id serial, parent int)
        INSERT INTO tree (parent) VALUES (currval('tree_id_seq'))
        INSERT INTO tree (parent) VALUES (currval(pg_get_serial_sequence('tree', 'id')))
        TABLE tree""",
    )


def test_rows_of_several_partitions_read_their_own_numbers(postgres, server):
    agree(
        postgres,
        server,
        """CREATE TABLE z (x int)
        INSERT INTO z SELECT generate_series(1, 2000)
        CREATE TABLE w (a serial, b bigint DEFAULT currval('w_a_seq'), x int)
        INSERT INTO w (x) SELECT x FROM z
        SELECT count(*) FROM w WHERE a = b
        UPDATE w SET a = DEFAULT, b = DEFAULT
        SELECT count(*) FROM w WHERE a = b
        ALTER TABLE z ADD a int DEFAULT nextval('w_a_seq'), ADD b int DEFAULT lastval()
        SELECT count(*) FROM z WHERE a = b
        SELECT count(*) FROM (SELECT nextval('w_a_seq') a, lastval() b FROM generate_series(1, 9000)) q WHERE a = b""",
    )


def test_filters_and_aggregates_read_the_number_of_their_row(postgres, server):
    agree(
        postgres,
        server,
        """CREATE SEQUENCE s
        CREATE TABLE y AS SELECT generate_series(1, 5) k
        SELECT count(*) FROM y WHERE nextval('s') = currval('s')
        SELECT currval('s') FROM y WHERE nextval('s') > k
        SELECT sum(nextval('s') - currval('s')), array_agg(lastval()) FROM y
        SELECT nextval('s') - lastval(), count(*) FROM y GROUP BY 1
        SELECT sum(nextval('s') - lastval()) OVER () FROM y""",
    )


def test_a_values_list_is_computed_row_by_row(postgres, server):
    agree(
        postgres,
        server,
        """CREATE SEQUENCE s
        CREATE TABLE u (a bigint, b bigint DEFAULT currval('s'))
        INSERT INTO u VALUES (nextval('s'), currval('s')), (7, lastval() * 10), (nextval('s'), DEFAULT), (nextval('s') + 10, NULL)
        INSERT INTO u (a) VALUES (nextval('s')), (nextval('s'))
        TABLE u
        VALUES (nextval('s'), lastval()), (nextval('s'), lastval())""",
    )


def test_returning_reads_the_last_number_of_one_row_only(postgres, server):
    agree(
        postgres,
        server,
        """CREATE SEQUENCE other
        SELECT nextval('other')
        CREATE TABLE t (id serial, x int)
        INSERT INTO t (x) SELECT 1 RETURNING id, currval('t_id_seq'), lastval()
        INSERT INTO t (x) VALUES (2), (3) RETURNING id, currval('other')""",
    )
    for reader in ("currval('t_id_seq')", "lastval()"):
        state, _ = server.refusal(
            f"INSERT INTO t (x) VALUES (4), (5) RETURNING {reader}"
        )
        assert state == "0A000"
    assert server.rows("SELECT count(*) FROM t") == [("3",)]


def test_copy_and_rest_call_the_functions_of_defaults(postgres, server):
    agree(postgres, server, NUMBERED)
    for side in (postgres, server):
        with side.connection.cursor().copy("COPY t (n) FROM STDIN") as copy:
            copy.write("1\n2\n3\n")
    postgres.run("INSERT INTO t (n) VALUES (4), (5)")
    assert server.post("/v1/tables/t/rows", b'[{"n": 4}, {"n": 5}]').ok
    agree(postgres, server, "TABLE t")


def test_a_sink_calls_them_as_its_owner(server):
    server.run(
        "CREATE ROLE app",
        "GRANT CREATE ON SCHEMA public TO app",
        "CREATE FUNCTION hidden() RETURNS int LANGUAGE sql AS 'SELECT 7'",
        "SET ROLE app",
        "CREATE SEQUENCE s",
        "CREATE TABLE t (n int, code text DEFAULT 'A-' || nextval('s'), who text DEFAULT concat(current_user, session_user, current_setting('is_superuser')))",
        "CREATE TABLE u (n int, v int DEFAULT hidden())",
        "CREATE TABLE source (n int) APPEND ONLY",
        "CREATE SINK to_t INTO t (n) FROM source",
        "CREATE SINK to_u INTO u (n) FROM source",
        "RESET ROLE",
        "REVOKE EXECUTE ON FUNCTION hidden() FROM PUBLIC",
        "INSERT INTO source VALUES (1)",
    )
    server.expect("TABLE t", [("1", "A-1", "appappoff")])
    server.expect(
        "SELECT name FROM eddy_catalog.sinks WHERE last_error LIKE '%permission denied%'",
        [("to_u",)],
    )
    server.run("GRANT EXECUTE ON FUNCTION hidden() TO app")
    server.expect("TABLE u", [("1", "7")])
