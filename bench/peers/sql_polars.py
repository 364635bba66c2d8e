"""SQL queries over Parquet files on Polars' streaming engine, in this process.

Arguments: (none), the number of threads.
"""

from __future__ import annotations

import os
import sys

os.environ["POLARS_MAX_THREADS"] = sys.argv[2]

import polars

import protocol
import sql


def execute(request: protocol.Request) -> polars.DataFrame:
    context = polars.SQLContext({name: polars.scan_parquet(path) for name, path in request["tables"].items()})
    return context.execute(request["sql"]).collect(engine="streaming")


if __name__ == "__main__":
    sql.serve(execute, lambda frame, path: frame.write_parquet(path))
