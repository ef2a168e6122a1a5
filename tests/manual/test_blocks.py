"""The manual's runner notices wrong outputs, unknown blocks and foreign addresses."""

import pytest

from manual.pages import parse, with_outputs
from manual.services import Services

QUERY = "```sql\nSELECT 1;\n```\n"


@pytest.mark.parametrize(
    ("shown", "accepted", "rejected"),
    [
        ("", "\n", "NOTICE: skipping"),
        ("```text\n a | 1\n```\n", "a   |   1\n\n", "a | 12"),
        ("```text\na\nb\n```\n", "a\nb", "b\na"),
        ("```text\n... | 1\n```\n", "1178 | 1", "1178 | 1\n1179 | 1"),
        ("```text\n...\nOK\n```\n", "a\nb\nOK", "OK\nfailed"),
        ("```text numbers-vary\n3 rows\n```\n", "41.5 rows", "no rows"),
    ],
)
def test_only_wildcards_and_spacing_may_differ(shown, accepted, rejected):
    [block] = parse(QUERY + shown)
    assert block.matches(accepted)
    assert not block.matches(rejected)


@pytest.mark.parametrize(
    "opening", ["```", "```console", "```text", "```sql pol", "```sh skip", "  ```sql"]
)
def test_a_block_cannot_be_left_out_silently(opening):
    with pytest.raises(AssertionError, match=r"fence|reason"):
        parse(f"{opening}\ntrue\n```\n")


def test_blessing_adds_and_removes_outputs():
    page = f"{QUERY}\nText.\n\n{QUERY}```text\nold\n```\n"
    first, second = parse(page)
    assert (
        with_outputs(page, [(first, " 1 \n\n"), (second, "")])
        == f"{QUERY}```text\n 1\n```\n\nText.\n\n{QUERY}"
    )


@pytest.mark.parametrize(
    "text",
    [
        "https://other.invalid/a",
        "'other.invalid:9092'",
        "hostname = 'other.invalid'",
        "s3://other/a",
        "127.0.0.1:45670",
    ],
)
def test_an_address_without_a_test_server_is_rejected(text, tmp_path):
    with pytest.raises(AssertionError, match="no server for"):
        Services(tmp_path).localize(text, server=None)
