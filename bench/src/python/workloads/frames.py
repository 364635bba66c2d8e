"""Workloads of dask.dataframe."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import dask.dataframe as dd
import dask.datasets
import pandas as pd

from . import Context
from .tpch import QUERIES, net_price

ROWS_PER_DAY = 43_200


def read_table(context: Context, name: str) -> dd.DataFrame:
    return dd.read_parquet(str(context.data / name))


def warm_up(context: Context) -> None:
    """A query over 25 rows that triggers a system's lazy imports for dataframes."""
    read_table(context, "nation").groupby("n_regionkey").n_nationkey.sum().compute()


def run_query(name: str, context: Context) -> Any:
    """A TPC-H query. The index depends on the partitioning, and is not part of the answer."""
    answer = QUERIES[name](partial(read_table, context)).compute()
    return answer.reset_index(drop=True) if isinstance(answer, pd.DataFrame) else answer


def generate_readings(days: int, seed: int, start: str = "2024-01-01") -> dd.DataFrame:
    """50 columns of floats between -1 and 1, with a partition of 18 MB for each day."""
    end = pd.Timestamp(start) + pd.Timedelta(days=days)
    sensors = dict.fromkeys((f"s{number}" for number in range(50)), float)
    return dask.datasets.timeseries(start=start, end=end, freq="2s", dtypes=sensors, seed=seed)


def generate_keyed(days: int, seed: int) -> dd.DataFrame:
    """Readings with a random key, which has as many possible values as there are rows."""
    readings = generate_readings(days, seed)
    readings["key"] = (readings.s0.abs() * (days * ROWS_PER_DAY)).astype("int64")
    return readings


def count_partition(rows: pd.DataFrame) -> pd.DataFrame:
    return pd.DataFrame([{"cells": rows.size, "positive": (rows.iloc[:, 1] > 0).sum(), "keys": rows.key.nunique()}])


def count_partitions(frame: dd.DataFrame) -> pd.Series:
    """Passes every column to a Python function. The key count is correct only if no key spans partitions."""
    meta = dict.fromkeys(["cells", "positive", "keys"], "int64")
    return frame.map_partitions(count_partition, meta=meta).compute().sum()


def groupby_many(context: Context) -> pd.Series:
    """6 million rows in 800,000 groups."""
    aggregates = {"l_quantity": "sum", "l_extendedprice": "mean", "l_tax": "max"}
    offers = read_table(context, "lineitem").groupby(["l_partkey", "l_suppkey"]).agg(aggregates, split_out=4)
    return offers.sum().compute()


def groupby_csv(context: Context) -> pd.DataFrame:
    """3 million rows of CSV in 21 groups."""
    items = dd.read_csv(str(context.data / "lineitem-csv" / "*.csv"))
    modes = items.groupby(["l_shipmode", "l_returnflag"]).agg({"l_quantity": "sum", "l_extendedprice": "mean"})
    return modes.compute().sort_index()


def parquet_etl(context: Context) -> Callable[[], pd.DataFrame]:
    """Filters 6 million rows, adds a column, and writes the 2.6 million that are left."""
    items = read_table(context, "lineitem")
    bulky = items[(items.l_shipmode != "AIR") & (items.l_quantity > 25)]
    bulky["net_price"] = net_price(bulky)
    bulky.to_parquet(str(context.output), write_index=False)

    def read_sample() -> pd.DataFrame:
        sample = pd.read_parquet(context.output, filters=[("l_quantity", "==", 50)])
        return sample.sort_values(["l_orderkey", "l_linenumber"], ignore_index=True)

    return read_sample


def align(context: Context) -> pd.Series:
    """The difference of frames of 1.4 and 0.7 GB whose divisions are half a day apart."""
    days = context.scale(40)
    difference = generate_readings(2 * days, seed=1) - generate_readings(days, seed=2, start="2024-01-02 12:00")
    return difference.mean().compute()


def shuffle(context: Context) -> pd.Series:
    """A shuffle of 0.7 GB."""
    return count_partitions(generate_keyed(context.scale(40), seed=3).shuffle("key"))


def join(context: Context) -> pd.Series:
    """A join of two frames of 0.36 GB."""
    left, right = (generate_keyed(context.scale(20), seed) for seed in (4, 5))
    # A join does not guarantee that equal keys end up in one partition.
    return count_partitions(left.merge(right, on="key")).drop("keys")
