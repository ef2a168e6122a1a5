"""The queries of a project's views. Each has a key `k` and a number `v`, and an edit
changes its constant `{c}`.
"""

from typing import NamedTuple


class Query(NamedTuple):
    """`in_oracle` is PostgreSQL's spelling, where that differs."""

    tables: str
    text: str
    in_oracle: str | None = None


QUERIES = {
    "filtered": Query(
        "orders", "SELECT id AS k, amount + {c} AS v FROM orders WHERE amount % 3 <> 0"
    ),
    "summed": Query(
        "orders", "SELECT item AS k, sum(amount) + {c} AS v FROM orders GROUP BY item"
    ),
    "extremes": Query(
        "items",
        "SELECT code AS k, max(stock) + count(DISTINCT stock) + {c} AS v FROM items GROUP BY code",
    ),
    "priced": Query("items", "SELECT id AS k, price + {c} AS v FROM items"),
    "joined": Query(
        "orders items",
        "SELECT o.id AS k, o.amount * i.stock + {c} AS v FROM orders o JOIN items i ON i.id = o.item",
    ),
    "outer_joined": Query(
        "items goals",
        "SELECT i.id AS k, stock - goal + {c} AS v FROM items i LEFT JOIN goals g ON g.code = i.code",
    ),
    "orphans": Query(
        "orders items",
        "SELECT id AS k, amount + {c} AS v FROM orders o WHERE NOT EXISTS (SELECT FROM items i WHERE i.id = o.item)",
    ),
    "looked_up": Query(
        "orders items",
        "SELECT o.id AS k, i.code + {c} AS v FROM orders o JOIN items FOR SYSTEM_TIME AS OF proctime() i ON i.id = o.item",
        "SELECT o.id AS k, i.code + {c} AS v FROM orders o JOIN items i ON i.id = o.item",
    ),
    "as_of": Query(
        "visits clicks",
        "SELECT s.id AS k, c.id + {c} AS v FROM visits s ASOF JOIN clicks c ON c.code = s.code AND s.id >= c.id",
        "SELECT s.id AS k, max(c.id) + {c} AS v FROM visits s JOIN clicks c ON c.code = s.code AND s.id >= c.id GROUP BY 1",
    ),
    "top": Query(
        "orders",
        "SELECT id AS k, amount + {c} AS v FROM orders ORDER BY amount DESC, id LIMIT 3",
    ),
    "running": Query(
        "orders",
        "SELECT id AS k, sum(amount) OVER (PARTITION BY item ORDER BY id) + {c} AS v FROM orders",
    ),
    "above_goals": Query(
        "items goals",
        "SELECT id AS k, stock + {c} AS v FROM items WHERE stock > (SELECT min(goal) FROM goals)",
    ),
    "reachable": Query(
        "goals",
        """WITH RECURSIVE r (k, code) AS (SELECT code, goal % 6 FROM goals
            UNION SELECT r.k, g.goal % 6 FROM r JOIN goals g ON g.code = r.code)
        SELECT k, count(*) + {c} AS v FROM r GROUP BY k""",
    ),
    "reviewed": Query(
        "reviews", "SELECT item AS k, count(*) + {c} AS v FROM reviews GROUP BY item"
    ),
    "united": Query(
        "items visits",
        """SELECT code AS k, count(*) + {c} AS v
        FROM (SELECT code FROM items UNION ALL SELECT code FROM visits) u GROUP BY code""",
    ),
    "clicked": Query(
        "items clicks",
        "SELECT i.id AS k, count(*) + {c} AS v FROM items i JOIN clicks c ON c.code = i.code GROUP BY i.id",
    ),
    "closed": Query(
        "clicks",
        """SELECT min(id) AS k, count(*) + {c} AS v FROM TUMBLE(clicks, at, INTERVAL '1 minute')
        GROUP BY window_start EMIT ON WINDOW CLOSE""",
        """SELECT min(id) AS k, count(*) + {c} AS v FROM clicks
        WHERE at < (SELECT date_trunc('minute', max(at)) FROM clicks) GROUP BY date_trunc('minute', at)""",
    ),
}
