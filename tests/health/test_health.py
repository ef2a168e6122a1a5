"""Every surface names the object at fault, and clears when the fault does."""

import json
import os
import re
import subprocess
import time

import pytest
import requests

from harness import ROOT, TIMEOUT, at_scope_exit, free_port, require, spawn, until
from health.faults import FAULTS, kafka

HEALTHY = ("healthy", None, None)
STATUSES = ["healthy", "lagging", "stalled", "failed"]
ON_CLUSTER = ("topic backlog", "target down")


def surfaces(server):
    """What the catalog, REST and the metrics say about `last`."""

    def get(path):
        return requests.get(server.http + path, timeout=TIMEOUT)

    listed = next(
        row for row in get("/v1/health").json()["health"] if row["name"] == "last"
    )
    resource = get(
        "/v1/sinks/last" if listed["kind"] == "sink" else "/v1/views/last"
    ).json()["health"]
    reason, at_fault, value = re.search(
        r'eddyline_health\{.*name="last".*reason="(.*)",at_fault="(.*)"\} (\d)',
        get("/metrics").text,
    ).groups()
    return {
        *server.rows(
            "SELECT status, reason, at_fault FROM eddy_catalog.health WHERE name = 'last'"
        ),
        *(
            (row["status"], row["reason"], row["at_fault"])
            for row in (listed, resource)
        ),
        (STATUSES[int(value)], reason or None, at_fault or None),
    }


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(
            name,
            marks=pytest.mark.cluster_sample
            if name in ON_CLUSTER
            else pytest.mark.cluster_nightly,
        )
        for name in FAULTS
    ],
)
def test_a_fault_is_named_and_clears(tmp_path, fault):
    steps = FAULTS[fault](tmp_path)
    server = next(steps)
    until(lambda: surfaces(server), {HEALTHY})
    expected = next(steps)
    until(lambda: surfaces(server), {expected})
    assert expected[1] in subprocess.check_output(
        [os.environ["TESTED_PROGRAM"], "ctl", "--url", server.url, "status"], text=True
    )
    next(steps, None)
    until(lambda: surfaces(server), {HEALTHY})


@pytest.mark.nightly
@pytest.mark.parametrize("fault", FAULTS)
def test_prometheus_raises_and_clears_the_alert(tmp_path, fault):
    steps = FAULTS[fault](tmp_path)
    server = next(steps)
    scrape = {
        "job_name": "eddyline",
        "static_configs": [{"targets": [server.http.removeprefix("http://")]}],
    }
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(ROOT / "config/alerts.yml")],
        "scrape_configs": [scrape],
    }
    (tmp_path / "prometheus.yml").write_text(json.dumps(config))
    address = f"127.0.0.1:{free_port()}"
    at_scope_exit(
        spawn(
            [
                require("prometheus"),
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=series",
                f"--web.listen-address={address}",
            ],
            cwd=tmp_path,
            stderr=subprocess.DEVNULL,
        ).kill
    )

    def labels(query, name):
        try:
            return [
                series["metric"].get(name)
                for series in requests.get(
                    f"http://{address}/api/v1/query", {"query": query}, timeout=TIMEOUT
                ).json()["data"]["result"]
            ]
        except requests.RequestException:
            return None

    def firing():
        return labels('ALERTS{alertstate="firing"}', "at_fault")

    until(lambda: labels("up == 1", "job"), ["eddyline"])
    assert firing() == []
    start = time.monotonic()
    expected = next(steps)
    until(lambda: surfaces(server), {expected})
    named = time.monotonic()
    until(lambda: expected[2] in firing(), True)
    assert set(firing()) <= {expected[2], None}
    print(
        f"{fault}: named after {named - start:.0f} s, alert after {time.monotonic() - start:.0f} s"
    )
    next(steps, None)
    until(firing, [])


