"""No patch has an effect once the last client has closed.

Patches are applied once in a process, so the tests run this file as a script, and read what it has observed.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from typing import Any

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
import xarray
from dask.dataframe.dask_expr._shuffle import divisions_lru
from nodes import PYTHON_PATH
from waiting import TIMEOUT_SECONDS

import starling
from starling._dask_compat import parquet_tokens, patching
from starling._dask_compat.patches import collections, journal

pytestmark = pytest.mark.full_program

WRAPPED = [
    key
    for key, patch in (collections.ROWS | journal.WRITERS).items()
    if patch.package in ("dask", "xarray") and patch.parameters and key != "bag_map" and patching.is_needed(key)
]
"""Only workers patch `map_chunk`."""
ROWS = pd.DataFrame({"key": np.random.default_rng(0).random(2000), "n": np.arange(2000) % 7})


@pytest.fixture(scope="module")
def observed(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    environment = {**os.environ, "PYTHONPATH": PYTHON_PATH}
    options: dict[str, Any] = {"cwd": tmp_path_factory.mktemp("idle"), "timeout": 5 * TIMEOUT_SECONDS}
    return dict(json.loads(subprocess.check_output([sys.executable, __file__], env=environment, **options)))


@pytest.mark.parametrize("key", WRAPPED)
def test_a_wrapper_only_calls_its_target(observed: dict[str, Any], key: str) -> None:
    assert key in observed["only_calls"], "no program in `call_all_targets` reaches this patch"
    assert observed["only_calls"][key]


@pytest.mark.parametrize("subject", ["settings", "divisions", "name of a read", "Thread.start"])
def test_the_state_is_as_before_the_client(observed: dict[str, Any], subject: str) -> None:
    assert observed["after"][subject] == observed["before"][subject]


def test_a_sort_keeps_the_divisions_that_it_had_with_the_client(observed: dict[str, Any]) -> None:
    assert observed["rows by division"] == observed["expected rows by division"]


def read_state() -> dict[str, Any]:
    return {
        "settings": repr(dask.config.config),
        "divisions": dd.from_pandas(ROWS, 4).set_index("key").divisions,
        "name of a read": dd.read_parquet("rows").expr._name,
        "Thread.start": repr(threading.Thread.start),
    }


def call_all_targets() -> None:
    frame, array = dd.from_pandas(ROWS[:40], 2), da.ones((4, 4), chunks=2)
    bag, dataset = db.range(4, npartitions=2), xarray.Dataset({"a": ("x", array[0])}, {"group": ("x", [0, 1, 0, 1])})
    times = dd.from_pandas(pd.Series(1.0, pd.date_range("2024", periods=4)), 2)
    dask.compute(
        frame.assign(m=frame.n + 1).merge(frame, on="n", shuffle_method="tasks").groupby("n").m.sum().sum(),
        frame.shuffle("n", shuffle_method="tasks").sort_values("key").key.cumsum(),
        frame.set_index("key").n.cumsum(),
        frame.n.sum() + 1,
        frame.groupby("n").key.median(shuffle_method="tasks"),
        times.resample("D").sum(),
    )
    frame.persist().to_parquet("parts", partition_on="n")
    frame.to_csv("rows-*.csv")
    dask.compute(dd.read_csv("rows-*.csv"), dd.read_parquet("rows"))
    dd.read_parquet(os.path.abspath("rows"), filesystem="arrow").n.compute()
    frame.to_json("rows-*.json")
    dd.read_json("rows-*.json").compute()
    dask.compute(array.rechunk(4)[[3, 0]], array.shuffle([[3, 0], [1, 2]], axis=0), dask.delayed(abs)(-1))
    dask.compute(bag.groupby(bool, shuffle="disk"), bag.groupby(bool, shuffle="tasks"))
    dask.compute(dask.delayed(len)(array), dask.delayed(len)([array]), *bag.to_delayed(), array.to_delayed()[0, 0])
    da.store(array, np.zeros((4, 4)))
    dataset.groupby("group").map(lambda group: group)
    dataset.a.groupby("group").map(lambda group: group, shortcut=True)
    dataset.to_netcdf("scipy.nc", engine="scipy")
    xarray.backends.locks.get_write_lock("file")
    for write in (
        lambda: array.to_zarr("array.zarr"),
        lambda: dataset.to_zarr("dataset.zarr"),
        lambda: frame.to_hdf("rows.h5", "rows"),
        lambda: frame.to_sql("rows", "sqlite:///rows.db"),
    ):
        # The patched function itself imports the optional package.
        with contextlib.suppress(ImportError):
            write()


def watch(only_calls: dict[str, bool], key: str, wrapper: Any, target: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Notes whether a wrapper calls its target once with the same arguments, and returns that result."""
    calls, results = [], []

    @functools.wraps(target)
    def record(*args: Any, **kwargs: Any) -> Any:
        calls.append(bind(target, args, kwargs))
        results.append(target(*args, **kwargs))
        return results[-1]

    is_same_result = True
    try:
        result = wrapper(record, *args, **kwargs)
        is_same_result = len(results) == 1 and identities(result) == identities(results[0])
        return result
    finally:
        only_calls[key] = only_calls.get(key, True) and is_same_result and calls == [bind(target, args, kwargs)]


def bind(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    """The identities of a call's arguments, however they are passed."""
    try:
        call = inspect.signature(function).bind(*args, **kwargs)
    except TypeError:
        # `dd.merge` has the signature of pandas' function.
        return identities(args), identities(kwargs)
    call.apply_defaults()
    return identities(call.args), identities(call.kwargs)


def identities(value: Any) -> Any:
    if type(value) is dict:
        return {name: id(item) for name, item in value.items()}
    return list(map(id, value)) if type(value) is tuple else id(value)


def observe() -> dict[str, Any]:
    only_calls: dict[str, bool] = {}
    attach = patching.attach
    patching.attach = lambda key, wrapper: attach(key, functools.partial(watch, only_calls, key, wrapper))
    parquet_tokens._PARTITIONS_MIN = 1
    dd.from_pandas(ROWS, 2).to_parquet("rows")
    before = read_state()
    # Otherwise the client would reuse that sample.
    divisions_lru.clear()
    with starling.Client(n_workers=0), dask.config.set(scheduler="sync"):
        read_state()
        indexed = dd.from_pandas(ROWS + 1, 4).set_index("key")
        divisions = indexed.divisions
    only_calls.clear()
    after = read_state()
    with dask.config.set(scheduler="sync"):
        call_all_targets()
    observed = {"before": before, "after": after, "only_calls": dict(only_calls)}
    ranges = [slice(division - 0.05, division - 1e-9) for division in divisions[1:]]
    ranges += [slice(division, division + 0.05) for division in divisions]
    return observed | {
        "rows by division": list(map(len, dask.compute(*(indexed.loc[keys] for keys in ranges)))),
        "expected rows by division": [len((ROWS + 1).set_index("key").sort_index().loc[keys]) for keys in ranges],
    }


if __name__ == "__main__":
    print(json.dumps(observe()))
