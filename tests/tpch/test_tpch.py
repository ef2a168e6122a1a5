"""TPC-H against PostgreSQL. `TPCH_SCALE` is the scale factor."""

import os
from pathlib import Path

import pytest

from environments import python_environment
from harness import run_program

pytestmark = [pytest.mark.nightly, pytest.mark.long]


def test_all_views_equal_postgresql(server, postgres, folder):
    programs = python_environment("tpc") / "bin"
    run_program(
        programs / "tpchgen-cli",
        "csv",
        "-s",
        os.environ.get("TPCH_SCALE", "0.1"),
        cwd=folder,
    )
    run_program(
        programs / "python",
        Path(__file__).with_name("run.py"),
        folder,
        server.url,
        postgres.url,
    )
