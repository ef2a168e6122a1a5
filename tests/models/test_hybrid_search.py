"""Haystack, mem0, Feast's vector store, LlamaIndex and LangChain, unchanged, searching
by keywords and vectors.

Each workflow runs twice, the second time over what the first has left, and must give
the same as on PostgreSQL.
"""

import asyncio
import json
import logging
import os
import socket
import tempfile
import uuid
from datetime import UTC, datetime
from types import SimpleNamespace

# The libraries read these when they are imported.
os.environ.update(
    HAYSTACK_TELEMETRY_ENABLED="false",
    MEM0_TELEMETRY="false",
    FEAST_USAGE="false",
    LANGSMITH_TRACING="false",
)
os.environ["MEM0_DIR"] = os.path.join(tempfile.gettempdir(), "eddyline-test-mem0")

import feast
import haystack
import langchain_postgres
import mem0
import pandas as pd
import pytest
from feast.types import Array, Float32, Int64, String
from haystack.components.joiners import DocumentJoiner
from haystack.document_stores.errors import DuplicateDocumentError
from haystack.document_stores.types import DuplicatePolicy
from haystack.utils import Secret
from haystack_integrations.components.retrievers.pgvector import (
    PgvectorEmbeddingRetriever,
    PgvectorKeywordRetriever,
)
from haystack_integrations.document_stores.pgvector import PgvectorDocumentStore
from langchain_core.embeddings import DeterministicFakeEmbedding
from langchain_postgres.v2.hybrid_search_config import (
    HybridSearchConfig,
    reciprocal_rank_fusion,
)
from langchain_postgres.v2.indexes import HNSWIndex
from llama_index import core as llama
from llama_index.core.vector_stores import MetadataFilter, MetadataFilters
from llama_index.vector_stores import postgres as llama_postgres

pytestmark = [pytest.mark.nightly, pytest.mark.model_clients]

DIMENSIONS = 16
EMBEDDER = DeterministicFakeEmbedding(size=DIMENSIONS)
TOPICS = ["cats", "dogs", "fish"]
# The texts of a topic differ in how often they name it and in how far that is from
# "sleeping", so that no two ranks tie.
TEXTS = [
    f"Sleeping {'very ' * (4 - n // 3)}quiet {f'{TOPICS[n % 3]}, ' * (n // 3 + 1)}in note {n}"
    for n in range(12)
]
METADATA = [
    {"n": n, "topic": TOPICS[n % 3], "tags": [TOPICS[n % 3], f"tag{n % 2}"]}
    for n in range(12)
]
IDS = [str(uuid.UUID(int=n)) for n in range(12)]


def embed(text):
    return [float(element) for element in EMBEDDER.embed_query(text)]


def rounded(score):
    """Distances are sums of `float4`, in an order that differs."""
    return None if score is None else pytest.approx(score, abs=1e-5)


def driver_url(database, driver):
    return f"postgresql+{driver}://" + database.url.partition("://")[2]


