"""The CSV queries on dask.dataframe over a distributed cluster, in blocks of 64 MB.

Arguments: the scheduler's address, the number of workers.
"""

from __future__ import annotations

import sys
from typing import Any

import dask.dataframe as dd
from distributed import Client

import csv_answers
import protocol

client: Client


def read(path: str, *columns: str) -> dd.DataFrame:
    types = {"PostTypeId": "int64", "Score": "int64", "Tags": "string", "CreationDate": "string"}
    return dd.read_csv(path, blocksize=64_000_000, usecols=list(columns), dtype={name: types[name] for name in columns})


def compute(frame: Any) -> Any:
    return client.compute(frame).result()


def count(path: str) -> dict[str, Any]:
    return csv_answers.count(compute(read(path, "PostTypeId").map_partitions(len, meta=("n", "int64")).sum()))


def by_type(path: str) -> dict[str, Any]:
    groups = compute(read(path, "PostTypeId", "Score").groupby("PostTypeId").Score.agg(["count", "sum"]))
    return csv_answers.by_type(groups.itertuples())


def top_tags(path: str) -> dict[str, Any]:
    posts = read(path, "PostTypeId", "Tags")
    tags = posts[posts.PostTypeId == 1].Tags.dropna().str.strip("<>").str.split("><").explode()
    return csv_answers.top_tags(compute(tags.value_counts()).items())


def months(path: str) -> dict[str, Any]:
    posts = read(path, "PostTypeId", "CreationDate")
    month = posts[posts.PostTypeId == 1].CreationDate.str.slice(0, 7)
    return csv_answers.months(compute(month.value_counts()).items())


def setup() -> None:
    global client
    client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)


if __name__ == "__main__":
    protocol.serve(protocol.queries(count, by_type, top_tags, months), setup, lambda: client.close())
