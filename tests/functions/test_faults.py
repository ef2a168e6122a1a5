"""Functions that throw, loop, allocate, crash or return nonsense, and servers and
workers that are absent.
"""

import os
import signal
import time
from pathlib import Path

import pytest

from harness import Server, until
from harness.functions import FunctionServer

HEALTH = "SELECT status, coalesce(reason, '') FROM eddy_catalog.health WHERE name = 'v'"
STALLED = [("stalled", "function_stalled")]

# What the function does for an argument from 1 on, and a part of its error.
FAULTS = {
    "javascript": [
        ("throw new RangeError('no')", "RangeError: no"),
        ("for (;;) try { for (;;); } catch {}", "stopped after 500 ms"),
        ("/(a+)+$/.test('a'.repeat(50) + 'b')", "stopped after 500 ms"),
        (
            "for (globalThis.all = []; ; ) all.push(new Uint8Array(1e7))",
            "MiB of memory",
        ),
        ("Array(2 ** 32 - 1).reverse()", "too long"),
        ("(function again() { again() + 1 })()", "stack"),
        ("return 1.5", "returned 1.5"),
        ("return 2 ** 31", "returned 2147483648"),
        ("return '1'", "returned string"),
        ("return Promise.resolve(1)", "returned promise"),
    ],
    "python": [
        ("1 / 0", "ZeroDivisionError"),
        ("raise StopIteration", "StopIteration"),
        ("sys.exit(3)", "SystemExit"),
        ("time.sleep(1000)", "stopped after 500 ms"),
        ("sum(range(10**15))", "stopped after 500 ms"),
        ("bytearray(1 << 33)", "MiB of memory"),
        ("os.abort()", "crashed its worker"),
        ("return 1.5", "returned float"),
        ("return 2 ** 31", "invalid value"),
    ],
}


def faulty(language):
    cases = enumerate((code for code, _ in FAULTS[language]), 1)
    if language == "python":
        return (
            "import os, sys, time\ndef f(x):\n"
            + "".join(f"    if x == {at}: {code}\n" for at, code in cases)
            + "    return x"
        )
    return "".join(f"if (x == {at}) {{ {code} }}\n" for at, code in cases) + "return x"


@pytest.mark.cluster_nightly
@pytest.mark.parametrize("language", FAULTS)
def test_a_faulty_row_is_null_in_a_view_and_fails_a_statement(server, language):
    faults = FAULTS[language]
    server.run(
        f"CREATE FUNCTION f(x int) RETURNS int LANGUAGE {language} AS $${faulty(language)}$$ WITH (timeout = '500ms')",
        "CREATE TABLE t (x int PRIMARY KEY)",
        "CREATE MATERIALIZED VIEW v AS SELECT x, f(x) FROM t",
        "INSERT INTO t SELECT generate_series(-20, 30)",
    )
    server.expect(
        "SELECT x, f FROM v ORDER BY x",
        [(str(x), None if 1 <= x <= len(faults) else str(x)) for x in range(-20, 31)],
    )
    server.expect(server.errors("v", "count(*)"), [(str(len(faults)),)])
    recorded = dict(server.rows(server.errors("v", "row::jsonb ->> 'x', message")))
    for x, (code, message) in enumerate(faults, 1):
        assert message in recorded[str(x)], code
        if "10**15" not in code:
            found = server.refusal(f"SELECT f(x) FROM t WHERE x IN (0, {x})")
            assert (found[0], message in found[1]) == ("38000", True), found
    assert {"python": "if x == 1: 1 / 0", "javascript": "(f:1:"}[
        language
    ] in server.refusal("SELECT f(1)")[1]
    server.run("DELETE FROM t")
    server.expect("SELECT count(*) FROM v", [("0",)])
    server.expect(HEALTH, [("healthy", "")])


def test_functions_of_columns_fail_by_row(server):
    server.run(
        "CREATE TABLE t (x int PRIMARY KEY)",
        "INSERT INTO t SELECT generate_series(1, 100)",
    )
    for language, throwing, short in [
        (
            "python",
            "def f(xs): return [1 // (x - 7) for x in xs.to_pylist()]",
            "def f(xs): return [1] * (len(xs) + 1)",
        ),
        (
            "javascript",
            "if (x.includes(7)) throw Error(); return x",
            "return [...x, 1]",
        ),
    ]:
        for body, nulls, message in [
            (throwing, 1, "failed"),
            (short, 100, "values for"),
        ]:
            server.run(
                f"CREATE FUNCTION f(x int) RETURNS int LANGUAGE {language} AS $${body}$$ WITH (batch = true)",
                "CREATE MATERIALIZED VIEW v AS SELECT x, f(x) FROM t",
            )
            assert server.rows("SELECT count(*), count(*) - count(f) FROM v") == [
                ("100", str(nulls))
            ]
            assert message in server.refusal("SELECT f(x) FROM t")[1]
            server.run("DROP FUNCTION f CASCADE")


