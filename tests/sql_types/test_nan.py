"""Floats have one NaN, whatever has produced it."""


def test_every_nan_is_one_value(server, postgres):
    for of in ["float8", "real"]:
        setup = [
            f"CREATE TABLE of_{of} (x {of})",
            f"INSERT INTO of_{of} VALUES ('Infinity'), (1), ('NaN'), ('-NaN')",
        ]
        server.run(*setup)
        postgres.run(*setup)
        for value in ["x", "x - x", "x * 0::real", "x / x", "x + -x", "-x"]:
            for query in [
                f"SELECT {value}, {value} = 'NaN', {value} > 1 FROM of_{of} ORDER BY 1",
                f"SELECT count(DISTINCT {value}) FROM of_{of}",
            ]:
                assert server.rows(query) == postgres.rows(query), query
