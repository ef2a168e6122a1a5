"""Schemathesis on `/openapi.json`: no response is a 5xx, or differs from its
description. `SECONDS_TO_RUN` limits the time.
"""

import os

import pytest

from environments import python_environment
from harness import run_program

pytestmark = pytest.mark.nightly
# No schema can say which strings are valid SQL, column names or page tokens.
CHECKS = ["--checks", "all", "--exclude-checks", "positive_data_acceptance"]
CONFIG = """[parameters]
"path.name" = "{name}"
"path.table" = "t"
"query.database" = "dev"
"""


@pytest.mark.parametrize("name", ["t", "public.v"])
def test_responses_match_the_description(server, folder, name):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, name TEXT, amount NUMERIC, at TIMESTAMPTZ DEFAULT now(), tags TEXT[])",
        "INSERT INTO t (id, name) VALUES (1, 'a'), (2, 'b')",
        "CREATE MATERIALIZED VIEW v AS SELECT name, count(*) AS n FROM t GROUP BY name",
    )
    (folder / "schemathesis.toml").write_text(CONFIG.format(name=name))
    command = [
        python_environment("schemathesis") / "bin/schemathesis",
        "run",
        f"{server.http}/openapi.json",
    ]
    # Change feeds do not end.
    command += [
        "--exclude-path-regex",
        "changes",
        "--phases",
        "examples,coverage,fuzzing",
        *CHECKS,
        "--continue-on-failure",
    ]
    command += [
        "--max-examples",
        60,
        "--max-time",
        os.environ.get("SECONDS_TO_RUN", "45"),
        "--request-timeout",
        15,
    ]
    # The second run removes or renames the relation that the first one needs.
    for methods in ("GET|POST|PUT", "DELETE|PATCH"):
        run_program(*command, "--include-method-regex", methods, cwd=folder)
