"""Runs the Python tests against a server binary, or lints everything that is not Rust.
Other arguments go to pytest.

    python3 tests/run.py --binary target/debug/eddyline
    python3 tests/run.py --binary target/release/eddyline --full
    python3 tests/run.py --binary target/release/eddyline --nightly tests/clients -k dbt
    python3 tests/run.py --lint

The tests run in phases: on a standalone server, on a cluster, and nightly with the
clients of models. Files run in parallel, and the tests of one file in order. `-n 0 -s`
runs one at a time and shows their output.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from environments import CACHE, TESTS, InstallError, python_environment
from lint import format_python, lint

PHASES = {
    "standalone": {},
    "cluster": {"TESTED_CLUSTER": "1"},
    "models": {"REAL_MODEL": "1"},
}
# The sizes of tests, by tier and phase, where they are not the tests' defaults. The
# caller's variables override them.
DEV_SIZES = {
    "standalone": {
        "DDL_SEEDS": "0:8",
        "FUNCTION_SEEDS": "3",
        "HISTORY_SECONDS": "4",
        "READ_ROUNDS": "3",
    }
}
FULL_SIZES = {
    "standalone": {"DDL_SEEDS": "0:33", "TIME_SEEDS": "1:2"},
    "cluster": {"TIME_SEEDS": "0:1"},
}
NIGHTLY_SIZES = {
    "standalone": {
        "BANK_SCALE": "5",
        "BANK_SECONDS": "600",
        "DDL_SEEDS": "0:1000",
        "FUNCTION_SEEDS": "1000",
        "HISTORY_SECONDS": "60",
        "LABELS": "1000000",
        "NUMERIC_EXPRESSIONS": "10000",
        "PARAMETER_STATEMENTS": "20000",
        "READ_ROUNDS": "200",
        "SEARCH_TEXTS": "30000",
        "SINK_OUTAGE_SECONDS": "60",
        "TIME_SEEDS": "0:40",
        "TOKEN_SECONDS": "300",
    }
}
SIZES = {"dev": DEV_SIZES, "full": FULL_SIZES, "nightly": NIGHTLY_SIZES}
NIGHTLY_TIMEOUT_SECONDS = 7200
# `MALLOC_CONF` comes from `.cargo/config.toml`, and is meant for rustc.
HIDDEN_VARIABLES = ("EDDYLINE_", "PYTHONDONTWRITEBYTECODE", "MALLOC_CONF")
# pytest's exit status.
NO_TESTS_COLLECTED = 5


def variables_for(binary: Path) -> dict[str, str]:
    """The caller's environment without server settings, which would change what is tested."""
    # Compiled modules are cached outside the checkout: every worker imports the same
    # large packages.
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(HIDDEN_VARIABLES)
    }
    return inherited | {
        "TESTED_PROGRAM": str(binary.absolute()),
        "PYTHONPYCACHEPREFIX": str(CACHE / "pycache"),
    }


def run_phase(phase: str, binary: Path, tier: str, arguments: list[str]) -> int:
    python = (
        python_environment("models" if phase == "models" else "tests") / "bin/python"
    )
    cores = (
        len(os.sched_getaffinity(0))
        if hasattr(os, "sched_getaffinity")
        else os.cpu_count() or 1
    )
    command = [
        str(python),
        "-m",
        "pytest",
        "-c",
        str(TESTS / "pytest.ini"),
        f"--phase={phase}",
        f"--tier={tier}",
        "-q",
        "--durations=10",
    ]
    # No test of the first tier bounds time, so more of them can wait at once.
    workers = cores + (3 if tier == "dev" else 2)
    # By file, since the tests of a file share database servers and seeded generators.
    command += [
        f"--numprocesses={workers}",
        "--dist=loadfile",
        "--no-loadscope-reorder",
    ]
    if tier == "nightly":
        command.append(f"--timeout={NIGHTLY_TIMEOUT_SECONDS}")
    variables = SIZES[tier].get(phase, {}) | variables_for(binary) | PHASES[phase]
    return subprocess.run(
        [*command, *arguments], cwd=TESTS, env=variables, check=False
    ).returncode


def absolute(argument: str) -> str:
    """pytest runs in `tests`, so a path that is relative to the caller's directory must
    be made absolute.
    """
    path = argument.partition("::")[0]
    is_path = (
        "/" in path or path.endswith(".py") or path == TESTS.name
    ) and os.path.exists(path)
    return os.path.join(os.getcwd(), argument) if is_path else argument


def run_tests(phases: list[str], binary: Path, tier: str, arguments: list[str]) -> int:
    statuses = []
    with tempfile.NamedTemporaryFile("r") as failures:
        options = [f"--failures={failures.name}", *map(absolute, arguments)]
        for phase in phases:
            print(f"pytest, {phase}", flush=True)
            start = time.monotonic()
            status = run_phase(phase, binary, tier, options)
            print(f"pytest, {phase}: {time.monotonic() - start:.0f} s", flush=True)
            # The caller's selection may leave some phases empty, but not all.
            if status != NO_TESTS_COLLECTED or not arguments:
                statuses.append(status)
        if summary := failures.read():
            print(f"\nFailures of all phases:\n{summary}", end="", flush=True)
    return int(any(statuses)) if statuses else NO_TESTS_COLLECTED


def run_module(module: str, binary: Path, arguments: list[str]) -> int:
    python = (
        python_environment("models" if module.startswith("models.") else "tests")
        / "bin/python"
    )
    variables = variables_for(binary) | {"PYTHONPATH": str(TESTS)}
    return subprocess.run(
        [python, "-u", "-m", module, *arguments], env=variables, check=False
    ).returncode


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    task = parser.add_mutually_exclusive_group(required=True)
    task.add_argument("--binary", type=Path, help="the server to test")
    task.add_argument(
        "--lint", action="store_true", help="run ruff, mypy, shellcheck, oxlint and tsc"
    )
    task.add_argument("--format", action="store_true", help="run ruff's formatter")
    tiers = parser.add_mutually_exclusive_group()
    tiers.add_argument(
        "--full",
        dest="tier",
        action="store_const",
        const="full",
        help="add the tests for a release build",
    )
    tiers.add_argument(
        "--nightly",
        dest="tier",
        action="store_const",
        const="nightly",
        help="add all others, with more seeds and longer runs",
    )
    parser.set_defaults(tier="dev")
    parser.add_argument("--phase", choices=PHASES, help="run only this phase")
    parser.add_argument(
        "--cluster",
        dest="phase",
        action="store_const",
        const="cluster",
        help="the same as --phase cluster",
    )
    parser.add_argument(
        "--module", help="run a script such as speed.measure in place of pytest"
    )
    options, arguments = parser.parse_known_args()
    if options.lint:
        return lint()
    if options.format:
        return format_python()
    if not options.binary.is_file():
        parser.error(f"{options.binary} is not a file")
    if options.module:
        return run_module(options.module, options.binary, arguments)
    phases = (
        [options.phase]
        if options.phase
        else [
            phase for phase in PHASES if options.tier == "nightly" or phase != "models"
        ]
    )
    return run_tests(phases, options.binary, options.tier, arguments)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except InstallError as error:
        sys.exit(str(error))
