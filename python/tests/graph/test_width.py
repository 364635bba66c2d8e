"""Fusion takes no parallelism away: on 32 slots, as many calls run at once as Dask's graph allows.

In each graph, 32 reads or functions wait for each other. If a task had two of them, or waited for one, they would never
meet.
"""

from __future__ import annotations

import dataclasses
import operator
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from waiting import TIMEOUT_SECONDS

from starling import Client, LocalCluster

pytestmark = [pytest.mark.slow, pytest.mark.own_cluster, pytest.mark.linux_only]

SLOTS = 32
BLOCK_SHAPE = (1, 256, 256)
"""Large enough for fast blocks."""
META = np.empty((0, 0, 0), "f4")


@dataclasses.dataclass(frozen=True)
class Meeting:
    """A function that returns its argument once there is a call in each slot."""

    folder: Path

    def __call__(self, value: Any = None) -> Any:
        (self.folder / uuid.uuid4().hex).touch()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while (count := len(list(self.folder.iterdir()))) < SLOTS:
            assert time.monotonic() < deadline, f"only {count} calls run at once"
            time.sleep(0.2)
        return value


class SlowSource:
    dtype = META.dtype
    ndim = META.ndim

    def __init__(self, meet: Meeting, block_count: int) -> None:
        self.meet = meet
        self.shape = (block_count, *BLOCK_SHAPE[1:])

    def __getitem__(self, index: Any) -> Any:
        return self.meet(np.broadcast_to(np.float32(1), self.shape)[index].copy())


def read(meet: Meeting, block_count: int = SLOTS) -> Any:
    return da.from_array(SlowSource(meet, block_count), BLOCK_SHAPE, meta=META, name=False)


def ones() -> Any:
    return da.ones((SLOTS, *BLOCK_SHAPE[1:]), chunks=BLOCK_SHAPE, dtype="f4")


def anomaly(meet: Meeting) -> list[Any]:
    values = read(meet)
    return [(values - values.mean(0)).std(0)]


def statistics(meet: Meeting) -> list[Any]:
    values = read(meet)
    return [values.mean(0), values.std(0), values.max((1, 2))]


def fluxes(meet: Meeting) -> list[Any]:
    u, v, w, t = (read(meet, SLOTS // 4) for _ in range(4))
    return [(first * second).mean((1, 2)) for first, second in [(u, v), (v, w), (w, t), (t, u)]]


def function_of_two_sources(meet: Meeting) -> list[Any]:
    # The slices keep Dask from fusing the reads with the function.
    first, second = (read(meet, SLOTS // 2)[:, ::-1] for _ in range(2))
    return [da.map_blocks(lambda left, right: left + right, first, second, meta=META).sum()]


def residual(meet: Meeting) -> list[Any]:
    values = ones() * 2
    return [(values.map_blocks(meet, meta=META) - values).max(0), values.min()]


def grouping(meet: Meeting) -> list[Any]:
    rows = pd.DataFrame({"key": np.arange(4 * SLOTS) % 3, "value": 1.0})
    return [dd.from_pandas(rows, SLOTS).map_partitions(meet, meta=rows[:0]).groupby("key").value.sum()]


GRAPHS: dict[str, Callable[[Meeting], list[Any]]] = {
    "mean": lambda meet: [(read(meet) - 273).mean(0)],
    "anomaly": anomaly,
    "statistics": statistics,
    "fluxes": fluxes,
    "concatenation": lambda meet: [da.concatenate([read(meet, 1) for _ in range(SLOTS)])[:, 3, 4]],
    "rechunk": lambda meet: [read(meet).rechunk((-1, 64, 64)).sum(0)],
    "function of two sources": function_of_two_sources,
    "residual": residual,
    "overlap": lambda meet: [ones().map_overlap(meet, depth=1, boundary="periodic", meta=META).sum()],
    "grouping": grouping,
    "bag": lambda meet: [db.from_sequence(range(SLOTS), npartitions=SLOTS).map(meet).fold(operator.add)],
    "delayed": lambda meet: [dask.delayed(sum)([dask.delayed(meet)(number) for number in range(SLOTS)])],
}


@pytest.fixture(scope="module")
def wide_client() -> Iterator[Client]:
    # Otherwise each of the 32 processes would import these.
    env = {"STARLING_IMPORTS": "dask.array,dask.bag,dask.dataframe,pytest,starling.dask,starling._blocks.interpreter"}
    cluster = LocalCluster(n_workers=1, threads_per_worker=SLOTS, env=env, dashboard_address=None)
    with cluster, Client(cluster, set_as_default=False) as client:
        yield client


@pytest.mark.parametrize("name", GRAPHS)
def test_each_slot_has_a_call(wide_client: Client, tmp_path_factory: pytest.TempPathFactory, name: str) -> None:
    # Dask's own scheduler shows that the graph is so wide.
    with_threads = GRAPHS[name](Meeting(tmp_path_factory.mktemp("threads")))
    expected = dask.compute(*with_threads, scheduler="threads", num_workers=SLOTS, chunksize=1)
    results = dask.compute(*GRAPHS[name](Meeting(tmp_path_factory.mktemp("cluster"))), scheduler=wide_client)
    for result, value in zip(results, expected, strict=True):
        np.testing.assert_allclose(result, value)
