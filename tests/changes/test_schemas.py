"""SET SCHEMA and ALTER SCHEMA ... RENAME, against PostgreSQL."""

import pytest

from changes.test_apply import apply, cli
from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full

SETUP = """CREATE SCHEMA a; CREATE SCHEMA b
    CREATE TYPE a.mood AS ENUM ('ok', 'sad'); CREATE DOMAIN a.size int CHECK (VALUE > 0); CREATE SEQUENCE a.tickets
    CREATE TABLE a.t (id serial PRIMARY KEY, m a.mood DEFAULT 'ok'::a.mood, n a.size DEFAULT nextval('a.tickets') UNIQUE)
    CREATE TABLE other (n int DEFAULT nextval('a.tickets'), t int REFERENCES a.t)
    CREATE VIEW a.v AS SELECT a.t.id, m FROM a.t WHERE m > 'ok' OR m = 'ok'::a.mood
    CREATE VIEW w AS SELECT a.v.*, x FROM a.v, json_to_record('{}') r(x a.mood)
    INSERT INTO a.t DEFAULT VALUES"""
PLACES = "SELECT nspname, relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname IN ('a', 'b', 'c', 'public') AND relkind <> 'm'"


@pytest.mark.cluster_sample
def test_objects_keep_their_meaning(postgres, server):
    agree(postgres, server, SETUP)
    server.run("CREATE MATERIALIZED VIEW a.total AS SELECT count(*) FROM a.t")
    agree(
        postgres,
        server,
        """BEGIN; ALTER TABLE a.t SET SCHEMA public; INSERT INTO t VALUES (50, 'sad', 50); ROLLBACK
        ALTER TABLE a.t SET SCHEMA missing
        ALTER TABLE a.t SET SCHEMA b
        CREATE TABLE a.t (id int, m int)
        ALTER TABLE b.t SET SCHEMA a
        INSERT INTO b.t DEFAULT VALUES RETURNING *
        ALTER SCHEMA a RENAME TO b
        ALTER SCHEMA a RENAME TO c
        INSERT INTO b.t DEFAULT VALUES RETURNING *, pg_typeof(m)::text
        INSERT INTO other (t) VALUES (3) RETURNING *
        ALTER TYPE c.mood RENAME TO temper; CREATE TYPE c.mood AS ENUM ('other')
        INSERT INTO b.t DEFAULT VALUES RETURNING *, pg_typeof(m)::text
        SELECT 0::c.size""",
    )
    server.restart()
    agree(
        postgres,
        server,
        [
            PLACES,
            "SELECT * FROM c.v",
            "SELECT * FROM a.v",
            "ALTER TABLE b.t ALTER n TYPE bigint",
            "SELECT * FROM c.v",
        ],
    )
    assert server.rows("SELECT * FROM c.total") == postgres.rows(
        "SELECT count(*) FROM b.t"
    )
    dump = cli(server.url, "dump")
    assert "a." not in dump
    assert apply(server, {"all.sql": dump}) == []


def test_privileges_move_and_functions_stay_whole(server):
    server.run(
        "CREATE SCHEMA a", "CREATE ROLE reader", "GRANT USAGE ON SCHEMA a TO reader"
    )
    server.run(
        "ALTER DEFAULT PRIVILEGES IN SCHEMA a GRANT SELECT ON TABLES TO reader",
        "ALTER SCHEMA a RENAME TO b",
        "CREATE TABLE b.t (n int)",
    )
    server.run("CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT n FROM b.t'")
    assert server.refusal("ALTER SCHEMA b RENAME TO c")[0] == "2BP01"
    server.run("SET ROLE reader")
    assert server.rows("SELECT * FROM b.t") == []
    assert server.refusal("ALTER SCHEMA b RENAME TO c")[0] == "42501"


def test_a_role_is_assumed_in_the_transaction_that_creates_it(postgres, server):
    agree(
        postgres,
        server,
        [
            "BEGIN",
            "CREATE ROLE fresh",
            "SET ROLE fresh",
            "SELECT current_user",
            "ROLLBACK",
            "SELECT current_user = session_user",
        ],
    )
    assert server.refusal("SET ROLE fresh")[0] == "42704"
    agree(
        postgres,
        server,
        [
            "CREATE ROLE fresh; SET ROLE fresh",
            "SELECT current_user",
            "CREATE ROLE other",
            "RESET ROLE",
            "DROP ROLE fresh",
        ],
    )
