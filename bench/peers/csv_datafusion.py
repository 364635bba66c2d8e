"""The CSV queries on DataFusion, in this process. `newlines_in_values` disables the parallel scan, so it is set only
for the file that has newlines in quoted fields.

Arguments: (none), the number of threads.
"""

from __future__ import annotations

import sys
from typing import Any

import pyarrow
from datafusion import CsvReadOptions, SessionConfig, SessionContext

import csv_answers
import protocol

SCHEMA = pyarrow.schema(
    [(name, pyarrow.int64() if name in csv_answers.NUMBERS else pyarrow.string()) for name in csv_answers.COLUMNS]
)


def run_query(path: str, query: str, has_quoted_newlines: bool) -> list[tuple[Any, ...]]:
    context = SessionContext(SessionConfig().with_target_partitions(int(sys.argv[2])))
    options = CsvReadOptions(schema=SCHEMA, has_header=True, newlines_in_values=has_quoted_newlines)
    context.register_csv("posts", path, options=options)
    batches = context.sql(query).collect()
    return [tuple(row.values()) for batch in batches for row in batch.to_pylist()]


def count(path: str, has_quoted_newlines: bool) -> dict[str, Any]:
    return csv_answers.count(run_query(path, "select count(*) from posts", has_quoted_newlines)[0][0])


def by_type(path: str, has_quoted_newlines: bool) -> dict[str, Any]:
    query = 'select "PostTypeId", count(*), sum("Score") from posts group by 1'
    return csv_answers.by_type(run_query(path, query, has_quoted_newlines))


def top_tags(path: str, has_quoted_newlines: bool) -> dict[str, Any]:
    query = """
        select tag, count(*) from (
            select unnest(string_to_array(btrim("Tags", '<>'), '><')) as tag from posts where "PostTypeId" = 1
        ) where tag <> '' group by 1
    """
    return csv_answers.top_tags(run_query(path, query, has_quoted_newlines))


def months(path: str, has_quoted_newlines: bool) -> dict[str, Any]:
    query = """select substr("CreationDate", 1, 7), count(*) from posts where "PostTypeId" = 1 group by 1"""
    return csv_answers.months(run_query(path, query, has_quoted_newlines))


if __name__ == "__main__":
    protocol.serve(protocol.queries(count, by_type, top_tags, months, tell_quoted=True))
