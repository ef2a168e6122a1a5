"""Generates the reference of `eddy_catalog` from the file that declares its tables to the server."""

import re
from dataclasses import dataclass

from harness import ROOT
from manual.generated import page, table

SOURCE = "src/system/eddy_rows.rs"
SQL_TYPES = {
    "bool": "boolean",
    "i32": "integer",
    "i64": "bigint",
    "u64": "bigint",
    "f64": "double precision",
    "String": "text",
    "Vec<u8>": "bytea",
    "TimestampValue": "timestamptz",
}
INTRODUCTION = """# Catalog tables

The read-only tables of the schema `eddy_catalog` show what runs, how far it is and what has failed. \
For example, `SELECT name, status, reason FROM eddy_catalog.jobs` lists the jobs.

A `job` column refers to `jobs.id`. Positions, watermarks and error details can contain data, \
so they are withheld from users without [privileges](../security.md) on it."""


@dataclass
class CatalogColumn:
    name: str
    sql_type: str
    description: str


@dataclass
class CatalogTable:
    name: str
    description: str
    columns: list[CatalogColumn]


def comment_text(comment: str) -> str:
    return " ".join(re.findall(r"/// (.*)", comment))


def parse_columns(body: str) -> list[CatalogColumn]:
    fields = re.findall(r"((?: +/// .*\n)+) +(\w+): (?:Option<(.*)>|(.*)),", body)
    return [
        CatalogColumn(name, SQL_TYPES[optional or required], comment_text(comment))
        for comment, name, optional, required in fields
    ]


def read_tables() -> list[CatalogTable]:
    structs = re.findall(
        r"(?<=\n)((?:    /// .*\n)+)(?: +#.*\n)? +(\w+): \w+ \{\n((?: {8}.*\n)+)",
        (ROOT / SOURCE).read_text("utf-8"),
    )
    return [
        CatalogTable(name, comment_text(comment), parse_columns(body))
        for comment, name, body in structs
    ]


def catalog_page(tables: list[CatalogTable]) -> str:
    parts = [INTRODUCTION]
    for declared in tables:
        rows = (
            [f"`{column.name}`", column.sql_type, column.description]
            for column in declared.columns
        )
        parts += [
            f"## {declared.name}",
            declared.description,
            table(["Column", "Type", "Description"], rows),
        ]
    return page(SOURCE, parts)
