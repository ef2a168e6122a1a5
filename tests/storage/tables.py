"""The table of the storage tests and benchmarks. Most of a row is a text that does not compress."""

ROWS_PER_INSERT = 250_000


def load(connection, rows, table="t"):
    connection.execute(
        f"CREATE TABLE IF NOT EXISTS {table} (k bigint PRIMARY KEY, v bigint, padding text)"
    )
    for first in range(0, rows, ROWS_PER_INSERT):
        series = f"generate_series({first}, {min(first + ROWS_PER_INSERT, rows) - 1}) k"
        connection.execute(
            f"INSERT INTO {table} SELECT k, k % 100, md5(k::text) || md5((-k)::text || 'x') FROM {series}"
        )


def value(connection, query):
    return connection.execute(query).fetchone()[0]
