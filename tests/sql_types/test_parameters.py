"""Statements equal PostgreSQL's with literals, with untyped parameters and with typed
ones. `PARAMETER_STATEMENTS` is the number of random statements.
"""

import os
import random
import re

import pytest

from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full

STATEMENTS = int(os.environ.get("PARAMETER_STATEMENTS", "600"))
DEFINITIONS = """CREATE TYPE level AS ENUM ('low', 'medium', 'high');
    CREATE DOMAIN price AS numeric(6, 2) CHECK (VALUE >= 0); SET timezone = 'UTC'"""
INCONSISTENT_TYPES = b"42P08"
NUMBERS = ["1.5", "1.50", "1.504", "1.505", "0.0449", "-2", "999.994", "999.995"]
TEXTS = ["US", "US ", "USA", "USA  ", "U", "", "four"]
TIMES = ["10:00:00", "10:00:00.004", "10:00:00.005", "10:00:00.01", "23:00"]
# Each type, with values that its modifier would round, pad, cut or refuse.
VALUES = {
    "smallint": ["1", "2", "-7", "300"],
    "bigint": ["1", "2", "-7", "5000000000"],
    "float8": ["0.5", "0", "NaN", "Infinity", "2"],
    "numeric": NUMBERS,
    "numeric(5, 2)": NUMBERS,
    "numeric(45, 1)": NUMBERS,
    "price": NUMBERS,
    "text": TEXTS,
    "varchar(3)": TEXTS,
    "char(3)": TEXTS,
    "level": ["low", "medium", "high"],
    "boolean": ["t", "false"],
    "date": ["2024-02-29", "2024-03-01", "infinity"],
    "time(2)": TIMES,
    "timestamp(2)": [f"2024-02-29 {time}" for time in TIMES],
    "timestamptz(0)": [f"2024-02-29 {time}+01" for time in TIMES],
    "interval(2)": ["1 day", "24 hours", "00:00:01.004", "00:00:01.0000001", "1 s"],
    "uuid": [f"0000000{n}-0000-0000-0000-000000000000" for n in "19a"],
    "bytea": ["\\x", "\\x00", "\\xff"],
    "jsonb": ['{"a": 1}', '{"a": 1.0}', "[]", "2"],
    "numeric(5, 2)[]": ["{1.5}", "{1.504}", "{1.505,2}", "{}"],
    "level[]": ["{low}", "{high}", "{medium,low}", "{}"],
}
READS = [
    "SELECT id FROM t WHERE c {op} $1",
    "SELECT id FROM t WHERE $1 {op} c AND c <> $2",
    "SELECT id FROM t WHERE c BETWEEN $1 AND $2 AND $1 <= $2",
    "SELECT id FROM t WHERE (c, id) {op} ($1, 2)",
    "SELECT id FROM t WHERE c IN ($1, $2) OR $1 {op} $2",
    "SELECT id FROM t WHERE c = $1 OR $1 IS NULL",
    "SELECT id, coalesce(c, $1) {op} $2 FROM t",
    "SELECT id, nullif(c, $1) IS NULL, greatest(c, $2) = $2 FROM t",
    "SELECT id, CASE WHEN id < 3 THEN $1 ELSE c END {op} $1 FROM t",
    "SELECT count(*) FROM (SELECT c FROM t UNION SELECT $1) u",
    "SELECT count(*) FROM (SELECT c FROM t EXCEPT SELECT $1) u",
    "SELECT id FROM t WHERE EXISTS (SELECT FROM t u WHERE u.c {op} $1 AND u.id = t.id)",
]
WRITES = [
    "INSERT INTO t VALUES (9, $1, $1) RETURNING *",
    "INSERT INTO t VALUES (8, $1), (9, $2) RETURNING c, c = $1",
    "UPDATE t SET c = $1, d = coalesce($1, c) WHERE id = 1 RETURNING *, c {op} $2",
    "UPDATE t SET c = $1, d = $2 WHERE c {op} $2 OR id = 1 RETURNING *",
    "INSERT INTO t VALUES (1, $1) ON CONFLICT (id) DO UPDATE SET d = $1 WHERE excluded.c {op} $1 RETURNING *",
    "DELETE FROM t WHERE c {op} $1 RETURNING *",
]
ARITHMETIC = [
    "UPDATE t SET c = $1, d = $1 * 100 WHERE id = 1 RETURNING *",
    "SELECT id, c + $1 = $1, c * (1 + $2) > 1 FROM t",
]


