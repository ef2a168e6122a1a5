"""Edge cases of built-in functions, against PostgreSQL."""

from sql_types.oracle import agree


def test_to_char_leaves_out_the_uncertain_digits_of_a_float(postgres, server):
    values = [
        "0.1",
        "9.7",
        "-1234.567",
        "12345",
        "123456.7",
        "12345678901234.56",
        "1e20",
    ]
    patterns = [
        "999.99",
        "999999.99",
        "FM999,999.00",
        "FM99999.90",
        "S999999999999999D999",
        "0.99999999999999999999",
    ]
    agree(
        postgres,
        server,
        [
            f"SELECT to_char('{value}'::{kind}, '{pattern}')"
            for value in values
            for pattern in patterns
            for kind in ("real", "float8")
        ],
    )
    agree(postgres, server, "SELECT to_char(1234.567::real, '99999V999')")
    # PostgreSQL loses this sign.
    assert server.rows("SELECT to_char(-12345.7::real, '99999.99MI')") == [
        ("12345.7-",)
    ]


def test_absent_groups_elements_and_paths(postgres, server):
    agree(
        postgres,
        server,
        """SELECT n, regexp_substr('a bc', p, 1, 1, '', n), regexp_instr('a bc', p, 1, 1, 1, '', n) FROM generate_series(0, 2) n, unnest('{bc,(b)c}'::text[]) p
        SELECT array_position(ARRAY[1, 2], NULL, NULL)
        SELECT array_position(ARRAY[1, NULL], NULL, NULL)
        SELECT array_position(ARRAY[1, 2], 3, NULL)
        SELECT j::json #> '{}', j::json #>> '{}', j::json #> '{0}' FROM unnest(ARRAY[' 1.50 ', ' "a" ', ' null ', ' [1 ] ']) j""",
    )