def with_haystack(database, _folder, **options):
    store = PgvectorDocumentStore(
        connection_string=Secret.from_token(database.url),
        embedding_dimension=DIMENSIONS,
        **options,
    )
    documents = [
        haystack.Document(id=key, content=text, meta=meta, embedding=embed(text))
        for key, text, meta in zip(IDS, TEXTS, METADATA)
    ]
    yield (
        store.count_documents(),
        store.write_documents(documents[:8], DuplicatePolicy.SKIP),
        store.write_documents(documents, DuplicatePolicy.OVERWRITE),
    )

    pipeline = haystack.Pipeline()
    pipeline.add_component("keywords", PgvectorKeywordRetriever(document_store=store))
    pipeline.add_component(
        "vectors", PgvectorEmbeddingRetriever(document_store=store, top_k=4)
    )
    pipeline.add_component("fused", DocumentJoiner(join_mode="reciprocal_rank_fusion"))
    pipeline.connect("keywords", "fused")
    pipeline.connect("vectors", "fused")
    conditions = [
        ("n", ">=", 4),
        ("topic", "in", ["cats", "fish"]),
        ("topic", "not in", ["dogs"]),
        ("topic", "like", "c%"),
        ("n", "!=", 3),
        ("missing", "==", None),
    ]
    conditions += [
        ("n", "in", [3, 9]),
        ("tags", "array_contains", ["cats", "tag1"]),
        ("tags", "array_overlaps", ["cats", "fish"]),
    ]
    filters = [
        {"field": f"meta.{field}", "operator": operator, "value": value}
        for field, operator, value in conditions
    ]
    for given in [None, *filters, {"operator": "AND", "conditions": filters[:2]}]:
        inputs = {
            "keywords": {"query": "the cat", "filters": given},
            "vectors": {"query_embedding": embed("cat"), "filters": given},
        }
        outputs = pipeline.run(inputs, include_outputs_from={"keywords", "vectors"})
        yield {
            name: [
                (d.id, d.content, d.meta, rounded(d.score)) for d in output["documents"]
            ]
            for name, output in outputs.items()
        }
        yield sorted(d.id for d in store.filter_documents(given))

    yield (
        store.get_metadata_fields_info(),
        store.get_metadata_field_min_max("n"),
        store.get_metadata_field_unique_values("topic"),
    )
    yield (
        store.count_unique_metadata_by_filter(filters[0], ["topic", "n"]),
        store.update_by_filter(filters[3], {"seen": True}),
    )
    store.delete_documents(IDS[:2])
    yield (
        store.delete_by_filter({"field": "meta.seen", "operator": "==", "value": True}),
        store.count_documents(),
    )
    store.close()


def with_haystack_and_hnsw(database, folder):
    return with_haystack(
        database,
        folder,
        search_strategy="hnsw",
        hnsw_ef_search=50,
        hnsw_index_creation_kwargs={"m": 8},
    )


def with_mem0(database, folder):
    unused = {
        "provider": "openai",
        "config": {"api_key": "unused", "openai_base_url": "http://127.0.0.1:1"},
    }
    store = {
        "provider": "pgvector",
        "config": {
            "connection_string": database.url,
            "embedding_model_dims": DIMENSIONS,
        },
    }
    memory = mem0.Memory.from_config(
        {
            "vector_store": store,
            "embedder": unused,
            "llm": unused,
            "history_db_path": str(folder / "history.db"),
        }
    )
    memory.embedding_model = SimpleNamespace(
        embed=lambda text, *_, **__: embed(text),
        embed_batch=lambda texts, *_: list(map(embed, texts)),
    )
    memory.llm = SimpleNamespace(
        generate_response=lambda **_: json.dumps(
            {"memory": [{"text": "Feeds two cats"}, {"text": "Lives in Oslo"}]}
        )
    )

    yield [
        (added["memory"], added["event"])
        for added in memory.add("My two cats and I live in Oslo", user_id="bob")[
            "results"
        ]
    ]
    keys = [
        memory.add(text, user_id="alice", metadata=meta, infer=False)["results"][0][
            "id"
        ]
        for text, meta in zip(TEXTS, METADATA)
    ]
    memory.update(keys[1], "Parrots talk")
    memory.delete(keys[2])
    yield memory.get(keys[1])["memory"], memory.get(keys[2])
    for given in [
        {},
        {"topic": "cats"},
        {"n": {"gte": 4}},
        {"topic": {"in": ["cats", "fish"]}},
        {"topic": {"icontains": "AT"}},
        {"OR": [{"n": 3}, {"topic": "dogs"}]},
    ]:
        yield [
            (found["memory"], rounded(found["score"]))
            for found in memory.search(
                "cats", filters={"user_id": "alice"} | given, threshold=0.01
            )["results"]
        ]
    # `search` ignores a failure of this part.
    yield [
        (found.payload["data"], rounded(found.score))
        for found in memory.vector_store.keyword_search(
            "cats", filters={"user_id": "alice"}
        )
    ]
    yield sorted(
        found["memory"]
        for found in memory.get_all(filters={"user_id": "alice"})["results"]
    )
    memory.delete_all(user_id="alice")
    yield memory.vector_store.col_info()["count"]
    memory.vector_store.connection_pool.close()


