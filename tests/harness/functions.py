"""The Python environment of user-defined functions, and a function server from
RisingWave's `arrow-udf`.
"""

import subprocess
import textwrap

from environments import python_environment
from harness.processes import at_scope_exit, free_port, spawn


def function_python():
    return str(python_environment("functions") / "bin/python")


class FunctionServer:
    """Serves the functions that a source defines with `@udf` and `@udtf`."""

    def __init__(self, source):
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.start(source)
        at_scope_exit(self.kill)

    def start(self, source=None):
        self.source = source or self.source
        script = [
            "from arrow_udf import *",
            textwrap.dedent(self.source),
            f"server = UdfServer('127.0.0.1:{self.port}')",
            "[server.add_function(one) for one in list(globals().values()) if isinstance(one, UserDefinedFunction)]",
            "server.serve()",
        ]
        self.process = spawn(
            [function_python(), "-u", "-c", "\n".join(script)],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        assert any(line.startswith("listening") for line in self.process.stdout)
        # It prints a line for each failure.
        self.drain = spawn(
            ["cat"], stdin=self.process.stdout, stdout=subprocess.DEVNULL
        )

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.drain.wait()
        self.process.stdout.close()
