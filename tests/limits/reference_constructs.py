"""A construct for each argument of each example in the function reference."""

import re

import psycopg

from harness import ROOT, texts
from limits.constructs import Construct

EXAMPLE = re.compile(r"`([^`]+)` →")
LITERAL = re.compile(
    r"ARRAY\[[^\[\]]*\]|\b(?:DATE|TIME|TIMESTAMP|TIMESTAMPTZ|INTERVAL) '[^']*'"
    r"|(?P<untyped>(?<!\w)'(?:[^']|'')*')|(?<![\w.])\d+(?:\.\d+)?(?![\w.])|\btrue\b"
)


def examples():
    """Each with the words of its signatures, among which are its types."""
    for page in sorted((ROOT / "docs/reference/functions").glob("*.md")):
        for row in page.read_text().splitlines():
            cells = [cell.replace("\\|", "|") for cell in re.split(r"(?<!\\)\|", row)]
            for example in EXAMPLE.findall(cells[3]) if len(cells) == 5 else []:
                yield example, re.findall(r"\w+(?:\[\])?(?![\w(])", cells[1])


def result(client, query):
    try:
        return texts(client, query)
    except psycopg.Error:
        return None


def of_argument(client, example, literal, types):
    """`None` if the argument must be a constant, or the example is no plain expression."""
    before, after = example[: literal.start()], example[literal.end() :]
    expected = result(client, f"SELECT {example}")
    casts = [f"::{name}" for name in types] if literal["untyped"] else [""]
    for cast in casts if expected else []:
        core = f"CASE WHEN b THEN {literal[0]}{cast} END"
        level = f"({before}\0{after}) IS NULL THEN NULL ELSE {literal[0]}{cast}"
        construct = Construct(f"CASE WHEN {level} END", core, hole="\0")
        is_same = result(client, f"SELECT {before}{core}{after} FROM t") == expected
        # The rows of a set-returning function multiply at each level.
        if is_same and len(result(client, construct.nested(2)) or []) == 1:
            return construct
    return None


def reference_constructs(client):
    found = {}
    for example, words in examples():
        for literal in LITERAL.finditer(example):
            types = dict.fromkeys(["text", *words])
            if construct := of_argument(client, example, literal, types):
                found[f"{example} at {literal.start()}"] = construct
    return found
