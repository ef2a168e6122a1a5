"""What docs/health.md advises for each reason of a failed object."""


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


REMEDIES = {
    "incomplete": resnapshot,
    "quarantined": lambda world, _: world.run("RECOVER"),
    "needs_rebuild": lambda world, name: world.run(f"REPAIR MATERIALIZED VIEW {name}"),
    "renamed_column": lambda world, _: world.apply(),
    "sink_stopped": lambda world, name: world.run(f"ALTER SINK {name} RESUME"),
    "sink_diverged": create_again,
}
