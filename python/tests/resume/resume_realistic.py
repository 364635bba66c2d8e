"""Kills realistic jobs at 70% of their work, and reports what the next run skips, and what the journal costs.

    python tests/resume/resume_realistic.py [JOB ...]

Each job runs without a journal, with one, and killed and resumed. All three must leave the same data and file names.
This needs Linux, xarray, zarr, netCDF4, rasterio, matplotlib and joblib.
"""

from __future__ import annotations

import collections
import contextlib
import ctypes
import hashlib
import logging
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from resume_kills import TIMEOUT_SECONDS, kill_all

KILLED_AT = 0.7
PR_SET_CHILD_SUBREAPER = 36


def count(stage: str) -> None:
    """What `logging` writes is no output of the task."""
    handler = logging.FileHandler(b"../units")
    handler.handle(logging.makeLogRecord({"msg": stage}))
    handler.close()


def smooth(block: Any, stage: str) -> Any:
    import numpy as np

    for _ in range(10):
        block = np.fft.irfft(np.fft.rfft(block) * 0.99)
    count(stage)
    return block.astype("float32")


def climate(client: Any) -> list[Any]:
    import dask.array as da
    import numpy as np
    import xarray as xr

    def days(start: int, stop: int, stage: str) -> xr.Dataset:
        noise = da.random.default_rng(start).random((stop - start, 180, 360), chunks=(5, -1, -1))
        values = noise.map_blocks(smooth, stage, meta=np.empty((0, 0, 0), "float32"))
        return xr.Dataset({"t": (("day", "y", "x"), values)}, {"day": np.arange(start, stop)})

    days(0, 10, "to_netcdf").to_netcdf("sample.nc")
    xr.save_mfdataset([days(start, start + 5, "save_mfdataset") for start in (10, 15)], ["a.nc", "b.nc"])
    days(0, 100, "template").to_zarr("out.zarr", mode="w", compute=False)
    for start in (0, 50):
        days(start, start + 50, "region").to_zarr("out.zarr", region="auto")
    days(100, 230, "append").to_zarr("out.zarr", append_dim="day")
    return [xr.load_dataset(name).t.values.tobytes() for name in ("sample.nc", "a.nc", "b.nc", "out.zarr")]


def sales(client: Any) -> list[Any]:
    import dask.dataframe as dd
    import numpy as np
    import pandas as pd

    def load(part: int) -> pd.DataFrame:
        generator = np.random.default_rng(part)
        frame = pd.DataFrame({name: generator.integers(0, 20_000, 100_000) for name in ("customer", "cents")})
        count("load")
        return frame

    def total(frame: pd.DataFrame, stage: str) -> pd.DataFrame:
        totals = frame.groupby("customer", as_index=False).cents.agg(lambda cents: cents.sum())
        count(stage)
        return totals

    meta = {"customer": int, "cents": int}
    orders = dd.from_map(load, range(10), meta=meta)
    sample = dd.from_pandas(pd.DataFrame({"customer": range(2000), "cents": 1}), npartitions=4)
    sample.map_partitions(total, "to_csv", meta=meta).to_csv("sample/*.csv", index=False)
    totals = orders.shuffle("customer", npartitions=32).map_partitions(total, "to_parquet", meta=meta)
    totals.to_parquet("totals", overwrite=True, write_index=False)
    samples = [path.read_bytes() for path in sorted(Path("sample").iterdir())]
    return [pd.read_parquet("totals").sort_values("customer").to_numpy().tobytes(), *samples]


def terrain(seed: int) -> Any:
    import numpy as np

    return np.random.default_rng(seed).random((256, 256)).cumsum(axis=0)


def flood(seed: int, level: int) -> None:
    import joblib
    import rasterio
    from matplotlib.figure import Figure

    depth = (level - joblib.Memory("cache", verbose=0).cache(terrain)(seed)).clip(0)
    os.makedirs(folder := f"runs/{seed}-{level}")
    grid = rasterio.Affine.scale(30)
    with rasterio.open(f"{folder}/depth.tif", "w", "GTiff", 256, 256, 1, transform=grid, dtype="float64") as raster:
        raster.write(depth, 1)
    with open("volumes.csv", "a") as file:
        print(seed, level, depth.sum(), sep=",", file=file)
    figure = Figure((3, 3))
    figure.subplots().imshow(depth)
    figure.savefig(f"{folder}/depth.png")
    count("flood")


def sweep(client: Any) -> list[Any]:
    client.gather([client.submit(flood, number // 5, number % 5 * 20) for number in range(40)])
    files = [path.read_bytes() for path in sorted(Path("runs").glob("*/*"))]
    return [*files, *sorted(Path("volumes.csv").read_bytes().split())]


JOBS: dict[str, Callable[[Any], list[Any]]] = {job.__name__: job for job in (climate, sales, sweep)}


def run(job: str, root: Path, has_journal: bool, kill_at: float = 1e9) -> tuple[collections.Counter[str], float]:
    """Returns the units of work in each stage, and the CPU seconds of all processes."""
    (root / "job").mkdir(parents=True, exist_ok=True)
    (units := root / "units").write_text("")
    options = ["--resume", "../journal"] if has_journal else []
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    command = [sys.executable, "-m", "starling", *options, os.path.abspath(__file__), "--run", job]
    process = subprocess.Popen(command, cwd=root / "job")
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while process.poll() is None:
        if len(units.read_text().split()) >= kill_at or time.monotonic() > deadline:
            kill_all(process)
        time.sleep(0.01)
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()
    return collections.Counter(units.read_text().split()), sum(
        resource.getrusage(resource.RUSAGE_CHILDREN)[:2]
    ) - before


def megabytes_in(folder: Path) -> str:
    return f"{sum(path.stat().st_size for path in folder.rglob('*') if path.is_file()) / 1e6:.2f} MB"


def measure(job: str, root: Path) -> None:
    units, plain_seconds = run(job, root / "plain", has_journal=False)
    _, journal_seconds = run(job, root / "unbroken", has_journal=True)
    done, _ = run(job, root / "resumed", has_journal=True, kill_at=KILLED_AT * units.total())
    journal_size = megabytes_in(root / "resumed/journal")
    rest, resumed_seconds = run(job, root / "resumed", has_journal=True)
    print(f"{job}: {megabytes_in(root / 'plain/job')} of outputs, and {journal_size} of journal at the kill")
    print(
        f"  CPU: {plain_seconds:.1f} s plain, {journal_seconds:.1f} s with a journal, {resumed_seconds:.1f} s resumed"
    )
    for stage, total in units.items():
        print(f"  {stage}: {total} units, {done[stage]} done at the kill, {total - rest[stage]} skipped", flush=True)
    assert len({(root / name / "result").read_text() for name in ("plain", "unbroken", "resumed")}) == 1


def run_job(job: str) -> None:
    from starling import Client

    with Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        data = b"".join(JOBS[job](client))
    # joblib names its folders after the place of the function.
    names = sorted(str(path) for path in Path().rglob("*") if path.parts[0] != "cache")
    Path("../result").write_text(f"{hashlib.sha256(data).hexdigest()} {names}")


if __name__ == "__main__" and sys.argv[1:2] == ["--run"]:
    run_job(sys.argv[2])
elif __name__ == "__main__":
    # Workers that outlive their parents then count in the CPU time.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    for name in sys.argv[1:] or JOBS:
        with tempfile.TemporaryDirectory() as temporary:
            measure(name, Path(temporary))
