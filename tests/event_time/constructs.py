"""Random views over event time, each with its result as a batch query over the accepted rows.

The batch queries count time in whole seconds and use nothing of what is tested: windows
are arithmetic, sessions and ASOF matches are correlated subqueries. SQLite and
PostgreSQL both run them. `:a` and `:b` stand for the watermarks of the tables.

    a, b (n, k, v, ts)    append only, with watermarks; n is unique
    c (k, w, ts)          a primary key k, with updates and deletes
    m (k, v, ts)          no key, with duplicates, updates and deletes
"""

from dataclasses import dataclass

AGGREGATES = [
    "count(*)",
    "sum(v)",
    "min(v)",
    "max(v)",
    "count(DISTINCT v)",
    "count(v), max(n)",
]


@dataclass
class View:
    query: str
    batch: str
    # The condition over the batch query's rows under which they are final; None: it
    # cannot have EMIT ON WINDOW CLOSE.
    final: str | None = None
    # The columns of the batch query that the view has.
    shown: str = "*"


class Constructs:
    def __init__(self, random, time_type):
        self.random, self.is_integer = random, time_type == "BIGINT"

    def span(self, seconds):
        return str(seconds) if self.is_integer else f"INTERVAL '{seconds} seconds'"

    def windows(self, table, may_hop=True):
        """A table with its windows: ours, and as a batch query."""
        pick = self.random.choice
        size, slide, offset = pick([5, 10, 20]), pick([5, 10, 15]), pick([0, 0, 3])
        if self.is_integer or not may_hop or self.random.random() < 0.5:
            return self.tumble(table, size, offset)
        steps = " UNION ALL ".join(
            f"SELECT {step * slide} AS back" for step in range(4)
        )
        start = f"(ts - {offset}) / {slide} * {slide} + {offset} - back"
        batch = f"(SELECT {table}.*, {start} AS window_start, {start} + {size} AS window_end FROM {table}, ({steps}) s WHERE {start} + {size} > ts)"
        return (
            f"HOP({table}, ts, {self.span(slide)}, {self.span(size)}{f', {self.span(offset)}' if offset else ''})",
            batch,
        )

    def tumble(self, table, size, offset=0):
        start = f"(ts - {offset}) / {size} * {size} + {offset}"
        batch = f"(SELECT *, {start} AS window_start, {start} + {size} AS window_end FROM {table})"
        return (
            batch
            if self.is_integer
            else f"TUMBLE({table}, ts, {self.span(size)}{f', {self.span(offset)}' if offset else ''})",
            batch,
        )

    def aggregate(self):
        ours, batch = self.windows("a")
        calls, keys = self.random.choice(AGGREGATES), self.random.choice(["", ", k"])
        having = self.random.choice(["", " HAVING count(*) > 1"])
        query = f"SELECT window_end{keys}, {calls} FROM {{}} x GROUP BY window_start, window_end{keys}{having}"
        return View(query.format(ours), query.format(batch), "window_end <= :a")

    def unselected_window(self):
        ours, batch = self.windows("a")
        batch = f"SELECT k, sum(v) AS s, min(window_end) AS e FROM {batch} x GROUP BY k, window_start"
        return View(
            f"SELECT k, sum(v) FROM {ours} x GROUP BY k, window_start",
            batch,
            "e <= :a",
            "k, s",
        )

    def whole_group(self):
        ours, batch = self.windows("a")
        first = f"(SELECT n FROM {batch} y WHERE y.window_end IS NOT DISTINCT FROM x.window_end ORDER BY n LIMIT 1)"
        query = "SELECT window_end, {} AS f FROM {} x GROUP BY window_end"
        return View(
            query.format("(array_agg(n ORDER BY n))[1]", ours),
            query.format(first, batch),
            "window_end <= :a",
        )

    def two_levels(self):
        (ours, batch), size = self.tumble("a", 5), self.random.choice([10, 30])
        inner = "SELECT window_start AS ts, k, count(*) AS c FROM {} x GROUP BY window_start, k"
        query = f"WITH fine AS ({inner}) SELECT window_end, max(c) FROM {{}} y GROUP BY window_end"
        coarse = self.tumble("fine", size)
        return View(
            query.format(ours, coarse[0]),
            query.format(batch, coarse[1]),
            "window_end <= :a",
        )

    def union(self):
        ours, batch = self.windows("u")
        query = "WITH u AS (SELECT * FROM a UNION ALL SELECT * FROM b) SELECT window_end, k, count(*) FROM {} x GROUP BY window_end, k"
        return View(
            query.format(ours),
            query.format(batch),
            "window_end <= :a AND window_end <= :b",
        )

    def distinct(self):
        query = "SELECT DISTINCT ts, k FROM a"
        return View(query, query, "ts < :a")

    def top(self):
        ours, batch = self.windows("a")
        rank = self.random.choice(
            [
                "row_number() OVER (PARTITION BY window_end ORDER BY coalesce(v, 0) DESC, n)",
                "rank() OVER (PARTITION BY window_end, k ORDER BY coalesce(v, 0))",
            ]
        )
        query = f"SELECT window_end, n, r FROM (SELECT *, {rank} AS r FROM {{}} x) y WHERE r <= {self.random.randint(1, 3)}"
        return View(query.format(ours), query.format(batch), "window_end <= :a")

    def first_of_key(self):
        query = "SELECT k, n, ts FROM (SELECT *, row_number() OVER (PARTITION BY k ORDER BY ts NULLS LAST, n) AS r FROM a) x WHERE r = 1"
        return View(query, query, "ts < :a")

    def over_rows(self):
        back, ahead = self.random.randint(0, 3), self.random.choice([0, 0, 1, 2])
        window = (
            f"{self.random.choice(['PARTITION BY k ', ''])}ORDER BY ts NULLS LAST, n"
        )
        calls = [
            f"sum(v) OVER ({window} ROWS BETWEEN {back} PRECEDING AND {ahead} FOLLOWING)",
            f"lag(v, {back}) OVER ({window}), lead(n, {ahead}) OVER ({window})",
        ]
        calls += [f"row_number() OVER ({window}), count(v) OVER ({window})"] * (
            ahead == 0
        )
        calls = self.random.choice(calls)
        batch = f"SELECT n, {calls}, lead(ts, {ahead}) OVER ({window}) AS last FROM a"
        names = ", ".join(f"c{at}" for at in range(1 + calls.count(" OVER ")))
        return View(
            f"SELECT n, {calls} FROM a",
            f"WITH x({names}, last) AS ({batch}) SELECT * FROM x",
            "last < :a",
            names,
        )

    def over_range(self):
        back, ahead = self.random.choice([0, 4, 12]), self.random.choice([0, 0, 3])
        call = self.random.choice(
            ["sum(v)", "count(*)", "max(v)", "sum(CAST(v AS double precision))"]
        )
        query = f"SELECT n, ts, {call} OVER (PARTITION BY k ORDER BY ts RANGE BETWEEN {{}} PRECEDING AND {{}} FOLLOWING) FROM a"
        return View(
            query.format(self.span(back), self.span(ahead)),
            query.format(back, ahead),
            f"ts + {ahead} < :a",
        )

    @staticmethod
    def sessions(table, gap):
        """Each row with the nearest rows of its key that have no neighbour before, or after."""
        same = "{0}.k IS NOT DISTINCT FROM {1}.k"
        alone = f"NOT EXISTS (SELECT 1 FROM {table} z WHERE {same.format('z', 'y')} AND {{}} BETWEEN 1 AND {gap - 1})"
        edge = f"(SELECT {{}}(y.ts) FROM {table} y WHERE {same.format('y', 'x')} AND y.ts {{}} x.ts AND {alone})"
        return f"(SELECT *, {edge.format('max', '<=', 'y.ts - z.ts')} AS window_start, {edge.format('min', '>=', 'z.ts - y.ts')} + {gap} AS window_end FROM {table} x)"

    def session(self):
        table, gap = self.random.choice("am"), self.random.choice([3, 8, 20])
        query = "SELECT k, window_start, window_end, count(*), sum(v) FROM {} s GROUP BY k, window_start, window_end"
        ours = f"SESSION({table}, ts, {self.span(gap)}, k)"
        return View(
            query.format(ours),
            query.format(self.sessions(table, gap)),
            "window_end <= :a" if table == "a" else None,
        )

    def session_frame(self):
        table, gap = self.random.choice("am"), self.random.choice([3, 8])
        ours = f"SELECT k, ts, sum(v) OVER w, first_value(ts) OVER w FROM {table} WINDOW w AS (PARTITION BY k ORDER BY ts SESSION WITH GAP {self.span(gap)})"
        batch = f"SELECT k, ts, sum(v) OVER (PARTITION BY k, window_end) AS s, window_start, window_end FROM {self.sessions(table, gap)} s"
        return View(
            ours,
            batch,
            "window_end <= :a" if table == "a" else None,
            "k, ts, s, window_start",
        )

    def interval_join(self):
        kind, low, high = (
            self.random.choice(["", "", "LEFT", "RIGHT", "FULL"]),
            self.random.randint(0, 6),
            self.random.randint(0, 9),
        )
        on = "a.k = b.k AND b.ts BETWEEN a.ts - {} AND a.ts + {}" + self.random.choice(
            ["", " AND a.v <> b.v"]
        )
        query = f"SELECT a.n AS an, a.ts AS ats, b.n AS bn, b.ts AS bts FROM a {kind} JOIN b ON {on}"
        final = {
            "": "TRUE",
            "LEFT": f"ats < :a AND ats + {high} < :b",
            "RIGHT": f"bts < :b AND bts + {low} < :a",
        }.get(kind)
        return View(
            query.format(self.span(low), self.span(high)),
            query.format(low, high),
            final,
        )

    def interval_exists(self):
        within, negation = self.random.randint(1, 9), self.random.choice(["", "NOT"])
        query = f"SELECT n, ts FROM a WHERE {negation} EXISTS (SELECT 1 FROM b WHERE b.k = a.k AND b.ts >= a.ts AND b.ts <= a.ts + {{}})"
        return View(
            query.format(self.span(within)),
            query.format(within),
            f"ts < :a AND ts + {within} < :b",
        )

    def window_join(self):
        size, kind = (
            self.random.choice([5, 10]),
            self.random.choice(["", "LEFT", "FULL"]),
        )
        side = "(SELECT window_end, k, count(*) AS c FROM {} t GROUP BY window_end, k)"
        query = f"SELECT x.window_end, x.k, x.c, y.c AS d FROM {side} x {kind} JOIN {side} y ON x.window_end = y.window_end AND x.k = y.k"
        ours, batch = zip(self.tumble("a", size), self.tumble("b", size), strict=True)
        return View(
            query.format(*ours),
            query.format(*batch),
            None if kind == "FULL" else "window_end <= :a AND window_end <= :b",
        )

    def as_of(self):
        (left, right), pick = (
            self.random.choice(["ab", "ab", "ac", "mb", "mm"]),
            self.random.choice,
        )
        op, kind = pick([">=", ">=", ">", "<=", "<"]), pick(["", "LEFT"])
        value = {"b": "r.n", "c": "r.k", "m": "r.v"}[right]
        more = pick(
            [
                "",
                "",
                " AND l.v > 1",
                f" AND {value} % 2 = 0",
                f" AND l.v <> {value} % 5",
            ]
        )
        on = f"{'' if right == 'c' else 'l.k = r.k AND '}l.ts {op} r.ts{more}"
        closest = f"(SELECT {'max' if op[0] == '>' else 'min'}(r.ts) FROM {right} r WHERE {on})"
        batch = f"SELECT * FROM (SELECT l.k, l.v, l.ts, {closest} AS rts FROM {left} l) x WHERE {'TRUE' if kind else 'rts IS NOT NULL'}"
        is_final = left + right == "ab" and op[0] == ">" and "<>" not in more
        return View(
            f"SELECT l.k, l.v, l.ts, r.ts AS rts FROM {left} l ASOF {kind} JOIN {right} r ON {on}",
            batch,
            "ts < :a AND ts < :b" if is_final else None,
        )

    def subquery(self):
        table, op = self.random.choice("am"), self.random.choice([">", ">=", "<", "<="])
        bound = self.random.choice(
            [
                "v {} (SELECT avg(v) FROM m)",
                "v {} (SELECT max(w) FROM c WHERE k < 2)",
                "ts {} (SELECT min(ts) FROM c)",
            ]
        ).format(op)
        query = self.random.choice(
            [
                f"SELECT k, v, ts FROM {table} WHERE {bound}",
                f"SELECT k, count(*) FROM {table} WHERE {bound} GROUP BY k",
            ]
        )
        return View(query, query)

    ALL = (
        aggregate, unselected_window, whole_group, two_levels, union, distinct, top, first_of_key, over_rows, over_range, session, session_frame,
        interval_join, interval_exists, window_join, as_of, subquery,
    )  # fmt: skip
