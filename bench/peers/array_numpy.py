"""The computations over arrays in NumPy, in one process.

Arguments: unused, and the number of threads for products and decompositions.
"""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable, Iterable
from typing import Any

os.environ["OPENBLAS_NUM_THREADS"] = sys.argv[2]

import numpy as np
import zarr

import protocol


def numbers(rows: int, columns: int, down: int = 31, right: int = 17) -> np.ndarray:
    places = np.arange(rows)[:, None] * down + np.arange(columns) * right
    return places % 1009 / 1009


def stencil(x: np.ndarray) -> np.ndarray:
    for _ in range(10):
        wide = np.pad(x, 1, "wrap")
        x = wide[1:-1, 1:-1] / 2 + (wide[:-2, 1:-1] + wide[2:, 1:-1] + wide[1:-1, :-2] + wide[1:-1, 2:]) / 8
    return x


def elements(request: protocol.Request, x: Any) -> list[float]:
    return [float(x[row, column]) for row, column in request["places"]]


def square_sum(_: protocol.Request, x: np.ndarray) -> list[float]:
    return [float(np.sum(x * x))]


def values(_: protocol.Request, x: Iterable[Any]) -> list[float]:
    return [float(value) for value in x]


def mean_std(x: np.ndarray) -> tuple[Any, ...]:
    mean, std = x.mean(axis=0), x.std(axis=0)
    return mean[1], std[1], mean[-1], std[-1]


def svd_compressed(x: np.ndarray) -> np.ndarray:
    """NumPy has no such function. These are the steps of the other systems: 20 directions, which are turned twice."""
    basis = np.linalg.qr(x @ np.random.default_rng(1).standard_normal((x.shape[1], 20)))[0]
    for _ in range(2):
        basis = np.linalg.qr(x @ np.linalg.qr(x.T @ basis)[0])[0]
    return np.linalg.svd(basis.T @ x, full_matrices=False)[1][:1]


def write_zarr(x: np.ndarray, path: str) -> Any:
    stored = zarr.create_array(
        path, shape=x.shape, dtype=x.dtype, chunks=(2048, 2048), compressors=None, overwrite=True
    )
    stored[...] = x
    return stored


def square(request: protocol.Request) -> tuple[np.ndarray]:
    return (numbers(request["n"], request["n"]),)


def tall(request: protocol.Request) -> tuple[np.ndarray]:
    return (numbers(request["n"], 64),)


def factors(request: protocol.Request) -> tuple[np.ndarray, np.ndarray]:
    return numbers(request["n"], request["n"]), numbers(request["n"], request["n"], 7, 23)


def in_folder(run: protocol.Case) -> protocol.Case:
    """A case with a place for a Zarr array, which is removed in the end."""

    def within(request: protocol.Request) -> protocol.Answer:
        with tempfile.TemporaryDirectory(dir=request["folder"]) as folder:
            return run(request | {"zarr": f"{folder}/numbers"})

    return within


def to_write(request: protocol.Request) -> tuple[np.ndarray, str]:
    return *square(request), request["zarr"]


def written(request: protocol.Request) -> tuple[str]:
    write_zarr(*to_write(request))
    return (request["zarr"],)


def case(prepare: Callable[..., Any], compute: Callable[..., Any], answer: Callable[..., Any]) -> protocol.Case:
    """`compute` is timed; its arguments, which `prepare` makes, and the `answer` from its last result are not."""

    def run(request: protocol.Request) -> protocol.Answer:
        arguments, last = prepare(request), None

        def once(_: int) -> bool:
            nonlocal last
            # The last result does not take memory from the next one.
            last = None
            last = compute(*arguments)
            return True

        return {**protocol.timed(request, once), "answer": answer(request, last)}

    return run


CASES = {
    "chain-sum": case(square, lambda x: [((x * 2 + 1) * x - 0.5).sum()], values),
    "sin2-cos2": case(square, lambda x: [(np.sin(x) ** 2 + np.cos(x) ** 2).sum()], values),
    "transpose-mean": case(square, lambda x: [(x + x.T).mean()], values),
    "mean-std": case(square, mean_std, values),
    "stencil-10": case(square, stencil, elements),
    "normal-mean": case(
        lambda request: (request["n"],), lambda n: [np.random.default_rng().standard_normal((n, n)).mean()], values
    ),
    "matmul": case(factors, lambda x, y: x @ y, elements),
    "qr-tall": case(tall, lambda x: np.linalg.qr(x)[0], square_sum),
    "svd-tall": case(tall, lambda x: np.linalg.svd(x, full_matrices=False)[0], square_sum),
    "svd-compressed": case(square, svd_compressed, values),
    "rechunk": case(square, np.asfortranarray, elements),
    "zarr-write": in_folder(case(to_write, write_zarr, elements)),
    "zarr-read": in_folder(case(written, lambda path: [zarr.open_array(path, mode="r")[...].sum()], values)),
}


if __name__ == "__main__":
    protocol.serve(CASES)
