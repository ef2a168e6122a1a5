"""Scripts, COPY and display commands in `eddyline sql`."""

import os
import subprocess

from harness import TIMEOUT

SCRIPT = r"""CREATE TABLE t (n int, note text); -- it's the only one
INSERT INTO t VALUES (1, 'a;
\b');
COPY t FROM STDIN CSV;
2,x
\.
\copy t (n) FROM 'my rows.csv' CSV HEADER
\copy (SELECT n FROM t ORDER BY n) TO out.csv
SELECT 1 / 0;
DROP TABLE t;
"""


def shell(server, folder, *arguments, text=""):
    command = [os.environ["TESTED_PROGRAM"], "sql", "--url", server.url, *arguments]
    return subprocess.run(
        command,
        cwd=folder,
        input=text,
        text=True,
        capture_output=True,
        timeout=TIMEOUT,
        check=False,
    )


def test_a_script_copies_and_stops_at_its_first_error(server, folder):
    (folder / "my rows.csv").write_text("n\n3\n", encoding="utf-16")
    (folder / "load.sql").write_text(SCRIPT, encoding="utf-8-sig")
    done = shell(server, folder, "-f", "load.sql")
    assert done.returncode == 1 and "stopped at load.sql:9" in done.stderr
    assert (folder / "out.csv").read_text() == "1\n2\n3\n"
    assert server.rows("SELECT note FROM t WHERE n = 1") == [("a;\n\\b",)]
    assert (
        shell(server, folder, "-c", r"\copy missing TO out.csv").returncode == 1
        and (folder / "out.csv").read_text()
    )
    done = shell(
        server,
        folder,
        text="COPY missing FROM STDIN;\nDROP TABLE t;\n\\.\n\\x\nSELECT count(*) FROM t;",
    )
    assert done.returncode == 1 and "-[ RECORD 1 ]\ncount | 3\n" in done.stdout
    assert (
        "stopped at -:2"
        in shell(
            server,
            folder,
            text="\ufeff\\set ON_ERROR_STOP on\nSELECT 1 / 0;\nDROP TABLE t;\n",
        ).stderr
    )


def test_help_shows_the_syntax(server, folder):
    assert (
        "SOURCE [IF NOT EXISTS] name"
        in shell(server, folder, "-c", r"\h create source").stdout
    )
    assert "CASCADE" in shell(server, folder, "-c", r"\h drop table").stdout
    assert shell(server, folder, "-c", r"\h nonsense").returncode == 1
