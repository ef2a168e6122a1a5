"""Eddyline processes. `TESTED_PROGRAM` names the binary, and `TESTED_LOG` its log level."""

import os
import re
import subprocess

from harness.processes import spawn


def launch(
    arguments, variables, program=None, pg_listen="127.0.0.1:0", launcher=(), **options
):
    command = [
        *launcher,
        program or os.environ["TESTED_PROGRAM"],
        "standalone",
        "--log",
        os.environ.get("TESTED_LOG", "error"),
        *arguments,
    ]
    command += ["--pg-listen", pg_listen, "--http-listen", "127.0.0.1:0"]
    return spawn(
        command,
        stdout=subprocess.PIPE,
        text=True,
        env=os.environ | variables,
        **options,
    )


def addresses_when_ready(process, *schemes):
    addresses = {}
    while not addresses.keys() >= set(schemes):
        line = process.stdout.readline()
        assert line, "the server ended before it was ready"
        addresses.update(re.findall(r"(postgres|http)://(?:root@)?([\d.:]+)", line))
    return addresses


def refusal(arguments, **variables):
    """The message of a node that refuses to start."""
    process = launch(arguments, variables, stderr=subprocess.PIPE)
    try:
        assert not process.stdout.readline(), "the node has started"
        assert process.wait() == 2
        return process.stderr.read()
    finally:
        process.kill()
