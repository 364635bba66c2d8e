"""The jobs of `resume_kills.py`: ordinary Dask programs, which run in a folder of their own.

A job returns what must equal the result of an unbroken run. Its costly functions call `work`, which counts them.
"""

from __future__ import annotations

import dataclasses
import hashlib
import random
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

LOG = "units.log"
RESULT = "result.txt"


class Job(NamedTuple):
    run: Callable[[Any], Any]
    units_per_task: int
    """The most calls of `work` that a kill may cost each worker."""


JOBS: dict[str, Job] = {}


def job(units_per_task: int = 1) -> Callable[[Any], Any]:
    return lambda function: JOBS.setdefault(function.__name__, Job(function, units_per_task)).run


def work(value: Any) -> Any:
    """One unit of costly work."""
    time.sleep(0.03)
    with open(LOG, "a") as log:
        log.write("done\n")
    return value


def checksum(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


@dataclasses.dataclass
class Sample:
    number: int
    tags: frozenset[str]


@job()
def futures(client: Any) -> Any:
    table = client.scatter(3)
    squares = client.map(lambda x: work(x * x), range(12))
    blocks = client.map(lambda x, scale: work(bytes([x * scale % 256]) * 20_000), squares, scale=table)
    samples = [client.submit(lambda x, tags: work(Sample(x, tags)), x, frozenset("abcdef")) for x in range(4)]
    draws = client.map(lambda _: work(random.random()), [0] * 6, pure=False)
    doubles = client.map(lambda x: work(2 * x), draws)
    values = client.gather(draws)
    return (
        client.submit(lambda parts: checksum(b"".join(parts)), blocks).result(),
        client.gather(samples) == [Sample(x, frozenset("abcdef")) for x in range(4)],
        len(set(values)),
        client.gather(doubles) == [2 * x for x in values],
    )


@job()
def delayed(client: Any) -> Any:
    import dask

    @dask.delayed(nout=2)
    def split() -> tuple[list[int], list[int]]:
        numbers = random.sample(range(100), 100)
        return numbers[:50], numbers[50:]

    step = dask.delayed(work)
    loaded = [dask.delayed(bytes)(100_000 + x) for x in range(12)]
    sizes = [dask.delayed(lambda data, options: work(len(data)))(data, {"x", "y", "z"}) for data in loaded]
    train, test = split()
    draws = [dask.delayed(lambda: work(random.random()))() for _ in range(8)]
    total, first, second, values = dask.compute(dask.delayed(sum)(sizes), step(step(train)), step(step(test)), draws)
    again = dask.compute(*draws[:4])
    return total, sorted(first + second), len({*values, *again})


@job(units_per_task=2)
def arrays(client: Any) -> Any:
    import dask.array as da

    x = da.random.default_rng(1).random((240, 120), chunks=(60, 30)).map_blocks(work, meta=da.ones((0, 0))._meta)
    y = (x - x.mean(axis=0)).rechunk((240, 20)).map_blocks(work, meta=x._meta).persist()
    many = da.arange(1200, chunks=1).map_blocks(
        lambda block: work(block) if block[0] % 200 == 0 else block, meta=da.arange(0)._meta
    )
    return checksum((y.T @ y).compute().round(9).tobytes()), int((many + 1).sum().compute())


@job()
def xarray(client: Any) -> Any:
    import numpy as np
    import pandas as pd
    import xarray as xr

    values = np.arange(96 * 40, dtype=float).reshape(96, 40)
    times = pd.date_range("2020-01-01", periods=96, freq="7D")
    data = xr.Dataset({"t": (("time", "x"), values)}, {"time": times}).chunk(time=8, x=20)
    costly = xr.apply_ufunc(work, data.t, dask="parallelized", output_dtypes=[float])
    anomaly = costly.groupby("time.month") - costly.groupby("time.month").mean()
    return checksum(anomaly.std("x").compute().values.round(9).tobytes())


@job(units_per_task=2)
def bags(client: Any) -> Any:
    import dask.bag as db

    words = db.from_sequence([f"word{x % 7}" for x in range(64)], npartitions=16).map_partitions(
        lambda it: work(list(it))
    )
    groups = words.groupby(len).map_partitions(lambda it: work([(key, len(group)) for key, group in it]))
    counts, lengths = client.compute([words.frequencies(), groups], sync=True)
    return sorted(counts), sorted(lengths)


@job(units_per_task=2)
def frames(client: Any) -> Any:
    import dask.dataframe as dd
    import pandas as pd

    rows = pd.DataFrame(
        {"key": [x % 11 for x in range(600)], "name": [f"n{x % 5}" for x in range(600)], "x": range(600)}
    )
    frame = dd.from_pandas(rows, npartitions=12)
    frame = frame.map_partitions(work, meta=frame).assign(y=lambda it: it.x * 2)
    joined = frame.merge(dd.from_pandas(rows[["x", "key"]], npartitions=6), on="x", broadcast=False)
    totals = joined.map_partitions(work, meta=joined).groupby("name").y.sum().compute()
    return totals.sort_index().to_dict()


if __name__ == "__main__":
    from dask.distributed import Client

    with Client(n_workers=int(sys.argv[2]), threads_per_worker=1, dashboard_address=None) as client:
        Path(RESULT).write_text(repr(JOBS[sys.argv[1]].run(client)))
