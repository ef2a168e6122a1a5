"""When a changed setting takes effect, and how long it lasts."""

import pytest

from harness import connect, state, texts

pytestmark = pytest.mark.cluster_full

SET_CONFIG = "SELECT set_config('application_name', 'new', false)"
SET_LOCAL = "SET LOCAL application_name = 'local'"
# Statements after the name was set to `old`, and the name that they leave.
LIFETIMES = [
    ([SET_CONFIG], "new"),
    ([SET_CONFIG, "SELECT 1; SELECT 1 / 0"], "new"),
    ([SET_CONFIG, "SELEC"], "new"),
    ([f"{SET_CONFIG}; SELECT missing"], "old"),
    ([f"{SET_CONFIG}, 1 / (20000 - n) FROM generate_series(1, 20000) n"], "old"),
    ([f"{SET_CONFIG}, set_config('role', 'missing', false)"], "old"),
    (
        ["SELECT set_config('application_name', 'local', true)", "BEGIN; SELECT 1"],
        "old",
    ),
    (["BEGIN", "SELECT set_config('application_name', 'local', true)"], "local"),
    (["BEGIN", SET_CONFIG, "ROLLBACK"], "old"),
    ([f"{SET_LOCAL}; SELECT 1"], "old"),
    (["BEGIN", "SET LOCAL application_name TO DEFAULT"], "initial"),
    (["BEGIN", SET_LOCAL, "SET LOCAL application_name TO DEFAULT", "COMMIT"], "old"),
    (["SET LOCAL application_name TO DEFAULT"], "old"),
    (["BEGIN", SET_LOCAL, "RESET application_name", "COMMIT"], "initial"),
    (["BEGIN", SET_LOCAL, "SAVEPOINT s", SET_CONFIG, "ROLLBACK TO s", "COMMIT"], "old"),
    (["BEGIN", "SAVEPOINT s", SET_CONFIG, SET_LOCAL, "ROLLBACK TO s", "COMMIT"], "old"),
]


@pytest.mark.cluster_sample
def test_a_setting_lasts_as_long_as_its_scope(either):
    for statements, expected in LIFETIMES:
        with connect(either.url, application_name="initial") as client:
            for statement in ["SET application_name = 'old'", *statements]:
                state(client, statement)
            shown = either.rows(
                f"SELECT application_name FROM pg_stat_activity WHERE pid = {client.info.backend_pid}"
            )
            assert client.info.parameter_status("application_name") == expected, (
                statements
            )
            assert shown == texts(client, "SHOW application_name") == [(expected,)], (
                statements
            )


@pytest.mark.parametrize("prepare_threshold", [None, 0], ids=["simple", "extended"])
def test_set_config_applies_to_the_next_statement(either, prepare_threshold):
    either.run("CREATE SCHEMA tenant", "CREATE TABLE tenant.t AS SELECT 7 AS k")
    with connect(either.url, prepare_threshold=prepare_threshold) as client:
        client.execute("SELECT set_config('search_path', 'tenant', false)")
        assert texts(client, "SELECT k FROM t") == [("7",)]
        client.execute("SELECT set_config('statement_timeout', '100ms', false)")
        assert state(client, "SELECT pg_sleep(10)") == "57014"


def test_reset_all_keeps_the_role(either):
    either.run("CREATE ROLE reader")
    with connect(either.url) as client:
        for statement, user in [
            ("SET ROLE reader; RESET ALL", "reader"),
            ("DISCARD ALL", "root"),
            ("BEGIN; SET LOCAL ROLE reader; RESET ALL", "reader"),
            ("COMMIT", "root"),
        ]:
            client.execute(statement)
            assert texts(client, "SELECT current_user") == [(user,)], statement


def test_set_config_of_null_returns_the_default(either):
    with connect(either.url, application_name="initial") as client:
        client.execute(SET_CONFIG)
        assert texts(client, "SELECT set_config('application_name', NULL, false)") == [
            ("initial",)
        ]
        assert texts(client, "SHOW application_name") == [("initial",)]


def test_a_write_whose_set_config_fails_is_not_committed(either):
    either.run("CREATE TABLE t (v text)")
    for arguments in ["'role', 'missing'", "'missing', NULL"]:
        assert state(
            either.connection, f"INSERT INTO t SELECT set_config({arguments}, false)"
        )
        assert either.rows("SELECT v FROM t") == []


def test_set_config_applies_to_the_rest_of_a_request(server):
    server.run("CREATE SCHEMA tenant", "CREATE TABLE tenant.t AS SELECT 'found' AS k")
    for accept in ["application/json", "text/csv"]:
        response = server.post(
            "/v1/sql",
            "SELECT set_config('search_path', 'tenant', false); SELECT k FROM t",
            "text/plain",
            accept=accept,
        )
        assert response.ok, response.text
        assert "found" in response.text


def test_a_request_warns_of_a_local_setting_outside_a_transaction(server):
    for statement in [
        SET_LOCAL,
        "SELECT set_config('application_name', 'local', true)",
    ]:
        body = f"{statement}; SELECT 1; SELECT 2"
        assert "25P01" in server.post("/v1/sql", body, "text/plain").text
        assert (
            "LOCAL"
            in server.post("/v1/sql", body, "text/plain", accept="text/csv").headers[
                "x-warning"
            ]
        )
        assert (
            "25P01"
            not in server.post("/v1/sql", f"BEGIN; {body}; COMMIT", "text/plain").text
        )
