"""A wall clock that a test can move."""

import struct
from pathlib import Path

from harness.processes import run_program


class Clock:
    """Processes that start with `variables` have this clock."""

    def __init__(self, folder, seconds=0):
        folder.mkdir(exist_ok=True)
        self.file, library = folder / "offset", folder / "clock.so"
        source = Path(__file__).with_suffix(".c")
        run_program("cc", "-shared", "-fPIC", "-Wall", "-Werror", "-o", library, source)
        self.file.write_bytes(bytes(8))
        self.set(seconds)
        self.variables = {
            "LD_PRELOAD": str(library),
            "CLOCK_OFFSET_FILE": str(self.file),
        }

    def set(self, seconds):
        """Sets it so far ahead of the real one."""
        with self.file.open("r+b") as file:
            file.write(struct.pack("q", seconds))
