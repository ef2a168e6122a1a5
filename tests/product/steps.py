"""What happens to a project. A step draws its details from `chance` alone, so it can be
replayed without the steps before it.

The order of two inputs' commits is unknown, so a step writes to only one of them.
"""

import time

from databases.test_migrations import is_postgres, retype
from product.consumers import Target
from product.inputs import Captured, Files, Local, Topic

STEPS = {}


def step(function):
    STEPS[function.__name__] = function
    return function


def migration(function):
    """Runs between commits of the source, and sometimes while the server is down."""

    def run(world, chance):
        if Captured not in world.inputs:
            return
        is_down = chance.random() < 0.3
        if is_down:
            world.server.kill()
        world.write(Captured, chance, 2)
        function(world, chance)
        world.record()
        for _ in range(5):
            world.write(Captured, chance, 1)
            time.sleep(chance.choice([0, 0.1]))
        if is_down:
            world.server.restart()

    STEPS[function.__name__] = run
    return run


def external_input(world, chance):
    """One that takes rows while the server is down."""
    return chance.choice([kind for kind in world.inputs if kind is not Local] or [None])


def widen(world, table, column, to):
    for database in (world.upstream, world.oracle):
        database.run(retype(database, column, to, table))


@step
def write(world, chance):
    world.write(chance.choice(list(world.inputs)), chance, chance.randint(2, 8))


@step
def repair_targets(world, _):
    """Another writer deletes a row of each target."""
    world.settle()
    for target in (one for one in world.consumers if isinstance(one, Target)):
        name = target.name
        lost = world.oracle.rows(
            f"DELETE FROM {name} WHERE k = (SELECT min(k) FROM {name}) RETURNING k"
        )
        assert world.server.rows(f"VERIFY SINK {name} REPAIR") == [
            ("missing", f'{{"k":{k}}}') for (k,) in lost
        ]


@step
def edit_view(world, chance):
    world.constants[chance.choice(list(world.constants))] += 100
    world.apply()


@step
def apply_again(world, _):
    world.apply()


@step
def kill(world, chance):
    world.write(chance.choice(list(world.inputs)), chance, 3)
    time.sleep(chance.uniform(0, 0.3))
    world.server.restart()


@step
def rescale(world, chance):
    world.write(chance.choice(list(world.inputs)), chance, 2)
    view = chance.choice(list(world.constants))
    world.run(
        f"ALTER MATERIALIZED VIEW {view} SET PARALLELISM = {chance.randint(1, 4)}"
    )


@step
def restore(world, chance):
    world.run("FLUSH")
    world.run("ALTER SYSTEM BACKUP 'step'")
    if kind := external_input(world, chance):
        world.write(kind, chance, 3)
        world.settle()
    world.restore("step")


@step
def wider_file(world, chance):
    if Files in world.inputs:
        world.inputs[Files].write(chance, weight=1.5)
        world.record()


@step
def widen_topic(world, chance):
    if Topic in world.inputs:
        world.write(Topic, chance, 4)
        world.inputs[Topic].code_type = "bigint"
        world.apply()
        world.write(Topic, chance, 4)


@step
def resnapshot(world, chance):
    if Captured in world.inputs:
        world.run(f"ALTER TABLE {chance.choice(Captured.tables)} RESNAPSHOT")
        world.write(Captured, chance, 5)


@migration
def add_column(world, chance):
    table, default = chance.choice(["items", "orders"]), chance.choice(["NULL", "7"])
    world.inputs[Captured].everywhere(
        f"ALTER TABLE {table} ADD c{world.number()} INT DEFAULT {default}"
    )


@migration
def add_column_without_key(world, _):
    world.inputs[Captured].everywhere(f"ALTER TABLE reviews ADD c{world.number()} INT")


@migration
def widen_integer(world, chance):
    widen(world, *chance.choice([("items", "stock"), ("orders", "amount")]), "BIGINT")


@migration
def widen_key(world, chance):
    for table, column in chance.sample([("items", "id"), ("orders", "item")], 2):
        widen(world, table, column, "BIGINT")
        world.write(Captured, chance, 2)


@migration
def widen_scale(world, _):
    widen(world, "items", "price", "NUMERIC(12,4)")


@migration
def convert_values(world, _):
    if is_postgres(world.upstream):
        world.inputs[Captured].everywhere(
            "ALTER TABLE items ALTER price TYPE BIGINT USING price * 100"
        )


@migration
def swap_columns(world, _):
    everywhere = world.inputs[Captured].everywhere
    everywhere("ALTER TABLE orders ADD next INT", "UPDATE orders SET next = amount + 1")
    everywhere(
        f"ALTER TABLE orders RENAME COLUMN amount TO c{world.number()}",
        "ALTER TABLE orders RENAME COLUMN next TO amount",
    )


@migration
def rename_for_a_while(world, chance):
    table = chance.choice(Captured.tables)
    world.has_renamed = True
    world.upstream.run(f"ALTER TABLE {table} RENAME TO moved")
    time.sleep(chance.choice([0, 0.5, 2]))
    world.upstream.run(f"ALTER TABLE moved RENAME TO {table}")


@migration
def rewrite_table(world, chance):
    table = chance.choice(Captured.tables)
    world.upstream.run(
        f"VACUUM FULL {table}"
        if is_postgres(world.upstream)
        else f"ALTER TABLE {table} FORCE"
    )
