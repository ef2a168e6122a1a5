"""Other databases, changes to resources, earlier epochs, tickets, and the JavaScript client."""

import json
from pathlib import Path

import pytest
import requests

from harness import TIMEOUT, require, run_program, until

pytestmark = pytest.mark.cluster_full
TABLE = {"name": "t", "columns": [{"name": "id", "type": "int"}], "primary_key": ["id"]}


def call(server, line, body=None, status=200, **options):
    method, path = line.split()
    response = requests.request(
        method, f"{server.http}/v1/{path}", json=body, timeout=TIMEOUT, **options
    )
    assert response.status_code == status, response.text
    return response.json() if response.content else None


def test_a_write_is_read_as_of_its_epoch(server):
    call(server, "POST tables", TABLE, 201)
    call(server, "POST subscriptions", {"name": "s", "from": "t"}, 201)
    # A large write does not wait for a checkpoint's barrier.
    epochs = [
        call(server, "POST tables/t/rows", [{"id": id} for id in range(n)])["epoch"]
        for n in (2000, 4000, 6000)
    ]
    counts = [
        server.rows(f"SELECT count(*) FROM t FOR SYSTEM_TIME AS OF {epoch}")
        for epoch in epochs
    ]
    assert counts == [[("2000",)], [("4000",)], [("6000",)]]


@pytest.mark.cluster_sample
def test_the_life_of_resources_in_another_database(server):
    server.run(
        "CREATE DATABASE other",
        "CREATE TABLE hosts (database text)",
        "INSERT INTO hosts VALUES ('a'), ('other')",
    )

    def other(*arguments, **options):
        return call(server, *arguments, params={"database": "other"}, **options)

    other("POST tables", TABLE, 201)
    call(server, "GET tables/t", status=404)
    call(server, "GET tables?database=none", status=404)
    assert other("GET tables/hosts/rows")["rows"] == [["other"]]
    other(
        "POST subscriptions",
        {"name": "s", "from": "t", "with": {"retention": "1 hour"}},
        201,
    )
    first = other("POST tables/t/rows", {"id": 1})
    assert first["epoch_str"] == str(first["epoch"])
    other("POST tables/t/rows", {"id": 2}, headers={"idempotency-key": "k"})
    assert (
        other(f"GET tables/t/rows?as_of={first['epoch_str']}")["rows"]
        == other("GET tables/t/rows?id=1")["rows"]
        == [[1]]
    )
    other("PUT views/v", {"query": "SELECT count(*) FROM t"}, 201)
    assert (
        other(
            "PUT views/v",
            {"query": "SELECT sum(id) FROM t", "with": {"freshness": "2s"}},
        )["health"]["target_ms"]
        == 2000
    )
    assert other("GET views/v/rows")["rows"] == [[3]]
    column = {"add_columns": [{"name": "note", "type": "text"}]}
    other("PATCH tables/t", column | {"name": "v"}, 409)
    assert len(other("PATCH tables/t", column | {"name": "u"})["columns"]) == 2
    other("POST indexes", {"name": "i", "from": "u", "key": ["note"]}, 201)
    for family, name in (("indexes", "i"), ("subscriptions", "s")):
        assert [found["name"] for found in other(f"GET {family}")[family]] == [name]
        other(f"DELETE {family}/{name}", status=204)
    assert (
        "without COMMIT"
        in other("POST sql", {"sql": "BEGIN; DELETE FROM u"})["results"][1]["notices"][
            0
        ]["message"]
    )


def test_a_ticket_opens_one_feed_for_a_short_time(server):
    server.run("ALTER USER root PASSWORD 'r'")
    server.run(
        'CREATE TABLE "a +b" (n int)',
        "CREATE TABLE t (n int)",
        "CREATE USER u PASSWORD 'p'",
        'GRANT SELECT ON "a +b" TO u',
    )

    def ticket(relation, **more):
        return call(
            server, "POST tickets", {"relation": relation} | more, auth=("u", "p")
        )["url"]

    def status(url):
        with requests.get(server.http + url, stream=True, timeout=TIMEOUT) as response:
            return response.status_code

    url, brief = ticket("a +b", expires_in=600), ticket("a +b", expires_in=1)
    with requests.get(server.http + url, stream=True, timeout=TIMEOUT) as feed:
        progress = json.loads(
            next(
                line for line in feed.iter_lines() if b'"progress"' in line
            ).removeprefix(b"data: ")
        )
    assert progress["epoch_str"] == str(progress["epoch"])
    assert status(ticket("t")) == 403
    server.run("GRANT SELECT ON t TO u")
    misused = [
        url.replace("changes", "rows"),
        url.replace("a%20%2Bb", "t"),
        url.replace("=dQ.", "=cm9vdA."),
    ]
    assert [status(other) for other in misused] == [401, 403, 403]
    until(lambda: status(brief), 403)
    for change in (
        "VALID UNTIL '2020-01-01'",
        "PASSWORD 'new' VALID UNTIL '2100-01-01'",
    ):
        server.run(f"ALTER USER u {change}")
        assert status(url) == 403


@pytest.mark.cluster_sample
def test_the_javascript_client_keeps_rows_live(server):
    server.run("ALTER USER root PASSWORD 'p'")
    run_program(
        require("node"),
        Path(__file__).with_name("client.mjs"),
        server.http,
        server.rows("CREATE TOKEN page")[0][0],
    )