def with_feast(database, folder):
    login = {
        "host": "127.0.0.1",
        "port": database.port,
        "database": database.connection.info.dbname,
        "user": "root",
        "password": "",
        "sslmode": "disable",
    }
    online = login | {"type": "postgres", "vector_enabled": True}
    config = feast.RepoConfig(
        project="notes",
        provider="local",
        registry=str(folder / "registry.db"),
        entity_key_serialization_version=3,
        online_store=online,
    )
    store, note = (
        feast.FeatureStore(config=config),
        feast.Entity(name="note", value_type=feast.ValueType.INT64),
    )
    rows = pd.DataFrame(
        {
            "note": range(len(TEXTS)),
            "body": TEXTS,
            "embedding": map(embed, TEXTS),
            "at": datetime(2024, 1, 1, tzinfo=UTC),
        }
    )
    rows.to_parquet(folder / "notes.parquet")
    schema = [
        feast.Field(name="note", dtype=Int64),
        feast.Field(name="body", dtype=String),
    ]
    schema += [
        feast.Field(
            name="embedding",
            dtype=Array(Float32),
            vector_index=True,
            vector_length=DIMENSIONS,
            vector_search_metric="L2",
        )
    ]
    store.apply(
        [
            note,
            feast.FeatureView(
                name="notes",
                entities=[note],
                schema=schema,
                source=feast.FileSource(
                    path=str(folder / "notes.parquet"), timestamp_field="at"
                ),
            ),
        ]
    )
    store.write_to_online_store("notes", rows)
    searches = [
        {"query": embed("cat"), "distance_metric": metric}
        for metric in ["L2", "cosine", "L1", "inner_product"]
    ]
    for search in [
        *searches,
        {"query_string": "sleeping cat"},
        {"query": embed("cat"), "query_string": "cat"},
        {"query": embed("cat"), "query_string": "parrot"},
    ]:
        found = store.retrieve_online_documents_v2(
            ["notes:embedding", "notes:body"], top_k=3, **search
        ).to_dict()
        yield (
            found["note"],
            found["body"],
            found["embedding"],
            [
                list(map(rounded, found.get(name, [])))
                for name in ("distance", "text_rank")
            ],
        )
    yield store.get_online_features(
        ["notes:body"], [{"note": 1}, {"note": 99}]
    ).to_dict()


class LlamaEmbedder(llama.MockEmbedding):
    def _get_text_embedding(self, text):
        return embed(text)

    def _get_query_embedding(self, query):
        return embed(query)

    async def _aget_query_embedding(self, query):
        return embed(query)


def with_llama_index(database, _folder, **options):
    urls = {
        "connection_string": driver_url(database, "psycopg2"),
        "async_connection_string": driver_url(database, "asyncpg"),
    }
    store = llama_postgres.PGVectorStore.from_params(
        **urls, embed_dim=DIMENSIONS, hybrid_search=True, **options
    )
    yield len(
        store.get_nodes(
            filters=MetadataFilters(filters=[MetadataFilter(key="topic", value="cats")])
        )
    )
    store.clear()
    documents = [
        llama.Document(id_=key, text=text, metadata=meta)
        for key, text, meta in zip(IDS, TEXTS, METADATA)
    ]
    context = llama.StorageContext.from_defaults(vector_store=store)
    index = llama.VectorStoreIndex.from_documents(
        documents, storage_context=context, embed_model=LlamaEmbedder(DIMENSIONS)
    )
    index.delete_ref_doc(IDS[3])
    conditions = [
        ("n", ">=", 4),
        ("topic", "in", ["cats", "fish"]),
        ("topic", "text_match", "at"),
        ("tags", "contains", "tag1"),
        ("tags", "any", ["cats", "x"]),
    ]
    filters = [
        MetadataFilters(
            filters=[MetadataFilter(key=key, operator=operator, value=value)]
        )
        for key, operator, value in conditions
    ]
    modes = ["hybrid", "sparse", "default"]
    retrievers = [
        index.as_retriever(
            vector_store_query_mode=mode,
            similarity_top_k=3,
            sparse_top_k=2,
            filters=given,
        )
        for mode in modes
        for given in [None, *filters]
    ]

    async def retrieve():
        found = [await retriever.aretrieve("Which cat?") for retriever in retrievers]
        await store.close()
        return found

    for nodes in [
        *(retriever.retrieve("Which cat?") for retriever in retrievers),
        *asyncio.run(retrieve()),
    ]:
        yield [(node.text, node.metadata, rounded(node.score)) for node in nodes]


