"""Draws, plays and shrinks scenarios."""

import random
import tempfile
from pathlib import Path
from typing import NamedTuple

import psycopg

from databases.test_migrations import is_postgres
from harness import TIMEOUT, server_scope, unique_name
from product.consumers import CONSUMERS
from product.inputs import Captured
from product.steps import STEPS
from product.views import QUERIES
from product.world import World

STEP_COUNT = 6
# A scenario that is being shrunk fails often, and each failure takes this many seconds.
SHRINKING_PATIENCE = 10


class Scenario(NamedTuple):
    """The consumers of each view, and steps with their seeds."""

    project: dict[str, list[str]]
    steps: list[tuple[str, int]]


def drawn(seed, steps):
    chance = random.Random(seed)
    project = {
        view: chance.sample(list(CONSUMERS), 2)
        for view in chance.sample(list(QUERIES), 4)
    }
    names = chance.choices(steps, k=STEP_COUNT)
    return Scenario(project, [(name, chance.randrange(1000)) for name in names])


def play(scenario, folder, upstream, oracle, patience=TIMEOUT):
    if is_postgres(upstream):
        upstream.run(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
        )
    for database in (upstream, oracle):
        database.use(unique_name("product"))
    with server_scope():
        folder = Path(tempfile.mkdtemp(dir=folder))
        world = World(folder, upstream, oracle, scenario.project, patience)
        if Captured in world.inputs:
            # The first snapshot has rows.
            world.write(Captured, random.Random(0), 4)
        world.apply()
        world.run("WAIT")
        world.settle()
        for name, seed in scenario.steps:
            print(name, seed)
            STEPS[name](world, random.Random(seed))
            world.settle()


def simpler(scenario):
    """The scenario without one of its parts."""
    project, steps = scenario
    for at in reversed(range(len(steps))):
        yield scenario._replace(steps=steps[:at] + steps[at + 1 :])
    for view in project if len(project) > 1 else ():
        yield scenario._replace(project={v: c for v, c in project.items() if v != view})
    for view, kinds in project.items():
        for kind in kinds:
            others = [other for other in kinds if other != kind]
            yield scenario._replace(project=project | {view: others})


def shrunk(scenario, fails):
    while smaller := next(filter(fails, simpler(scenario)), None):
        scenario = smaller
    return scenario


def check(scenario, *servers):
    """Plays a scenario. A failure gets a note with the smallest one that fails too."""

    def fails(smaller):
        try:
            play(smaller, *servers, SHRINKING_PATIENCE)
        except AssertionError, psycopg.Error:
            return True
        return False

    try:
        play(scenario, *servers)
    except (AssertionError, psycopg.Error) as error:
        error.add_note(repr(shrunk(scenario, fails)))
        raise
