"""SQLAlchemy's dialect compliance suite against Eddyline and PostgreSQL: `tests/run.py
--binary PATH --module transactions.sqlalchemy_suite`.

The suite and the list of what PostgreSQL supports come from SQLAlchemy's source package.
"""

import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from xml.etree import ElementTree

import sqlalchemy

from harness import Postgres, Server, server_scope


def outcomes(source, server, query=""):
    """For each test None, or why it did not pass."""
    server.run("CREATE SCHEMA test_schema", "CREATE SCHEMA test_schema_2")
    url, report = (
        f"postgresql+psycopg://{server.url.partition('://')[2]}{query}",
        source / "report.xml",
    )
    command = [
        sys.executable,
        "-m",
        "pytest",
        "test/dialect/test_suite.py",
        "-q",
        "--tb=no",
        "--maxfail=9999",
        "--dburi",
        url,
        f"--junitxml={report}",
    ]
    report.unlink(missing_ok=True)
    done = subprocess.run(
        command + sys.argv[1:], cwd=source, check=False, capture_output=True, text=True
    )
    assert report.exists(), done.stdout[-3000:] + done.stderr[-3000:]
    results = {}
    for case in ElementTree.parse(report).iter("testcase"):
        name = f"{case.get('classname').split('Test_')[0].rpartition('.')[2]}.{case.get('name')}"
        results[name] = results.get(name) or next(
            (
                part.get("message")
                for part in case
                if part.tag in ("failure", "error", "skipped")
            ),
            None,
        )
    return results


def main():
    with tempfile.TemporaryDirectory() as name, server_scope():
        folder = Path(name)
        download = [
            "download",
            "-q",
            "--no-deps",
            "--no-binary",
            "sqlalchemy",
            "-d",
            folder,
            f"sqlalchemy=={sqlalchemy.__version__}",
        ]
        subprocess.run([sys.executable, "-m", "pip", *download], check=True)
        with tarfile.open(next(folder.glob("*.tar.gz"))) as archive:
            archive.extractall(folder / "source", filter="data")
        source, postgres, server = (
            next((folder / "source").iterdir()),
            Postgres(fsync="off"),
            Server(folder / "data"),
        )
        # Its setup installs citext and hstore, which Eddyline lacks. Neither server gets them.
        setup = source / "lib/sqlalchemy/dialects/postgresql/provision.py"
        setup.write_text(setup.read_text().replace("in _extensions:", "in []:"))
        theirs, ours = (
            outcomes(source, postgres),
            outcomes(source, server, "?options=-c%20on_duplicate_key%3Derror"),
        )
    expected = [name for name, failure in theirs.items() if failure is None]
    failed = {
        name: ours.get(name, "not run")
        for name in expected
        if ours.get(name, "not run")
    }
    for name, failure in failed.items():
        print(name, " ".join(failure.split())[:300])
    print(
        f"{len(expected) - len(failed)} of the {len(expected)} tests that pass on PostgreSQL"
    )


if __name__ == "__main__":
    main()
