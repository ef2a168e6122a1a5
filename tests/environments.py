"""Installs the pinned packages of `tests/requirements` into cached environments in
Cargo's target directory.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

TESTS = Path(__file__).resolve().parent
ROOT = TESTS.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target").resolve()
CACHE = TARGET / "tmp"
REQUIREMENTS = TESTS / "requirements"
ATTEMPTS = 3
IS_CI = os.environ.get("CI", "") not in ("", "0", "false")

Command = Sequence[str | Path]


class InstallError(Exception):
    """An installer is missing, or failed in every attempt."""


def install(home: Path, contents: str, commands: Sequence[Command]) -> Path:
    """Runs the commands that fill `home`: once for all processes, and again when
    `contents` changes.
    """
    home.parent.mkdir(parents=True, exist_ok=True)
    stamp = home / "installed"
    with open(f"{home}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if stamp.exists() and stamp.read_text() == contents:
            return home
        if not shutil.which(commands[0][0]):
            raise InstallError(
                f"cannot install {home.name}: {commands[0][0]} is missing"
            )
        print(f"installing {home}", file=sys.stderr, flush=True)
        for attempt in range(ATTEMPTS):
            time.sleep(5 * attempt)
            shutil.rmtree(home, ignore_errors=True)
            if all(
                subprocess.run(
                    command, stdout=subprocess.DEVNULL, check=False
                ).returncode
                == 0
                for command in commands
            ):
                stamp.write_text(contents)
                return home
    raise InstallError(f"cannot install {home.name}: {ATTEMPTS} attempts failed")


def requirements(file: str) -> list[str]:
    """The packages of a file, with those of the files that it includes by `-r`."""
    packages = []
    for line in (REQUIREMENTS / file).read_text().splitlines():
        if line.startswith("-r "):
            packages += requirements(line.removeprefix("-r "))
        elif line and not line.startswith("#"):
            packages.append(line)
    return packages


def python_environment(name: str, without_dependencies: Sequence[str] = ()) -> Path:
    """The virtual environment for `requirements/NAME.txt`."""
    home = CACHE / f"python-{name}"
    packages = requirements(f"{name}.txt")
    pip: Command = [
        home / "bin/python",
        "-m",
        "pip",
        "install",
        "--quiet",
        "--no-compile",
    ]
    commands: list[Command] = [[sys.executable, "-m", "venv", home], [*pip, *packages]]
    if without_dependencies:
        commands.append([*pip, "--no-deps", *without_dependencies])
    return install(
        home,
        "\n".join([sys.version, str(home), *packages, *without_dependencies]),
        commands,
    )


def node_modules(name: str) -> Path:
    """The `node_modules` folder for `requirements/NAME.npm`."""
    home = CACHE / f"node-{name}"
    packages = requirements(f"{name}.npm")
    npm: Command = [
        "npm",
        "install",
        "--loglevel=error",
        "--no-fund",
        "--no-audit",
        "--ignore-scripts",
        "--prefix",
        home,
    ]
    return install(home, "\n".join(packages), [[*npm, *packages]]) / "node_modules"


def maven_jars(name: str) -> Path:
    """The folder with the JARs of `requirements/NAME.maven` and their dependencies."""
    home = CACHE / f"maven-{name}"
    artifacts = requirements(f"{name}.maven")

    def coordinates(artifact: str) -> str:
        parts = zip(("groupId", "artifactId", "version"), artifact.split(":"))
        return "".join(f"<{tag}>{value}</{tag}>" for tag, value in parts)

    listed = "".join(f"<dependency>{coordinates(of)}</dependency>" for of in artifacts)
    with tempfile.NamedTemporaryFile("w", suffix=".xml") as project:
        project.write(
            f"<project><modelVersion>4.0.0</modelVersion>{coordinates(f'eddyline:{name}:0')}"
            f"<dependencies>{listed}</dependencies></project>"
        )
        project.flush()
        copy: Command = [
            "mvn",
            "--quiet",
            "--batch-mode",
            f"--file={project.name}",
            "dependency:copy-dependencies",
            "-DincludeScope=runtime",
            f"-DoutputDirectory={home}",
        ]
        return install(home, "\n".join(artifacts), [copy])
