"""`DateStyle` on input and output, beside PostgreSQL."""

import itertools

import pytest

pytestmark = pytest.mark.cluster_full

VALUES = [
    "01/02/03",
    "2024-03-04 05:06:07.5",
    "040506",
    "1 Feb 03",
    "Feb 1 2003",
    "2024-07-01",
    "0044-03-15 BC",
    "infinity",
]


def test_every_style_reads_and_prints_as_in_postgres(postgres, server):
    for side in (postgres, server):
        side.run(
            "SET timezone = 'Europe/Berlin'",
            "CREATE TABLE t (n int, d date, s text)",
            "PREPARE p (date) AS INSERT INTO t VALUES (4, $1)",
        )
    for style, order in itertools.product(
        ["ISO", "SQL", "Postgres", "German"], ["MDY", "DMY", "YMD"]
    ):
        for side in (postgres, server):
            side.run(
                f"SET DateStyle = {style}, {order}",
                "DELETE FROM t",
                "INSERT INTO t VALUES (1, '01/02/03', '04.05.06')",
                "EXECUTE p ('01/02/03')",
            )
            side.run(
                "INSERT INTO t (n, d) VALUES " + ", ".join(["(5, '01/02/03')"] * 500)
            )
            side.connection.execute("INSERT INTO t VALUES (2, %s)", ["01/02/03"])
            with side.connection.cursor().copy("COPY t (n, d) FROM STDIN") as copy:
                copy.write("3\t01/02/03\n")
        casts = [
            f"SELECT '{text}'::date, '{text}'::timestamp::text, '{text}'::timestamptz, '{{{text}}}'::date[]"
            for text in VALUES
        ]
        for query in [
            "SHOW DateStyle",
            "SELECT DISTINCT n, d, s::date, to_jsonb(d), d || '', concat(d, n), format('%s', d) FROM t ORDER BY n",
            *casts,
        ]:
            assert server.rows(query) == postgres.rows(query), (style, order, query)


def test_set_keeps_the_part_that_it_does_not_name(server):
    for value, shown in [
        ("German", "German, DMY"),
        ("ISO", "ISO, DMY"),
        ("'sql'", "SQL, DMY"),
        ("US", "SQL, MDY"),
        ("DEFAULT", "ISO, MDY"),
    ]:
        server.run(f"SET DateStyle = {value}")
        assert server.rows("SHOW DateStyle") == [(shown,)]


def test_definitions_do_not_depend_on_the_style(server):
    server.run(
        "CREATE TABLE t (n int, d date DEFAULT '01/02/2003')",
        "CREATE VIEW v AS SELECT '01/02/2003'::date AS e",
    )
    server.run(
        "SET DateStyle = 'ISO, DMY'",
        "INSERT INTO t (n) VALUES (1)",
        "ALTER TABLE t ADD more int",
    )
    assert server.rows("SELECT d, e FROM t, v") == [("2003-01-02", "2003-01-02")]
    for statement in [
        "CREATE VIEW w AS SELECT date '01/02/2003'",
        "ALTER TABLE t ADD f date DEFAULT '03/02/2003'",
    ]:
        assert "depends on DateStyle" in server.refusal(statement)[1]
