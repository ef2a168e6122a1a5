"""`numeric` equals PostgreSQL digit for digit. `NUMERIC_EXPRESSIONS` is the number of
random expressions, each over 100 rows.
"""

import os
import random
from decimal import Decimal

import pytest
from pyarrow import parquet

from harness import until
from sql_types.oracle import agree, outcome, views_agree

pytestmark = pytest.mark.cluster_full

# With the digits before and after the point.
COLUMNS = {
    "a numeric": (6, 4),
    "b numeric": (40, 40),
    "c numeric(10,2)": (7, 3),
    "d numeric(18,9)": (8, 9),
    "e numeric(38,10)": (27, 12),
    "f decimal(65,30)": (20, 32),
    "g numeric(7,-2)": (8, 0),
}
TABLE = f"CREATE TABLE t (id int PRIMARY KEY, {', '.join(COLUMNS)})"
FORMS = [
    *["({} + {})", "({} - {})", "({} * {})", "({} / nullif({}, 0))"] * 4,
    *[
        "({} % nullif({}, 0))",
        "div({}, nullif({}, 0))",
        "(- {})",
        "abs({})",
        "sign({})",
        "ceil({})",
        "floor({})",
        "trim_scale({})",
    ],
    *[
        "round({})",
        "round({}, {n})",
        "trunc({}, {n})",
        "round({}, id % 50 - 5)",
        "({} * id)",
        "({} / id)",
        "({} + {n})",
        "gcd({}, {})",
    ],
    *[
        "sqrt(abs({}))",
        "ln(nullif(abs({}), 0))",
        "log(nullif(abs({}), 0))",
        "log(abs({}) + 1.01, abs({}) + 0.001)",
        "exp({} % 60)",
    ],
    *[
        "(nullif({} % 1000, 0) ^ {n})",
        "power(abs({} % 1000) + 0.01, {} % 9)",
        "lcm({}, {})",
        "scale({})::numeric",
        "min_scale({})::numeric",
    ],
    *[
        "coalesce({}, {})",
        "greatest({}, {})",
        "least({}, {})",
        "CASE WHEN {} < {} THEN {} ELSE {} END",
        "CASE {} WHEN {} THEN 1.0 ELSE 0 END",
    ],
    *[
        "({} % 1e9)::numeric(14,4)",
        "({} % 1e30)::numeric(70,35)",
        "round({} % 1e30, 30)::float8::numeric",
        "({})::text::numeric",
    ],
]


def number(rng, before, after):
    alphabet = rng.choice(["0123456789"] * 4 + ["09", "05", "0001"])
    whole, fraction = (
        "".join(rng.choices(alphabet, k=rng.randint(0, most)))
        for most in (before, after)
    )
    return f"{rng.choice(['', '', '-'])}0{whole}.{fraction}"


def row(rng, key, special_share):
    def value(column, digits):
        special = ["NULL", "'NaN'"] + (
            ["'inf'", "'-inf'"] if column.endswith("numeric") else []
        )
        return (
            rng.choice(special)
            if rng.random() < special_share
            else number(rng, *digits)
        )

    return f"({key}, {', '.join(value(*column) for column in COLUMNS.items())})"


def expression(rng, depth):
    if depth == 0 or rng.random() < 0.1:
        return (
            rng.choice("aabccdefg")
            if rng.random() < 0.8
            else f"({number(rng, *rng.choice([(2, 2), (25, 25)]))})"
        )
    form = rng.choice(FORMS)
    return form.format(
        *(expression(rng, depth - 1) for _ in range(form.count("{}"))),
        n=f"({rng.randint(-6, 12)})",
    )


