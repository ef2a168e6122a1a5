"""Compares statements with PostgreSQL."""

import psycopg


def outcome(side, statement):
    """The sorted rows, or the SQLSTATE and message."""
    try:
        return sorted(side.rows(statement), key=repr), ""
    except psycopg.Error as error:
        return error.sqlstate, str(error)


def mismatches(postgres, server, statements):
    for statement in statements:
        (theirs, _), (ours, message) = (
            outcome(postgres, statement),
            outcome(server, statement),
        )
        if ours == theirs:
            continue
        if (
            isinstance(ours, list)
            and isinstance(theirs, list)
            and len(ours) == len(theirs)
        ):
            ours, theirs = next(
                pair for pair in zip(ours, theirs, strict=True) if pair[0] != pair[1]
            )
        yield f"{statement}\n  ours {str(ours)[:600]} {message}\n  want {str(theirs)[:600]}"


def agree(postgres, server, script):
    """Each line has the same rows, or the same SQLSTATE, on both sides."""
    statements = (
        [line.strip() for line in script.strip().splitlines()]
        if isinstance(script, str)
        else script
    )
    found = "\n".join(mismatches(postgres, server, statements))
    assert not found, found


def views_agree(postgres, server, queries, changes):
    """Queries have PostgreSQL's rows before and after each change, directly and as
    materialized views.
    """
    for at, query in enumerate(queries):
        width = postgres.connection.execute(query).pgresult.nfields
        definition = f"VIEW v{at} ({', '.join(f'c{column}' for column in range(width))}) AS {query}"
        postgres.run(f"CREATE {definition}")
        server.run(f"CREATE MATERIALIZED {definition}")
    reads = [*queries, *(f"SELECT * FROM v{at}" for at in range(len(queries)))]
    agree(postgres, server, reads)
    server.restart()
    for change in changes:
        agree(postgres, server, [change, *reads])
