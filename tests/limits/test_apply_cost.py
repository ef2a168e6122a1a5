"""The dry run of `apply` costs about as much per object for many objects as for few."""

import json
import random

import pytest

from harness import Server


def tables(count):
    return [f"CREATE TABLE t{n} (id int PRIMARY KEY, v text)" for n in range(count)]


def chain(count):
    views = [
        f"CREATE MATERIALIZED VIEW t{n + 1} AS SELECT id, v FROM t{n}"
        for n in range(count)
    ]
    return [*reversed(views), *tables(1)]


def shuffled_chain(count):
    return random.Random(1).sample(chain(count), count + 1)


def dry_run(server, statements):
    body = {"files": {"all.sql": ";\n".join(statements)}, "dry_run": True}
    response = server.post("/v1/apply", json.dumps(body))
    assert response.status_code == 200, response.text
    return response.text


def test_a_long_chain_in_any_order(server):
    assert dry_run(server, shuffled_chain(40)) == dry_run(server, shuffled_chain(40))
    assert all(f"t{n}" in dry_run(server, chain(40)) for n in (0, 40))


def cpu_ticks(server):
    with open(f"/proc/{server.processes[-1].pid}/stat") as stat:
        return sum(map(int, stat.read().rpartition(")")[2].split()[11:13]))


@pytest.mark.full
@pytest.mark.parametrize(
    ("files", "count"), [(tables, 100), (chain, 15), (shuffled_chain, 15)]
)
def test_ten_times_the_objects(tmp_path, files, count):
    server = Server(tmp_path / "server")

    def cost(objects, runs):
        before = cpu_ticks(server)
        for _ in range(runs):
            dry_run(server, files(objects))
        return (cpu_ticks(server) - before) / runs

    few, many = cost(count, 100), cost(10 * count, 10)
    print(f"ratio: {many / few:.1f}")
    assert many < 15 * few
