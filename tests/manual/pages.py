"""The fenced blocks of the manual, and how their output is compared.

A `sql`, `sh` or `python` block must print what the `text` block directly below it
shows, or nothing if there is none. There, `...` matches any text within a line, and a
line of only `...` matches any lines. Column widths and blank lines do not count.

Options follow the language on the opening fence of either block, where readers do not see them:

    skip="reason"   the block cannot run in a test, and is counted as skipped
    poll            its result is asynchronous: the block, or its last SQL statement, is repeated until the output matches
    fails           its output shows a SQL error
    on=NAME         the SQL runs in the PostgreSQL database of that name, or on an Eddyline `cluster`
    server          the server restarts with the flags of this `eddyline` command
    background      the program runs until the page ends; the page continues once its output matches
    file=PATH       the block is saved as a file, in any language
    numbers-vary    each number of the output matches any number
"""

import re
import shlex
from dataclasses import dataclass

from harness import ROOT

PROGRAM_LANGUAGES = {"sql", "sh", "python"}
DATA_LANGUAGES = {"synopsis", "html", "json", "toml", "yaml"}
OPTIONS = {
    "skip",
    "poll",
    "fails",
    "on",
    "server",
    "background",
    "file",
    "numbers-vary",
}
# Pages for contributors, and generated pages, which `test_reference.py` checks.
OTHER_PAGES = re.compile(
    r"docs/(decisions/|ARCHITECTURE|FORMAT|benchmarks|scaling|functions|reference/(functions|catalog|metrics))"
)
FENCES = re.compile(
    r"^```(?P<info>[^\n]*)\n(?P<code>.*?)^```\n(?P<output>```text(?P<output_info>[^\n]*)\n(?P<expected>.*?)^```\n|)",
    re.MULTILINE | re.DOTALL,
)


@dataclass
class Block:
    line: int
    language: str
    options: dict[str, str]
    code: str
    expected: str
    output_info: str
    output_span: tuple[int, int]

    def matches(self, output: str) -> bool:
        lines = self.normalized(self.expected)
        pattern = "".join(
            r"(?:.*\n)*"
            if line == "..."
            else ".*".join(map(re.escape, line.split("..."))) + "\n"
            for line in lines
        )
        return (
            re.fullmatch(
                pattern, "".join(f"{line}\n" for line in self.normalized(output))
            )
            is not None
        )

    def normalized(self, text: str) -> list[str]:
        if "numbers-vary" in self.options:
            text = re.sub(r"\d+(\.\d+)?", "0", text)
        return [
            re.sub(r"-{3,}", "---", " ".join(line.split()))
            for line in text.splitlines()
            if line.strip()
        ]


def manual_pages() -> list[str]:
    pages = sorted(
        str(path.relative_to(ROOT)) for path in (ROOT / "docs").rglob("*.md")
    )
    return ["README.md", *(page for page in pages if not OTHER_PAGES.match(page))]


def parse(text: str) -> list[Block]:
    """The blocks that are run, saved or skipped. An unknown kind of block is an error,
    so that none is overlooked.
    """
    assert "```" not in FENCES.sub("", text), "a fence is indented or not closed"
    blocks = []
    for found in FENCES.finditer(text):
        line = text.count("\n", 0, found.start()) + 1
        output_info = found["output_info"] or ""
        language, *words = shlex.split(found["info"] + output_info) or [""]
        options = {
            name: value for name, _, value in (word.partition("=") for word in words)
        }
        assert (
            language in PROGRAM_LANGUAGES | DATA_LANGUAGES and options.keys() <= OPTIONS
        ), f"line {line}: unknown fence {found['info']!r}"
        assert options.get("skip") != "", f"line {line}: skip needs a reason"
        if language in PROGRAM_LANGUAGES or "file" in options:
            blocks.append(
                Block(
                    line,
                    language,
                    options,
                    found["code"],
                    found["expected"] or "",
                    output_info,
                    found.span("output"),
                )
            )
    return blocks


def with_outputs(text: str, outputs: list[tuple[Block, str]]) -> str:
    """The page with new outputs for some of its blocks, which are given in page order."""
    for block, output in reversed(outputs):
        shown = "\n".join(line.rstrip() for line in output.splitlines()).strip("\n")
        start, end = block.output_span
        text = (
            text[:start]
            + (f"```text{block.output_info}\n{shown}\n```\n" if shown else "")
            + text[end:]
        )
    return text
