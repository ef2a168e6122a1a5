"""Plans that save work must give PostgreSQL's results. `tests/it/speed.rs` runs these tests from the folder above."""

import pytest
from databases.conftest import Eddyline
from databases.servers import Postgres


@pytest.fixture
def server(tmp_path):
    started = Eddyline(tmp_path / "server", EDDYLINE_PARALLELISM="3")
    yield started
    started.kill()


@pytest.fixture(scope="session")
def oracle():
    started = Postgres()
    yield started
    started.remove()


@pytest.fixture
def postgres(oracle):
    oracle.run("DROP SCHEMA public CASCADE", "CREATE SCHEMA public")
    return oracle
