"""TPC-DS against PostgreSQL. `TPCDS_SCALE` is the scale factor, and `TPCDS_QUERIES` can
list query numbers.
"""

import os
from pathlib import Path

import pytest

from environments import python_environment
from harness import run_program

pytestmark = [pytest.mark.nightly, pytest.mark.long]


def test_all_queries_and_views_equal_postgresql(server, postgres):
    selection = [
        os.environ.get("TPCDS_SCALE", "0.02"),
        *os.environ.get("TPCDS_QUERIES", "").split(),
    ]
    run_program(
        python_environment("tpc") / "bin/python",
        Path(__file__).with_name("run.py"),
        server.url,
        postgres.url,
        *selection,
    )
