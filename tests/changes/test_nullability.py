"""A replacement makes a column nullable, under a view that is kept and a reader of that
view that is rebuilt.
"""

import pytest


@pytest.mark.parametrize(
    "reader",
    [
        "SINK k FROM d WITH (connector = 'blackhole')",
        "MATERIALIZED VIEW k AS SELECT v, v + 1 AS w FROM d WHERE v NOT IN (SELECT id + 9 FROM t)",
    ],
    ids=["sink", "view"],
)
def test_the_old_reader_survives_the_first_null(server, reader):
    server.run(
        "CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL)",
        "INSERT INTO t VALUES (1, 1), (3, 3)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW m AS SELECT id, v FROM t",
        "CREATE MATERIALIZED VIEW d AS SELECT id, v FROM m",
        f"CREATE {reader}",
    )
    server.run(
        "CREATE OR REPLACE MATERIALIZED VIEW m AS SELECT id, nullif(v, 3) AS v FROM t"
    )
    assert server.rows("SELECT id FROM d WHERE v IS NULL") == [("3",)]
    server.expect("SELECT DISTINCT status FROM eddy_catalog.jobs", [("running",)])