@pytest.mark.cluster_sample
def test_max_staleness_refuses_old_rows_also_after_a_restart(server):
    server.run(
        "CREATE TABLE t (n int) WITH (connector = 'datagen', datagen.rows.per.second = 10)",
        "CREATE TABLE other (n int)",
    )
    server.run(
        "CREATE MATERIALIZED VIEW v AS SELECT count(*) > 0 FROM t",
        "SET max_staleness = '1h'",
    )
    server.expect("TABLE v", [("t",)])
    server.run("ALTER TABLE t PAUSE")
    server.expect(
        "SELECT lag_ms > 1500 FROM eddy_catalog.health WHERE name = 'v'", [("t",)]
    )
    server.run("TABLE v", "SET max_staleness = '1s'", "TABLE other")
    code, message = server.refusal("TABLE v")
    assert code == "72000" and 'table "t" is paused' in message
    assert server.refusal("DELETE FROM other WHERE (TABLE v)")[0] == "72000"
    server.restart()
    server.expect(
        "SELECT reason FROM eddy_catalog.health WHERE name = 'v'", [("paused",)]
    )
    server.run("SET max_staleness = '1h'")
    assert "an unknown time" in server.refusal("TABLE v")[1]


def test_a_source_that_has_not_answered_yet_is_not_fresh(tmp_path):
    steps = kafka("frozen", tmp_path)
    server = next(steps)
    next(steps)
    server.restart()
    server.run("SET max_staleness = '1h'")
    assert "an unknown time" in server.refusal("TABLE last")[1]
    next(steps, None)


def test_a_stuck_watermark_delays_only_what_waits_for_it(server):
    server.run("CREATE TABLE t (at timestamp, WATERMARK FOR at AS at) APPEND ONLY")
    for name, emit in (("last", ""), ("closed", "EMIT ON WINDOW CLOSE")):
        server.run(
            f"CREATE MATERIALIZED VIEW {name} WITH (freshness = '1s') AS SELECT date_trunc('day', at), count(*) FROM t GROUP BY 1 {emit}"
        )

    def delayed():
        server.run("INSERT INTO t VALUES ('2020-01-01')")
        return server.rows(
            "SELECT name FROM eddy_catalog.health WHERE reason = 'watermark'"
        )

    until(delayed, [("closed",)])


def test_an_open_window_is_no_lag(server):
    server.run("CREATE TABLE t (at timestamp, WATERMARK FOR at AS at) APPEND ONLY")
    server.run(
        "CREATE MATERIALIZED VIEW last WITH (freshness = '1s') AS SELECT date_trunc('day', at), count(*) FROM t GROUP BY 1"
    )
    for second in range(5):
        server.run(f"INSERT INTO t VALUES ('2020-01-01 00:00:0{second}')")
        time.sleep(0.5)
    until(lambda: surfaces(server), {HEALTHY})


def test_targets_are_checked_and_changed(server):
    server.run(
        "CREATE TABLE t (n int)",
        "CREATE SINK s FROM t WITH (connector = 'blackhole', freshness = '5 seconds')",
    )
    assert "freshness" in server.refusal("ALTER SINK s SET freshness = 'soon'")[1]
    assert "not a positive duration" in str(
        server.notices(
            "CREATE MATERIALIZED VIEW v WITH (freshness = 'soon') AS TABLE t"
        )
    )
    query = "SELECT target_ms FROM eddy_catalog.health WHERE name <> 't' ORDER BY name"
    assert server.rows(query) == [("5000",), ("60000",)]
    server.run(
        "ALTER SINK s SET freshness = '2 min'",
        "CREATE OR REPLACE MATERIALIZED VIEW v WITH (freshness = '1s') AS TABLE t",
    )
    assert server.rows(query) == [("120000",), ("1000",)]


def test_an_error_is_hidden_from_a_role_that_cannot_read_its_source(tmp_path):
    steps = FAULTS["target down"](tmp_path)
    server, _ = next(steps), next(steps)
    query = "SELECT cause FROM eddy_catalog.health WHERE name = 'last'"
    server.expect(query, lambda rows: "503" in str(rows))
    server.run("CREATE ROLE guest", "SET ROLE guest")
    assert server.rows(query) == [('sink "last" cannot deliver',)]


def test_the_manual_has_every_reason_and_alert():
    page = (ROOT / "docs/health.md").read_text()
    reasons = re.findall(
        r'"(\w+)", (?:Degraded|Lagging|Stalled|Failed)',
        (ROOT / "src/system/health/reason.rs").read_text(),
    )
    assert set(re.findall(r"^\| `(\w+)` \| [a-z]", page, re.MULTILINE)) == {
        *reasons,
        *re.findall(r"alert: (\w+)", (ROOT / "config/alerts.yml").read_text()),
    }
