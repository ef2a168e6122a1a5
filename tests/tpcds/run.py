"""TPC-DS: all 99 queries as SELECT and as materialized views, compared with PostgreSQL
before and after changes.

python run.py EDDYLINE POSTGRES [SCALE [QUERY ..]] The first two are connection strings.
Needs psycopg 3, duckdb and duckdb-extension-tpcds, which has the data and the queries.
"""

import pathlib
import re
import sys
import tempfile
from decimal import Decimal

import duckdb
import duckdb_extension_tpcds
import psycopg

VIEWS_AT_ONCE = 10
# Each fact table with the column that selects the rows to change, and the column that is updated.
FACTS = {
    "store_sales": ("ss_ticket_number", "ss_quantity"),
    "store_returns": ("sr_ticket_number", "sr_return_quantity"),
    "catalog_sales": ("cs_order_number", "cs_quantity"),
    "web_sales": ("ws_order_number", "ws_quantity"),
    "inventory": ("inv_item_sk", "inv_quantity_on_hand"),
}


def load(generator, servers):
    for table, definition in generator.execute(
        "SELECT table_name, sql FROM duckdb_tables()"
    ).fetchall():
        with tempfile.NamedTemporaryFile(suffix=".csv") as file:
            generator.execute(f"COPY {table} TO '{file.name}' (HEADER false)")
            data = pathlib.Path(file.name).read_bytes()
        for server in servers:
            server.execute(definition)
            with server.cursor().copy(f"COPY {table} FROM STDIN (FORMAT csv)") as copy:
                copy.write(data)


def changes(step):
    for table, (key, amount) in FACTS.items():
        yield f"INSERT INTO {table} SELECT * FROM {table} WHERE {key} % 53 = {step}"
        yield f"UPDATE {table} SET {amount} = {amount} + 1 WHERE {key} % 47 = {step}"
        yield f"DELETE FROM {table} WHERE {key} % 59 = {step}"
    yield f"UPDATE item SET i_current_price = i_current_price + 1 WHERE i_item_sk % 23 = {step}"
    yield f"DELETE FROM customer WHERE c_customer_sk % 61 = {step}"


def rows(server, query):
    """Sorted, with numbers to ten digits; or the error."""

    def cell(value):
        return (
            f"{float(value):.10g}"
            if isinstance(value, (Decimal, float))
            else str(value)
        )

    try:
        return sorted(
            [cell(value) for value in row] for row in server.execute(query).fetchall()
        )
    except psycopg.Error as error:
        return f"{error.sqlstate}: {error.diag.message_primary}"


def prepared(postgres, query):
    """The query with ties under LIMIT broken by all columns, and its width."""
    query = query.strip().rstrip(";")
    width = len(postgres.execute(f"SELECT * FROM ({query}) q LIMIT 0").description)
    ties = (
        "".join(f", {number + 1}" for number in range(width))
        if "ORDER BY" in query.upper()
        else ""
    )
    return re.sub(r"(?i)\s+LIMIT 100$", rf"{ties} LIMIT 100", query), width


def main():
    scale = float(sys.argv[3]) if len(sys.argv) > 3 else 0.02
    chosen = [int(number) for number in sys.argv[4:]] or list(range(1, 100))
    ours, theirs = (psycopg.connect(text, autocommit=True) for text in sys.argv[1:3])
    theirs.execute(
        "DROP SCHEMA IF EXISTS tpcds CASCADE; CREATE SCHEMA tpcds; SET search_path = tpcds; SET enable_nestloop = off"
    )
    generator = duckdb.connect()
    generator.load_extension(
        str(
            next(
                pathlib.Path(duckdb_extension_tpcds.__file__).parent.rglob(
                    "*.duckdb_extension"
                )
            )
        )
    )
    generator.execute(f"CALL dsdgen(sf = {scale})")
    load(generator, (ours, theirs))
    theirs.execute("ANALYZE")
    texts = dict(
        generator.execute("SELECT query_nr, query FROM tpcds_queries()").fetchall()
    )
    different, with_rows = set(), set()

    def compare(number, kind, found, wanted):
        if found != wanted:
            different.add(f"q{number} {kind}")
            print(
                f"q{number} {kind}: {str(found)[:300]}\n  PostgreSQL: {str(wanted)[:300]}",
                flush=True,
            )

    for step, first in enumerate(range(0, len(chosen), VIEWS_AT_ONCE)):
        batch = {
            number: prepared(theirs, texts[number])
            for number in chosen[first : first + VIEWS_AT_ONCE]
        }
        for number, (query, width) in batch.items():
            columns = ", ".join(f"c{at}" for at in range(width))
            try:
                ours.execute(
                    f"CREATE MATERIALIZED VIEW q{number} ({columns}) AS {query}"
                )
            except psycopg.Error as error:
                print(f"q{number}: {error}", flush=True)
        for statements in ([], changes(step)):
            for statement in statements:
                ours.execute(statement)
                theirs.execute(statement)
            for number, (query, _) in batch.items():
                wanted = rows(theirs, query)
                if isinstance(wanted, str):
                    print(f"q{number} fails in PostgreSQL: {wanted}", flush=True)
                elif wanted:
                    with_rows.add(number)
                compare(number, "SELECT", rows(ours, query), wanted)
                if not isinstance(wanted, str):
                    compare(
                        number, "view", rows(ours, f"SELECT * FROM q{number}"), wanted
                    )
        for number in batch:
            ours.execute(f"DROP MATERIALIZED VIEW IF EXISTS q{number}")
    print(f"{len(chosen)} queries, {len(with_rows)} with rows")
    sys.exit(f"different: {sorted(different)}" if different else 0)


if __name__ == "__main__":
    main()
