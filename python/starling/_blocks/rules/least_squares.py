"""The rule for xarray's `polyfit`. If the data has NaN, xarray calls `np.linalg.lstsq` separately for each series.

All series share one design matrix, called `terms`, which has a column for each term of the polynomial. So this rule
computes a single SVD, and fits all series in the orthonormal basis that the SVD gives:

- A series without NaN needs only a matrix product.
- A series with gaps (NaN) needs a small system of normal equations. That system is well conditioned unless most of the
  series is missing.
"""

from __future__ import annotations

import importlib.util
from typing import Final, NamedTuple

import numpy as np

from starling._blocks.decline import require, require_values
from starling._blocks.engine import passes, steps
from starling._blocks.engine.folds import fold
from starling._blocks.engine.lazy import Array, as_block, is_plain
from starling._blocks.engine.passes import SUM
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.known_functions import Example, Rounding, Rule, find_function, known_name

_CONDITION_MAX: Final = 1e6
"""The largest condition number of the design matrix. Above it the rule declines, and `lstsq` determines the rank."""
_GAPS_CONDITION_MAX: Final = 16
"""The limit on the condition number of the normal equations, which is the factor by which rounding errors can grow."""
_SLAB_ELEMENTS: Final = 1 << 19
"""The number of elements that are fitted in one batch, so that the batch stays in the CPU cache."""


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

    basis, singular_values, right_vectors = np.linalg.svd(terms, full_matrices=False)
    # `lstsq` treats a singular value as zero if its ratio to the largest is below the cutoff. This rule never does, so
    # it stays clear of the cutoff, with a margin for gaps, which can lower that ratio.
    cutoff_with_margin = 2 * _GAPS_CONDITION_MAX * (cutoff or 0)
    ratio_min = max(1 / _CONDITION_MAX, cutoff_with_margin)
    require(singular_values[-1] > singular_values[0] * ratio_min, "the terms are poorly conditioned")

    # Each column has the coefficients of one series, followed by its sum of squared residuals.
    result = np.full((terms.shape[1] + 1, block.shape[1]), np.nan, order="F")
    width = max(16, _SLAB_ELEMENTS // len(block))
    for start in range(0, block.shape[1], width):
        series = block[:, start : start + width]
        fits = result[:, start : start + width]
        fit = _fit_in_basis(series, basis)
        is_solved = fit.is_solved
        fits[:-1, is_solved] = (right_vectors.T / singular_values) @ fit.coordinates[:, is_solved]
        fits[-1, is_solved] = fit.residual_sums[is_solved]
        # xarray's own function fits the other series, except those that are all NaN.
        for column in np.flatnonzero(~is_solved & (fit.counts > 0)):
            fits[:, column] = func1d(series[:, column], terms, **func1d_kwargs)
    return result


class _BasisFit(NamedTuple):
    """The fits of several series. The last axis of each array has one entry for each series."""

    coordinates: Array
    """The coefficients with respect to the orthonormal basis."""
    residual_sums: Array
    """The sums of squared residuals."""
    counts: Array
    """The numbers of values that are not NaN."""
    is_solved: Array
    """False for a series with too few values or poorly conditioned equations. Only its count is then valid."""


def _fit_in_basis(series: Array, basis: Array) -> _BasisFit:
    """Fits each column of `series` as a linear combination of the orthonormal columns of `basis`."""
    length, rank = basis.shape
    is_missing = steps.apply(np.isnan, series)
    sums, counts = fold(series, (0,), SUM, skips_nan=True, count_dtype=np.int64)
    # `fold` keeps the reduced axis.
    sums = sums[0]
    counts = counts[0]
    require_values(np.isfinite(sums).all(), "a series has infinities")
    values = passes.force(steps.cast(steps.where(is_missing, 0, series), np.float64))
    # This projection solves a complete series. With gaps, it is the right-hand side of the normal equations.
    coordinates = basis.T @ values
    is_solved = counts == length

    columns_with_gaps = np.flatnonzero((counts > rank) & ~is_solved)
    if len(columns_with_gaps):
        matrices = _build_normal_matrices(series, columns_with_gaps, basis)
        eigenvalues = np.linalg.eigvalsh(matrices)
        is_stable = eigenvalues[:, 0] * _GAPS_CONDITION_MAX > eigenvalues[:, -1]
        stable_columns = columns_with_gaps[is_stable]
        # `solve` takes and returns a stack of column vectors, with the shape (series, rank, 1).
        right_sides = coordinates[:, stable_columns].T[..., None]
        solutions = np.linalg.solve(matrices[is_stable], right_sides)
        coordinates[:, stable_columns] = solutions[..., 0].T
        is_solved[stable_columns] = True

    residuals = steps.apply(np.subtract, series, basis @ coordinates)
    residual_sums, _ = fold(steps.apply(np.square, residuals), (0,), SUM, skips_nan=True)
    return _BasisFit(coordinates, residual_sums[0], counts, is_solved)


def _build_normal_matrices(series: Array, columns: Array, basis: Array) -> Array:
    """Returns `B.T @ B` for each of these columns, where `B` has the rows of `basis` at which the column is not NaN."""
    length, rank = basis.shape
    # `B.T @ B` is the sum of the outer products of B's rows, so one matrix product gives it for all columns.
    outer_products = (basis[:, :, None] * basis[:, None, :]).reshape(length, -1)
    is_present = ~np.isnan(series[:, columns]).T
    matrices: Array = is_present @ outer_products
    return matrices.reshape(-1, rank, rank)


def _fit_example(_: Original, block: Array) -> Example:
    require(importlib.util.find_spec("xarray"), "the function of each series is not known")
    importlib.import_module("xarray.core.nputils")
    terms = np.vander(np.linspace(-1, 1, 20), 2)
    return example(block.reshape(20, 6), find_function("xarray:_nanpolyfit_1d"), 0, (terms,), {})


pure("dask.array.routines", "_inner_apply_along_axis", Rule(polyfit, _fit_example, rounding=Rounding.FIT))
pure("xarray.core.nputils", "_nanpolyfit_1d")
