"""The CSV queries on DuckDB, in this process, with the parallel reader.

Arguments: (none), the number of threads.
"""

from __future__ import annotations

import sys
from typing import Any

import duckdb

import csv_answers
import protocol

connection: duckdb.DuckDBPyConnection


def run_query(path: str, query: str) -> Any:
    # The dialect and the columns are given, since detecting them takes half of the time. `max_line_size` keeps its
    # default: a larger one would make the parallel reader's buffers too large to share.
    types = {name: "BIGINT" if name in csv_answers.NUMBERS else "VARCHAR" for name in csv_answers.COLUMNS}
    source = (
        f"read_csv('{path}', header = true, delim = ',', quote = '\"', escape = '\"', auto_detect = false, "
        f"columns = {types})"
    )
    return connection.execute(query.replace("{posts}", source)).fetchall()


def count(path: str) -> dict[str, Any]:
    return csv_answers.count(run_query(path, "select count(*) from {posts}")[0][0])


def by_type(path: str) -> dict[str, Any]:
    return csv_answers.by_type(run_query(path, "select PostTypeId, count(*), sum(Score) from {posts} group by 1"))


def top_tags(path: str) -> dict[str, Any]:
    query = """
        select tag, count(*) from (
            select unnest(string_split(trim(Tags, '<>'), '><')) as tag from {posts} where PostTypeId = 1
        ) where tag <> '' group by 1
    """
    return csv_answers.top_tags(run_query(path, query))


def months(path: str) -> dict[str, Any]:
    query = "select substr(CreationDate, 1, 7), count(*) from {posts} where PostTypeId = 1 group by 1"
    return csv_answers.months(run_query(path, query))


def setup() -> None:
    global connection
    connection = duckdb.connect(":memory:", config={"threads": int(sys.argv[2])})


if __name__ == "__main__":
    protocol.serve(protocol.queries(count, by_type, top_tags, months), setup)
