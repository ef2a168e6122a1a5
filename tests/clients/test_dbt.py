"""A dbt project for each of the adapters for PostgreSQL and RisingWave."""

from pathlib import Path

import pytest

from environments import python_environment
from harness import run_program

pytestmark = pytest.mark.nightly

# The older one that dbt-core 1.11 asks for fails on Python 3.14.
MASHUMARO = "mashumaro>=3.17,<4"


@pytest.mark.parametrize("project", ["dbt", "dbt_risingwave"])
def test_project_builds_and_passes_its_tests(server, project, tmp_path):
    variables = {
        "DBT_VENV": python_environment(project, without_dependencies=[MASHUMARO]),
        "DBT_SEND_ANONYMOUS_USAGE_STATS": "false",
        "TMPDIR": tmp_path,
    }
    run_program(
        Path(__file__).with_name(f"{project}.sh"), "127.0.0.1", server.port, **variables
    )
