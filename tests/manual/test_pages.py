"""Every page of the manual runs in order on an empty server. `pages.py` describes the blocks.

`BLESS=1` rewrites the outputs that differ. Review them, and restore `...` where a value varies.
"""

import os
import re

import pytest

from harness import ROOT, TIMEOUT
from manual.pages import manual_pages, parse, with_outputs
from manual.runner import PageRunner

IS_BLESSING = bool(os.environ.get("BLESS"))
BLESS_POLL_SECONDS = 8

pytestmark = pytest.mark.long


def cases():
    """One for each page with blocks to run, and a skipped one for each block that cannot run."""
    for page in manual_pages():
        blocks = parse((ROOT / page).read_text())
        if runnable := [block for block in blocks if "skip" not in block.options]:
            yield pytest.param(
                page,
                runnable,
                id=page,
                marks=[pytest.mark.cluster_nightly] if page == "docs/time.md" else [],
            )
        for block in blocks:
            if reason := block.options.get("skip"):
                yield pytest.param(
                    page,
                    [block],
                    id=f"{page}:{block.line}",
                    marks=pytest.mark.skip(reason),
                )


@pytest.mark.parametrize(("page", "blocks"), list(cases()))
def test_blocks_print_what_the_page_shows(page, blocks, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    runner = PageRunner(tmp_path, BLESS_POLL_SECONDS if IS_BLESSING else TIMEOUT)
    changed = []
    for block in blocks:
        output = runner.run(block)
        if not block.matches(output):
            assert IS_BLESSING, (
                f"{page}:{block.line}\n{block.code}\nThe page shows:\n{block.expected}\nIt printed:\n{output}"
            )
            changed.append((block, output))
    if changed:
        (ROOT / page).write_text(with_outputs((ROOT / page).read_text(), changed))


def prose(path):
    return re.sub(r"^```.*?^```", "", path.read_text(), flags=re.MULTILINE | re.DOTALL)


def anchors(path, level="#+"):
    return {
        re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
        for heading in re.findall(rf"^{level} (.*)", prose(path), re.MULTILINE)
    }


def test_links_lead_to_files_and_headings():
    dead = []
    for page in manual_pages():
        for file, anchor in re.findall(
            r"\]\(([\w./-]*)(?:#([\w-]+))?\)", prose(ROOT / page)
        ):
            target = (ROOT / page).parent / file if file else ROOT / page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                dead.append(f"{page}: {file}#{anchor}")
    assert not dead, "\n".join(dead)


def test_each_statement_is_indexed_and_has_a_synopsis_privileges_and_an_example():
    index = ROOT / "docs/reference/README.md"
    topics = [
        ROOT / page
        for page in manual_pages()
        if page.startswith("docs/reference/") and ROOT / page != index
    ]
    assert topics
    for topic in topics:
        assert anchors(topic, "##") == set(
            re.findall(rf"\({topic.name}#([\w-]+)\)", index.read_text())
        )
        for section in topic.read_text().split("\n## ")[1:]:
            assert re.search(
                r"```synopsis.*\*\*Privileges:\*\*.*```sql.*```text", section, re.DOTALL
            ), section
