"""Lints the Python, the shell scripts and the JavaScript."""

import json
import shutil
import subprocess
from pathlib import Path

from environments import IS_CI, ROOT, TESTS, Command, node_modules, python_environment


def typescript() -> Command:
    """Checks the types of all JavaScript that ships."""
    modules = node_modules("lint")
    options = {
        "checkJs": True,
        "noEmit": True,
        "strict": True,
        "skipLibCheck": True,
        "target": "es2024",
        "module": "preserve",
    }
    options["paths"] = {"*": [f"{node_modules('console_libraries')}/*"]}
    project = modules.with_name("tsconfig.json")
    project.write_text(
        json.dumps(
            {
                "compilerOptions": options,
                "include": [
                    f"{ROOT}/src/http/console/*.js",
                    f"{ROOT}/src/udf/javascript/*.js",
                    f"{ROOT}/clients/javascript/*",
                ],
            }
        )
    )
    return [modules / ".bin/tsc", "--project", project]


def lint_environment() -> Path:
    # Only Feast's annotations are read.
    return python_environment("lint", without_dependencies=["feast==0.69.0"])


def linters() -> dict[str, Command]:
    home = lint_environment()
    mypy: Command = [
        home / "bin/mypy",
        "--strict",
        "--no-error-summary",
        "--cache-dir",
        home / "cache",
    ]
    ruff = home / "bin/ruff"
    ruff_options = ["--quiet", "--no-cache", "--config", "ruff.toml", "."]
    commands: dict[str, Command] = {
        "ruff": [ruff, "check", *ruff_options],
        "ruff format": [ruff, "format", "--check", *ruff_options],
        "shellcheck": [
            home / "bin/shellcheck",
            ".ci/run",
            *sorted(TESTS.rglob("*.sh")),
        ],
        "mypy": [
            *mypy,
            "clients/python/eddyline_feast",
            "tests/run.py",
            "tests/bundle_console.py",
        ],
        # The libraries of the example's model are large, and most have no annotations.
        "mypy on examples": [
            *mypy,
            "--ignore-missing-imports",
            "examples/retrieval",
            "examples/fraud",
            "src/udf/python",
        ],
    }
    if shutil.which("npm") or IS_CI:
        folders = [
            "src/http/console",
            "src/udf/javascript",
            "clients/javascript",
            "tests/console",
            "tests/rest",
        ]
        commands["oxlint"] = [
            node_modules("lint") / ".bin/oxlint",
            "--deny-warnings",
            "--config",
            ".oxlintrc.json",
            *folders,
        ]
        commands["tsc"] = typescript()
    else:
        print("skipped: oxlint and tsc (npm is not installed)", flush=True)
    return commands


def format_python() -> int:
    command: Command = [lint_environment() / "bin/ruff", "format", "--no-cache", "."]
    return subprocess.run(command, cwd=ROOT, check=False).returncode


def lint() -> int:
    """Runs every linter, and returns the exit status."""
    failures = 0
    for name, command in linters().items():
        has_failed = subprocess.run(command, cwd=ROOT, check=False).returncode != 0
        print(f"{name}: {'FAILED' if has_failed else 'ok'}", flush=True)
        failures += has_failed
    return min(failures, 1)
