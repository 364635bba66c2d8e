"""Workloads of dask.dataframe in which partitions pass between relational steps and Python functions."""

from __future__ import annotations

import dask.dataframe as dd
import numpy as np
import pandas as pd

from . import Context
from .frames import read_table


def add_business_days(sales: pd.DataFrame) -> pd.DataFrame:
    ordered, shipped = (sales[name].to_numpy().astype("datetime64[D]") for name in ("o_orderdate", "l_shipdate"))
    return sales.assign(days=np.busday_count(ordered, shipped))


def join_function(context: Context) -> pd.DataFrame:
    """A join of 6 million rows, a function on its partitions, and a grouping."""
    sales = read_table(context, "lineitem").merge(
        read_table(context, "orders"), left_on="l_orderkey", right_on="o_orderkey"
    )
    sales = sales[["o_orderpriority", "o_orderdate", "l_shipdate", "l_extendedprice"]].map_partitions(add_business_days)
    return sales.groupby("o_orderpriority").agg({"days": "mean", "l_extendedprice": "sum"}).compute().sort_index()


def persisted(context: Context) -> tuple[pd.Series, ...]:
    """Persists 6 million rows and runs three queries on them, as in a notebook. The last uses a Python function."""
    items = read_table(context, "lineitem")[["l_suppkey", "l_shipmode", "l_quantity", "l_extendedprice"]].persist()
    queries = (
        items.groupby("l_shipmode").l_quantity.mean(),
        items[items.l_quantity > 10].groupby("l_suppkey").l_extendedprice.sum(),
        items.assign(log=items.l_extendedprice.map_partitions(np.log)).groupby("l_quantity").log.mean(),
    )
    return tuple(query.compute().sort_index() for query in queries)


def simulate_payments(seed: int, rows: int, customers: int) -> pd.DataFrame:
    random = np.random.default_rng(seed)
    return pd.DataFrame({"c_custkey": random.integers(customers, size=rows) + 1, "amount": random.gamma(2, 30, rows)})


def generated(context: Context) -> pd.DataFrame:
    """A function generates 10 million rows, which are joined with a table and grouped."""
    sizes = {"rows": context.scale(500_000), "customers": context.scale(150_000)}
    payments = dd.from_map(simulate_payments, range(20), **sizes, meta=simulate_payments(0, rows=0, customers=1))
    payments = payments[payments.amount > 10].merge(read_table(context, "customer"), on="c_custkey")
    return payments.groupby(["c_nationkey", "c_mktsegment"]).amount.agg(["sum", "count"]).compute().sort_index()
