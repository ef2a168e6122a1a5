"""Runs the blocks of one page as a reader would: SQL in one psql session, and commands
in one directory.
"""

import contextlib
import os
import re
import select
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from harness import TIMEOUT, Server, at_scope_exit, require, spawn
from harness.functions import function_python
from manual.pages import Block
from manual.services import Services

# Plans show shard counts, which must not depend on the machine. No server may ask a
# cloud for credentials.
SERVER_VARIABLES = {"EDDYLINE_PARALLELISM": "2", "AWS_EC2_METADATA_DISABLED": "true"}
# Whether these are sent depends on the machine's speed.
TIMING_NOTICES = re.compile(
    r"^NOTICE: .*(continues in the background|the source starts when).*\n", re.MULTILINE
)
END_MARKER = b"end-of-block\n"


def kill_group(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class PageRunner:
    """The current directory must be `folder`, where the server resolves relative paths."""

    def __init__(self, folder: Path, poll_seconds: float = TIMEOUT) -> None:
        self.folder = folder
        self.poll_seconds = poll_seconds
        self.services = Services(folder)
        self.exported: dict[str, str] = {}
        self.sessions: dict[str, subprocess.Popen[bytes]] = {}
        self.background: list[tuple[subprocess.Popen[bytes], Path]] = []
        (folder / "bin").mkdir()
        (folder / "bin/eddyline").symlink_to(os.environ["TESTED_PROGRAM"])
        self.server = Server(
            folder / "eddyline-data",
            **SERVER_VARIABLES,
            EDDYLINE_PYTHON=function_python(),
        )

    def run(self, block: Block) -> str:
        """Returns what the block prints. A block that fails unexpectedly raises an
        error, so it cannot be blessed.
        """
        code = self.services.localize(block.code, self.server)
        output = ""
        if "file" in block.options:
            path = self.folder / block.options["file"]
            path.parent.mkdir(exist_ok=True)
            path.write_text(code)
        elif "server" in block.options:
            self.restart_server(code)
        elif block.language == "sql":
            output = self.run_sql(block, code)
        else:
            output = self.run_program(block, code)
        for process, log in self.background:
            assert process.poll() is None, (
                f"a background block has ended:\n{log.read_text()}"
            )
        return output

    def restart_server(self, command: str) -> None:
        """Passes each flag as its `EDDYLINE_*` variable, since the harness builds the command line."""
        program, *words = shlex.split(command)
        flags = dict(zip(words[::2], words[1::2], strict=True))
        known = subprocess.run(
            [self.folder / "bin" / program, "--help"],
            capture_output=True,
            text=True,
            check=True,
        ).stdout.split()
        assert flags.keys() <= set(known), f"unknown flag in {command}"
        data = self.folder / flags.pop("--data-dir", "eddyline-data")
        settings = {
            "EDDYLINE_" + flag.removeprefix("--").replace("-", "_").upper(): value
            for flag, value in flags.items()
        }
        self.sessions.pop(self.server.url, None)
        self.server.kill()
        self.server = Server(data, **SERVER_VARIABLES | self.exported | settings)

    def run_sql(self, block: Block, code: str) -> str:
        url = (
            self.services.database_url(block.options["on"])
            if "on" in block.options
            else self.server.url
        )
        if "poll" in block.options:
            first, separator, last = code.rstrip().rpartition(";\n")
            before = self.psql(url, first + separator)
            assert "ERROR:" not in before, before
            output = self.poll(block, lambda: before + self.psql(url, last))
        else:
            output = self.psql(url, code)
        assert ("ERROR:" in output) == ("fails" in block.options), (
            f"line {block.line}:\n{output}"
        )
        return output

    def psql(self, url: str, code: str) -> str:
        if url not in self.sessions:
            self.sessions[url] = self.start(
                [require("psql"), "-Xqw", "-P", "footer=off", url],
                subprocess.PIPE,
                subprocess.PIPE,
            )
        session = self.sessions[url]
        # The semicolon sends a statement that the block has left unterminated.
        session.stdin.write(code.encode() + b"\n;\n\\warn " + END_MARKER)
        session.stdin.flush()
        output = b""
        while not output.endswith(END_MARKER):
            assert select.select([session.stdout], [], [], TIMEOUT)[0], (
                f"psql timed out:\n{code}{output.decode()}"
            )
            part = os.read(session.stdout.fileno(), 1 << 16)
            assert part, f"psql has ended:\n{code}{output.decode()}"
            output += part
        return TIMING_NOTICES.sub("", output.removesuffix(END_MARKER).decode())

    def run_program(self, block: Block, code: str) -> str:
        self.exported.update(re.findall(r"^export (\w+)=(\S+)$", code, re.MULTILINE))
        command = (
            ["bash", "-euo", "pipefail", "-c", code]
            if block.language == "sh"
            else [sys.executable, "-uc", code]
        )
        log = self.folder / f"line-{block.line}.log"

        def start() -> subprocess.Popen[bytes]:
            with log.open("wb") as file:
                return self.start(command, subprocess.DEVNULL, file.fileno())

        def run_to_end() -> str:
            assert start().wait(TIMEOUT) == 0, f"line {block.line}:\n{log.read_text()}"
            return log.read_text()

        if "background" in block.options:
            self.background.append((start(), log))
            return self.poll(block, log.read_text)
        return self.poll(block, run_to_end) if "poll" in block.options else run_to_end()

    def start(
        self, command: list[str], stdin: int, stdout: int
    ) -> subprocess.Popen[bytes]:
        """Clients default to the page's server, and see none of the caller's proxies,
        credentials or startup files.
        """
        variables = {
            name: os.environ[name]
            for name in ("LD_LIBRARY_PATH", "PYTHONPYCACHEPREFIX")
            if name in os.environ
        }
        variables |= {
            "PATH": f"{self.folder}/bin:{os.environ['PATH']}",
            "HOME": str(self.folder),
            "LC_ALL": "C",
        }
        variables |= {
            "EDDYLINE_URL": self.server.url,
            "PGHOST": "127.0.0.1",
            "PGPORT": str(self.server.port),
        }
        process = spawn(
            command,
            env=variables | self.exported,
            stdin=stdin,
            stdout=stdout,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        at_scope_exit(lambda: kill_group(process))
        return process

    def poll(self, block: Block, probe: Callable[[], str]) -> str:
        """The first output that matches, or the last one before the deadline."""
        deadline = time.monotonic() + self.poll_seconds
        while not block.matches(output := probe()) and time.monotonic() < deadline:
            time.sleep(0.1)
        return output
