"""Client helpers that work on both Eddyline and PostgreSQL."""

import itertools

import psycopg

NUMBERS = itertools.count()


def unique_name(prefix):
    return f"{prefix}{next(NUMBERS)}"


def connect(url, **options):
    return psycopg.connect(
        url, **{"autocommit": True, "prepare_threshold": None} | options
    )


def new_database(server):
    """The URL of an empty database."""
    name = unique_name("test")
    server.run(f"CREATE DATABASE {name}")
    return f"{server.url.rpartition('/')[0]}/{name}"


def state(connection, statement):
    """The SQLSTATE of a statement; None if it succeeds."""
    try:
        connection.execute(statement)
    except psycopg.Error as error:
        return error.sqlstate or "lost"
    return None


def texts(connection, query):
    """The rows of a query as the server prints them."""
    result = connection.execute(query).pgresult
    cells = [
        [result.get_value(row, column) for column in range(result.nfields)]
        for row in range(result.ntuples)
    ]
    return [
        tuple(None if cell is None else cell.decode() for cell in row) for row in cells
    ]
