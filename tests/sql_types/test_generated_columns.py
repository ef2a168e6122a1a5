"""A generated column reads the values that its row stores."""

import pytest

from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full

TABLE = """CREATE SEQUENCE s
CREATE TABLE t (k int PRIMARY KEY, id serial, n bigint DEFAULT nextval('s') * 10, g bigint GENERATED ALWAYS AS (id * 1000 + n + n) STORED)
"""

WRITES = [
    "INSERT INTO t (k) VALUES (3) RETURNING *",
    "INSERT INTO t (k) SELECT generate_series(3, 6)",
    "INSERT INTO t VALUES (3, DEFAULT, nextval('s'))",
    "INSERT INTO t (k) VALUES " + ", ".join(f"({k})" for k in range(3, 3000)),
    "UPDATE t SET n = nextval('s') WHERE k = 1 RETURNING *",
    "UPDATE t SET id = DEFAULT, n = (SELECT nextval('s')) WHERE k = 2",
    "UPDATE t SET n = nextval('s') FROM (VALUES (1, 'x')) v (k, w) WHERE t.k = v.k RETURNING t.*, w",
    "INSERT INTO t (k) VALUES (1) ON CONFLICT (k) DO UPDATE SET id = nextval('s'), n = excluded.g",
    "INSERT INTO t (k) VALUES (1) ON CONFLICT (k) DO UPDATE SET id = nextval('s'), n = excluded.g + (SELECT count(*) FROM t)",
    "MERGE INTO t USING (VALUES (1), (3)) v (k) ON t.k = v.k WHEN MATCHED THEN UPDATE SET id = nextval('s') WHEN NOT MATCHED THEN INSERT (k, n) VALUES (v.k, 5)",
    "WITH new AS (INSERT INTO t (k) VALUES (3) RETURNING g) TABLE new",
]


def test_a_volatile_value_is_evaluated_once(postgres, server):
    for write in WRITES:
        agree(
            postgres,
            server,
            f"""{TABLE}INSERT INTO t (k) VALUES (1), (2)
            {write}
            TABLE t
            SELECT nextval('s'), nextval('t_id_seq')
            DROP TABLE t
            DROP SEQUENCE s""",
        )


def test_new_and_converted_columns_agree_with_their_generated_ones(postgres, server):
    agree(
        postgres,
        server,
        """CREATE TABLE t (k int, r float8 DEFAULT random(), g float8 GENERATED ALWAYS AS (r * 2) STORED)
        INSERT INTO t (k) SELECT generate_series(1, 50)
        UPDATE t SET r = random() WHERE k > 40
        ALTER TABLE t ADD q float8 DEFAULT random(), ADD h float8 GENERATED ALWAYS AS (q + r) STORED
        SELECT count(*) FROM t WHERE g = r * 2 AND h = q + r""",
    )


def test_copy_draws_each_default_once(postgres, server):
    agree(postgres, server, TABLE)
    for side in (postgres, server):
        with side.connection.cursor().copy("COPY t (k) FROM STDIN") as copy:
            copy.write("1\n2\n3\n")
    agree(postgres, server, "TABLE t\nSELECT nextval('s'), nextval('t_id_seq')")


@pytest.mark.parametrize(
    ("of", "value", "generated"),
    [
        ("timestamp(0)", "2020-12-31 23:59:59.7", "extract(year FROM v)"),
        ("whole", "2020-12-31 23:59:59.7", "extract(year FROM v)"),
        ("time(1)[]", "{10:00:59.99}", "extract(minute FROM v[1])"),
        ("interval(0)", "59.7 seconds", "extract(minute FROM v)"),
        ("varchar(2)", "ab   ", "length(v)"),
        ("pair", "(1,2020-12-31 23:59:59.7)", "extract(year FROM (v).at)"),
    ],
)
def test_its_input_has_the_precision_of_its_column(
    postgres, server, of, value, generated
):
    agree(
        postgres,
        server,
        f"""CREATE DOMAIN whole AS timestamp(0)
        CREATE TYPE pair AS (n int, at timestamp(0))
        CREATE TABLE t (k int PRIMARY KEY, v {of}, g int GENERATED ALWAYS AS ({generated}) STORED)
        INSERT INTO t (k, v) VALUES (1, '{value}'), (2, NULL), (3, NULL)
        UPDATE t SET v = '{value}' WHERE k = 2""",
    )
    for side in (postgres, server):
        with side.connection.cursor().copy("COPY t (k, v) FROM STDIN") as copy:
            copy.write(f"4\t{value}\n")
    agree(postgres, server, "TABLE t")
