"""The examples of `docs/time.md`: a block of statements runs, and its last one gives the text that follows it."""

import re
from pathlib import Path


def test_every_example_gives_what_the_page_shows(server):
    page = (Path(__file__).parents[2] / "docs/time.md").read_text()
    examples = re.findall(r"```sql\n(.*?);\n```\n(?:```text\n(.*?)\n```)?", page, re.DOTALL)
    assert len(examples) == page.count("```sql") > 5
    for statements, shown in examples:
        *first, last = statements.split(";\n")
        server.run(*first)
        if shown:
            assert ["|".join(cell or "" for cell in row) for row in server.rows(last)] == shown.splitlines(), last
        else:
            server.run(last)
