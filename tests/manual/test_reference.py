"""The generated references of functions, catalog tables and metrics match the code and
a running server.
"""

import re

import psycopg
import pytest

from harness import ROOT, Model, state, until
from manual.catalog_reference import catalog_page, read_tables
from manual.function_reference import (
    chapter_page,
    index_page,
    read_chapters,
    result_lines,
)
from manual.generated import assert_current
from manual.metric_reference import metrics_page, recorded_metrics, scraped_metrics

CHAPTERS = read_chapters()
UNDEFINED_FUNCTION = "42883"


def test_function_pages_are_current():
    assert_current("functions.md", index_page(CHAPTERS))
    for chapter in CHAPTERS:
        assert_current(f"reference/functions/{chapter.name}.md", chapter_page(chapter))
    assert {path.stem for path in (ROOT / "docs/reference/functions").glob("*.md")} == {
        chapter.name for chapter in CHAPTERS
    }


def test_every_function_has_a_description_and_an_example():
    for chapter in CHAPTERS:
        for entry in chapter.entries:
            assert entry.signatures and entry.description and entry.examples, (
                chapter.name,
                entry,
            )
            sql = " ".join(
                [*chapter.setup, *(example.query for example in entry.examples)]
            )
            assert entry.functions() <= set(re.findall(r"\w+", sql.lower()))


@pytest.mark.parametrize("chapter", CHAPTERS, ids=lambda chapter: chapter.name)
def test_function_examples_give_their_results(server, chapter):
    if {"openai_embedding", "openai_chat"} & chapter.functions():
        server.run(
            f"CREATE CONNECTION model WITH (api_base = '{Model(384).url}', model = 'words')"
        )
    server.run(*chapter.setup)
    failures = []
    for example in (example for entry in chapter.entries for example in entry.examples):
        try:
            result = result_lines(server.rows(f"SELECT {example.query}"))
        except psycopg.Error as error:
            result = [f"ERROR: {error}"]
        if result != example.result:
            failures.append(f"{example.query} gives {result}, not {example.result}")
    assert not failures, "\n".join(failures)


def test_functions_outside_the_registry_are_documented(server):
    """The binder and the session keep no list of their functions, so this calls each
    string in their code that looks like one.
    """
    folders = ["src/sql/bind", "src/planner", "src/system", "src/session/functions"]
    source = "".join(
        path.read_text("utf-8")
        for folder in folders
        for path in (ROOT / folder).rglob("*.rs")
    )
    names = set(
        re.findall(
            r'"((?:pg|has|to|current|jsonb?|array|regexp|generate)_\w+)"', source
        )
    )

    def is_callable(name):
        calls = (f"SELECT {name}({', '.join(['NULL'] * count)})" for count in range(4))
        return any(
            state(server.connection, call) != UNDEFINED_FUNCTION for call in calls
        )

    assert "pg_backend_pid" in names and is_callable("pg_backend_pid")
    undocumented = names.difference(*(chapter.functions() for chapter in CHAPTERS))
    assert sorted(filter(is_callable, undocumented)) == []


def test_catalog_page_is_current():
    assert_current("reference/catalog.md", catalog_page(read_tables()))


def test_catalog_tables_have_the_documented_columns(server):
    tables = read_tables()
    listed = server.rows(
        "SELECT table_name FROM information_schema.tables WHERE table_schema = 'eddy_catalog'"
    )
    assert sorted(listed) == sorted((table.name,) for table in tables)
    types = server.connection.adapters.types
    for table in tables:
        columns = server.connection.execute(
            f"SELECT * FROM eddy_catalog.{table.name}"
        ).description
        documented = [
            (column.name, types[column.sql_type].oid) for column in table.columns
        ]
        assert [(column.name, column.type_code) for column in columns] == documented, (
            table.name
        )


def test_metrics_page_is_current_and_matches_a_scrape(server):
    server.run(
        "CREATE TABLE taps (at TIMESTAMP, WATERMARK FOR at AS at) APPEND ONLY WITH (watermark.idle_timeout = 'off')",
        "CREATE SINK discarded FROM taps WITH (connector = 'blackhole')",
        "INSERT INTO taps VALUES ('2020-01-01')",
    )
    watermarks = {"eddyline_watermark_timestamp_seconds", "eddyline_watermark_held_by"}
    scraped = until(
        lambda: scraped_metrics(server.metrics()),
        lambda metrics: watermarks <= metrics.keys(),
    )
    documented = scraped | recorded_metrics()
    assert scraped == {name: documented[name] for name in scraped}
    assert_current("reference/metrics.md", metrics_page(documented))