@pytest.mark.full
def test_a_looping_function_holds_up_neither_writers_nor_its_removal(server):
    server.run(
        "CREATE FUNCTION f(x int) RETURNS int LANGUAGE javascript AS 'for (;;);' WITH (timeout = '1 hour')",
        "CREATE TABLE t (x int PRIMARY KEY)",
        "CREATE MATERIALIZED VIEW v AS SELECT f(x) FROM t",
        "CREATE MATERIALIZED VIEW other AS SELECT count(*) FROM t",
        *(f"INSERT INTO t VALUES ({x})" for x in range(50)),
    )
    assert server.rows("SELECT count, (SELECT count(*) FROM v) FROM other") == [
        ("50", "0")
    ]
    server.expect(HEALTH, STALLED)
    server.run("SET statement_timeout = '200ms'")
    assert server.refusal("SELECT f(x) FROM t")[0] == "57014"
    server.run(
        "RESET statement_timeout",
        "CREATE OR REPLACE FUNCTION f(x int) RETURNS int LANGUAGE javascript AS 'return x'",
    )
    assert server.rows("SELECT count(*), sum(f) FROM v") == [("50", "1225")]
    threads = Path(f"/proc/{server.process.pid}/task")
    until(
        lambda: [
            stat
            for stat in threads.glob("*/stat")
            if "(javascript) R" in stat.read_text()
        ],
        [],
    )


def test_an_immutable_function_that_failed_is_not_called_for_the_retraction(
    server, tmp_path
):
    flag = tmp_path / "fails"
    server.run(
        f"CREATE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE python AS $$\nimport os\ndef f(x): return x // (not os.path.exists('{flag}'))$$",
        "CREATE TABLE t (x int PRIMARY KEY)",
        "CREATE MATERIALIZED VIEW v AS SELECT f(x), count(*) FROM t GROUP BY 1",
        "INSERT INTO t VALUES (1)",
    )
    flag.touch()
    server.run("INSERT INTO t VALUES (2)")
    assert server.rows("SELECT * FROM v ORDER BY 1") == [("1", "1"), (None, "1")]
    server.restart()
    server.run("DELETE FROM t")
    server.expect(HEALTH, STALLED)
    flag.unlink()
    server.expect("SELECT * FROM v", [])


def test_a_killed_or_absent_worker_gives_no_null(server, tmp_path):
    server.run(
        "CREATE FUNCTION f(x int) RETURNS int LANGUAGE python AS $$\nimport os\ndef f(x): return os.getpid()$$",
        "CREATE TABLE t (x int PRIMARY KEY)",
        "CREATE MATERIALIZED VIEW v AS SELECT f(x) FROM t",
        "INSERT INTO t VALUES (1)",
    )
    os.kill(int(server.rows("SELECT f FROM v")[0][0]), signal.SIGKILL)
    server.run("INSERT INTO t VALUES (2)")
    workers = [
        Path(f"/proc/{pid}/cmdline") for (pid,) in server.rows("SELECT f FROM v")
    ]
    assert len(set(workers)) == 2
    server.kill()
    until(
        lambda: any(worker.exists() and worker.read_bytes() for worker in workers),
        False,
    )
    server.start(EDDYLINE_PYTHON=str(tmp_path / "absent"))
    server.run("INSERT INTO t VALUES (3)")
    server.expect(HEALTH, STALLED)
    assert (
        "--python" in server.refusal("SELECT f(1)")[1],
        server.rows("SELECT count(*) FROM v"),
    ) == (True, [("2",)])
    server.restart()
    server.expect("SELECT count(*), count(f) FROM v", [("3", "3")])


SERVED = """
    from decimal import Decimal
    @udf(input_types=["INT"], result_type="INT")
    def inverse(x): return 12 // x if x >= 0 else {}[x]
    @udf(input_types=["DECIMAL", "JSONB", "VARCHAR[]"], result_type="STRUCT<n: DECIMAL, j: JSONB>")
    def wrap(n, j, texts): return {"n": n * 2, "j": [j, texts]}
"""


