"""Prints DuckDB's median CPU milliseconds for each TPC-H query, as JSON. Usage:
duckdb_tpch.py FOLDER_OF_CSV_FILES RUNS.
"""

import json
import statistics
import sys
import time
from pathlib import Path

import duckdb

TPCH = Path(__file__).parents[1] / "tpch"


def cpu_milliseconds(database, query):
    before = time.process_time()
    database.execute(query).fetchall()
    return (time.process_time() - before) * 1000


def main(folder, runs):
    database = duckdb.connect(folder / "tpch.duckdb")
    database.execute((TPCH / "tables.sql").read_text())
    for file in folder.glob("*.csv"):
        database.execute(f"COPY {file.stem} FROM '{file}' (HEADER)")
    database.execute("CHECKPOINT")
    costs = {
        file.stem: [cpu_milliseconds(database, file.read_text()) for _ in range(runs)]
        for file in TPCH.glob("q*.sql")
    }
    print(
        json.dumps(
            {name: statistics.median(samples) for name, samples in costs.items()}
        )
    )


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]))
