"""PostgreSQL as the oracle of text search."""

from harness import unique_name


def use_unicode(postgres):
    """In the C locale, every character beyond ASCII would be a letter."""
    postgres.database = unique_name("unicode")
    postgres.run(
        f"CREATE DATABASE {postgres.database} TEMPLATE template0 LC_CTYPE 'C.UTF-8'"
    )
    postgres.connection = postgres.connect()
    return postgres


def load(sides, table, columns, rows):
    """The same table on all sides. Its rows are numbered in `id`."""
    for side in sides:
        side.run(f"CREATE TABLE {table} (id int PRIMARY KEY, {columns})")
        with side.connection.cursor().copy(f"COPY {table} FROM STDIN") as copy:
            for number, row in enumerate(rows):
                copy.write_row([number, *row])


def quoted(text):
    return "'" + text.replace("'", "''") + "'"
