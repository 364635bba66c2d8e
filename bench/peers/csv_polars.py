"""The CSV queries on Polars' streaming engine, in this process.

Arguments: (none), the number of threads.
"""

from __future__ import annotations

import os
import sys
from typing import Any

os.environ["POLARS_MAX_THREADS"] = sys.argv[2]

import polars as pl

import csv_answers
import protocol


def collect(frame: pl.LazyFrame) -> Any:
    return frame.collect(engine="streaming").rows()


def scan(path: str) -> pl.LazyFrame:
    schema = {name: pl.Int64 if name in csv_answers.NUMBERS else pl.String for name in csv_answers.COLUMNS}
    return pl.scan_csv(path, schema=schema)


def questions(path: str) -> pl.LazyFrame:
    return scan(path).filter(pl.col("PostTypeId") == 1)


def count(path: str) -> dict[str, Any]:
    return csv_answers.count(collect(scan(path).select(pl.len()))[0][0])


def by_type(path: str) -> dict[str, Any]:
    groups = scan(path).group_by("PostTypeId").agg(pl.len(), pl.col("Score").sum())
    return csv_answers.by_type(collect(groups))


def top_tags(path: str) -> dict[str, Any]:
    tags = questions(path).select(pl.col("Tags").str.strip_chars("<>").str.split("><").explode().alias("tag"))
    return csv_answers.top_tags(collect(tags.drop_nulls().group_by("tag").agg(pl.len())))


def months(path: str) -> dict[str, Any]:
    month = pl.col("CreationDate").str.slice(0, 7).alias("month")
    return csv_answers.months(collect(questions(path).group_by(month).agg(pl.len())))


if __name__ == "__main__":
    protocol.serve(protocol.queries(count, by_type, top_tags, months))
