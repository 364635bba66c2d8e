"""The cases of `bench python`, the same on Starling and on Dask's distributed.

Arguments: the scheduler's address, the number of workers, and for Starling the file with the cluster's secret.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable
from typing import Any

import dask.array as da
import dask.dataframe as dd
import numpy as np
import pandas as pd

import protocol

PARTITIONS = 20
client: Any


# Annotations would go into the pickle of each small task, so those functions have their types in comments.
def noop(x):  # type: (int) -> int
    return x


def tasks(n: int) -> bool:
    parts = client.map(noop, range(n), pure=False)
    return bool(client.submit(sum, parts, pure=False).result() == n * (n - 1) // 2)


def trip(number: int) -> Any:
    return client.submit(noop, number, pure=False).result()


def make_block(nbytes: int) -> np.ndarray:
    return np.ones(nbytes // 8)


def consume_block(block: np.ndarray) -> tuple[int, float]:
    return len(block), float(block[-1])


def time_block_transfer(
    n: int, producer_workers: list[str] | None, consumer_workers: list[str] | None
) -> tuple[bool, float]:
    """A block that one task produces and another consumes. Only the consumer is timed."""
    block_future = client.submit(make_block, n, pure=False, workers=producer_workers)
    block_future.exception()
    started = time.perf_counter()
    summary = client.submit(consume_block, block_future, pure=False, workers=consumer_workers).result()
    return tuple(summary) == (n // 8, 1.0), time.perf_counter() - started


def block(n: int) -> tuple[bool, float]:
    return time_block_transfer(n, None, None)


def moved_block(n: int) -> tuple[bool, float]:
    """Like `block`, but between two workers. With a single worker there is no transfer."""
    workers = sorted(client.scheduler_info()["workers"])
    return time_block_transfer(n, workers[:1], workers[-1:])


def start(_: int) -> tuple[bool, float]:
    """Starts a new cluster and computes one task. Shutdown is not timed."""
    started = time.perf_counter()
    with type(client)(n_workers=1, threads_per_worker=1, set_as_default=False) as local_client:
        is_correct = local_client.submit(noop, 1).result() == 1
        elapsed = time.perf_counter() - started
    return is_correct, elapsed


def blocks(n: int) -> bool:
    """Many small blocks, each of which costs a task or more."""
    return float(da.ones(n, chunks=1).sum().compute()) == n


def make_partition(number: int, rows: int, keys: int) -> pd.DataFrame:
    """One partition of a frame of `rows` rows. `x` is a permutation of `range(rows)`, spread over all partitions."""
    # A prime that does not divide the number of rows.
    x = np.arange(number * rows // PARTITIONS, (number + 1) * rows // PARTITIONS) * 1_000_003 % rows
    return pd.DataFrame({"id": x % keys, "x": x})


def frame(rows: int, keys: int) -> dd.DataFrame:
    """A frame generated on the workers, so that the client sends no data."""
    meta = pd.DataFrame({"id": [0], "x": [0]}).iloc[:0]
    return dd.from_map(make_partition, range(PARTITIONS), rows=rows, keys=keys, meta=meta)


def merge(rows: int) -> bool:
    keys = rows // 10
    sums = frame(rows, keys).merge(frame(keys, keys), on="id")[["x_x", "x_y"]].sum().compute()
    return list(sums) == [rows * (rows - 1) // 2, rows * (keys - 1) // 2]


def groupby(rows: int) -> bool:
    sums = frame(rows, rows // 100).groupby("id").x.sum().compute()
    return (len(sums), int(sums.sum())) == (rows // 100, rows * (rows - 1) // 2)


def count_if_sorted(part: pd.DataFrame) -> pd.Series:
    return pd.Series([len(part) if part.index.is_monotonic_increasing else 0])


def set_index(rows: int) -> bool:
    counts = frame(rows, rows // 10).set_index("x").map_partitions(count_if_sorted, meta=(None, "int64"))
    return int(counts.sum().compute()) == rows


def columns(elements: int) -> da.Array:
    """A random square matrix, chunked by columns. Constant blocks would take no memory."""
    side = math.isqrt(elements)
    return da.random.default_rng(1).random((side, side), chunks=(side, side // PARTITIONS))


def mean(elements: int) -> bool:
    return abs(float(columns(elements).mean().compute()) - 0.5) < 0.01


def rechunk(elements: int) -> bool:
    square = columns(elements)
    return abs(float(square.rechunk(square.chunks[::-1]).mean().compute()) - 0.5) < 0.01


def setup() -> None:
    global client
    if len(sys.argv) > 3:
        from starling import Client

        client = Client(sys.argv[1], secret_file=sys.argv[3])
    else:
        from distributed import Client  # type: ignore[no-redef]

        client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)


def timed(run: Callable[[int], bool | tuple[bool, float]]) -> protocol.Case:
    return lambda request: protocol.timed(request, run)


if __name__ == "__main__":
    graphs = (tasks, start, block, moved_block, blocks, merge, groupby, set_index, mean, rechunk)
    cases = {run.__name__: timed(run) for run in graphs}
    cases["trip"] = lambda request: protocol.timed_trips(request, trip)
    protocol.serve(cases, setup, lambda: client.close())
