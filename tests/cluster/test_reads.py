"""Every frontend shows what any has acknowledged, or says that it cannot know."""

import contextlib
import itertools
import random
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
import requests

from harness import TIMEOUT, Cluster, connect, state, texts, until
from harness.network import NamespaceCluster, ProxiedCluster

SMALL = ("server-0", "frontend-0", "frontend-1")
TABLE = "CREATE TABLE t (k int PRIMARY KEY, v int)"


def readiness(cluster, name):
    return requests.get(f"{cluster.http[name]}/readyz", timeout=TIMEOUT).status_code


def test_a_frontend_that_lags_finds_what_another_has_written(tmp_path):
    cluster = ProxiedCluster(tmp_path, SMALL)
    near, far = connect(cluster.url("frontend-0")), connect(cluster.url("frontend-1"))
    cluster.delays["server-0", "frontend-1"] = 0.03
    near.execute(TABLE)
    for k in range(12):
        near.execute(f"INSERT INTO t VALUES ({k}, {k})")
        if k % 3 == 0:
            assert far.execute(f"DELETE FROM t WHERE k = {k}").rowcount == 1
        elif k % 3 == 1:
            assert texts(far, f"SELECT v FROM t WHERE k = {k}") == [(str(k),)]
        else:
            url = f"{cluster.http['frontend-1']}/v1/tables/t/rows?k={k}"
            assert f"[[{k},{k}]]" in requests.get(url, timeout=TIMEOUT).text
        if k % 4 == 0:
            # Its lease expires.
            time.sleep(0.4)
    near.execute("ALTER TABLE t ADD COLUMN w int DEFAULT 7")
    assert texts(far, "SELECT * FROM t WHERE k = 1") == [("1", "1", "7")]


def test_a_frontend_that_is_cut_off_says_so(tmp_path):
    cluster = ProxiedCluster(tmp_path, SMALL, EDDYLINE_NODE_TIMEOUT="2s")
    near, far = connect(cluster.url("frontend-0")), connect(cluster.url("frontend-1"))
    near.execute(f"{TABLE}; INSERT INTO t VALUES (1, 1)")
    assert texts(far, "SELECT v FROM t") == [("1",)]
    cluster.cut("frontend-1")
    near.execute("UPDATE t SET v = 2")
    assert state(far, "SELECT v FROM t") == "57P03"
    assert readiness(cluster, "frontend-1") == 503
    far.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
    assert state(far, "SELECT v FROM t") == "57P03"
    far.execute("ROLLBACK")
    warnings = []
    far.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    assert texts(far, "SELECT count(*) FROM eddy_catalog.nodes") == [("3",)]
    assert warnings == ["this node cannot confirm that its catalog is up to date"]
    far.execute("SET read_consistency = stale")
    assert texts(far, "SELECT v FROM t") == [("1",)]
    assert state(far, "DELETE FROM t WHERE v = 2") == "57P03"
    cluster.heal()
    until(lambda: readiness(cluster, "frontend-1"), 200)
    far.execute("RESET read_consistency")
    assert texts(far, "SELECT v FROM t") == [("2",)]


def test_an_old_password_opens_no_session_on_a_frontend_that_lags(tmp_path):
    cluster = ProxiedCluster(tmp_path, SMALL, EDDYLINE_NODE_TIMEOUT="2s")
    near = connect(cluster.url("frontend-0"))
    near.execute("ALTER USER root PASSWORD 'admin'")
    near.execute(f"{TABLE}; CREATE USER ann PASSWORD 'first'; GRANT SELECT ON t TO ann")

    def login(password):
        return connect(cluster.url("frontend-1").replace("root", f"ann:{password}"))

    cluster.delays["server-0", "frontend-1"] = 0.3
    near.execute("ALTER USER ann PASSWORD 'second'")
    with pytest.raises(psycopg.OperationalError, match="password authentication"):
        login("first")
    cluster.cut("frontend-1")
    near.execute("ALTER USER ann PASSWORD 'third'")
    outdated = login("second")
    cluster.heal()
    assert (
        until(lambda: state(outdated, "TABLE t"), lambda code: code != "57P03")
        == "28000"
    )
    assert texts(login("third"), "TABLE t") == []


def test_a_member_that_restarts_is_ready_only_when_it_has_caught_up(tmp_path):
    cluster = Cluster(tmp_path, ["server-0", "server-1", "server-2"])
    client = connect(cluster.url("server-0"))
    client.execute(f"{TABLE}; INSERT INTO t VALUES (1, 0)")
    cluster.stop("server-2")
    for _ in range(119):
        client.execute("UPDATE t SET v = v + 1")
    cluster.start("server-2")
    restarted = connect(cluster.url("server-2"), options="-c read_consistency=stale")
    assert texts(restarted, "SELECT v FROM t") == [("119",)]


def test_frontends_leave_a_leader_that_has_no_quorum(tmp_path):
    cluster = ProxiedCluster(tmp_path, EDDYLINE_NODE_TIMEOUT="2s")
    client = connect(cluster.urls[0], options="-c statement_timeout=5s")
    client.execute(TABLE)
    old = cluster.leader()
    cluster.cut(old, *({"meta-0", "meta-1", "meta-2"} - {old}))
    until(lambda: state(client, "INSERT INTO t VALUES (1, 1)"), None, 30)
    assert texts(connect(cluster.urls[1]), "SELECT v FROM t") == [("1",)]
    until(cluster.leader, lambda leader: leader != old)
    assert readiness(cluster, old) == 503


