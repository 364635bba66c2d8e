"""Programs of dask.dataframe as people write them in notebooks: several small questions, and no tuning."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import dask
import dask.dataframe as dd
import pandas as pd

from . import Context
from .frames import read_table

ORDER_COLUMNS = ["order", "customer", "status", "total", "day", "priority", "clerk", "urgency", "comment"]


def read_items(context: Context, **options: Any) -> dd.DataFrame:
    """1.5 million rows of CSV."""
    return dd.read_csv(sorted(map(str, (context.data / "lineitem-csv").iterdir()))[::2], **options)


def read_export(context: Context) -> dd.DataFrame:
    """1.5 million rows of compressed CSV without a header."""
    files = str(context.data / "orders-export" / "*.csv.gz")
    return dd.read_csv(
        files, sep=";", header=None, names=ORDER_COLUMNS, encoding="latin-1", parse_dates=["day"], blocksize=None
    )


def sort_counts(counts: pd.Series) -> pd.Series:
    """Dask's P2P shuffle changes the dtype of string labels, unlike its other methods."""
    return counts.set_axis(counts.index.astype(object)).sort_index()


def first_look(context: Context) -> tuple[Any, ...]:
    items = read_items(context, parse_dates=["l_shipdate"])
    modes = sort_counts(items.l_shipmode.value_counts().compute())
    return (len(items), items.isna().sum().compute(), modes, items.l_quantity.max().compute())


def narrow_types(context: Context) -> tuple[Any, ...]:
    items = read_items(context, dtype={"l_linenumber": "uint8", "l_suppkey": "int32", "l_shipmode": "category"})
    lines = items.groupby("l_linenumber").l_extendedprice.mean().compute().sort_index()
    by_air = items[items.l_shipmode == "AIR"]
    return lines, by_air.groupby("l_suppkey").l_extendedprice.sum().idxmax().compute()


def compressed_export(context: Context) -> pd.DataFrame:
    orders = read_export(context)
    by_year = orders.assign(year=orders.day.dt.year).groupby(["year", "status"]).total.agg(["count", "mean"])
    return by_year.compute().sort_index()


def query_strings(context: Context) -> tuple[Any, ...]:
    items = read_table(context, "lineitem").query("l_discount > 0.05 and l_quantity < 24")
    items["weekday"] = items.l_shipdate.dt.dayofweek
    by_ground = items[items.l_shipmode.isin({"RAIL", "TRUCK"})]
    totals = dask.compute(items.groupby("weekday").l_extendedprice.sum(), by_ground.groupby("l_shipmode").size())
    return tuple(total.sort_index() for total in totals)


def cleaning(context: Context) -> pd.DataFrame:
    orders = read_table(context, "orders")
    orders["status"] = orders.o_orderstatus.replace({"F": "finished", "O": "open", "P": "partial"})
    orders["urgency"] = orders.o_orderpriority.str.slice(2).str.title()
    orders["thousands"] = (orders.o_totalprice / 1000).round(1).clip(1, 400)
    return orders.groupby(["status", "urgency"]).thousands.agg(["min", "mean"]).compute().sort_index()


def monthly(context: Context) -> tuple[Any, ...]:
    orders = read_table(context, "orders")
    months = orders.assign(month=orders.o_orderdate.dt.to_period("M").astype(str)).groupby("month").o_totalprice.sum()
    weeks = orders.set_index("o_orderdate").o_totalprice.resample("W").sum()
    return months.compute().sort_index(), weeks.compute()


def lookup_join(context: Context) -> pd.Series:
    suppliers = read_table(context, "supplier").merge(
        read_table(context, "nation"), left_on="s_nationkey", right_on="n_nationkey"
    )
    items = read_items(context).merge(suppliers, left_on="l_suppkey", right_on="s_suppkey")
    return items.groupby("n_name").l_extendedprice.sum().nlargest(5).compute()


def notebook(context: Context) -> tuple[Any, ...]:
    """Persists a table, and submits questions without waiting for each."""
    orders = read_table(context, "orders").drop(columns="o_comment").persist()
    questions = [
        orders.groupby("o_clerk").o_totalprice.mean(),
        orders.o_orderpriority.value_counts(),
        orders.groupby("o_custkey").o_totalprice.sum().nlargest(10),
    ]
    means, counts, best = context.client.gather(context.client.compute(questions))
    return means.sort_index(), sort_counts(counts), best


def convert(context: Context) -> Callable[[], pd.Series]:
    """Converts CSV to Parquet."""
    read_items(context, parse_dates=["l_shipdate"]).to_parquet(str(context.output), write_index=False)
    return lambda: pd.read_parquet(context.output).groupby("l_shipdate").l_extendedprice.sum()
