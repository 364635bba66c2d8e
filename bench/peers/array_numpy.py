"""The array benchmarks on NumPy, in one process.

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


def make_matrix(rows: int, columns: int, row_step: int = 31, column_step: int = 17) -> np.ndarray:
    offsets = np.arange(rows)[:, None] * row_step + np.arange(columns) * column_step
    return offsets % 1009 / 1009


def stencil(x: np.ndarray) -> np.ndarray:
    for _ in range(10):
        padded = np.pad(x, 1, "wrap")
        x = padded[1:-1, 1:-1] / 2 + (padded[:-2, 1:-1] + padded[2:, 1:-1] + padded[1:-1, :-2] + padded[1:-1, 2:]) / 8
    return x


def sample_elements(request: protocol.Request, x: Any) -> list[float]:
    return [float(x[row, column]) for row, column in request["places"]]


def square_sum(_: protocol.Request, x: np.ndarray) -> list[float]:
    return [float(np.sum(x * x))]


def as_floats(_: protocol.Request, x: Iterable[Any]) -> list[float]:
    return [float(value) for value in x]


def mean_std(x: np.ndarray) -> tuple[Any, ...]:
    mean, std = x.mean(axis=0), x.std(axis=0)
    return mean[1], std[1], mean[-1], std[-1]


def svd_compressed(x: np.ndarray) -> np.ndarray:
    """Randomized SVD, which NumPy lacks. As in the other systems, it uses 20 samples and two power iterations."""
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


def square_input(request: protocol.Request) -> tuple[np.ndarray]:
    return (make_matrix(request["n"], request["n"]),)


def tall_input(request: protocol.Request) -> tuple[np.ndarray]:
    return (make_matrix(request["n"], 64),)


def matmul_inputs(request: protocol.Request) -> tuple[np.ndarray, np.ndarray]:
    return make_matrix(request["n"], request["n"]), make_matrix(request["n"], request["n"], 7, 23)


def with_zarr_path(run: protocol.Case) -> protocol.Case:
    """Wraps a case so that its request has a temporary path for a Zarr array."""

    def run_with_path(request: protocol.Request) -> protocol.Answer:
        with tempfile.TemporaryDirectory(dir=request["folder"]) as folder:
            return run(request | {"zarr": f"{folder}/numbers"})

    return run_with_path


def zarr_write_inputs(request: protocol.Request) -> tuple[np.ndarray, str]:
    return *square_input(request), request["zarr"]


def zarr_read_inputs(request: protocol.Request) -> tuple[str]:
    write_zarr(*zarr_write_inputs(request))
    return (request["zarr"],)


def case(prepare: Callable[..., Any], compute: Callable[..., Any], answer: Callable[..., Any]) -> protocol.Case:
    """Builds a case that times only `compute`. `prepare` creates its arguments; `answer` summarizes its last result."""

    def run(request: protocol.Request) -> protocol.Answer:
        arguments, last_result = prepare(request), None

        def run_once(_: int) -> bool:
            nonlocal last_result
            # Free the previous result before computing the next one.
            last_result = None
            last_result = compute(*arguments)
            return True

        return {**protocol.timed(request, run_once), "answer": answer(request, last_result)}

    return run


CASES = {
    "chain-sum": case(square_input, lambda x: [((x * 2 + 1) * x - 0.5).sum()], as_floats),
    "sin2-cos2": case(square_input, lambda x: [(np.sin(x) ** 2 + np.cos(x) ** 2).sum()], as_floats),
    "transpose-mean": case(square_input, lambda x: [(x + x.T).mean()], as_floats),
    "mean-std": case(square_input, mean_std, as_floats),
    "stencil-10": case(square_input, stencil, sample_elements),
    "normal-mean": case(
        lambda request: (request["n"],), lambda n: [np.random.default_rng().standard_normal((n, n)).mean()], as_floats
    ),
    "matmul": case(matmul_inputs, lambda x, y: x @ y, sample_elements),
    "qr-tall": case(tall_input, lambda x: np.linalg.qr(x)[0], square_sum),
    "svd-tall": case(tall_input, lambda x: np.linalg.svd(x, full_matrices=False)[0], square_sum),
    "svd-compressed": case(square_input, svd_compressed, as_floats),
    "rechunk": case(square_input, np.asfortranarray, sample_elements),
    "zarr-write": with_zarr_path(case(zarr_write_inputs, write_zarr, sample_elements)),
    "zarr-read": with_zarr_path(
        case(zarr_read_inputs, lambda path: [zarr.open_array(path, mode="r")[...].sum()], as_floats)
    ),
}


if __name__ == "__main__":
    protocol.serve(CASES)
