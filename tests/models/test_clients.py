"""pgvector's Python client, LangChain and Feast, unchanged. Each workflow also runs on
PostgreSQL, and must give the same there.
"""

import asyncio
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import asyncpg
import numpy as np
import pandas as pd
import psycopg
import pytest
import sqlalchemy as sa
from feast import Entity, FeatureStore, FeatureView, Field, RepoConfig, ValueType
from feast.infra.offline_stores.contrib.postgres_offline_store.postgres_source import (
    PostgreSQLSource,
)
from feast.types import Array, Float32, Float64, Int64, String
from langchain_core.documents import Document
from langchain_core.embeddings import DeterministicFakeEmbedding
from langchain_postgres import PGVector
from pgvector import asyncpg as pgvector_asyncpg
from pgvector import psycopg as pgvector_psycopg
from pgvector.sqlalchemy import Vector, avg
from sqlalchemy import orm

pytestmark = [pytest.mark.nightly, pytest.mark.model_clients]

sys.path.append(str(Path(__file__).parents[2] / "clients/python"))
START = datetime(2024, 1, 1, tzinfo=UTC)


def alchemy_url(database):
    return "postgresql+psycopg://" + database.url.partition("://")[2]


def with_psycopg(database):
    with psycopg.connect(database.url, autocommit=True) as connection:
        connection.execute("CREATE EXTENSION IF NOT EXISTS vector")
        pgvector_psycopg.register_vector(connection)
        connection.execute(
            "CREATE TABLE items (id bigserial PRIMARY KEY, embedding vector(3))"
        )
        connection.execute(
            "INSERT INTO items (embedding) VALUES (%s), (%t), (%b)",
            [np.array([1, 2, 3]), np.array([1.5, 0, 0]), np.array([0, 0, 9])],
        )
        with connection.cursor().copy(
            "COPY items (embedding) FROM STDIN WITH (FORMAT BINARY)"
        ) as copy:
            copy.set_types(["vector"])
            copy.write_row([np.array([4, 4, 4])])
        connection.execute("CREATE INDEX ON items USING hnsw (embedding vector_l2_ops)")
        query = "SELECT * FROM items ORDER BY embedding <-> %s LIMIT 3"
        return [
            [
                (key, list(vector))
                for key, vector in connection.execute(
                    query, [np.array([1, 1, 1])], binary=binary
                )
            ]
            for binary in (False, True)
        ]


def with_asyncpg(database):
    async def run():
        connection = await asyncpg.connect(database.url)
        await pgvector_asyncpg.register_vector(connection)
        await connection.execute(
            "CREATE TABLE items (id bigserial PRIMARY KEY, embedding vector(3))"
        )
        await connection.executemany(
            "INSERT INTO items (embedding) VALUES ($1)",
            [([1, 2, 3],), (np.array([0.5, 0, 0]),), (None,)],
        )
        rows = await connection.fetch(
            "SELECT embedding::text, embedding <#> $1 AS distance FROM items ORDER BY 2 LIMIT $2",
            [1, 1, 1],
            5,
        )
        first = await connection.fetchval("SELECT embedding FROM items WHERE id = 1")
        await connection.close()
        return [tuple(row) for row in rows], list(first)

    return asyncio.run(run())


def with_sqlalchemy(database):
    class Item(orm.declarative_base()):
        __tablename__ = "items"
        id = orm.mapped_column(sa.Integer, primary_key=True)
        embedding = orm.mapped_column(Vector(3))

    engine = sa.create_engine(alchemy_url(database))
    Item.metadata.create_all(engine)
    options = {
        "postgresql_using": "hnsw",
        "postgresql_with": {"m": 16, "ef_construction": 64},
        "postgresql_ops": {"embedding": "vector_cosine_ops"},
    }
    sa.Index("near", Item.embedding, **options).create(engine)
    with orm.Session(engine) as session:
        session.add_all(
            [Item(embedding=vector) for vector in ([1, 2, 3], [3, 2, 1], [1, 1, 2])]
        )
        session.commit()
        distances = [
            Item.embedding.l2_distance,
            Item.embedding.cosine_distance,
            Item.embedding.max_inner_product,
            Item.embedding.l1_distance,
        ]
        found = [
            session.scalars(
                sa.select(Item.id).order_by(distance([3, 1, 2.5])).limit(2)
            ).all()
            for distance in distances
        ]
        found += [
            session.scalars(
                sa.select(Item.id).filter(distances[0]([3, 1, 2]) < 2).order_by(Item.id)
            ).all(),
            list(session.scalar(sa.select(avg(Item.embedding)))),
        ]
    inspector = sa.inspect(engine)
    indexes = [
        (index["name"], index["column_names"], index["dialect_options"])
        for index in inspector.get_indexes("items")
    ]
    return (
        found,
        [str(column["type"]) for column in inspector.get_columns("items")],
        indexes,
    )


def with_langchain(database):
    store = PGVector(
        DeterministicFakeEmbedding(size=16),
        connection=alchemy_url(database),
        collection_name="notes",
        use_jsonb=True,
    )
    documents = [
        Document(
            f"note {n}", metadata={"n": n, "topic": ["cats", "dogs", "fish"][n % 3]}
        )
        for n in range(30)
    ]
    store.add_documents(documents, ids=[str(n) for n in range(30)])
    store.add_documents(
        [Document("changed", metadata={"n": 3, "topic": "cats"})], ids=["3"]
    )
    store.delete(["4"])
    filters = [
        None,
        {"topic": "cats"},
        {"n": {"$in": [1, 4, 5]}},
        {"n": {"$between": [3, 9]}},
        {"topic": {"$like": "d%"}},
        {"missing": {"$exists": False}},
    ]
    filters += [
        {
            "$or": [
                {"n": {"$gte": 28}},
                {"$and": [{"topic": {"$ne": "cats"}}, {"n": {"$lt": 3}}]},
            ]
        },
        {"$not": {"topic": {"$nin": ["fish"]}}},
    ]
    found = [
        [
            (d.id, d.page_content, d.metadata, round(score, 4))
            for d, score in store.similarity_search_with_score("changed", 5, given)
        ]
        for given in filters
    ]
    found += [
        [d.id for d in store.max_marginal_relevance_search("note 7", k=3)],
        sorted(d.id for d in store.get_by_ids(["3", "4", "5"])),
    ]
    store.delete_collection()
    return found, database.rows("SELECT count(*) FROM langchain_pg_embedding")


