"""The rule for xarray's `polyfit`, which solves one problem for each series if some have NaN.

All series share the matrix of terms, so one SVD gives an orthonormal basis. In that basis a complete series needs only
a product, and one with gaps a small system of normal equations, which is well conditioned unless most of it is missing.
"""

from __future__ import annotations

import importlib.util
from typing import Final

import numpy as np

from starling._blocks.decline import require, require_values
from starling._blocks.engine import passes, steps
from starling._blocks.engine.folds import fold
from starling._blocks.engine.lazy import Array, as_block, is_plain
from starling._blocks.engine.passes import SUM
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.known_functions import Example, Rounding, Rule, find_function, known_name

_CONDITION_MAX: Final = 1e6
"""For a worse matrix of terms, the original function decides on its rank."""
_GAPS_CONDITION_MAX: Final = 16
"""The normal equations of a series with gaps multiply the rounding errors by up to this."""
_SLAB_ELEMENTS: Final = 1 << 19
"""So many elements are fitted at once, and stay in the cache."""


def polyfit(
    original: Original,
    block: object,
    func1d: Original,
    func1d_axis: int,
    func1d_args: tuple[Array],
    func1d_kwargs: dict[str, float],
) -> Array:
    require(known_name(func1d) == "xarray:_nanpolyfit_1d", "the function of each series is not known")
    block = passes.force(as_block(block))
    (terms,) = func1d_args
    cutoff = func1d_kwargs.get("rcond")
    require(block.ndim == 2 and func1d_axis == 0 and block.dtype.kind == "f", "the series are not columns of floats")
    require(is_plain(terms) and terms.dtype == np.float64 and terms.ndim == 2, "the terms are not a matrix of float64")
    require(len(block) == len(terms) > terms.shape[1] and np.isfinite(terms).all(), "there are too few points")
    basis, scales, rotation = np.linalg.svd(terms, full_matrices=False)
    smallest = scales[0] * max(1 / _CONDITION_MAX, 2 * _GAPS_CONDITION_MAX * (cutoff or 0))
    require(scales[-1] > smallest, "the terms are poorly conditioned")
    result = np.full((terms.shape[1] + 1, block.shape[1]), np.nan, order="F")
    width = max(16, _SLAB_ELEMENTS // len(block))
    for start in range(0, block.shape[1], width):
        series, fits = block[:, start : start + width], result[:, start : start + width]
        weights, squares, counts, is_solved = _fit(series, basis)
        fits[:-1, is_solved] = (rotation.T / scales) @ weights[:, is_solved]
        fits[-1, is_solved] = squares[is_solved]
        for column in np.flatnonzero(~is_solved & (counts > 0)):
            fits[:, column] = func1d(series[:, column], terms, **func1d_kwargs)
    return result


def _fit(series: Array, basis: Array) -> tuple[Array, Array, Array, Array]:
    """For each column: its weights of the basis, its sum of squared residuals, its count, and whether it is solved."""
    length, rank = basis.shape
    is_missing = steps.apply(np.isnan, series)
    sums, counts = (output[0] for output in fold(series, (0,), SUM, True, np.int64))
    require_values(np.isfinite(sums).all(), "a series has infinities")
    values = passes.force(steps.cast(steps.where(is_missing, 0, series), np.float64))
    weights, is_solved = basis.T @ values, counts == length
    if len(ragged := np.flatnonzero((counts > rank) & ~is_solved)):
        products = (basis[:, :, None] * basis[:, None, :]).reshape(length, -1)
        systems = (~np.isnan(series[:, ragged]).T @ products).reshape(-1, rank, rank)
        eigenvalues = np.linalg.eigvalsh(systems)
        is_stable = eigenvalues[:, 0] * _GAPS_CONDITION_MAX > eigenvalues[:, -1]
        ragged = ragged[is_stable]
        weights[:, ragged] = np.linalg.solve(systems[is_stable], weights[:, ragged].T[..., None])[..., 0].T
        is_solved[ragged] = True
    residuals = steps.apply(np.subtract, series, basis @ weights)
    squares, _ = fold(steps.apply(np.square, residuals), (0,), SUM, True)
    return weights, squares[0], counts, is_solved


def _fit_example(_: Original, block: Array) -> Example:
    require(importlib.util.find_spec("xarray"), "the function of each series is not known")
    importlib.import_module("xarray.core.nputils")
    terms = np.vander(np.linspace(-1, 1, 20), 2)
    return example(block.reshape(20, 6), find_function("xarray:_nanpolyfit_1d"), 0, (terms,), {})


pure("dask.array.routines", "_inner_apply_along_axis", Rule(polyfit, _fit_example, rounding=Rounding.FIT))
pure("xarray.core.nputils", "_nanpolyfit_1d")
