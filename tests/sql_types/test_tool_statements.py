"""Statements that ORMs and migration tools send."""

import pytest

from sql_types.oracle import agree

pytestmark = pytest.mark.cluster_full


def test_they_have_the_results_of_postgres(postgres, server):
    for side in (postgres, server):
        side.run(
            *(
                f'CREATE EXTENSION IF NOT EXISTS "{name}"'
                for name in ["plpgsql", "pgcrypto", "uuid-ossp"]
            )
        )
        side.run(
            "CREATE TABLE t (id int PRIMARY KEY, doc jsonb, key uuid DEFAULT public.uuid_generate_v4())",
            "ALTER INDEX t_pkey RENAME TO k",
        )
        side.run("INSERT INTO t VALUES (1, '[[1, 2, 3]]'), (2, NULL)")
    algorithms = "unnest('{md5,sha1,sha224,SHA256,sha384,sha512}'::text[]) a"
    for query in [
        "INSERT INTO public.t VALUES (1) ON CONFLICT (id) DO UPDATE SET doc = public.t.doc WHERE public.t.id = 1 RETURNING public.t.id",
        "UPDATE public.t SET id = 2 WHERE public.t.id = 2 RETURNING public.t.id",
        """SELECT conname FROM pg_constraint WHERE conrelid = '"public" . "t"'::regclass""",
        "SELECT typname FROM pg_type WHERE oid = ANY ('{int2,int,varchar,json}'::regtype[]) ORDER BY 1",
        "SELECT doc->0->-1, doc->-1->>-1 - 1, 1 member, 2 match, 3 div FROM t WHERE id = 1",
        "SELECT count(DISTINCT key), count(DISTINCT gen_random_bytes(16)), count(DISTINCT uuid_generate_v1()) FROM t",
        f"SELECT digest('é', a), hmac('é', repeat('k', 200), a), hmac(bytea 'a', bytea '', a) FROM {algorithms}",
        "SELECT uuid_generate_v3(uuid_ns_url(), 'é'), uuid_generate_v5(uuid_ns_x500(), ''), uuid_ns_oid(), uuid_nil()",
    ]:
        assert server.rows(query) == postgres.rows(query), query
    assert server.refusal("DO $$ BEGIN END $$")[0] == "0A000"
    assert server.refusal("SELECT digest('a', 'crc')")[0] == "22023"


def test_a_users_function_hides_that_of_an_extension(server):
    server.run(
        "CREATE FUNCTION digest(a text, b text) RETURNS text LANGUAGE sql AS 'SELECT a || b'"
    )
    assert server.rows("SELECT digest('a', 'b')") == [("ab",)]


def test_lists_may_end_in_a_comma_as_in_risingwave(server):
    server.run(
        "CREATE SOURCE s (n int,) WITH (connector = 'datagen',) FORMAT PLAIN ENCODE JSON"
    )
    assert server.refusal("CREATE TABLE t (n int,,)")[0] == "42601"


def test_fixtures_catalog_views_and_parameters(postgres, server):
    agree(
        postgres,
        server,
        """CREATE TABLE p (id int PRIMARY KEY, spare int); CREATE TABLE c (p int REFERENCES p ON DELETE CASCADE CHECK (p > 0))
        ALTER TABLE p DISABLE TRIGGER ALL; ALTER TABLE c DISABLE TRIGGER ALL
        INSERT INTO c VALUES (1); INSERT INTO p VALUES (1), (2); DELETE FROM p WHERE id = 1
        INSERT INTO c VALUES (0)
        ALTER TABLE c ENABLE TRIGGER ALL, DISABLE TRIGGER USER
        INSERT INTO c VALUES (3)
        SELECT * FROM c
        CREATE VIEW v AS SELECT column_name, id, current_schema FROM information_schema.columns, p WHERE table_name = 'p'
        ALTER TABLE p DROP spare, ADD more text
        SELECT * FROM v
        PREPARE q AS SELECT id FROM p WHERE $1 = '' OR id = $1::int
        EXECUTE q('2')
        SELECT pg_my_temp_schema()
        CREATE TEMP TABLE mine (n int)
        SELECT relname, pg_is_other_temp_schema(relnamespace) FROM pg_class WHERE relnamespace = pg_my_temp_schema()
        WITH RECURSIVE r(i) AS (SELECT 1 UNION ALL (WITH x AS (TABLE r) SELECT i + 1 FROM x WHERE i < 4 UNION ALL SELECT i + 2 FROM x WHERE i < 4)) TABLE r
        WITH RECURSIVE r(i) AS (VALUES (1), (2) UNION (WITH x AS (TABLE r) SELECT a.i + b.i FROM x a, x b WHERE a.i < 9)) SELECT * FROM r, r s""",
    )
    assert server.refusal("CREATE MATERIALIZED VIEW m AS SELECT * FROM v")[0] == "0A000"


def test_the_standard_catalog_lists_what_postgres_lists(postgres, server):
    server.run("SET standard_catalog = on")
    agree(
        postgres,
        server,
        """CREATE TABLE t (n int); CREATE MATERIALIZED VIEW m AS TABLE t
        SELECT table_name FROM information_schema.columns WHERE table_schema = 'public'
        SELECT table_name FROM information_schema.tables WHERE table_schema NOT IN ('information_schema', 'pg_catalog')
        SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname !~ '^pg_|^information'""",
    )
