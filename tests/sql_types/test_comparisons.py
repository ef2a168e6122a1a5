"""Values compare as in PostgreSQL, whichever construct has produced them."""

import pytest

from sql_types.oracle import agree, views_agree

pytestmark = pytest.mark.cluster_full


def test_the_first_string_decides_whether_spaces_count(server, postgres):
    agree(
        postgres,
        server,
        """CREATE TABLE t (id int, c char(3), v varchar, x text, b bpchar)
        INSERT INTO t VALUES (1, 'US', 'US ', 'US ', 'US  '), (2, NULL, 'US', 'US', 'US')
        UPDATE t SET b = b RETURNING b""",
    )
    forms = """SELECT count(*) FROM (SELECT {0} FROM t UNION SELECT {1} FROM t) u
        SELECT count(*) FROM (SELECT {0} FROM t INTERSECT SELECT {1} FROM t) u
        SELECT nullif({0}, {1}), coalesce({0}, {1}), CASE id WHEN 1 THEN {0} ELSE {1} END, ARRAY[{0}, {1}] FROM t
        SELECT greatest({0}, {1}) = 'US', (SELECT {0}) = 'US', pg_typeof(coalesce({0}, {1})) FROM t"""
    for pair in [(one, other) for one in "cvxb" for other in "cvxb" if one != other]:
        agree(postgres, server, forms.format(*pair))


def test_a_record_from_json_is_input(server, postgres):
    agree(
        postgres,
        server,
        """CREATE TYPE r AS (c char(3), n numeric(3, 1), at time(0), l varchar(2)[])
        CREATE TYPE nested AS (r r)
        SELECT * FROM json_to_recordset('[{"code": "abcdef"}]') r (code varchar(3))
        SELECT * FROM json_to_recordset('[{"code": "abc  "}, {}]') r (code varchar(3))
        SELECT * FROM jsonb_to_record('{"l": ["abc"]}') r (l varchar(2)[])
        SELECT * FROM jsonb_populate_record(NULL::r, '{"c": "abcdef"}')
        SELECT *, c = 'a' FROM jsonb_populate_record(NULL::r, '{"c": "a ", "n": 1.25, "at": "10:00:00.6", "l": ["ab "]}')
        SELECT * FROM jsonb_populate_record(NULL::nested, '{"r": {"l": ["abc"]}}')""",
    )


def test_a_condition_of_the_user_is_not_taken_for_the_binders(server, postgres):
    agree(
        postgres,
        server,
        """CREATE TABLE p (price numeric(8, 2) PRIMARY KEY)
        CREATE TABLE w (price numeric(8, 2))
        INSERT INTO p VALUES (1); INSERT INTO w VALUES (NULL), (1), (2)
        DELETE FROM w WHERE NOT EXISTS (SELECT FROM p WHERE p.price = w.price OR w.price IS NULL) RETURNING *""",
    )
    server.run("PREPARE q AS SELECT * FROM p WHERE price = $1")
    assert [server.rows(f"EXECUTE q ({n})") for n in ("1", "1.004", "1e9")] == [
        [("1.00",)],
        [],
        [],
    ]


def test_every_aggregate_gives_the_one_nan(server, postgres):
    aggregates = "sum(x); avg(x); stddev(x); stddev_pop(x); var_pop(x); var_samp(x); corr(x, k); covar_pop(x, k); regr_slope(x, k); regr_avgx(k, x); sum(x::real)"
    agree(
        postgres,
        server,
        """CREATE TABLE t (k int PRIMARY KEY, x float8)
        INSERT INTO t VALUES (1, 1), (2, 'Infinity'), (3, '-Infinity')""",
    )
    tests = ", ".join(f"{of} < 1, {of} = 'NaN'" for of in aggregates.split("; "))
    window = (
        "SELECT k, avg(x) OVER (ORDER BY k) < 1, sum(x) OVER (ORDER BY k) < 1 FROM t"
    )
    views_agree(
        postgres,
        server,
        [f"SELECT {tests} FROM t", window],
        ["DELETE FROM t WHERE k = 1"],
    )


def test_values_at_their_limits(server, postgres):
    agree(
        postgres,
        server,
        """SELECT interval '00:00:01.0000001' = interval '1 s', interval '-00:00:01.9999996', interval '1:00.0000014'
        SELECT d, count(*) OVER (ORDER BY d RANGE '1 day' PRECEDING) FROM (VALUES ('infinity'::date), (NULL), ('2020-01-01')) t (d)""",
    )


def test_a_row_that_conflicts_must_be_valid(server, postgres):
    agree(
        postgres,
        server,
        """CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL CHECK (v > 0), g int NOT NULL GENERATED ALWAYS AS (v + 1) STORED, n serial)
        INSERT INTO t VALUES (1, 1)
        INSERT INTO t VALUES (1, NULL) ON CONFLICT DO NOTHING
        INSERT INTO t VALUES (1, 0) ON CONFLICT DO NOTHING
        INSERT INTO t VALUES (1, NULL) ON CONFLICT (id) DO UPDATE SET v = 2
        INSERT INTO t VALUES (1, 5) ON CONFLICT (id) DO UPDATE SET v = 2 RETURNING v, g""",
    )


def test_a_check_sees_a_new_label(server, postgres):
    agree(
        postgres,
        server,
        """CREATE TYPE status AS ENUM ('new', 'paid')
        CREATE TABLE t (s status CHECK (s < 'paid'))
        ALTER TYPE status ADD VALUE 'held' BEFORE 'paid'
        INSERT INTO t VALUES ('held') RETURNING *""",
    )


def test_names_of_other_systems_have_their_meaning(server):
    server.run(
        "CREATE TYPE level AS ENUM ('low', 'high')",
        "CREATE TABLE t (v int, k int)",
        "INSERT INTO t VALUES (NULL, 1), (5, 2), (6, 2), (7, NULL)",
    )
    query = "SELECT arg_min(v, k ORDER BY v DESC) a, arg_max(v, k ORDER BY v) b, min_by(v, k) c FROM t"
    server.run(f"CREATE MATERIALIZED VIEW m AS {query}")
    assert server.rows(query) == server.rows("TABLE m") == [("6", "5", None)]
    assert server.rows(
        "SELECT array_sort(ARRAY[10.5, NULL, 9]), array_sort('{high,low}'::level[]), array_join(ARRAY[1, NULL], '-', '*')"
    ) == [("{9,10.5,NULL}", "{low,high}", "1-*")]
