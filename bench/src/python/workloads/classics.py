"""Workloads of the kinds in Dask's own benchmarks, coiled/benchmarks and dask/dask-benchmarks.

As there, most inputs are random, and come from `da.random.random`. Sizes are for 2 workers.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import dask
import dask.array as da
import dask.dataframe as dd
import dask.datasets
import numpy as np
import pandas as pd
import xarray as xr

from . import Context


def uniform(seed: int, shape: tuple[int, ...], chunks: object) -> da.Array:
    return da.random.RandomState(seed).random_sample(shape, chunks=chunks)


def persist_fully(context: Context, collection: Any) -> Any:
    """Returns once all of it is in memory, or spilled."""
    persisted = collection.persist()
    if context.client is not None:
        list(context.as_completed(context.client.futures_of(persisted)))
    return persisted


def generate_rows(days: int, dtypes: Mapping[str, type], seed: int) -> dd.DataFrame:
    """Each day is a partition of 17,280 rows."""
    end = pd.Timestamp("2025") + pd.Timedelta(days=days)
    return dask.datasets.timeseries("2025", end, freq="5s", dtypes=dtypes, seed=seed)


def identity(value: Any) -> Any:
    return value


def vorticity(context: Context) -> np.ndarray:
    """A weighted difference of two padded fields of 0.6 GB, which do not fit into the workers together."""
    shape = (context.scale(48), 1250, 1250)
    weights = uniform(1, (2, 1251, 1250), (1, -1, -1))
    east, north = (da.pad(uniform(seed, shape, (1, -1, -1)), [(0, 0), (0, 1), (0, 0)], "wrap") for seed in (2, 3))
    curl = weights[0] * north.rechunk({1: -1}) - weights[1] * east.rechunk({1: -1})
    return curl.sum(axis=(1, 2)).compute()


def spilling(context: Context) -> np.ndarray:
    """Persists 1.3 GB that cannot be compressed on workers with 1 GB, and reads it again."""
    stored = persist_fully(context, uniform(4, (context.scale(72), 1500, 1500), (1, -1, -1)))
    return stored.sum(axis=(1, 2)).compute()


def dot_product(context: Context) -> np.ndarray:
    """A matrix of 5 by 5 blocks, times its transpose."""
    matrix = uniform(5, (500 * context.scale(5, dimensions=3),) * 2, 500)
    return (matrix @ matrix.T).sum().compute()


def overlap_sample(context: Context) -> np.ndarray:
    """A hundred pixels of a filtered image of 6,400 tiles."""
    side = 50 * context.scale(80, minimum=4, dimensions=2)
    filtered = uniform(6, (side, side), 50).map_overlap(identity, depth=1, boundary="none")
    return filtered[95:105, 95:105].compute()


def swap_axes(context: Context) -> np.ndarray:
    """A rechunk of 0.33 GB from columns to rows, by tasks."""
    side = 400 * context.scale(16, dimensions=2)
    return uniform(7, (side, side), (-1, 400)).rechunk((400, -1), method="tasks").sum(axis=1).compute()


def anom_mean(context: Context) -> np.ndarray:
    """The mean deviation of 0.11 GB from the means of four groups, without flox."""
    rows = context.scale(28, minimum=8)
    values = uniform(8, (rows, 500_000), (1, -1))
    series = xr.DataArray(values, dims=("time", "cell"), coords={"phase": ("time", np.arange(rows) % 4)})
    with xr.set_options(use_flox=False):
        phases = series.groupby("phase")
        return abs(phases - phases.mean()).mean("time").values


def monthly_means(context: Context) -> tuple[np.ndarray, ...]:
    """A climatology from Zarr, by two of flox's methods."""
    months = xr.open_zarr(context.data / "sea-surface.zarr").sst.groupby("time.month")
    return tuple(months.mean(method=method).values for method in ("cohorts", "map-reduce"))


def column_chain(context: Context) -> pd.Series:
    """Cheap steps on 120 columns of floats, integers and texts, which are then persisted."""
    dtypes = {f"{kind.__name__}{number}": kind for kind in (float, int, object) for number in range(40)}
    rows = generate_rows(context.scale(5), dtypes, seed=9).rename(columns={"float0": "first"}).replace("Bob", "Rob")
    rows = rows.fillna({"float1": 0, "int1": 0}).astype({"int2": "float64"}).loc[:, "float1":"object20"]
    return persist_fully(context, rows).int2.describe().compute()[["count", "mean", "max"]]


def join_big(context: Context) -> np.ndarray:
    """A join of two frames of 100 columns and 70 MB, all of which a function then gets."""
    days = context.scale(5)
    sides = []
    for seed in (10, 11):
        rows = generate_rows(days, {f"c{number}": float for number in range(100)}, seed)
        sides.append(rows.assign(key=(rows.c0 * days * 170_000).astype("int64")))
    return np.asarray(sides[0].merge(sides[1], on="key").map_partitions(identity).size.compute())


def hive_first(context: Context) -> pd.DataFrame:
    """The first row of each folder of a Parquet data set with long texts."""
    tiles = dd.read_parquet(context.data / "speed-tests")
    return tiles.groupby(["year", "quarter"], observed=True).first().compute().sort_index()


def csv_basic(context: Context) -> pd.Series:
    """Persists taxi trips from small blocks of CSV, and groups them."""
    trips = dd.read_csv(f"{context.data}/taxi-trips/*.csv", dtype={"passengers": "UInt8"}, blocksize="4MiB").persist()
    # Without the option, Dask's `mean` keeps the missing key, unlike pandas and Starling.
    return trips.groupby("passengers", dropna=True).tip.mean().compute().sort_index()


def frame_in_memory(context: Context) -> tuple[Any, ...]:
    """Four questions to a frame of a million rows that the client has."""
    random = np.random.default_rng(12)
    count = context.scale(1_000_000, minimum=1000)
    table = pd.DataFrame(
        {"x": random.normal(size=count), "y": random.random(count), "key": random.integers(500, size=count)}
    )
    rows = dd.from_pandas(table, npartitions=5)
    return (
        rows.partitions[0].repartition(npartitions=5).set_index("x").compute(),
        rows.key.value_counts().compute().sort_index(),
        rows.groupby("key").agg(["mean", "min", "max"]).compute().sort_index(),
        rows[(rows.x > 0) & (rows.y > 0.5)].compute(),
    )
