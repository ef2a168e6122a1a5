"""Formats generated pages, and compares them with the files in `docs`."""

import difflib
import os
from collections.abc import Iterable

from harness import ROOT


def table(header: list[str], rows: Iterable[list[str]]) -> str:
    lines = [
        "| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |"
        for row in [header, *rows]
    ]
    return "\n".join([lines[0], "|---" * len(header) + "|", *lines[1:]])


def page(source: str, parts: list[str]) -> str:
    return (
        "\n\n".join(
            [f"<!-- Generated from {source} by `cargo xtask bless`. -->", *parts]
        )
        + "\n"
    )


def assert_current(name: str, text: str) -> None:
    """With `BLESS=1`, rewrites the page first."""
    path = ROOT / "docs" / name
    if os.environ.get("BLESS"):
        path.write_text(text, "utf-8")
    stored = path.read_text("utf-8") if path.exists() else ""
    difference = "\n".join(
        difflib.unified_diff(stored.splitlines(), text.splitlines(), n=0, lineterm="")
    )
    assert stored == text, (
        f"docs/{name} is stale; run this test with BLESS=1\n{difference}"
    )
