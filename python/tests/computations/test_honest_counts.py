"""What the counts of a real computation say about its functions and its time left."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
import xarray as xr
from computation_tasks import SLOW_SECONDS, hold, last_computation, nap, tasks_by_function
from waiting import until

from starling import Client, wait

pytestmark = pytest.mark.slow

IMPORT_SECONDS = 4
MODULE = f"""
import os, time
if os.getpid() != {os.getpid()}:
    time.sleep({IMPORT_SECONDS})

def work(seconds):
    time.sleep(seconds)
"""


def import_and_work(seconds: float) -> None:
    __import__("heavy_in_call").work(seconds)


def test_imports_are_not_the_time_of_a_function(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("heavy_at_top", "heavy_in_call"):
        (tmp_path / f"{name}.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    with Client(n_workers=1, threads_per_worker=1, dashboard_address=None, set_as_default=False) as client:
        for function in (__import__("heavy_at_top").work, import_and_work):
            # The first call is the slowest also without its imports.
            wait(client.map(function, [1.0, 0.01, 0.02]))
            until(lambda: last_computation(client).is_exact)
            computation = last_computation(client)
            assert 0.8 < computation.functions[0].seconds < computation.seconds - IMPORT_SECONDS / 2
    del sys.modules["heavy_at_top"]


def estimates_during(client: Client, collection: Any, finished_max: int) -> list[float | None]:
    """Those from the first finished task to this number."""
    future, estimates = client.compute(collection), []

    def has_enough() -> bool:
        computation = last_computation(client)
        if 0 < (computation.finished_tasks or 0) < finished_max:
            estimates.append(computation.seconds_left)
        return (computation.finished_tasks or 0) >= finished_max or future.done()

    until(has_enough)
    return estimates


def loads() -> list[Any]:
    return [dask.delayed(nap)(number, 0.3) for number in range(24)]


def test_the_time_left_is_unknown_before_a_function_has_run(client: Client, tmp_path: Path) -> None:
    (tmp_path / "gate").touch()
    assert set(estimates_during(client, dask.delayed(hold)(loads(), tmp_path / "gate"), 24)) == {None}


@pytest.mark.parametrize(
    "build",
    [lambda: dask.delayed(sum)(loads()), lambda: da.ones(24, chunks=1).map_blocks(nap, 0.3, meta=np.ones(0)).mean()],
)
def test_final_steps_do_not_hide_the_time_left(client: Client, build: Callable[[], Any]) -> None:
    assert any(estimates_during(client, build(), 24))


def test_the_companion_finds_the_longest_chain(client: Client, tmp_path: Path) -> None:
    steps = [dask.delayed(hold)(0, tmp_path / "gate")]
    for _ in range(4):
        steps.append(dask.delayed(nap)(steps[-1], 0))
    futures = client.compute([*steps, dask.delayed(nap)(1, 0.1)])
    until(lambda: last_computation(client).finished_tasks)
    counts = futures[0]._task.computations[0].counts
    (tmp_path / "gate").touch()
    assert (counts.functions["hold"].in_chain, counts.functions["nap"].in_chain) == (1, 4)


def names_of(client: Client, collection: Any) -> dict[str, int]:
    """The tasks by function, in a computation that is slow enough to have counts."""
    blockers = client.map(nap, range(sum(client.nthreads().values())), seconds=2 * SLOW_SECONDS, pure=False, priority=9)
    collection.compute(scheduler=client)
    del blockers
    until(lambda: last_computation(client).is_exact)
    return tasks_by_function(last_computation(client))


def test_reading_is_named_as_reading(client: Client, tmp_path: Path) -> None:
    for number in range(3):
        time = np.arange(10) + 10 * number
        xr.Dataset({"rain": ("time", np.ones(10))}, {"time": time}).to_netcdf(tmp_path / f"{number}.nc")
        pd.DataFrame({"station": time}).to_csv(tmp_path / f"{number}.csv", index=False)
    with xr.open_mfdataset(f"{tmp_path}/*.nc") as dataset, dask.config.set({"starling.native": "off"}):
        for collection in (dataset.rain.mean().data, dd.read_csv(f"{tmp_path}/*.csv").shuffle("station")):
            names = names_of(client, collection)
            assert sum(tasks for name, tasks in names.items() if name.startswith("read")) == 3, names
    assert not any(name.startswith("read") for name in names_of(client, da.from_array(np.ones(30), chunks=10).sum()))


@pytest.mark.full_program
@pytest.mark.usefixtures("native_frames")
def test_a_query_counts_no_inspections_of_its_files(client: Client, tmp_path: Path) -> None:
    for number in range(20):
        pd.DataFrame({"station": [1, 2], "rain": number}).to_csv(tmp_path / f"{number}.csv", index=False)
    names = names_of(client, dd.read_csv(f"{tmp_path}/*.csv").groupby("station").rain.mean())
    assert any(name.startswith("scan") for name in names), names
    assert names.keys().isdisjoint(("fingerprint_file", "find_files", "inspect_file", "sample_file", "list files"))
