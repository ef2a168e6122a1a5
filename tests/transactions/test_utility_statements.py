"""SHOW of objects, and clauses that are accepted without effect."""

import pytest


def test_show_lists_each_kind_of_object(server):
    server.run(
        "CREATE DATABASE other",
        "CREATE TABLE t (a INT)",
        "CREATE INDEX i ON t (a)",
        "CREATE SECRET s AS 'value'",
    )
    server.run(
        "CREATE CONNECTION c WITH (host = 'localhost')",
        "CREATE FUNCTION f(a INT) RETURNS INT LANGUAGE sql AS 'SELECT a'",
    )
    for kind, names in {
        "DATABASES": ["dev", "other"],
        "INDEXES": "i",
        "SECRETS": "s",
        "CONNECTIONS": "c",
        "FUNCTIONS": "f",
    }.items():
        assert server.rows(f"SHOW {kind}") == [(name,) for name in names]


def test_a_secret_changes_its_owner(server):
    server.run(
        "CREATE USER u",
        "CREATE SECRET s AS 'value'",
        "ALTER SECRET s OWNER TO u",
        "SET ROLE u",
        "DROP SECRET s",
    )
    assert server.rows("SHOW SECRETS") == []


@pytest.mark.parametrize(
    ("clause", "statement"),
    [
        ("UNLOGGED", "CREATE UNLOGGED TABLE u (a INT)"),
        ("WITH NO DATA", "CREATE MATERIALIZED VIEW v AS SELECT a FROM t WITH NO DATA"),
        ("BINARY", "DECLARE c BINARY CURSOR WITH HOLD FOR SELECT a FROM t"),
    ],
)
def test_a_clause_without_effect_raises_a_warning(server, clause, statement):
    notices = []
    server.connection.add_notice_handler(
        lambda notice: notices.append(notice.message_primary.split(":")[0])
    )
    server.run("CREATE TABLE t (a INT)", statement)
    assert notices == [f"{clause} is ignored"]
