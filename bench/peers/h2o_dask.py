"""The h2o.ai questions on dask.dataframe over a distributed cluster, with the code of that benchmark, but over Parquet
files, as for every other system here. The eighth question (the two largest of each group) is left out: dask.dataframe
could answer it only with a Python call for each group.

Arguments: the scheduler's address, the number of workers.
"""

from __future__ import annotations

import sys
from typing import Any

import dask.dataframe as dd
import pandas as pd
from distributed import Client

import protocol
import sql

client: Client
# The number of row groups, of 131,072 rows each, in a partition.
ROW_GROUPS = 8


def table(request: protocol.Request, name: str, *columns: str) -> dd.DataFrame:
    return dd.read_parquet(request["tables"][name], columns=list(columns) or None, split_row_groups=ROW_GROUPS)


def compute(frame: Any) -> Any:
    return client.compute(frame).result()


def aggregate(request: protocol.Request, keys: list[str], aggregations: dict[str, str]) -> pd.DataFrame:
    frame = table(request, "x", *keys, *aggregations)
    return compute(frame.groupby(keys).agg(aggregations)).reset_index()


def q01(request: protocol.Request) -> pd.DataFrame:
    return aggregate(request, ["id1"], {"v1": "sum"})


def q02(request: protocol.Request) -> pd.DataFrame:
    return aggregate(request, ["id1", "id2"], {"v1": "sum"})


def q03(request: protocol.Request) -> pd.DataFrame:
    return aggregate(request, ["id3"], {"v1": "sum", "v3": "mean"})


def q04(request: protocol.Request) -> pd.DataFrame:
    return aggregate(request, ["id4"], {"v1": "mean", "v2": "mean", "v3": "mean"})


def q05(request: protocol.Request) -> pd.DataFrame:
    return aggregate(request, ["id6"], {"v1": "sum", "v2": "sum", "v3": "sum"})


def q06(request: protocol.Request) -> pd.DataFrame:
    frame = table(request, "x", "id4", "id5", "v3")
    answer = compute(frame.groupby(["id4", "id5"]).agg({"v3": ["median", "std"]}))
    answer.columns = ["median_v3", "sd_v3"]
    return answer.reset_index()


def q07(request: protocol.Request) -> pd.DataFrame:
    answer = aggregate(request, ["id3"], {"v1": "max", "v2": "min"})
    return pd.DataFrame({"id3": answer.id3, "range_v1_v2": answer.v1 - answer.v2})


def squared_correlation(group: pd.DataFrame) -> pd.Series:
    return pd.Series({"r2": group.v1.corr(group.v2) ** 2})


def q09(request: protocol.Request) -> pd.DataFrame:
    frame = table(request, "x", "id2", "id4", "v1", "v2")
    groups = frame.groupby(["id2", "id4"]).apply(squared_correlation, meta={"r2": "float64"})
    return compute(groups).reset_index()


def q10(request: protocol.Request) -> pd.DataFrame:
    keys = ["id1", "id2", "id3", "id4", "id5", "id6"]
    frame = table(request, "x", *keys, "v1", "v3")
    return compute(frame.groupby(keys).agg({"v3": "sum", "v1": "size"}, split_out=8)).reset_index()


def join(request: protocol.Request, right: str, key: str, how: str = "inner") -> pd.DataFrame:
    left = table(request, "lhs")
    return compute(left.merge(table(request, right), on=key, how=how, suffixes=("", "_right")))


def join01(request: protocol.Request) -> pd.DataFrame:
    return join(request, "small", "id1")


def join02(request: protocol.Request) -> pd.DataFrame:
    return join(request, "medium", "id2")


def join03(request: protocol.Request) -> pd.DataFrame:
    return join(request, "medium", "id2", "left")


def join04(request: protocol.Request) -> pd.DataFrame:
    return join(request, "medium", "id5")


def join05(request: protocol.Request) -> pd.DataFrame:
    return join(request, "big", "id3")


QUERIES = [q01, q02, q03, q04, q05, q06, q07, q09, q10, join01, join02, join03, join04, join05]


def write(frame: Any, path: str) -> None:
    frame.to_parquet(path, index=False)


def setup() -> None:
    global client
    client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)


if __name__ == "__main__":
    cases = {query.__name__: sql.case(query, write) for query in QUERIES}
    protocol.serve(cases, setup, lambda: client.close())
