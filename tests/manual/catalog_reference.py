"""Generates the reference of `eddy_catalog` from the file that declares its tables to the server."""

from dataclasses import dataclass

from harness import ROOT
from manual.generated import page, table

SOURCE = "src/serving/system/eddy_catalog.txt"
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


def parse_column(line: str) -> CatalogColumn:
    declaration, description = line.split(": ", 1)
    name, sql_type = declaration.split()
    return CatalogColumn(name, "double precision" if sql_type == "double" else sql_type, description)


def read_tables() -> list[CatalogTable]:
    _comment, *sections = (ROOT / SOURCE).read_text("utf-8").split("\n\n")
    tables = []
    for section in sections:
        heading, *columns = section.splitlines()
        name, description = heading.split(": ", 1)
        tables.append(CatalogTable(name, description, [parse_column(line) for line in columns]))
    return tables


def catalog_page(tables: list[CatalogTable]) -> str:
    parts = [INTRODUCTION]
    for declared in tables:
        rows = ([f"`{column.name}`", column.sql_type, column.description] for column in declared.columns)
        parts += [f"## {declared.name}", declared.description, table(["Column", "Type", "Description"], rows)]
    return page(SOURCE, parts)
