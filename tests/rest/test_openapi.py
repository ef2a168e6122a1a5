"""Schemathesis on `/openapi.json`: no response is a 5xx, or differs from its description. `SECONDS_TO_RUN` limits the time."""

import os

import pytest

from environments import python_environment
from harness import run_program

pytestmark = pytest.mark.nightly
CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"
CONFIG = """[parameters]
"path.name" = ["t", "v", "public.t", "none"]
"path.table" = "t"
"query.database" = "dev"
"""


def test_responses_match_the_description(server, folder):
    server.run(
        "CREATE TABLE t (id INT PRIMARY KEY, name TEXT, amount NUMERIC, at TIMESTAMPTZ DEFAULT now(), tags TEXT[])",
        "INSERT INTO t (id, name) VALUES (1, 'a'), (2, 'b')",
        "CREATE MATERIALIZED VIEW v AS SELECT name, count(*) AS n FROM t GROUP BY name",
    )
    (folder / "schemathesis.toml").write_text(CONFIG)
    command = [python_environment("schemathesis") / "bin/schemathesis", "run", f"{server.http}/openapi.json"]
    # Change feeds do not end.
    command += ["--exclude-path-regex", "changes", "--phases", "examples,coverage,fuzzing", "--checks", CHECKS, "--continue-on-failure"]
    command += ["--max-examples", 60, "--max-time", os.environ.get("SECONDS_TO_RUN", "120"), "--request-timeout", 15]
    run_program(*command, cwd=folder)
