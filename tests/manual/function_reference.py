"""Generates the function reference from `src/expr/functions/reference/*.txt`.

Each file is one page. Its lines are `key: value`, and blank lines separate the header
and the entries.

    title         header: the page's heading
    note          header: a paragraph of the introduction
    setup         header: a statement that runs before the examples
    overload      a signature as the registry prints it; a unit test beside the files compares them
    form          a signature that is not in the registry's list of overloads
    description   one sentence
    example       a query without its leading SELECT
    result        a line of that query's result, as `result_lines` prints it
"""

import re
from dataclasses import dataclass, field

from harness import ROOT
from manual.generated import page, table

SOURCE = "src/expr/functions/reference"
INTRODUCTION = """# Functions and operators

Functions have PostgreSQL's names, signatures and errors, unless their page or the \
[general differences](sql.md#differences-from-postgresql) say otherwise. Most return NULL if an argument is NULL.

Each page gives signatures, a description and an example. To run an example, put `SELECT` before it.

In a signature, `[a]` is optional and `...` repeats the argument before it. `"any"` is any type; `anyelement` and `anyarray` \
share one element type within a call. `setof` and `table` mark set-returning functions, which can stand in `FROM`.

Queries can also call other scalar functions of DataFusion, the batch engine. Those are unsupported, may differ from PostgreSQL, \
and are rejected in materialized views and sinks."""


@dataclass
class Example:
    query: str
    result: list[str] = field(default_factory=list)


@dataclass
class Entry:
    signatures: list[str] = field(default_factory=list)
    description: str = ""
    examples: list[Example] = field(default_factory=list)

    def functions(self) -> set[str]:
        """Names that are followed by arguments, or that stand alone like
        `current_date`. Operators have none.
        """
        return {
            found[1]
            for signature in self.signatures
            if (found := re.match(r"(\w+)(\(| \[\(| -> \w+$)", signature))
        }


@dataclass
class Chapter:
    name: str
    title: str = ""
    notes: list[str] = field(default_factory=list)
    setup: list[str] = field(default_factory=list)
    entries: list[Entry] = field(default_factory=list)

    def functions(self) -> set[str]:
        return {name for entry in self.entries for name in entry.functions()}


def parse_chapter(name: str, text: str) -> Chapter:
    chapter = Chapter(name)
    for number, line in enumerate(text.splitlines(), 1):
        match line.split(": ", 1):
            case [""]:
                chapter.entries.append(Entry())
            case ["title", value]:
                chapter.title = value
            case ["note", value]:
                chapter.notes.append(value)
            case ["setup", value]:
                chapter.setup.append(value)
            case ["overload" | "form", value]:
                chapter.entries[-1].signatures.append(value)
            case ["description", value]:
                chapter.entries[-1].description = value
            case ["example", value]:
                chapter.entries[-1].examples.append(Example(value))
            case ["result", value]:
                chapter.entries[-1].examples[-1].result.append(value)
            case _:
                raise ValueError(f"{SOURCE}/{name}.txt:{number}: unknown line {line!r}")
    return chapter


def read_chapters() -> list[Chapter]:
    chapters = [
        parse_chapter(path.stem, path.read_text("utf-8"))
        for path in (ROOT / SOURCE).glob("*.txt")
    ]
    return sorted(chapters, key=lambda chapter: chapter.title)


def result_lines(rows: list[tuple[str | None, ...]]) -> list[str]:
    return "\n".join(
        " | ".join("NULL" if cell is None else cell or "(empty)" for cell in row)
        for row in rows
    ).splitlines()


def entry_row(entry: Entry) -> list[str]:
    examples = []
    for example in entry.examples:
        separator = " " if len(example.result) == 1 else "<br>"
        examples.append(
            separator.join(
                [f"`{example.query}` →", *(f"`{line}`" for line in example.result)]
            )
        )
    return [
        "<br>".join(f"`{signature}`" for signature in entry.signatures),
        entry.description,
        "<br>".join(examples),
    ]


def chapter_page(chapter: Chapter) -> str:
    parts = [
        f"# {chapter.title}",
        *chapter.notes,
        "[Functions and operators](../../functions.md) explains the notation.",
    ]
    if chapter.setup:
        parts += [
            "The examples run in order, after:",
            "```sql\n"
            + "".join(f"{statement};\n" for statement in chapter.setup)
            + "```",
        ]
    parts.append(
        table(["Signature", "Description", "Example"], map(entry_row, chapter.entries))
    )
    return page(f"{SOURCE}/{chapter.name}.txt", parts)


def index_page(chapters: list[Chapter]) -> str:
    parts = [INTRODUCTION]
    for chapter in chapters:
        names = ", ".join(f"`{name}`" for name in sorted(chapter.functions()))
        parts += [
            f"## {chapter.title}",
            f"[Reference](reference/functions/{chapter.name}.md): {names}.",
        ]
    return page(SOURCE, parts)