def outcome(side, text, values=(), oid=0):
    """The sorted rows, or the SQLSTATE and message."""
    result = side.connection.pgconn.exec_params(
        text.encode(), [value.encode() for value in values], [oid] * len(values)
    )
    if result.error_message:
        return result.error_field(ord("C")), result.error_message
    rows = [
        [result.get_value(row, at) for at in range(result.nfields)]
        for row in range(result.ntuples)
    ]
    return sorted(rows, key=repr), b""


def run(side, text, values, way):
    """Changes nothing."""
    described = side.connection.execute("SELECT c FROM t LIMIT 0").pgresult
    if way == "literal":
        text, values = (
            re.sub(r"\$(\d)", lambda n: f"'{values[int(n[1]) - 1]}'", text),
            [],
        )
    side.run("BEGIN")
    found = outcome(side, text, values, described.ftype(0) if way == "typed" else 0)
    side.run("ROLLBACK")
    return found


def test_random_statements_in_three_ways(server, postgres):
    chance, differences = random.Random(0), []
    for side in (server, postgres):
        side.run(DEFINITIONS)
    for kind, pool in VALUES.items():
        rows = [f"({id}, '{value}')" for id, value in enumerate(pool)] + ["(-1, NULL)"]
        table = [
            "DROP TABLE IF EXISTS t",
            f"CREATE TABLE t (id int PRIMARY KEY, c {kind}, d {kind})",
        ]
        agree(postgres, server, table + [f"INSERT INTO t VALUES {row}" for row in rows])
        forms = READS + WRITES + ARITHMETIC * (pool is NUMBERS)
        for _ in range(STATEMENTS // 3 // len(VALUES)):
            text = chance.choice(forms).format(op=chance.choice(["=", "<", ">=", "<>"]))
            values = chance.choices(pool, k=1 + ("$2" in text))
            for way in ("literal", "untyped", "typed"):
                ours, message = run(server, text, values, way)
                theirs, _ = run(postgres, text, values, way)
                # Here a parameter's first use decides its type.
                if theirs not in (ours, INCONSISTENT_TYPES):
                    differences.append(
                        f"{kind}, {way}: {text} {values}\n  {ours} {message}\n  {theirs}"
                    )
    assert not differences, "\n".join(differences)


def test_a_parameter_has_one_type_and_no_modifier(server, postgres):
    agree(
        postgres,
        server,
        f"""{DEFINITIONS.replace("\n", " ")}
        CREATE TABLE acct (id int PRIMARY KEY, rate numeric(5, 2), balance numeric(12, 2), c char(3), e level)
        INSERT INTO acct VALUES (1, 0, 1000000, 'US', 'medium'), (2, 0, 0, 'US', 'high')
        PREPARE interest AS UPDATE acct SET rate = $1, balance = balance * (1.0 + $1) RETURNING *
        EXECUTE interest ('0.0449')
        PREPARE page AS SELECT id FROM acct WHERE (c, id) > ($1, $2)
        EXECUTE page ('US ', 1)
        PREPARE locked AS SELECT id FROM acct WHERE e BETWEEN $1 AND $2 AND $1 <= $2 FOR UPDATE
        EXECUTE locked ('low', 'high')
        PREPARE listed AS SELECT id FROM acct WHERE e = ANY ($1) AND $1[1] < $1[2]
        EXECUTE listed ('{{low,high}}')
        PREPARE declared (numeric(5, 2), level, level) AS SELECT $1, $2 < $3
        EXECUTE declared (0.0449, 'low', 'high')
        PREPARE converted AS SELECT $1::numeric(5, 2), $1 * 1, $2::char(1), $2 = 'ab '
        EXECUTE converted ('0.0449', 'ab')""",
    )
