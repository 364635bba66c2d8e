"""Programs give the results of the synchronous scheduler. `versions/check` runs these with other releases of Dask."""

from __future__ import annotations

import gc
import operator
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import cloudpickle
import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
import xarray as xr
from dask import compute, persist
from nodes import Nodes
from waiting import TIMEOUT_SECONDS

from starling import Client, futures_of, get_worker
from starling._diagnostics import versions
from starling.errors import VersionMismatchWarning

pytestmark = pytest.mark.full_program

ROWS = pd.DataFrame({"key": [n * 7 % 10 for n in range(40)], "n": range(40), "name": list("abcde") * 8})


@pytest.fixture(autouse=True)
def _scheduler(client: Client) -> Iterator[None]:
    with dask.config.set(scheduler=client):
        yield


def frame() -> Any:
    return dd.from_pandas(ROWS, npartitions=4)


def array() -> Any:
    return da.arange(48, chunks=12).reshape(8, 6)


PROGRAMS: dict[str, Callable[[], Any]] = {
    "array": lambda: (array() @ array().T).rechunk((8, 1)) + 1,
    "one block": lambda: da.ones((2, 2, 2), chunks=2),
    "reduction": lambda: array().std(),
    "bag": lambda: db.range(20, npartitions=4).groupby(lambda n: n % 3).map(lambda it: (it[0], sum(it[1]))),
    "item": lambda: db.range(20, npartitions=4).sum(),
    "delayed": lambda: dask.delayed(sum)([dask.delayed(pow)(n, 2) for n in range(5)]),
    "merge": lambda: frame().merge(frame(), on="key", broadcast=False),
    "shuffle": lambda: frame().shuffle("key"),
    "set_index": lambda: frame().set_index("key"),
    "groupby": lambda: frame().groupby("name").n.mean(split_out=2),
    "scalar": lambda: frame().n.sum(),
    "xarray": lambda: xr.Dataset({"a": (("y", "x"), array()), "b": ("y", array()[:, 0])}).cumsum("y"),
}
WAYS: dict[str, Callable[[Client, Any], Any]] = {
    "compute": lambda _, lazy: compute(lazy)[0],
    "future": lambda client, lazy: client.compute(lazy).result(),
    "persist": lambda _, lazy: computed_from_futures(lazy.persist()),
    "dask.persist": lambda _, lazy: computed_from_futures(persist(lazy)[0]),
    "client.persist": lambda client, lazy: computed_from_futures(client.persist(lazy)),
}


def computed_from_futures(persisted: Any) -> Any:
    assert futures_of(persisted)
    return persisted.compute()


def assert_same(found: Any, expected: Any) -> None:
    """Dask does not define the order of rows after a shuffle."""
    assert type(found) is type(expected)
    if isinstance(expected, (pd.DataFrame, pd.Series)):
        tables = (it.reset_index(drop=it.index.name is None) for it in (found, expected))
        pd.testing.assert_frame_equal(*(it.sort_values(list(it), ignore_index=True) for it in tables))
    elif isinstance(expected, xr.Dataset):
        xr.testing.assert_identical(found, expected)
    else:
        np.testing.assert_array_equal(found, expected, strict=True)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_has_the_result_of_the_synchronous_scheduler(client: Client, program: str, way: str) -> None:
    assert_same(WAYS[way](client, PROGRAMS[program]()), PROGRAMS[program]().compute(scheduler="sync"))


def test_collections_of_all_kinds_are_submitted_together(client: Client) -> None:
    lazy = [program() for program in PROGRAMS.values()]
    results, kept = client.compute(lazy, sync=True), persist(*lazy)
    for each, result, persisted in zip(lazy, results, kept, strict=True):
        expected = each.compute(scheduler="sync")
        assert_same(result, expected)
        assert_same(computed_from_futures(persisted), expected)


