"""Constructs of the grammar that can be nested or repeated."""

from typing import NamedTuple

SCHEMA = [
    "CREATE TABLE t (i int PRIMARY KEY, s text, b bool, j jsonb, a int[], ts timestamp)",
    "INSERT INTO t VALUES (1, 'abc', true, '{\"k\": 1}', '{1}', '2020-01-01')",
]


class Construct(NamedTuple):
    """`form` holds the next level at its `hole`, and the innermost holds `core`. All even
    depths have the same result.
    """

    form: str
    core: str
    statement: str = "SELECT @ FROM t"
    hole: str = "@"

    def nested(self, depth: int) -> str:
        before, after = self.form.split(self.hole)
        return self.statement.replace("@", before * depth + self.core + after * depth)


def query(form: str) -> Construct:
    return Construct(form, "SELECT i FROM t", "@")


CONSTRUCTS = {
    "call": Construct("replace(@, 'a', 'b')", "s"),
    "qualified call": Construct("pg_catalog.abs(@)", "i"),
    "variadic call": Construct("concat(@, '')", "s"),
    "named argument": Construct("make_interval(days => (@ > '0')::int)", "ts - ts"),
    "parentheses": Construct("(@)", "i"),
    "cast": Construct("CAST(CAST(@ AS text) AS int)", "i"),
    "cast operator": Construct("@::text::int", "i"),
    "sign": Construct("- @", "i"),
    "not": Construct("NOT @", "b"),
    "arithmetic": Construct("@ + 0", "i"),
    "nested arithmetic": Construct("1 * (@)", "i"),
    "numeric arithmetic": Construct("@ + 0.0", "i"),
    "concatenation": Construct("@ || ''", "s"),
    "comparison": Construct("(@ = b)", "b"),
    "and, or": Construct("(b AND (i = 2 OR @))", "b"),
    "is null": Construct("@ IS NOT NULL", "i"),
    "isnull": Construct("@ ISNULL", "i"),
    "is true": Construct("@ IS TRUE", "b"),
    "is distinct": Construct("@ IS DISTINCT FROM false", "b"),
    "collate": Construct('@ COLLATE "C"', "s"),
    "between": Construct("(@ BETWEEN b AND true)", "b"),
    "between symmetric": Construct("(@ BETWEEN SYMMETRIC true AND b)", "b"),
    "in": Construct("(@ IN (b, false))", "b"),
    "in list": Construct("b IN (@, false)", "b"),
    "any": Construct("b = ANY (ARRAY[@])", "b"),
    "like": Construct("(@ LIKE 't%')::text", "s"),
    "similar": Construct("(@ SIMILAR TO 't%')::text", "s"),
    "regular expression": Construct("(@ ~ 't')::text", "s"),
    "case result": Construct("CASE WHEN b THEN @ END", "i"),
    "case else": Construct("CASE WHEN i = 2 THEN 2 ELSE @ END", "i"),
    "case condition": Construct("CASE WHEN @ THEN true ELSE false END", "b"),
    "case null test": Construct("CASE WHEN (i < @) IS NULL THEN NULL ELSE i END", "i"),
    "volatile case": Construct("CASE WHEN (random() < @) IS NOT NULL THEN i END", "i"),
    "case operand": Construct("CASE @ WHEN 2 THEN 3 WHEN 1 THEN 1 END", "i"),
    "coalesce": Construct("coalesce(@, 2)", "a[1]"),
    "coalesce default": Construct("coalesce(a[2], @)", "i"),
    "coalesce and call": Construct("coalesce(abs(@), 1 / (i - 1))", "i"),
    "coalesce and now": Construct("coalesce(@, now()::timestamp)", "ts"),
    "nullif": Construct("nullif(@, 2)", "i"),
    "greatest": Construct("greatest(@, 0)", "i"),
    "round": Construct("round(@, 2)", "i::numeric"),
    "ceil": Construct("ceil(@)", "i::float8"),
    "substring": Construct("substring(@ FROM 1 FOR 2)", "s"),
    "trim": Construct("trim(BOTH 'a' FROM @)", "s"),
    "overlay": Construct("overlay(@ PLACING 'x' FROM 1)", "s"),
    "position": Construct("position(@::text IN '1')", "i"),
    "time zone": Construct("@ AT TIME ZONE 'UTC'", "ts"),
    "date_trunc": Construct("date_trunc('day', @)", "ts"),
    "interval arithmetic": Construct("@ + interval '0 day'", "ts"),
    "subscript": Construct("a[@]", "i"),
    "slice": Construct("(@)[1:1]", "a"),
    "array": Construct("(ARRAY[@])[1]", "i"),
    "row": Construct("(ROW(@, 2)).f1", "i"),
    "row comparison": Construct("((@, 1) <= (b, 2))", "b"),
    "row in list": Construct("((@, 1) IN ((b, 2), (b, 1)))", "b"),
    "overlaps": Construct(
        "((CASE WHEN @ THEN ts END, interval '1 day') OVERLAPS (ts, ts))", "b"
    ),
    "numeric nullif": Construct("nullif(@, 2.5)", "i::numeric"),
    "json operator": Construct("@ -> 'k'", "j"),
    "json constructor": Construct("(jsonb_build_object('k', @) -> 'k')", "j"),
    "scalar subquery": Construct("(SELECT @)", "i"),
    "subquery with from": Construct("(SELECT @ FROM t)", "i"),
    "exists": Construct("EXISTS (SELECT FROM t WHERE @)", "b"),
    "in subquery": Construct("i IN (SELECT i FROM t WHERE @)", "b"),
    "derived table": query("SELECT i FROM (@) x"),
    "computed column": query("SELECT i * i AS i FROM (@) x WHERE i > 0"),
    "aggregate": query("SELECT max(i) AS i FROM (@) x"),
    "window": query("SELECT max(i) OVER () AS i FROM (@) x"),
    "limit": query("SELECT DISTINCT i FROM (@) x ORDER BY i LIMIT 1"),
    "join in parentheses": query("SELECT i FROM ((@) x JOIN t USING (i))"),
    "lateral": query("SELECT x.i FROM t, LATERAL (@) x"),
    "nested with": query("WITH w AS (@) SELECT i FROM w"),
    "union": query("@ UNION SELECT 1"),
    "except": query("@ EXCEPT SELECT 2"),
}
