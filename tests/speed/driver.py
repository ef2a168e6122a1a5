"""What the drivers of benchmarks share: the command line, tables in Markdown, and the prices of S3."""

import argparse
import inspect
import tempfile
import time
from pathlib import Path

from harness import at_scope_exit, server_scope

DOLLARS_PER_MILLION = {"PUT": 5, "LIST": 5, "GET": 0.4, "HEAD": 0.4, "DELETE": 0}
HOURS_PER_MONTH = 730


def print_row(*cells):
    print(f"| {' | '.join(map(str, cells))} |", flush=True)


def print_header(*columns):
    print(
        f"\n| {' | '.join(columns)} |\n|---|{'--:|' * (len(columns) - 1)}", flush=True
    )


def new_folder():
    folder = tempfile.TemporaryDirectory()
    at_scope_exit(folder.cleanup)
    return Path(folder.name)


def seconds_of(server, statement):
    start = time.monotonic()
    server.run(statement)
    return time.monotonic() - start


def monthly_dollars(counts, hours):
    return (
        sum(DOLLARS_PER_MILLION[kind] * count for kind, count in counts.items())
        / 1e6
        / hours
        * HOURS_PER_MONTH
    )


def main(description, *functions):
    """Runs the function that the command line names. Its parameters are the options."""
    parser = argparse.ArgumentParser(description=description)
    workloads = parser.add_subparsers(required=True)
    for workload in functions:
        options = workloads.add_parser(workload.__name__, description=workload.__doc__)
        options.set_defaults(workload=workload)
        for name, parameter in inspect.signature(workload).parameters.items():
            match parameter.default:
                case (str(), *_):
                    form = {"nargs": "*", "choices": parameter.default}
                case (int(), *_):
                    form = {"nargs": "+", "type": int}
                case _:
                    form = {"type": int}
            options.add_argument(f"--{name}", default=parameter.default, **form)
    arguments = vars(parser.parse_args())
    with server_scope():
        arguments.pop("workload")(**arguments)
