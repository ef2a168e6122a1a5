"""A Feast online store that reads materialized views. They are always current, so
nothing is materialized.
"""

import json
import threading
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Literal

from feast.feature_view import FeatureView
from feast.field import Field
from feast.infra.online_stores.online_store import OnlineStore
from feast.infra.utils.postgres.postgres_config import PostgreSQLConfig
from feast.protos.feast.types.EntityKey_pb2 import EntityKey
from feast.protos.feast.types.Value_pb2 import Value
from feast.repo_config import RepoConfig
from feast.type_map import python_values_to_proto_values
from feast.types import Array
from psycopg import sql
from psycopg_pool import ConnectionPool

__all__ = ["EddylineOnlineStore", "EddylineOnlineStoreConfig"]

#: The tag of a feature view that names its materialized view, as `name` or `schema.name`. By default the names are equal.
VIEW_TAG = "eddyline_view"
#: The tag that names the column with a row's event time. By default that is the time of the read.
TIMESTAMP_TAG = "eddyline_timestamp"

FeatureRow = tuple[datetime | None, dict[str, Value] | None]


class EddylineOnlineStoreConfig(PostgreSQLConfig):
    """The settings of Feast's PostgreSQL stores."""

    type: Literal["eddyline_feast.EddylineOnlineStore"] = (
        "eddyline_feast.EddylineOnlineStore"
    )
    port: int = 4566


def _key_value(value: Value) -> object:
    kind = value.WhichOneof("val")
    return None if kind in (None, "null_val") else getattr(value, str(kind))


def _comparable(value: object) -> str:
    """Feast has no UUID keys, so a key that the view returns is compared as text."""
    return str(value)


def _feature_value(value: object, field: Field) -> object:
    if isinstance(value, Decimal):
        return int(value) if value == value.to_integral_value() else float(value)
    if isinstance(value, str) and isinstance(field.dtype, Array):
        # A vector arrives as its text.
        return [float(element) for element in json.loads(value)]
    return value


def _query(
    table: FeatureView, keys: Sequence[str], fields: Sequence[Field]
) -> sql.Composed:
    time = (
        sql.Identifier(table.tags[TIMESTAMP_TAG])
        if TIMESTAMP_TAG in table.tags
        else sql.SQL("NULL")
    )
    columns = [
        *map(sql.Identifier, keys),
        *(sql.Identifier(field.name) for field in fields),
        time,
    ]
    conditions = [
        sql.SQL("{} = ANY(%s)").format(sql.Identifier(key)) for key in keys
    ] or [sql.SQL("true").format()]
    view = sql.Identifier(*table.tags.get(VIEW_TAG, table.name).split("."))
    return sql.SQL("SELECT {} FROM {} WHERE {}").format(
        sql.SQL(", ").join(columns), view, sql.SQL(" AND ").join(conditions)
    )


class EddylineOnlineStore(OnlineStore):
    """Looks entities up in a view that has a column for each join key and each feature."""

    def __init__(self) -> None:
        self._pool: ConnectionPool | None = None
        self._lock = threading.Lock()

    def _connections(self, config: RepoConfig) -> ConnectionPool:
        with self._lock:
            if self._pool is None:
                store: EddylineOnlineStoreConfig = config.online_store
                login = {
                    "host": store.host,
                    "port": store.port,
                    "dbname": store.database,
                    "user": store.user,
                    "password": store.password,
                }
                tls = {
                    "sslmode": store.sslmode,
                    "sslkey": store.sslkey_path,
                    "sslcert": store.sslcert_path,
                    "sslrootcert": store.sslrootcert_path,
                }
                session = {
                    "autocommit": True,
                    "options": f"-c search_path={store.db_schema}",
                    "keepalives_idle": store.keepalives_idle,
                }
                self._pool = ConnectionPool(
                    kwargs=login | tls | session,
                    min_size=store.min_conn,
                    max_size=store.max_conn,
                    open=True,
                )
            return self._pool

    def online_read(
        self,
        config: RepoConfig,
        table: FeatureView,
        entity_keys: list[EntityKey],
        requested_features: list[str] | None = None,
    ) -> list[FeatureRow]:
        """One query for all entities, so their features are of one epoch."""
        if not entity_keys:
            return []
        # A feature view without entities has a key that Feast makes up.
        keys = [key for key in entity_keys[0].join_keys if key != "__dummy_id"]
        entities = [
            dict(
                zip(
                    entity.join_keys, map(_key_value, entity.entity_values), strict=True
                )
            )
            for entity in entity_keys
        ]
        fields = [
            field
            for field in table.features
            if requested_features is None or field.name in requested_features
        ]
        with self._connections(config).connection() as connection:
            rows = connection.execute(
                _query(table, keys, fields),
                [[entity[key] for entity in entities] for key in keys],
            ).fetchall()
        columns = [
            python_values_to_proto_values(
                [_feature_value(row[at], field) for row in rows],
                field.dtype.to_value_type(),
            )
            for at, field in enumerate(fields, len(keys))
        ]
        found: dict[tuple[str, ...], FeatureRow] = {}
        for number, row in enumerate(rows):
            key = tuple(map(_comparable, row[: len(keys)]))
            if key in found:
                raise ValueError(
                    f"the view of {table.name} has several rows for the entity {key}"
                )
            found[key] = (
                row[-1] or datetime.now(UTC),
                {
                    field.name: column[number]
                    for field, column in zip(fields, columns, strict=True)
                },
            )
        return [
            found.get(tuple(_comparable(entity[key]) for key in keys), (None, None))
            for entity in entities
        ]

    def online_write_batch(
        self,
        config: RepoConfig,
        table: FeatureView,
        data: list[tuple[EntityKey, dict[str, Value], datetime, datetime | None]],
        progress: Callable[[int], Any] | None,
    ) -> None:
        """Refused: features change when the view's tables do."""
        raise NotImplementedError(
            f"{table.name} is read from a materialized view; write to its tables instead of materializing"
        )

    def update(
        self,
        config: RepoConfig,
        tables_to_delete: Sequence[FeatureView],
        tables_to_keep: Sequence[FeatureView],
        entities_to_delete: Sequence[object],
        entities_to_keep: Sequence[object],
        partial: bool,
    ) -> None:
        """Fails `feast apply` if a view or one of its columns is missing. Views are
        created and dropped in SQL.
        """
        with self._connections(config).connection() as connection:
            for table in (table for table in tables_to_keep if table.online):
                keys = [
                    key.name for key in table.entity_columns if key.name != "__dummy_id"
                ]
                connection.execute(
                    _query(table, keys, table.features) + sql.SQL(" LIMIT 0"),
                    [None] * len(keys),
                )

    def teardown(
        self,
        config: RepoConfig,
        tables: Sequence[FeatureView],
        entities: Sequence[object],
    ) -> None:
        """Closes the connections. The views stay."""
        with self._lock:
            if self._pool is not None:
                self._pool.close()
                self._pool = None
