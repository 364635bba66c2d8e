"""Queries on Polars' SQL, in this process, by its streaming engine, over the Parquet files.

Arguments: (none), the number of threads.
"""

from __future__ import annotations

import os
import sys

os.environ["POLARS_MAX_THREADS"] = sys.argv[2]

import polars

import protocol
import sql


def ask(request: protocol.Request) -> polars.DataFrame:
    context = polars.SQLContext({name: polars.scan_parquet(path) for name, path in request["tables"].items()})
    return context.execute(request["sql"]).collect(engine="streaming")


if __name__ == "__main__":
    sql.serve(ask, lambda frame, path: frame.write_parquet(path))