def with_llama_index_and_hnsw(database, folder):
    hnsw = {"hnsw_m": 16, "hnsw_ef_construction": 64, "hnsw_ef_search": 40}
    return with_llama_index(
        database,
        folder,
        hnsw_kwargs=hnsw,
        use_jsonb=True,
        indexed_metadata_keys={("n", "float"), ("topic", "text"), ("tags", "text[]")},
    )


def with_langchain(database, _folder, **options):
    engine = langchain_postgres.PGEngine.from_connection_string(
        driver_url(database, "asyncpg")
    )
    columns = [
        langchain_postgres.Column("n", "INTEGER"),
        langchain_postgres.Column("topic", "TEXT"),
    ]
    hybrid = HybridSearchConfig(**options)
    engine.init_vectorstore_table(
        "notes",
        DIMENSIONS,
        metadata_columns=columns,
        overwrite_existing=True,
        hybrid_search_config=hybrid if hybrid.tsv_column else None,
    )
    store = langchain_postgres.PGVectorStore.create_sync(
        engine,
        EMBEDDER,
        "notes",
        metadata_columns=["n", "topic"],
        hybrid_search_config=hybrid,
    )
    store.add_texts(TEXTS, METADATA, ids=IDS)
    store.apply_hybrid_search_index()
    store.apply_vector_index(HNSWIndex(name="near"))
    store.add_texts(["Parrots talk"], METADATA[:1], ids=IDS[:1])
    store.delete(IDS[1:2])
    for given in [
        None,
        {"n": {"$gte": 4}},
        {"topic": {"$in": ["cats", "fish"]}},
        {"$or": [{"topic": {"$like": "c%"}}, {"n": {"$between": [3, 5]}}]},
    ]:
        yield [
            (d.id, d.page_content, d.metadata, rounded(score))
            for d, score in store.similarity_search_with_score("the cat", 5, given)
        ]
    yield (
        [d.id for d in store.max_marginal_relevance_search("cat", 3)],
        sorted(d.id for d in store.get_by_ids(IDS[:3])),
        store.is_valid_index("near"),
    )
    store.drop_vector_index("near")
    yield store.is_valid_index("near")
    asyncio.run(engine.close())


def with_langchain_and_stored_lexemes(database, folder):
    return with_langchain(
        database, folder, tsv_column="lexemes", fusion_function=reciprocal_rank_fusion
    )


@pytest.fixture(autouse=True)
def only_local_hosts(monkeypatch):
    refused, resolve = [], socket.getaddrinfo

    def resolve_local(host, *arguments, **options):
        if host != "127.0.0.1":
            refused.append(host)
            raise socket.gaierror(host)
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_local)
    yield
    assert not refused


WORKFLOWS = [
    with_haystack,
    with_haystack_and_hnsw,
    with_mem0,
    with_feast,
    with_llama_index,
    with_llama_index_and_hnsw,
    with_langchain,
    with_langchain_and_stored_lexemes,
]


@pytest.mark.parametrize("workflow", WORKFLOWS)
def test_retrieval_libraries_work(server, pgvector, tmp_path, caplog, workflow):
    def twice(database, folder):
        """The results, and the warnings in which libraries report the failures that they ignore."""
        folder.mkdir()
        caplog.clear()
        results = [*workflow(database, folder), *workflow(database, folder)]
        return [
            *results,
            [
                record.message
                for record in caplog.records
                if record.levelno >= logging.WARNING and "spaCy" not in record.message
            ],
        ]

    for theirs, ours in zip(
        twice(pgvector, tmp_path / "theirs"),
        twice(server, tmp_path / "ours"),
        strict=True,
    ):
        assert ours == theirs


def test_haystack_refuses_duplicates_if_the_session_does(server):
    url = f"{server.url}?options=-c%20on_duplicate_key%3Derror"
    store, documents = (
        PgvectorDocumentStore(connection_string=Secret.from_token(url)),
        [haystack.Document(content="once")],
    )
    store.write_documents(documents)
    with pytest.raises(DuplicateDocumentError):
        store.write_documents(documents)
