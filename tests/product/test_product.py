"""The model test of the whole product; `world.py` has its invariant. `SEEDS=first-end`
selects the seeds of the nightly run, and `STEPS` the names of the steps to draw from.

To add a feature, give it an entry in `inputs.py`, `views.py`, `consumers.py` or
`steps.py`.
"""

import os

import pytest

from harness import Postgres, start_for_fixture
from product.consumers import CONSUMERS
from product.scenarios import Scenario, check, drawn, play, shrunk
from product.steps import STEPS
from product.views import QUERIES

DRAWN_STEPS = " ".join(["write", *STEPS])


@pytest.fixture(scope="module")
def oracle_server(request):
    return start_for_fixture(request, Postgres, fsync="off")


def check_seeds(seeds, *servers):
    for seed in seeds:
        print("seed", seed)
        check(drawn(seed, os.environ.get("STEPS", DRAWN_STEPS).split()), *servers)


@pytest.mark.cluster_full
def test_one_seed(tmp_path, postgres, oracle_server):
    check_seeds([1], tmp_path, postgres, oracle_server)


@pytest.mark.full
@pytest.mark.cluster_nightly
def test_every_view_under_every_consumer(tmp_path, database, oracle_server):
    project = {view: list(CONSUMERS) for view in QUERIES}
    steps = [("write", seed) for seed in range(8)] + [("edit_view", 0), ("kill", 0)]
    play(Scenario(project, steps), tmp_path, database, oracle_server)


@pytest.mark.nightly
@pytest.mark.cluster_nightly
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("upstream", ["postgres", "mysql"])
def test_many_seeds(tmp_path, request, upstream, oracle_server):
    seeds = range(*map(int, os.environ.get("SEEDS", "0-50").split("-")))
    check_seeds(seeds, tmp_path, request.getfixturevalue(upstream), oracle_server)


@pytest.mark.full
@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("DELETE FROM filtered_target", "filtered_target lacks"),
        ("INSERT INTO filtered_target VALUES (0, 0)", "rows that never existed"),
    ],
    ids=["lost", "invented"],
)
def test_a_wrong_target_is_noticed(
    tmp_path, postgres, oracle_server, monkeypatch, fault, message
):
    monkeypatch.setitem(STEPS, "fault", lambda world, _: world.oracle.run(fault))
    scenario = Scenario({"filtered": ["Target"]}, [("write", 1), ("fault", 0)])
    with pytest.raises(AssertionError, match=message):
        play(scenario, tmp_path, postgres, oracle_server, patience=10)


def test_a_failure_shrinks_to_its_cause():
    scenario = drawn(0, list(STEPS))
    (view, [kind, _]), step = list(scenario.project.items())[1], scenario.steps[2]

    def fails(smaller):
        return kind in smaller.project.get(view, []) and step in smaller.steps

    assert shrunk(scenario, fails) == Scenario({view: [kind]}, [step])
