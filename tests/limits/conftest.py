"""A server with authentication, and an ordinary role that owns one schema."""

import pytest
import requests

from harness import TIMEOUT, Server, at_scope_exit, connect

PASSWORD = "secret"


class SecuredServer(Server):
    def __init__(self, folder, **variables):
        super().__init__(folder, **variables)
        self.run(
            f"ALTER USER root PASSWORD '{PASSWORD}'",
            f"CREATE USER ann PASSWORD '{PASSWORD}'",
            "CREATE SCHEMA own AUTHORIZATION ann",
        )

    def restart(self):
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("PGPASSWORD", PASSWORD)
            super().restart()

    def login(self, user, **options):
        connection = connect(self.url, user=user, password=PASSWORD, **options)
        at_scope_exit(connection.close)
        return connection

    def request(self, method, path, user=None, token=None, **options):
        headers = options.pop("headers", {})
        if token:
            headers["authorization"] = f"Bearer {token}"
        response = requests.request(
            method,
            self.http + path,
            auth=user and (user, PASSWORD),
            headers=headers,
            timeout=TIMEOUT,
            **options,
        )
        at_scope_exit(response.close)
        return response


@pytest.fixture
def secured(tmp_path):
    return SecuredServer(tmp_path / "server")


@pytest.fixture
def limited(tmp_path):
    return SecuredServer(tmp_path / "server", EDDYLINE_MEMORY_LIMIT="512MiB")
