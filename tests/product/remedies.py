"""What docs/health.md advises for each reason of a failed object."""

from product.inputs import Files


def resnapshot(world, name):
    kind = "SOURCE" if name == "shop" else "TABLE"
    world.run("SET allow_state_loss = on")
    world.run(f"ALTER {kind} {name} RESNAPSHOT")
    world.run("RESET allow_state_loss")


def create_again(world, name):
    [sink] = [consumer for consumer in world.consumers if consumer.name == name]
    world.run(f"DROP SINK {name}")
    sink.empty_target()
    world.apply()


def widen_and_replay(world, name):
    world.inputs[Files].weight_type = "numeric"
    world.apply()
    if "DISMISS ERRORS" in world.server.notices(f"REPLAY ERRORS OF {name}"):
        world.run(f"DISMISS ERRORS OF {name}")


REMEDIES = {
    "rejected_rows": widen_and_replay,
    "incomplete": resnapshot,
    "quarantined": lambda world, _: world.run("RECOVER"),
    "needs_rebuild": lambda world, name: world.run(f"REPAIR MATERIALIZED VIEW {name}"),
    "renamed_column": lambda world, _: world.apply(),
    "sink_stopped": lambda world, name: world.run(f"ALTER SINK {name} RESUME"),
    "sink_diverged": create_again,
}