@pytest.mark.parametrize("scheduler", ["sync", "threads"])
def test_another_scheduler_persists_in_this_process(scheduler: str) -> None:
    (persisted,) = persist(dask.delayed(os.getpid)(), scheduler=scheduler)
    assert (futures_of(persisted), persisted.compute(scheduler="sync")) == ([], os.getpid())


def test_persist_traverses_containers_and_keeps_other_values() -> None:
    nested, number = persist({"kept": array()}, 5)
    assert (len(futures_of(nested["kept"])), number, persist(5)) == (array().npartitions, 5, (5,))


@pytest.mark.parametrize(
    "program",
    [
        lambda future: dask.delayed(operator.add)(future, 1),
        lambda future: dask.delayed(sum)([future, 1]),
        lambda future: dask.delayed(sum)([future, dask.delayed(1)]),
        lambda future: da.ones(1, int).map_blocks(operator.add, future, dtype=int).sum(),
        lambda future: da.from_delayed(future, (), int) + 1,
        lambda future: db.from_sequence([1]).map(operator.add, dask.delayed(future)).sum(),
        lambda future: db.from_sequence([1]).map(operator.add, future).sum(),
        lambda future: dd.from_pandas(pd.Series([1])).map_partitions(operator.add, future, meta=(None, int)).sum(),
    ],
)
def test_a_collection_keeps_the_futures_among_its_arguments(client: Client, program: Callable[[Any], Any]) -> None:
    lazy = program(client.submit(np.int64, 2, pure=False))
    gc.collect()
    assert lazy.compute() == 3


@pytest.mark.parametrize("way", WAYS)
def test_annotations_choose_the_workers_of_blocks(client: Client, way: str) -> None:
    for address in client.nthreads():
        with dask.annotate(workers=[address]):
            where = da.zeros(4, chunks=1).map_blocks(lambda _: np.array([get_worker().address]), meta=np.array([""]))
        # Dask's fusion of tasks drops annotations.
        with dask.config.set({"optimization.fuse.active": False}):
            assert set(WAYS[way](client, where.map_blocks(np.copy, name=f"copy-{os.urandom(16).hex()}"))) == {address}


class Counter:
    """A target that loses updates unless its writers take turns."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __setitem__(self, _: object, block: Any) -> None:
        with open(self.path.with_suffix(".writing"), "x"):
            self.path.write_text(str(int(self.path.read_text()) + int(block.sum())))
        self.path.with_suffix(".writing").unlink()


def test_store_writes_under_a_lock_of_the_cluster(tmp_path: Path) -> None:
    (tmp_path / "total").write_text("0")
    write = da.store(da.ones(20, chunks=1), Counter(tmp_path / "total"), compute=False)
    assert b"_FileLock" in cloudpickle.dumps(dict(write.__dask_graph__()))
    write.compute()
    assert (tmp_path / "total").read_text() == "20"


def test_a_worker_with_another_dask_is_reported_before_the_error_of_its_task(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (metadata := tmp_path / "packages" / "dask-1.0.dist-info").mkdir(parents=True)
    (metadata / "METADATA").write_text("Name: dask\nVersion: 1.0\n")
    monkeypatch.setattr(versions, "_FIRST_COMPARISON_SECONDS", TIMEOUT_SECONDS)
    compare = versions.differences
    # The task fails first, as it does on a worker that has only just joined.
    has_failed, wait = threading.Event(), versions.wait_for_first_comparison
    monkeypatch.setattr(versions, "differences", lambda *both: has_failed.wait(TIMEOUT_SECONDS) and compare(*both))
    monkeypatch.setattr(versions, "wait_for_first_comparison", lambda session: (has_failed.set(), wait(session)))
    nodes.start_worker("other", metadata.parent)
    with nodes.client() as client, pytest.warns(VersionMismatchWarning, match="1.0 there"), pytest.raises(TypeError):
        dask.delayed(abs)("text").compute(scheduler=client)
