"""SQLMesh keeps both the models and its own state in the tested database."""

import os
from urllib.parse import urlparse

from sqlmesh.core.config import (
    Config,
    GatewayConfig,
    ModelDefaultsConfig,
    PostgresConnectionConfig,
)

url = urlparse(os.environ["DATABASE_URL"])
connection = PostgresConnectionConfig(
    host=url.hostname,
    port=url.port,
    user=url.username,
    password="",
    database=url.path[1:],
)
config = Config(
    gateways={"tested": GatewayConfig(connection=connection)},
    model_defaults=ModelDefaultsConfig(dialect="postgres", start="2024-01-01"),
)
