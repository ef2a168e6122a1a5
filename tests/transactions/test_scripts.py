"""Every statement of `scripts` has the result that it has in PostgreSQL: rows, tag, or
SQLSTATE and the objects that the error names.

`-- # title` starts a script in an empty database. A statement that begins with `b:`
runs in a second session.
"""

import re
from pathlib import Path

import psycopg
import pytest

from harness import connect, new_database, texts

SCRIPTS = {
    f"{path.stem}: {title}": text
    for path in sorted((Path(__file__).parent / "scripts").glob("*.sql"))
    for title, text in re.findall(
        r"^-- # (.*?)\n(.*?)(?=^-- # |\Z)", path.read_text(), re.DOTALL | re.MULTILINE
    )
}


def result(connection, statement):
    try:
        if statement.startswith(("SELECT", "TABLE", "SHOW")):
            rows = texts(connection, statement)
            return rows if "ORDER BY" in statement else sorted(rows, key=repr)
        return connection.execute(statement).statusmessage
    except psycopg.Error as error:
        named = (
            error.diag.schema_name,
            error.diag.table_name,
            error.diag.column_name,
            error.diag.constraint_name,
        )
        return Refusal(
            (error.sqlstate, named if error.sqlstate.startswith("23") else None), error
        )


class Refusal(tuple):
    __slots__ = ()
    last = ""

    def __new__(cls, fields, error):
        cls.last = error.diag.message_primary
        return super().__new__(cls, fields)


@pytest.mark.parametrize("title", SCRIPTS)
def test_script(title, server, postgres):
    urls = [
        new_database(server) + "?options=-c%20on_duplicate_key%3Derror",
        new_database(postgres),
    ]
    sessions = [(connect(url), connect(url)) for url in urls]
    for session in sessions[0] + sessions[1]:
        session.execute("SET statement_timeout = '20s'")
    differences = []
    for written in filter(None, map(str.strip, SCRIPTS[title].split(";\n"))):
        statement = written.removeprefix("b: ")
        theirs, ours = (
            result(pair[statement != written], statement) for pair in reversed(sessions)
        )
        if ours != theirs:
            differences.append(
                f"{written}\n    ours   {ours} {Refusal.last if isinstance(ours, Refusal) else ''}\n    theirs {theirs}"
            )
    assert not differences, "\n".join(differences)
