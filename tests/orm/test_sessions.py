"""ORM sessions. Each script checks what it reads; the same scripts pass on PostgreSQL."""

import sys
from pathlib import Path

import pytest

from harness import run_program

pytestmark = pytest.mark.nightly


@pytest.mark.parametrize("orm", ["sqlalchemy", "django"])
def test_session(server, orm):
    run_program(
        sys.executable,
        Path(__file__).with_name(f"{orm}_library.py"),
        "127.0.0.1",
        server.port,
    )