def test_random_expressions(postgres, server):
    if postgres.connection.info.server_version >= 160000:
        pytest.skip("PostgreSQL 16 changed the scale of powers")
    agree(postgres, server, TABLE)
    for seed in range(int(os.environ.get("NUMERIC_EXPRESSIONS", "400")) // 100):
        rng = random.Random(seed)
        rows = ", ".join(row(rng, key, seed % 2 * 0.08) for key in range(1, 101))
        queries = [
            f"SELECT id, {expression(rng, rng.randint(1, 3))} FROM t"
            for _ in range(100)
        ]
        agree(
            postgres,
            server,
            ["DELETE FROM t", f"INSERT INTO t VALUES {rows}", *queries],
        )


def test_aggregates_under_retraction(postgres, server):
    rng = random.Random(1)
    agree(postgres, server, TABLE)
    totals = "sum({0}), avg({0}), stddev({0}), var_pop({0}), trim_scale(min({0})), count(DISTINCT {0}), sum({0}) FILTER (WHERE id > 9)"
    windows = "sum({0}) OVER w, avg({0}) OVER (w ROWS 2 PRECEDING), trim_scale(max({0}) OVER w), count(*) OVER (ORDER BY {0} RANGE 9.5 PRECEDING)"
    queries = [
        f"SELECT id % 7, {totals.format(value)} FROM t GROUP BY 1"
        for value in [*"abcef", "c * d * c", "coalesce(c, 0)", "id"]
    ]
    queries += [
        f"SELECT id, {windows.format(value)} FROM t WINDOW w AS (PARTITION BY id % 3 ORDER BY id)"
        for value in "ac"
    ]
    queries += [
        "SELECT sum(a), avg(b), sum(DISTINCT f), avg(DISTINCT c) FROM t",
        "SELECT x.id, y.id FROM t x JOIN t y ON x.a BETWEEN y.c AND y.d",
    ]
    changes = []
    for _ in range(int(os.environ.get("NUMERIC_CHANGES", "5"))):
        keys = rng.sample(range(40), 20)
        changes.append(
            f"DELETE FROM t WHERE id IN {tuple(keys)}; INSERT INTO t VALUES {', '.join(row(rng, key, 0.1) for key in keys[:14])}"
        )
    views_agree(postgres, server, queries, [*changes, "DELETE FROM t"])


def test_special_values_and_limits(postgres, server):
    values = [
        f"'{value}'::numeric"
        for value in ["NaN", "inf", "-inf", "0.0", "1", "-1", "-2.5", "3"]
    ]
    binary = [
        "{} / {}",
        "{} % {}",
        "{} ^ {}",
        "log({}, {})",
        "width_bucket({}, {}, 2, 4)",
    ]
    unary = [
        "sqrt({})",
        "ln({})",
        "exp({})",
        "{}::int",
        "{}::real",
        "{}::numeric(3,3)",
        "{}::numeric(50,2)",
        "to_jsonb({})",
        "to_char({}, '999.9')",
    ]
    agree(
        postgres,
        server,
        [
            f"SELECT {form.format(a, b)}"
            for form in binary
            for a in values
            for b in values
        ],
    )
    agree(
        postgres, server, [f"SELECT {form.format(a)}" for form in unary for a in values]
    )
    agree(
        postgres,
        server,
        """SELECT length(1e131071::text), length(1e-16383::text), 1e-16383 * 0.5 > 0, factorial(40), 100 ^ 0.5, 1e40 ^ 0.25, 0.001::numeric(2,4)
        SELECT 1e131072
        SELECT 1e-16384
        SELECT 9e131071 + 1e131071
        SELECT 10.0 ^ 2000000000
        SELECT exp(6000.0)
        SELECT exp(-0.00000001), exp(0.00000001)
        SELECT factorial(100000)
        SELECT 1e400::float8
        SELECT 1::numeric(1001)
        SELECT 1.000000001 ^ 2000000000, 0.5 ^ 2000000000, (-1.0) ^ 3000000001, exp(-7000.0), ln(1 + 1e-200), to_number('1.50', '9.99')
        SELECT generate_series(1, 2.00, 0.5), ARRAY[1, 1.0, 2.50], ARRAY[1.0] = ARRAY[1.00], array_position(ARRAY[1, 2.0], 2.00)
        SELECT 1.0::numeric = ANY ('{1.00}'), ARRAY[1, 2.0] @> ARRAY[2.00], array_remove(ARRAY[1, 1.0, 2], 1.00), ARRAY[1.5] || '{2.25}'
        SELECT extract(epoch FROM timestamp 'infinity'), jsonb_path_query('1.50', '$ * 2.0'), ('1.50'::jsonb)::numeric, 'NaN'::float8::numeric(3)
        SELECT mode() WITHIN GROUP (ORDER BY x), percentile_disc(0.1) WITHIN GROUP (ORDER BY x), sum(DISTINCT x) FROM unnest('{1.50,2.50,2.50}'::numeric[]) x
        WITH RECURSIVE r(x, seen) AS (SELECT 1.0, ARRAY[1.0] UNION ALL SELECT x * 1.5, seen || x FROM r WHERE x < 3) SELECT * FROM r""",
    )


def test_every_way_in_keeps_the_scale_or_applies_the_declared_one(server):
    server.run(
        "CREATE TABLE t (a numeric, b numeric(40,3), c numeric(5,1), d numeric(40,1)[])"
    )
    for text, expected in [
        ("19.90", ("19.90", "19.900", "19.9", "{19.9}")),
        ("NaN", ("NaN", "NaN", "NaN", "{NaN}")),
    ]:
        server.run(
            "DELETE FROM t",
            f"INSERT INTO t VALUES ('{text}', '{text}', '{text}', '{{{text}}}')",
        )
        for mark in ("%t", "%b"):
            server.connection.execute(
                f"INSERT INTO t VALUES ({', '.join([mark] * 4)})",
                [*[Decimal(text)] * 3, [Decimal(text)]],
            )
        with server.connection.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write_row([text, text, text, [text]])
        server.post(
            "/v1/tables/t/rows",
            f'[{{"a": "{text}", "b": "{text}", "c": "{text}", "d": ["{text}"]}}]',
        ).raise_for_status()
        server.expect("SELECT * FROM t", [expected] * 5)
    assert outcome(server, "INSERT INTO t (b) VALUES (1e37)")[0] == "22003"


def test_parquet_has_decimals_and_rejects_nan(server, folder):
    server.run(
        "CREATE TABLE t (a numeric, c numeric(5,1)) APPEND ONLY",
        "INSERT INTO t VALUES (1.50, 2), ('inf', 1), (1, 'NaN')",
    )
    server.run(
        f"CREATE SINK s FROM t WITH (connector = 'file', path = '{folder}', rollover_seconds = 1, on_error = 'record') FORMAT PLAIN ENCODE PARQUET"
    )
    server.expect(server.errors("s", "message LIKE '%NaN%'"), [("t",)] * 2)
    until(
        lambda: [
            row
            for file in folder.glob("*.parquet")
            for row in parquet.read_table(file).to_pylist()
        ],
        [{"a": Decimal("1.5"), "c": 2}],
    )


def test_a_recursion_ends_when_only_the_scale_grows(postgres, server):
    agree(postgres, server, "CREATE TABLE t (x numeric); INSERT INTO t VALUES (1.0)")
    query = "WITH RECURSIVE r AS (SELECT x FROM t UNION SELECT x * 1.0 FROM r) SELECT count(*) FROM r"
    views_agree(postgres, server, [query], ["INSERT INTO t VALUES (1), (2)"])


def test_functions_of_the_batch_engine_take_numbers(server):
    assert server.rows(
        "SELECT isnan(1::numeric), cardinality(array_distinct(ARRAY[1, 1.0, 1.00]))"
    ) == [("f", "1")]
