"""Index ownership, and the command tags of ALTER."""


def test_an_index_keeps_its_owner(server):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT)",
        "CREATE INDEX i ON t (v)",
        "CREATE ROLE r",
    )
    for kind in ["INDEX", "TABLE"]:
        assert "cannot change owner of index" in str(
            server.notices(f"ALTER {kind} i OWNER TO r")
        )
        assert (
            server.rows(
                "SELECT pg_get_userbyid(relowner) FROM pg_class WHERE relname = 'i'"
            )[0][0]
            == "root"
        )


def test_the_tag_names_the_kind_of_object(server):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "CREATE MATERIALIZED VIEW m AS SELECT id FROM t",
        "CREATE ROLE r",
    )
    for tag, name in [
        ("ALTER TABLE", "t"),
        ("ALTER MATERIALIZED VIEW", "m"),
        ("ALTER TABLE", "IF EXISTS missing"),
    ]:
        for action in ["SET PARALLELISM = 1", "OWNER TO r"]:
            assert (
                server.connection.execute(f"{tag} {name} {action}").statusmessage == tag
            )
