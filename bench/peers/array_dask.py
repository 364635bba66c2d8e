"""The array benchmarks on dask.array with a distributed cluster. Inputs are persisted before timing starts.

Arguments: the scheduler's address, the number of workers.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from typing import Any

import dask
import dask.array as da
import numpy as np
import zarr
from distributed import Client, wait

import protocol

client: Client


def persist(x: da.Array) -> da.Array:
    """Persists an array on the workers, and waits until it is computed."""
    x = client.persist(x)
    wait(x)
    return x


def scheduler_task_count() -> Any:
    return client.run_on_scheduler(lambda dask_scheduler: len(dask_scheduler.tasks))


def make_matrix(rows: int, columns: int, row_step: int = 31, column_step: int = 17, chunks: Any = "auto") -> da.Array:
    def element(row: np.ndarray, column: np.ndarray) -> np.ndarray:
        return (row * row_step + column * column_step) % 1009 / 1009

    return persist(da.fromfunction(element, chunks=chunks, shape=(rows, columns), dtype=float))


def stencil_step(padded: np.ndarray) -> np.ndarray:
    """One stencil step on a block with its halo. `map_overlap` trims the halo afterwards."""
    result = np.empty_like(padded)
    neighbours = padded[:-2, 1:-1] + padded[2:, 1:-1] + padded[1:-1, :-2] + padded[1:-1, 2:]
    result[1:-1, 1:-1] = padded[1:-1, 1:-1] / 2 + neighbours / 8
    return result


def stencil(x: da.Array) -> da.Array:
    for _ in range(10):
        x = x.map_overlap(stencil_step, depth=1, boundary="periodic", dtype=float)
    return persist(x)


def sample_elements(request: protocol.Request, x: Any) -> list[float]:
    return [float(x[row, column].compute()) for row, column in request["places"]]


def square_sum(_: protocol.Request, x: da.Array) -> list[float]:
    return [float((x * x).sum().compute())]


def as_floats(_: protocol.Request, x: Iterable[Any]) -> list[float]:
    return [float(value) for value in x]


def mean_std(x: da.Array) -> tuple[Any, ...]:
    mean, std = dask.compute(x.mean(axis=0), x.std(axis=0))
    return mean[1], std[1], mean[-1], std[-1]


def normal(n: int) -> list[Any]:
    return [da.random.default_rng().standard_normal((n, n)).mean().compute()]


def svd_compressed(x: da.Array) -> np.ndarray:
    singular = da.linalg.svd_compressed(x, 10, iterator="QR", n_power_iter=2, n_oversamples=10, seed=1)[1]
    return singular.compute()[:1]


def write_zarr(x: da.Array, path: str) -> Any:
    stored = zarr.create_array(path, shape=x.shape, dtype=x.dtype, chunks=x.chunksize, compressors=None, overwrite=True)
    da.store(x, stored, lock=False)
    return da.from_zarr(path)


def small_blocks(n: int) -> list[Any]:
    return [da.arange(100 * n, chunks=100, dtype=float).sum().compute()]


def read_block(path: str, block_info: Any = None) -> np.ndarray:
    """Reads the rows of one block from an `.npy` file."""
    (start, end), _ = block_info[None]["array-location"]
    return np.array(np.load(path, mmap_mode="r")[start:end])


def beyond_memory(path: str, n: int) -> tuple[Any, ...]:
    # Blocks of 32 MB: several of them fit into a worker.
    rows = max((32 << 20) // (8 * n), 1)
    chunks = da.core.normalize_chunks((rows, n), shape=(n, n))
    x = da.map_blocks(read_block, path, chunks=chunks, dtype=float, meta=np.empty((0, 0)))
    largest = abs(x - x.mean(axis=0)).max(axis=0).compute()
    return largest[1], largest[-1]


def square_input(request: protocol.Request) -> tuple[da.Array]:
    return (make_matrix(request["n"], request["n"]),)


def rows(request: protocol.Request) -> tuple[da.Array]:
    return (make_matrix(request["n"], request["n"], chunks=("auto", -1)),)


def tall_input(request: protocol.Request) -> tuple[da.Array]:
    return (make_matrix(request["n"], 64, chunks=("auto", -1)),)


def matmul_inputs(request: protocol.Request) -> tuple[da.Array, da.Array]:
    return make_matrix(request["n"], request["n"]), make_matrix(request["n"], request["n"], 7, 23)


def with_zarr_path(run: protocol.Case) -> protocol.Case:
    """Wraps a case so that its request has a temporary path for a Zarr array."""

    def run_with_path(request: protocol.Request) -> protocol.Answer:
        with tempfile.TemporaryDirectory(dir=request["folder"]) as folder:
            return run(request | {"zarr": f"{folder}/numbers"})

    return run_with_path


def zarr_write_inputs(request: protocol.Request) -> tuple[da.Array, str]:
    return *square_input(request), request["zarr"]


def zarr_read_inputs(request: protocol.Request) -> tuple[str]:
    write_zarr(*zarr_write_inputs(request))
    return (request["zarr"],)


def case(prepare: Callable[..., Any], compute: Callable[..., Any], answer: Callable[..., Any]) -> protocol.Case:
    """Builds a case that times only `compute`. `prepare` creates its arguments; `answer` summarizes its last result."""

    def run(request: protocol.Request) -> protocol.Answer:
        arguments, last_result = prepare(request), None
        input_task_count = scheduler_task_count()

        def run_once(_: int) -> tuple[bool, float]:
            nonlocal last_result
            # Dask would reuse the previous result until the scheduler has forgotten its tasks.
            last_result = None
            while scheduler_task_count() > input_task_count:
                time.sleep(0.01)
            before = time.perf_counter()
            last_result = compute(*arguments)
            return True, time.perf_counter() - before

        return {**protocol.timed(request, run_once), "answer": answer(request, last_result)}

    return run


def setup() -> None:
    global client
    client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)


CASES = {
    "chain-sum": case(square_input, lambda x: [((x * 2 + 1) * x - 0.5).sum().compute()], as_floats),
    "sin2-cos2": case(square_input, lambda x: [(da.sin(x) ** 2 + da.cos(x) ** 2).sum().compute()], as_floats),
    "transpose-mean": case(square_input, lambda x: [(x + x.T).mean().compute()], as_floats),
    "mean-std": case(square_input, mean_std, as_floats),
    "stencil-10": case(square_input, stencil, sample_elements),
    "normal-mean": case(lambda request: (request["n"],), normal, as_floats),
    "matmul": case(matmul_inputs, lambda x, y: persist(x @ y), sample_elements),
    "qr-tall": case(tall_input, lambda x: persist(da.linalg.qr(x)[0]), square_sum),
    "svd-tall": case(tall_input, lambda x: persist(da.linalg.svd(x)[0]), square_sum),
    "svd-compressed": case(square_input, svd_compressed, as_floats),
    "rechunk": case(rows, lambda x: persist(x.rechunk({0: -1, 1: "auto"})), sample_elements),
    "zarr-write": with_zarr_path(case(zarr_write_inputs, write_zarr, sample_elements)),
    "zarr-read": with_zarr_path(case(zarr_read_inputs, lambda path: [da.from_zarr(path).sum().compute()], as_floats)),
    "small-blocks": case(lambda request: (request["n"],), small_blocks, as_floats),
    "beyond-memory": case(lambda request: (request["path"], request["n"]), beyond_memory, as_floats),
}


if __name__ == "__main__":
    protocol.serve(CASES, setup, lambda: client.close())
