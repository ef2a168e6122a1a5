"""Range types and `timetz`, against PostgreSQL."""

import itertools

import pytest

from sql_types.oracle import agree, views_agree

pytestmark = pytest.mark.cluster_full

DAYS = ["2024-01-01", "2024-01-02", "infinity"]


@pytest.mark.parametrize(
    ("of", "points"),
    [
        ("int4range", "124"),
        ("numrange", ["1", "1.50", "2"]),
        ("daterange", DAYS),
        ("tstzrange", DAYS),
    ],
)
@pytest.mark.full
def test_operators_over_all_pairs(postgres, server, of, points):
    pairs = itertools.combinations_with_replacement(["", *points, ""], 2)
    ranges = [
        "empty",
        *dict.fromkeys(
            f"{left}{lower},{upper}{right}"
            for lower, upper in pairs
            for left in "[("
            for right in "])"
        ),
    ]
    rows = ", ".join(f"({at}, '{text}')" for at, text in enumerate(ranges))
    agree(
        postgres,
        server,
        f"SET timezone = 'UTC'; CREATE TABLE t (id int PRIMARY KEY, r {of}); INSERT INTO t VALUES {rows}, (-1, NULL)",
    )
    tests = ", ".join(
        f"a.r {symbol} b.r"
        for symbol in ["=", "<", "@>", "<@", "&&", "<<", ">>", "&<", "&>", "-|-", "*"]
    )
    queries = [
        f"SELECT a.id, b.id, {tests}, range_merge(a.r, b.r), a.r @> lower(b.r), upper(a.r) <@ b.r FROM t a, t b",
        "SELECT a.id, b.id, a.r + b.r FROM t a, t b WHERE a.r && b.r OR a.r -|- b.r",
        "SELECT a.id, b.id, a.r - b.r FROM t a, t b WHERE a.r &< b.r OR a.r &> b.r",
        "SELECT r, r IS NULL, r IS NOT NULL, isempty(r), lower_inc(r), upper_inc(r), lower_inf(r), upper_inf(r), to_jsonb(r), ARRAY[r] FROM t",
        f"SELECT {of}(lower(r), upper(r)), {of}(lower(r), NULL, '(]'), r && '(,)', count(*) FROM t GROUP BY r",
    ]
    views_agree(postgres, server, queries, ["DELETE FROM t WHERE id % 3 = 0"])


def test_range_input_and_errors(postgres, server):
    wrong = [
        "[2,1]",
        "[1,2",
        "1,2",
        "[1,2,3]",
        "[a,2]",
        "[1,2147483647]",
        "[1]",
        '["",1]',
        ' ["1", 2] ',
        "EMPTY",
    ]
    agree(postgres, server, [f"SELECT '{text}'::int4range" for text in wrong])
    agree(
        postgres,
        server,
        """SELECT int4range(1, 2) + int4range(3, 4)
        SELECT int8range(1, 9) - int8range(3, 4)
        SELECT int4range(1, 2, 'x')
        SELECT int4range(1, 2)::numrange
        SELECT (int4range(1, 2)).*
        SET timezone = 'Asia/Tokyo'; SET DateStyle = 'German'
        SELECT r, r::text, lower(r), pg_typeof(r)::text, r @> now(), numrange(1, 2.5) @> 1.5 FROM unnest(ARRAY['[2024-01-02 10:00,)'::tstzrange]) r""",
    )


def test_timetz(postgres, server):
    agree(
        postgres,
        server,
        """SET timezone = 'Asia/Tokyo'; CREATE TABLE t (at timetz PRIMARY KEY, short time(1) with time zone)
        INSERT INTO t VALUES ('10:00+02', '10:00:00.26Z'), ('09:00+01', NULL), ('23:59:59.5-05:30', '1:00 PM EST'), ('04:00', time '05:00')
        SELECT '25:00+01'::timetz
        SELECT timetz '2024-07-01 10:00 Europe/Berlin', timestamptz '2024-01-01 20:00Z'::timetz, '10:00:00.5+01'::timetz(0)""",
    )
    queries = [
        "SELECT *, at::time, at + interval '2 hours', at - interval '11 hours', at AT TIME ZONE 'UTC', (date '2024-01-01' + at)::text, to_json(at) FROM t",
        "SELECT extract(epoch FROM at), extract(timezone FROM at), date_part('hour', at), rank() OVER (ORDER BY at), at > time '12:00' FROM t",
        "SELECT min(at), max(at), count(DISTINCT at) FROM t",
    ]
    views_agree(postgres, server, queries[1:], [])
    agree(postgres, server, ["SET timezone = 'Asia/Tokyo'", queries[0]])
