"""The jobs. Each returns whether its answer is right. Workers import this module."""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd
import xarray as xr

STORES = pd.array([f"store {number:02}" for number in range(100)], dtype="string[pyarrow]")


@dataclass(frozen=True)
class Context:
    client: Any
    count: int
    """The job's count of partitions, files, blocks or tasks, times the size."""
    files: str


@dataclass(frozen=True)
class Job:
    name: str
    function: Callable[[Context], bool]
    count: int
    file_rows: int = 0
    """If not 0, the job reads `count` Parquet files with so many rows."""
    rate: str = "1gbit"
    kill: tuple[str, float] | None = None
    """An earlier job, and the fraction of its time after which a worker is killed."""

    def scaled_count(self, size: float) -> int:
        return max(4, round(self.count * size))

    def folder(self, data: Path, size: float) -> Path:
        return data / f"sales-{self.scaled_count(size)}x{self.file_rows}"


def sales(number: int, rows: int, partitions: int) -> pd.DataFrame:
    """A partition of 80 bytes a row. `sale` is unique, and each `referrer` is some row's `sale`."""
    random = np.random.default_rng([number, rows])
    columns = {
        "sale": np.arange(number * rows, (number + 1) * rows),
        "referrer": random.integers(partitions * rows, size=rows),
        "items": np.ones(rows, dtype="int64"),
        "store": STORES.take(random.integers(len(STORES), size=rows)),
    }
    amounts = ("price", "discount", "tax", "weight", "distance")
    return pd.DataFrame(columns | {name: random.integers(100, size=rows) / 100 for name in amounts})


def write_files(job: Job, data: Path, size: float) -> None:
    folder, count = job.folder(data, size), job.scaled_count(size)
    if job.file_rows and not folder.exists():
        data.mkdir(parents=True, exist_ok=True)
        partial = Path(tempfile.mkdtemp(dir=data))
        for number in range(count):
            sales(number, job.file_rows, count).to_parquet(partial / f"part.{number}.parquet", index=False)
        partial.rename(folder)


def shuffle(rows: int) -> Callable[[Context], bool]:
    def run(context: Context) -> bool:
        frame = dd.from_map(sales, range(context.count), args=[rows, context.count], meta=sales(0, 0, 1))
        # The optimizer cannot drop the shuffle or its columns before a user's function.
        lengths = frame.shuffle("referrer").map_partitions(lambda part: pd.Series([len(part)]), meta=(None, "int64"))
        return bool(lengths.compute().sum() == context.count * rows)

    return run


def rechunk(context: Context) -> bool:
    """Blocks of 32 MB go from slices of time to slices of space."""
    field = da.random.default_rng(1).random((4 * context.count, 1000, 1000), chunks=(4, -1, -1))
    series = field.rechunk((-1, max(1, 1000 // context.count), -1))
    return bool(abs(series.map_blocks(np.square).mean().compute() - 1 / 3) < 1e-3)


def join_and_write(is_skewed: bool) -> Callable[[Context], bool]:
    def run(context: Context) -> bool:
        frame = dd.read_parquet(context.files)
        referrers = frame[["sale", "price"]].rename(columns={"sale": "referrer", "price": "referrer_price"})
        left = frame.assign(referrer=frame.referrer.mask(frame.tax < 0.5, 0)) if is_skewed else frame
        with tempfile.TemporaryDirectory() as folder:
            left.merge(referrers, on="referrer").to_parquet(folder, write_index=False)
            return len(dd.read_parquet(folder)) == len(frame)

    return run


def many_files(context: Context) -> bool:
    totals = dd.read_parquet(context.files).groupby("store").agg({"items": "sum", "price": "mean"}).compute()
    return bool(totals["items"].sum() == context.count * 4000)


def tiny_blocks(context: Context) -> bool:
    shape = (max(1, context.count // 100) * 10, 1000)
    east, north = (xr.DataArray(da.full(shape, value, chunks=10), dims=("time", "cell")) for value in (5.0, 12.0))
    return bool((np.hypot(east, north).mean("time").compute() == 13).all())


def shared_input(context: Context) -> bool:
    """Each task takes one array of 200 MB."""
    weights = context.client.scatter(np.arange(25_000_000.0), broadcast=True)
    values = dask.compute(*(dask.delayed(np.take)(weights, index) for index in range(context.count)))
    return list(values) == list(range(context.count))


def _unseeded_keys(number: int) -> pd.DataFrame:
    return sales(number, 20_000, 1).assign(referrer=np.random.default_rng().integers(1 << 30, size=20_000))


def _slowly(part: pd.DataFrame) -> pd.DataFrame:
    time.sleep(0.5)
    return part[["sale"]]


def unseeded_shuffle(context: Context) -> bool:
    """A partition has other keys each time that it is computed."""
    frame = dd.from_map(_unseeded_keys, range(context.count), meta=sales(0, 0, 1))
    result = frame.shuffle("referrer").map_partitions(_slowly, meta={"sale": "int64"}).compute()
    return bool(np.array_equal(np.sort(result.sale), np.arange(context.count * 20_000)))


JOBS = {
    job.name: job
    for job in (
        Job("shuffle-4gb", shuffle(500_000), 100),
        Job("shuffle-4gb-200mbit", shuffle(500_000), 100, rate="200mbit"),
        Job("shuffle-4gb-killed", shuffle(500_000), 100, kill=("shuffle-4gb", 0.5)),
        Job("shuffle-1000", shuffle(10_000), 1000),
        Job("rechunk-8gb", rechunk, 250),
        Job("join-write", join_and_write(is_skewed=False), 100, file_rows=250_000),
        Job("join-write-skewed", join_and_write(is_skewed=True), 100, file_rows=250_000),
        Job("many-files", many_files, 5000, file_rows=4000),
        Job("tiny-blocks", tiny_blocks, 100_000),
        Job("shared-input", shared_input, 200),
        Job("unseeded", unseeded_shuffle, 64),
        Job("unseeded-killed", unseeded_shuffle, 64, kill=("unseeded", 2 / 3)),
    )
}
