"""The jobs of `resume_kills.py`: ordinary Dask programs, which run in a folder of their own.

A job returns what must equal the result of an unbroken run. Its costly functions call `work`, which counts them.
"""

from __future__ import annotations

import dataclasses
import hashlib
import importlib.util
import logging
import random
import subprocess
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
    # Unlike other appends, a log keeps the lines of repeated tasks.
    handler = logging.FileHandler(LOG)
    handler.handle(logging.makeLogRecord({"msg": "done"}))
    handler.close()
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


def create_once(name: str, create: Callable[[str], Any]) -> None:
    """Creates what exists before the job, and so outside of the journal's view."""
    if not Path(name).exists():
        subprocess.run([sys.executable, __file__, create.__name__, f"{name}.new"], check=True)
        Path(f"{name}.new").rename(name)


def write_old_rows(path: str) -> None:
    import dask.dataframe as dd
    import pandas as pd

    rows = pd.DataFrame({"x": range(-8, 0), "key": [0, 1] * 4}, range(-8, 0))
    dd.from_pandas(rows, npartitions=2).to_parquet(path, write_metadata_file=True)


@job()
def parquet(client: Any) -> Any:
    import dask.dataframe as dd
    import pandas as pd
    import pyarrow.parquet as pq

    def costly(frame: Any) -> Any:
        return frame.map_partitions(work, meta=frame)

    create_once("appended", write_old_rows)
    rows = dd.from_pandas(pd.DataFrame({"x": range(80), "key": [x % 3 for x in range(80)]}), npartitions=8)
    costly(rows).to_parquet("replaced", overwrite=True)
    costly(dd.read_parquet("replaced")).to_parquet("partitioned", partition_on="key", write_metadata_file=True)
    costly(rows).to_csv("text/*.csv", index=False)
    costly(dd.read_csv("text/*.csv")).to_parquet("appended", append=True)
    folders = "replaced", "partitioned", "text", "appended"
    files = sorted(file for folder in folders for file in Path(folder).rglob("*") if file.is_file())
    return [(str(file), checksum(file.read_bytes())) for file in files], pq.read_metadata("appended/_metadata").num_rows


def write_old_steps(path: str) -> None:
    import numpy as np
    import xarray as xr

    old = xr.Dataset({"v": (("t", "x"), np.ones((4, 6)))}, {"t": range(4)})
    old.to_zarr(path, encoding={"v": {"chunks": (2, 3)}}, zarr_format=2)


if importlib.util.find_spec("zarr"):

    @job()
    def zarr(client: Any) -> Any:
        import dask.array as da
        import xarray as xr

        def costly(array: Any, start: int = 0) -> Any:
            values = array.map_blocks(work, meta=array._meta)
            return xr.Dataset({"v": (("t", "x"), values)}, {"t": range(start, start + len(array))})

        create_once("appended", write_old_steps)
        costly(da.random.default_rng(1).random((8, 6), chunks=(2, 3))).v.data.to_zarr("array", mode="w")
        costly(da.from_zarr("array")).to_zarr("dataset", encoding={"v": {"chunks": (1, 3), "shards": (2, 3)}})
        for start in (4, 8):
            costly(xr.open_zarr("dataset").v.chunk(t=2).data[start - 4 : start], start).to_zarr(
                "appended", append_dim="t"
            )
        files = sorted(file for name in ("array", "dataset", "appended") for file in Path(name).rglob("*"))
        values = xr.open_zarr("appended", chunks=None)
        return list(map(str, files)), values.t.values.tolist(), checksum(values.v.values.tobytes())


if __name__ == "__main__" and sys.argv[1] not in JOBS:
    globals()[sys.argv[1]](sys.argv[2])
elif __name__ == "__main__":
    from dask.distributed import Client

    with Client(n_workers=int(sys.argv[2]), threads_per_worker=1, dashboard_address=None) as client:
        Path(RESULT).write_text(repr(JOBS[sys.argv[1]].run(client)))
