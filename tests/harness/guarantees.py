"""What a server says of a connector's guarantee."""


def expect_guarantee(server, name, guarantee, caveat="", is_weakened=False):
    server.expect(
        f"SELECT guarantee, coalesce(caveat, '') FROM eddy_catalog.guarantees WHERE name = '{name}'",
        lambda rows: rows[0][0] == guarantee and caveat in rows[0][1],
    )
    server.expect(
        f"SELECT status, reason FROM eddy_catalog.health WHERE name = '{name}'",
        [("degraded", "weak_guarantee") if is_weakened else ("healthy", None)],
    )