def term(cluster):
    url = f"{cluster.http[cluster.leader()]}/metrics"
    lines = requests.get(url, timeout=TIMEOUT).text.splitlines()
    return next(line for line in lines if line.startswith("eddyline_raft_term"))


def test_a_short_pause_of_any_member_causes_no_election(cluster):
    client = connect(cluster.urls[0])
    client.execute(TABLE)
    before = term(cluster)
    for number, name in enumerate(["meta-0", "meta-1"]):
        cluster.signal(name, signal.SIGSTOP)
        time.sleep(2.5)
        cluster.signal(name, signal.SIGCONT)
        client.execute(f"INSERT INTO t VALUES ({number}, 0)")
    time.sleep(1.5)
    assert term(cluster) == before


def violations(writes, reads):
    """One writer stores rising numbers in a register. Its history is linearizable if no
    read returns less than a write or read that had ended before it began, or more than
    had been sent. Each event is (start, end, number).
    """
    ended = sorted((end, number) for _, end, number in writes + reads)
    floors = list(itertools.accumulate((number for _, number in ended), max))
    position, found = 0, []
    for start, end, number in sorted(reads):
        while position < len(ended) and ended[position][0] < start:
            position += 1
        is_old = position > 0 and number < floors[position - 1]
        if is_old or (number > 0 and writes[number - 1][0] > end):
            found.append((start, number))
    return found


def test_the_checker_finds_old_reads():
    writes = [(1, 5, 1), (6, 7, 2)]
    assert violations(writes, [(2, 3, 1), (2.5, 4, 0), (6, 8, 1)]) == []
    assert violations(writes, [(2, 3, 1), (3.5, 4, 0)]) == [(3.5, 0)]
    assert violations(writes, [(8, 9, 1), (2, 3, 2)]) == [(2, 2), (8, 1)]


def record_history(cluster, disturb, seconds, consistency="linearizable"):
    """The writes and reads of a register through all frontends, while `disturb` is
    called again and again.
    """
    connect(cluster.urls[0]).execute(f"{TABLE}; INSERT INTO t VALUES (1, 0)")
    options = f"-c statement_timeout=3s -c read_consistency={consistency}"
    writes, reads, stop = [], [], threading.Event()

    def write():
        clients = itertools.cycle(
            [connect(url, options=options) for url in cluster.urls]
        )
        while not stop.is_set():
            number, start = len(writes) + 1, time.monotonic()
            # A write whose outcome is unknown may take effect at any later time.
            update = f"UPDATE t SET v = {number} WHERE k = 1 AND v < {number}"
            failed = state(next(clients), update)
            writes.append((start, float("inf") if failed else time.monotonic(), number))

    def read(url):
        client = connect(url, options=options)
        while not stop.wait(0.002):
            start = time.monotonic()
            with contextlib.suppress(psycopg.Error):
                (number,) = client.execute("SELECT v FROM t WHERE k = 1").fetchone()
                reads.append((start, time.monotonic(), number))

    with ThreadPoolExecutor(1 + len(cluster.urls)) as pool:
        tasks = [pool.submit(write), *(pool.submit(read, url) for url in cluster.urls)]
        try:
            deadline = time.monotonic() + seconds
            while time.monotonic() < deadline:
                disturb()
        finally:
            cluster.heal()
            stop.set()
        for task in tasks:
            task.result()
    return writes, reads


def random_faults(cluster, seed):
    chance = random.Random(seed)

    def disturb():
        one, other = chance.sample(sorted(cluster.ports), 2)
        match chance.randrange(4):
            case 0:
                cluster.cut(one)
            case 1:
                cluster.cut(one, other)
            case _:
                for sender in cluster.ports:
                    cluster.delays[sender, one] = chance.choice([0.005, 0.05, 0.2])
        time.sleep(chance.choice([0.2, 0.5, 1, 4]))
        cluster.heal()
        time.sleep(1)

    return disturb


@pytest.mark.parametrize(
    ("network", "seed", "seconds"),
    [
        (ProxiedCluster, 0, 8),
        *(
            pytest.param(NamespaceCluster, seed, 60, marks=pytest.mark.nightly)
            for seed in (1, 2, 3)
        ),
    ],
)
def test_reads_of_a_row_are_linearizable(tmp_path, network, seed, seconds):
    cluster = network(tmp_path, EDDYLINE_NODE_TIMEOUT="2s")
    writes, reads = record_history(cluster, random_faults(cluster, seed), seconds)
    assert len({number for *_, number in reads}) > 3
    assert violations(writes, reads) == []


def test_stale_reads_are_not_linearizable(tmp_path):
    cluster = ProxiedCluster(tmp_path, SMALL)
    connect(cluster.url("frontend-1")).execute("SELECT 1")

    def delay():
        cluster.delays["server-0", "frontend-1"] = 0.1
        time.sleep(3)

    assert violations(*record_history(cluster, delay, 3, "stale"))
