"""An election restarts no job that it need not, and a busy machine causes none."""

import os
import re
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from harness import TIMEOUT, Cluster, at_scope_exit, connect, spawn, state, texts, until

NODES = ("meta-0", "meta-1", "meta-2", "compute-0", "compute-1", "frontend-0")
SCHEMA = [
    "CREATE TABLE t (k int PRIMARY KEY, n int)",
    "CREATE MATERIALIZED VIEW v AS SELECT k % 8 AS part, sum(n) AS n FROM t GROUP BY 1",
    "INSERT INTO t SELECT generate_series(0, 9999), 0",
]


def create(cluster):
    client = connect(cluster.urls[0])
    for statement in SCHEMA:
        client.execute(statement)
    return client


def has_kept_its_shards(client):
    """A shard counts its rows from its start."""
    query = "SELECT count(rows_in) = count(*) AND max(rows_in) >= 10000 FROM eddy_catalog.shards"
    return texts(client, query) == [("t",)]


def replace_leader(cluster, how):
    old = cluster.leader()
    cluster.stop(old) if how == "stop" else cluster.kill(old)
    until(cluster.leader, lambda leader: leader != old)
    cluster.start(old)


def increment(url, key, stop):
    """Returns how often each SQLSTATE was the outcome."""
    client, outcomes = connect(url), Counter()
    while not stop.wait(0.005):
        outcomes[state(client, f"UPDATE t SET n = n + 1 WHERE k = {key}")] += 1
    return outcomes


def under_writes(cluster, work):
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        writers = [
            pool.submit(increment, url, key % 2, stop)
            for key, url in enumerate((cluster.urls * 3)[:3])
        ]
        try:
            work()
        finally:
            stop.set()
    return sum((writer.result() for writer in writers), Counter())


@pytest.mark.parametrize("how", ["stop", "kill"])
def test_jobs_and_transactions_go_on_through_elections(tmp_path, how):
    cluster = Cluster(tmp_path, NODES)
    client, other = create(cluster), connect(cluster.urls[0])
    other.execute("BEGIN; UPDATE t SET n = 1000000 WHERE k = 5")
    replace_leader(cluster, how)
    other.execute("COMMIT")
    until(lambda: has_kept_its_shards(client), True)
    # A barrier that has reached only one node restarts the jobs, which fails no write.
    outcomes = under_writes(cluster, lambda: replace_leader(cluster, how))
    assert set(outcomes) == {None}
    assert texts(client, "SELECT sum(n) FROM v") == [(str(1000000 + outcomes[None]),)]


def test_the_next_leader_commits_the_checkpoints_in_flight(tmp_path):
    cluster = Cluster(tmp_path, [name for name in NODES if name != "compute-1"])
    client = create(cluster)
    outcomes = under_writes(
        cluster, lambda: [replace_leader(cluster, how) for how in ("kill", "stop")]
    )
    assert set(outcomes) == {None}
    assert texts(client, "SELECT sum(n) FROM v") == [(str(outcomes[None]),)]
    until(lambda: has_kept_its_shards(client), True)


@pytest.mark.parametrize("step", ["rows", "catalog"])
def test_rows_are_not_committed_without_the_ddl_of_their_transaction(tmp_path, step):
    cluster = Cluster(tmp_path, NODES)
    create(cluster)
    cluster.kill("frontend-0")
    cluster.start(
        "frontend-0", EDDYLINE_FAILPOINTS=f"transaction.step@{step}=sleep(5000)"
    )
    client = connect(cluster.urls[0])
    with ThreadPoolExecutor() as pool:
        leader = cluster.leader()
        both = "BEGIN; UPDATE t SET n = 1 WHERE k = 1; CREATE SCHEMA s; COMMIT"
        committing = pool.submit(state, client, both)
        time.sleep(1.5)
        cluster.kill(leader)
        outcome = committing.result()
    client.execute("FLUSH")
    found = (
        "SELECT (SELECT sum(n) FROM v), count(*) FROM pg_namespace WHERE nspname = 's'"
    )
    assert (outcome, texts(client, found)) in [
        ("40001", [("0", "0")]),
        (None, [("1", "1")]),
    ]


def metric(cluster, name):
    texts = [
        requests.get(f"{url}/metrics", timeout=TIMEOUT).text
        for url in cluster.http.values()
    ]
    return sum(
        map(float, re.findall(rf"^{name} (\S+)", "\n".join(texts), re.MULTILINE))
    )


@pytest.mark.nightly
def test_a_busy_machine_is_not_a_failed_one(tmp_path):
    cluster = Cluster(tmp_path, ["all-0", "all-1", "all-2"])
    client = create(cluster)
    names = ["eddyline_raft_term", "eddyline_domain_rollbacks_total"]
    before = [metric(cluster, name) for name in names]
    assert before[0] > 0
    for _ in range(4 * len(os.sched_getaffinity(0))):
        at_scope_exit(spawn([sys.executable, "-c", "while True: pass"]).kill)
    outcomes = under_writes(cluster, lambda: time.sleep(600))
    print(outcomes)
    assert set(outcomes) == {None}
    assert [metric(cluster, name) for name in names] == before
    assert texts(client, "SELECT sum(n) FROM v") == [(str(outcomes[None]),)]