@pytest.mark.parametrize(
    "workflow", [with_psycopg, with_asyncpg, with_sqlalchemy, with_langchain]
)
def test_clients_of_pgvector_work(server, pgvector, workflow):
    assert workflow(server) == workflow(pgvector)


def feature_store(database, folder, online):
    login = {
        "host": "127.0.0.1",
        "port": database.connection.info.port,
        "database": database.connection.info.dbname,
        "user": "root",
        "password": "",
        "sslmode": "disable",
    }
    folder.mkdir()
    stores = {
        "offline_store": login | {"type": "postgres"},
        "online_store": login | {"type": online},
    }
    return FeatureStore(
        config=RepoConfig(
            project="rides",
            provider="local",
            registry=str(folder / "registry.db"),
            entity_key_serialization_version=3,
            **stores,
        )
    )


def with_feast(database, folder):
    database.run(
        "CREATE TABLE stats (driver bigint, at timestamptz, created timestamptz, rate float8, trips bigint)"
    )
    database.run(
        f"INSERT INTO stats SELECT n % 5, '{START}'::timestamptz + n * interval '1 hour', '{START}', n / 4.0, n FROM generate_series(1, 100) n"
    )
    store, driver = (
        feature_store(database, folder, "postgres"),
        Entity(name="driver", value_type=ValueType.INT64),
    )
    source = PostgreSQLSource(
        name="stats",
        query="SELECT * FROM stats",
        timestamp_field="at",
        created_timestamp_column="created",
    )
    store.apply(
        [
            driver,
            FeatureView(
                name="stats", entities=[driver], ttl=timedelta(days=1), source=source
            ),
        ]
    )
    labels = pd.DataFrame(
        {
            "driver": [1, 2, 3, 9, 1],
            "event_timestamp": [
                START + timedelta(hours=hours) for hours in (30, 50, 1, 50, 500)
            ],
        }
    )
    features = ["stats:rate", "stats:trips"]
    training = (
        store.get_historical_features(labels, features)
        .to_df()
        .sort_values(["driver", "event_timestamp"])
        .to_csv(index=False)
    )
    store.materialize(START, START + timedelta(days=2))
    store.materialize_incremental(START + timedelta(days=3))
    online = store.get_online_features(
        features, [{"driver": 1}, {"driver": 9}, {"driver": 4}]
    ).to_dict()
    store.teardown()
    return training, online


def test_the_postgres_stores_of_feast_work(server, pgvector, tmp_path):
    ours = with_feast(server, tmp_path / "ours")
    assert ours == with_feast(pgvector, tmp_path / "theirs") and ours[1]["trips"] == [
        71,
        None,
        69,
    ]


def test_the_adapter_serves_features_from_a_view(server, tmp_path):
    server.run(
        "CREATE TABLE rides (driver bigint, city text, fare numeric, v vector(2), at timestamptz DEFAULT now())"
    )
    server.run(
        "CREATE MATERIALIZED VIEW totals AS SELECT driver, city, count(*) AS rides, sum(fare) AS fares, avg(v) AS taste, max(at) AS at FROM rides GROUP BY 1, 2"
    )
    store = feature_store(
        server, tmp_path / "store", "eddyline_feast.EddylineOnlineStore"
    )
    entities = [
        Entity(name="driver", value_type=ValueType.INT64),
        Entity(name="city", value_type=ValueType.STRING),
    ]
    types = {
        "driver": Int64,
        "city": String,
        "rides": Int64,
        "fares": Float64,
        "taste": Array(Float32),
    }

    def view(name):
        source, tags = (
            PostgreSQLSource(name="totals", table="totals", timestamp_field="at"),
            {"eddyline_view": name, "eddyline_timestamp": "at"},
        )
        return FeatureView(
            name="drivers",
            entities=entities,
            schema=[Field(name=name, dtype=dtype) for name, dtype in types.items()],
            source=source,
            tags=tags,
        )

    def read():
        rows = [
            {"driver": driver, "city": city}
            for driver, city in [(1, "Oslo"), (2, "Oslo"), (1, "Rome"), (2, "Rome")]
        ]
        found = store.get_online_features(
            ["drivers:rides", "drivers:fares", "drivers:taste"], rows
        ).to_dict()
        return found["rides"], found["fares"], found["taste"]

    with pytest.raises(psycopg.errors.UndefinedTable):
        store.apply([*entities, view("missing")])
    store.apply([*entities, view("public.totals")])
    assert read() == ([None] * 4,) * 3
    server.run(
        "INSERT INTO rides VALUES (1, 'Oslo', 2.5, '[1,2]'), (1, 'Oslo', 2, '[2,2]'), (2, 'Rome', 3, NULL), (2, 'Oslo', NULL, '[0,1]')"
    )
    assert read() == (
        [2, 1, None, 1],
        [4.5, None, None, 3],
        [[1.5, 2], [0, 1], None, None],
    )
    store.teardown()
