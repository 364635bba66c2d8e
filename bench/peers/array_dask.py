"""The computations over arrays in dask.array over a distributed cluster, whose workers have the inputs before the time
begins.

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


def kept(x: da.Array) -> da.Array:
    """Computes an array, and leaves it on the workers."""
    x = client.persist(x)
    wait(x)
    return x


def known_tasks() -> Any:
    return client.run_on_scheduler(lambda dask_scheduler: len(dask_scheduler.tasks))


def numbers(rows: int, columns: int, down: int = 31, right: int = 17, chunks: Any = "auto") -> da.Array:
    def element(row: np.ndarray, column: np.ndarray) -> np.ndarray:
        return (row * down + column * right) % 1009 / 1009

    return kept(da.fromfunction(element, chunks=chunks, shape=(rows, columns), dtype=float))


def sweep(wide: np.ndarray) -> np.ndarray:
    """A block with its neighbours' edges. Its own edges are cut off later."""
    result = np.empty_like(wide)
    neighbours = wide[:-2, 1:-1] + wide[2:, 1:-1] + wide[1:-1, :-2] + wide[1:-1, 2:]
    result[1:-1, 1:-1] = wide[1:-1, 1:-1] / 2 + neighbours / 8
    return result


def stencil(x: da.Array) -> da.Array:
    for _ in range(10):
        x = x.map_overlap(sweep, depth=1, boundary="periodic", dtype=float)
    return kept(x)


def elements(request: protocol.Request, x: Any) -> list[float]:
    return [float(x[row, column].compute()) for row, column in request["places"]]


def square_sum(_: protocol.Request, x: da.Array) -> list[float]:
    return [float((x * x).sum().compute())]


def values(_: protocol.Request, x: Iterable[Any]) -> list[float]:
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


def rows_of(path: str, block_info: Any = None) -> np.ndarray:
    """The rows of a block in an `.npy` file."""
    (start, end), _ = block_info[None]["array-location"]
    return np.array(np.load(path, mmap_mode="r")[start:end])


def beyond_memory(path: str, n: int) -> tuple[Any, ...]:
    # Blocks of 32 MB: several of them fit into a worker.
    rows = max((32 << 20) // (8 * n), 1)
    chunks = da.core.normalize_chunks((rows, n), shape=(n, n))
    x = da.map_blocks(rows_of, path, chunks=chunks, dtype=float, meta=np.empty((0, 0)))
    largest = abs(x - x.mean(axis=0)).max(axis=0).compute()
    return largest[1], largest[-1]


def square(request: protocol.Request) -> tuple[da.Array]:
    return (numbers(request["n"], request["n"]),)


def rows(request: protocol.Request) -> tuple[da.Array]:
    return (numbers(request["n"], request["n"], chunks=("auto", -1)),)


def tall(request: protocol.Request) -> tuple[da.Array]:
    return (numbers(request["n"], 64, chunks=("auto", -1)),)


def factors(request: protocol.Request) -> tuple[da.Array, da.Array]:
    return numbers(request["n"], request["n"]), numbers(request["n"], request["n"], 7, 23)


def in_folder(run: protocol.Case) -> protocol.Case:
    """A case with a place for a Zarr array, which is removed in the end."""

    def within(request: protocol.Request) -> protocol.Answer:
        with tempfile.TemporaryDirectory(dir=request["folder"]) as folder:
            return run(request | {"zarr": f"{folder}/numbers"})

    return within


def to_write(request: protocol.Request) -> tuple[da.Array, str]:
    return *square(request), request["zarr"]


def written(request: protocol.Request) -> tuple[str]:
    write_zarr(*to_write(request))
    return (request["zarr"],)


def case(prepare: Callable[..., Any], compute: Callable[..., Any], answer: Callable[..., Any]) -> protocol.Case:
    """`compute` is timed; its arguments, which `prepare` makes, and the `answer` from its last result are not."""

    def run(request: protocol.Request) -> protocol.Answer:
        arguments, last = prepare(request), None
        inputs = known_tasks()

        def once(_: int) -> tuple[bool, float]:
            nonlocal last
            # Dask answers with the last result for as long as it knows it.
            last = None
            while known_tasks() > inputs:
                time.sleep(0.01)
            before = time.perf_counter()
            last = compute(*arguments)
            return True, time.perf_counter() - before

        return {**protocol.timed(request, once), "answer": answer(request, last)}

    return run


def setup() -> None:
    global client
    client = Client(sys.argv[1])
    client.wait_for_workers(int(sys.argv[2]), timeout=30)


CASES = {
    "chain-sum": case(square, lambda x: [((x * 2 + 1) * x - 0.5).sum().compute()], values),
    "sin2-cos2": case(square, lambda x: [(da.sin(x) ** 2 + da.cos(x) ** 2).sum().compute()], values),
    "transpose-mean": case(square, lambda x: [(x + x.T).mean().compute()], values),
    "mean-std": case(square, mean_std, values),
    "stencil-10": case(square, stencil, elements),
    "normal-mean": case(lambda request: (request["n"],), normal, values),
    "matmul": case(factors, lambda x, y: kept(x @ y), elements),
    "qr-tall": case(tall, lambda x: kept(da.linalg.qr(x)[0]), square_sum),
    "svd-tall": case(tall, lambda x: kept(da.linalg.svd(x)[0]), square_sum),
    "svd-compressed": case(square, svd_compressed, values),
    "rechunk": case(rows, lambda x: kept(x.rechunk({0: -1, 1: "auto"})), elements),
    "zarr-write": in_folder(case(to_write, write_zarr, elements)),
    "zarr-read": in_folder(case(written, lambda path: [da.from_zarr(path).sum().compute()], values)),
    "small-blocks": case(lambda request: (request["n"],), small_blocks, values),
    "beyond-memory": case(lambda request: (request["path"], request["n"]), beyond_memory, values),
}


if __name__ == "__main__":
    protocol.serve(CASES, setup, lambda: client.close())