@pytest.mark.cluster_sample
def test_a_function_server(server):
    flight = FunctionServer(SERVED)
    link = f"USING LINK '{flight.url}'"
    server.run(
        f"CREATE FUNCTION f(int) RETURNS int AS inverse {link} WITH (timeout = '2s')",
        f"CREATE FUNCTION wrap(numeric, jsonb, text[]) RETURNS struct<n numeric, j jsonb> LANGUAGE python AS wrap {link}",
        "CREATE TABLE t (id int PRIMARY KEY, x int)",
        "CREATE MATERIALIZED VIEW v AS SELECT id, f(x) FROM t",
        "INSERT INTO t SELECT i, i FROM generate_series(0, 3) i",
    )
    assert server.rows("""SELECT (wrap(1.250, '{"a": 1}', '{b}')).*""") == [
        ("2.500", '[{"a": 1}, ["b"]]')
    ]
    before = [("0", None), ("1", "12"), ("2", "6"), ("3", "4")]
    assert server.rows("SELECT * FROM v ORDER BY id") == before
    assert "ZeroDivisionError" in server.refusal("SELECT f(0)")[1]
    assert server.refusal("SELECT f(-1)")[0] == "38000"
    assert (
        "has no function"
        in server.refusal(f"CREATE FUNCTION absent(int) RETURNS int {link}")[1]
    )
    assert (
        "takes (integer) and returns (integer)"
        in server.refusal(f"CREATE FUNCTION inverse(text) RETURNS int {link}")[1]
    )

    flight.kill()
    server.run(
        "UPDATE t SET x = x + 1",
        "INSERT INTO t SELECT i, 1 FROM generate_series(4, 30003) i",
        "DELETE FROM t WHERE id = 3",
    )
    server.expect(HEALTH, STALLED)
    assert flight.url in server.refusal("SELECT f(1)")[1]
    server.run("SET statement_timeout = '500ms'")
    assert (
        server.refusal("CREATE MATERIALIZED VIEW w AS SELECT f(x) FROM t WHERE id = 1")[
            0
        ]
        == "57014"
    )
    server.run("RESET statement_timeout", "DROP MATERIALIZED VIEW IF EXISTS w")
    server.restart()
    server.run(
        "ALTER MATERIALIZED VIEW v SET PARALLELISM = 3",
        "UPDATE t SET x = 12 WHERE id = 2",
    )
    flight.start(SERVED.replace("inverse", "renamed"))
    server.expect(
        "SELECT reason FROM eddy_catalog.jobs WHERE name = 'v'",
        lambda rows: "has no function" in str(rows),
    )
    assert set(server.rows("SELECT * FROM v")) <= set(before)
    flight.kill()
    flight.start(SERVED)
    server.expect(
        "SELECT count(*), sum(f) FROM v", [("30003", str(12 + 6 + 1 + 30000 * 12))]
    )
    server.expect(HEALTH, [("healthy", "")])

    flight.process.send_signal(signal.SIGSTOP)
    # Its threads can answer until one of them has handled the signal.
    os.waitpid(flight.process.pid, os.WUNTRACED)
    server.run("UPDATE t SET x = 2 WHERE id = 0")
    server.expect(HEALTH, STALLED)
    flight.process.send_signal(signal.SIGCONT)
    server.expect("SELECT f FROM v WHERE id = 0", [("6",)])


def test_windows_stay_open_while_rows_wait_for_a_function(tmp_path):
    server, flight = Server(tmp_path / "server"), FunctionServer(SERVED)
    server.run(
        f"CREATE FUNCTION inverse(int) RETURNS int USING LINK '{flight.url}'",
        "CREATE TABLE t (at timestamp, x int, WATERMARK FOR at AS at) APPEND ONLY",
        "CREATE MATERIALIZED VIEW v AS SELECT window_start, sum(inverse(x)) FROM tumble(t, at, interval '1 minute') GROUP BY 1 EMIT ON WINDOW CLOSE",
        "INSERT INTO t VALUES ('2026-01-01 00:00:01', 1)",
    )
    flight.kill()
    server.run(
        *(
            f"INSERT INTO t VALUES ('2026-01-01 00:{at}', 2)"
            for at in ["00:02", "01:02", "02:02"]
        ),
        "FLUSH",
    )
    time.sleep(0.3)
    assert server.rows("SELECT sum FROM v") == []
    flight.start()
    server.expect("SELECT sum FROM v ORDER BY window_start", [("18",), ("6",)])
