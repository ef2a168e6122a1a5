"""Seeded texts, documents and queries, and real texts from the documentation of installed packages."""

import gzip
import importlib.metadata
import re

from harness import ROOT, debian_files

PIECES = [
    *"aeEx0157_ .-/:@+&;#<>~'\"\\=!,\n",
    *[
        ".",
        "-",
        "-",
        "/",
        "/",
        "..",
        "./",
        "://",
        "ab",
        "com",
        "Running",
        "the",
        "of",
        "12",
        "3.5",
        "e5",
        "a-b",
        "x.org",
        "www.a.com/",
        "me@",
    ],
    *["é", "ñu", "İ", "ß", "日本", "²", "٣", "\u0301", "\u00a0", "amp", "&#x1f;"],
    *[
        "  ",
        "<a ",
        "</a>",
        "<br/>",
        "<!--",
        "-->",
        "<script>",
        "</script>",
        "<style ",
        "<?xml ",
        "<!DOCTYPE ",
    ],
]
QUERY_PIECES = [
    *"&&||!()':*AB-\"\\<",
    *" " * 9,
    "<->",
    "<2>",
    "<0>",
    "or",
    "OR",
    "the",
    "of",
    "cats",
    "dog",
    "x-ray",
    "1.5",
    "a-the-b",
    ":*",
    ":AB",
]
LEXEMES = ["a", "ab", "abc", "b", "c"]


def noise(chance, pieces, length):
    return "".join(chance.choices(pieces, k=chance.randint(1, length)))


def vector(chance):
    def entry(lexeme):
        positions = ",".join(
            f"{chance.choice([chance.randint(1, 9)] * 9 + [200])}{chance.choice('AB   ')}".strip()
            for _ in range(chance.randint(1, 4))
        )
        return lexeme if chance.random() < 0.07 else f"{lexeme}:{positions}"

    return " ".join(map(entry, chance.choices(LEXEMES, k=chance.randint(0, 6))))


def query(chance, words=LEXEMES, flags=("", "", "", "", ":*", ":A", ":*BD"), depth=3):
    """A word has the same flags throughout, because PostgreSQL's unstable sort decides
    which of them `ts_rank` takes.
    """
    operands = [word + chance.choice(flags) for word in dict.fromkeys(words)]

    def tree(depth):
        if not depth or chance.random() < 0.25:
            return "!" * (chance.random() < 0.15) + chance.choice(operands)
        return f"{'!' * (chance.random() < 0.1)}({tree(depth - 1)} {chance.choice(['&', '|', '|', '<->', '<2>', '<0>'])} {tree(depth - 1)})"

    return tree(depth)


def words_of(text):
    return re.findall(r"[A-Za-z]{2,}", text) or ["none"]


def headline_options(chance):
    least = chance.randint(1, 8)
    chosen = [
        f"MinWords={least}, MaxWords={least + chance.randint(1, 12)}",
        f"MaxFragments={chance.randint(0, 3)}",
        f"ShortWord={chance.randint(0, 5)}",
    ]
    rare = ["HighlightAll=true", 'StartSel="[ ", StopSel=]', "FragmentDelimiter='|'"]
    return ", ".join(
        [option for option in chosen if chance.random() < 0.7]
        + [option for option in rare if chance.random() < 0.1]
    )


def paragraphs(files):
    seen = set()
    for file in files:
        text = (
            gzip.decompress(file.read_bytes()).decode(errors="ignore")
            if file.suffix == ".dz"
            else file.read_text(errors="ignore")
        )
        for paragraph in re.split(r'\n\s*\n|"""', text.replace("\0", "")):
            if (
                80 <= len(paragraph) <= 4000
                and len(re.findall(r"\b(?:the|of|is|a|to|and)\b", paragraph)) > 2
                and paragraph not in seen
            ):
                seen.add(paragraph)
                yield paragraph


def real_texts():
    """Paragraphs of the manual, and then of the packages' descriptions and sources."""
    yield from paragraphs(sorted((ROOT / "docs").glob("**/*.md")))
    files = sorted(
        file.locate()
        for package in importlib.metadata.distributions()
        for file in package.files or []
        if file.suffix in (".py", ".pyi", ".json", "")
    )
    yield from paragraphs(
        file
        for file in files
        if file.is_file() and (file.suffix or file.name == "METADATA")
    )


def many_real_texts():
    """Paragraphs of the manuals of Linux and Python, and then of the GNU Collaborative
    International Dictionary of English.
    """
    shared = (
        debian_files("texts", "linux-doc", "python3-doc", "dict-gcide") / "usr/share"
    )
    return paragraphs(
        [
            *sorted(shared.glob("doc/**/_sources/**/*.txt")),
            shared / "dictd/gcide.dict.dz",
        ]
    )
