"""Rules for quantiles and medians. NumPy takes each series by itself if some have NaN.

These rules select from all series at once. Each library interpolates by its own formula, and the results keep its bits.
"""

from __future__ import annotations

import functools
import math
import types
import warnings
from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.decline import require
from starling._blocks.engine import passes, steps
from starling._blocks.engine.folds import axes_of
from starling._blocks.engine.lazy import Array, Block, as_block
from starling._blocks.engine.ranks import select
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.block_functions import helper_of, with_helpers
from starling._dask_compat.known_functions import Example, Rule

_DASK_LENGTH_MAX: Final = 1000
"""Dask has a formula of its own for series up to this length, and otherwise calls NumPy."""
_NOT_FLOATS: Final = "the series are not of floats"


def median(original: Original, block: object, *, axis: Any, keepdims: bool = False) -> Array:
    block = as_block(block)
    axes = _series_axes(block, axis)
    (lower, upper), counts = select(as_floats(block), axes, lambda counts: ranks_around((counts[None] - 1) / 2))
    result = np.add(lower, upper, dtype=block.dtype if block.dtype.kind == "f" else float, order="C")
    result /= 2
    return _finish_as_numpy(result, counts, block, axes, original is np.nanmedian, keepdims)


def quantile(
    original: Original,
    block: object,
    q: object,
    *,
    axis: Any,
    method: Any = "linear",
    keepdims: bool = False,
    weights: None = None,
) -> Array:
    block = as_block(block)
    axes = _series_axes(block, axis)
    quantiles = _as_quantiles(q)
    require(weights is None, "the quantile has weights")
    require(block.dtype.kind == "f", _NOT_FLOATS)

    def find_ranks(counts: Array) -> Array:
        # NumPy computes with the next element even at a whole position.
        lower = np.floor(_find_positions(quantiles, counts, method))
        return np.concatenate([lower, lower + 1])

    values, counts = select(block, axes, find_ranks)
    lower, upper = np.split(values, 2)
    result = interpolate_between(lower, upper, _fractions_of(_find_positions(quantiles, counts, method)))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        # NumPy takes the dtype from the first series.
        first = np.full((1, 2), 0 if counts.flat[0] else np.nan, block.dtype)
        dtype = original(first, quantiles, axis=1, method=method).dtype
    result = np.ascontiguousarray(result, dtype).reshape(quantiles.shape + counts.shape)
    return _finish_as_numpy(result, counts, block, axes, original is np.nanquantile, keepdims)


def dask_nanquantile(
    _: Original,
    block: object,
    q: object,
    *,
    axis: Sequence[int],
    method: str = "linear",
    keepdims: bool = False,
    weights: None = None,
) -> Array:
    block = as_block(block)
    require(weights is None, "the quantile has weights")
    if method != "linear" or list(axis) != [block.ndim - 1] or block.shape[-1] > _DASK_LENGTH_MAX:
        return quantile(np.nanquantile, block, q, axis=axis, method=method, keepdims=keepdims)
    quantiles = _as_quantiles(q)
    lower, upper, positions = _select_linear(block, axis, quantiles)
    fractions = _fractions_of(positions)
    weighted = upper * np.where(fractions == 0, 1, fractions) + lower * (np.ceil(positions) - positions)
    result = np.ascontiguousarray(weighted).reshape(quantiles.shape + block.shape[:-1])
    return result[..., None] if keepdims else result


def numbagg_quantile(_: Original, block: object, q: object, *, axis: Any) -> Array:
    quantiles = _as_quantiles(q)
    lower, upper, positions = _select_linear(as_block(block), axis, quantiles)
    result: Array = lower + _fractions_of(positions) * np.subtract(upper, lower, dtype=float)
    return result.reshape(quantiles.shape + result.shape[1:])


def numbagg_median(original: Original, block: object, *, axis: Any) -> Array:
    return numbagg_quantile(original, block, np.array(0.5), axis=axis)


def xclim_percentiles(
    _: Original, block: object, *, percentiles: Sequence[float], alpha: float = 1, beta: float = 1, copy: bool = True
) -> Array:
    block = as_block(block)
    require(block.dtype.kind == "f", _NOT_FLOATS)
    require(block.shape[-1] > 1, "the series have one element")
    quantiles = _as_quantiles(np.array([percentile / 100.0 for percentile in percentiles]))[:, None]

    def find_positions(counts: Array) -> Array:
        positions: Array = counts.ravel() * quantiles + (alpha + quantiles * (1 - alpha - beta)) - 1
        return positions.reshape(-1, *counts.shape)

    def find_ranks(counts: Array) -> Array:
        lower = np.floor(find_positions(counts))
        return np.concatenate([lower, lower + 1])

    axes = _series_axes(block, -1)
    values, counts = select(block, axes, find_ranks)
    lower, upper = np.split(values, 2)
    result = interpolate_between(lower, upper, _fractions_of(find_positions(counts)))
    return np.moveaxis(_finish_as_numpy(result, counts, block, axes, skips_nan=True, keepdims=False), 0, -1)


def as_floats(block: Block) -> Block:
    """In the smallest type that holds its values as well as `float64`."""
    require(block.dtype != bool, "the series are of booleans")
    return steps.cast(block, np.promote_types(block.dtype, np.float32))


def ranks_around(positions: Array) -> Array:
    """The ranks below the positions, followed by those above."""
    return np.concatenate([np.floor(positions), np.ceil(positions)])


def interpolate_between(lower: Array, upper: Array, fractions: Array) -> Array:
    """From the nearer end, as NumPy, flox and xclim do."""
    spans = upper - lower
    result: Array = np.where(fractions < 0.5, lower + spans * fractions, upper - spans * (1 - fractions))
    return result


def _fractions_of(positions: Array) -> Array:
    fractions: Array = positions - np.floor(positions)
    return fractions


def _series_axes(block: Block, axis: Any) -> tuple[int, ...]:
    axes = axes_of(block, tuple(axis) if isinstance(axis, list) else axis)
    require(0 < len(axes) < block.ndim, "the block is a single series")
    return axes


def _as_quantiles(q: object) -> Array:
    quantiles: Array = passes.force(q)
    require(type(quantiles) is np.ndarray and quantiles.dtype == np.float64, "the quantiles are not of float64")
    require(quantiles.size and quantiles.ndim <= 1, "the quantiles are not a vector")
    require(np.all((quantiles >= 0) & (quantiles <= 1)), "a quantile is not between 0 and 1")
    return quantiles


def _select_linear(block: Block, axis: Any, quantiles: Array) -> tuple[Array, Array, Array]:
    """The elements below and above each position, and the positions."""
    axes = _series_axes(block, axis)
    values, counts = select(as_floats(block), axes, lambda counts: ranks_around(_find_positions(quantiles, counts)))
    lower, upper = np.split(values, 2)
    return lower, upper, _find_positions(quantiles, counts)


def _find_positions(quantiles: Array, counts: Array, method: str = "linear") -> Array:
    """For each quantile and each count, its fractional rank."""
    if method == "linear":
        return np.asarray(np.multiply.outer(quantiles.ravel(), counts - 1))
    distinct, inverse = np.unique(counts.ravel(), return_inverse=True)
    table = np.array([_positions_by_numpy(tuple(quantiles.flat), count, method) for count in distinct.tolist()])
    return np.asarray(table.T[:, inverse.reshape(counts.shape)])


@functools.lru_cache(2048)
def _positions_by_numpy(quantiles: tuple[float, ...], count: int, method: Any) -> Array:
    return np.asarray(np.quantile(np.arange(max(count, 1), dtype=float), quantiles, method=method))


def _finish_as_numpy(
    result: Array, counts: Array, block: Block, axes: Sequence[int], skips_nan: bool, keepdims: bool
) -> Array:
    if not skips_nan:
        np.copyto(result, np.nan, where=counts < math.prod(block.shape[axis] for axis in axes))
    elif not counts.all():
        warnings.warn("All-NaN slice encountered", RuntimeWarning, stacklevel=3)
    return np.expand_dims(result, [axis - block.ndim for axis in axes]) if keepdims else result


def _quantiles_example(_: Original, block: Array) -> Example:
    return example(block, np.array([0.3, 0.9]), axis=(2,))


def _interpret_numbagg(compiled: Any) -> Original:
    """Numba would compile for seconds, so numbagg's kernel runs as plain Python."""

    def quantile_of(series: Array, quantile: float) -> Array:
        result = np.empty(1)
        compiled.func(series.astype(float), np.array([quantile]), result)
        return result.squeeze()

    return lambda array, quantiles, axis: np.apply_along_axis(quantile_of, axis, array, quantiles)


def _numbagg_example(original: Original, block: Array) -> Example:
    nanquantile = _interpret_numbagg(helper_of(original, "nanquantile"))
    return Example([block], {"axis": 1}, function=with_helpers(original, nanquantile=nanquantile))


def _dask_numbagg_example(original: Original, block: Array) -> Example:
    numbagg = types.SimpleNamespace(nanquantile=_interpret_numbagg(helper_of(original, "numbagg").nanquantile))
    return Example([block, np.array(0.3)], {"axis": 1}, function=with_helpers(original, numbagg=numbagg))


def _xclim_example(_: Original, block: Array) -> Example:
    return example(block, percentiles=[1, 30, 75, 99], alpha=1 / 3, beta=1 / 3)


pure("dask.array.reductions", "_custom_nanquantile", Rule(dask_nanquantile, _quantiles_example))
pure(
    "dask.array.reductions",
    "_numbagg_nanquantile",
    Rule(numbagg_quantile, _dask_numbagg_example, helpers=("numbagg",), is_for_any_size=True),
)
pure("xclim.core.utils", "calc_perc", Rule(xclim_percentiles, _xclim_example), positional_max=1)
pure(
    "numbagg.funcs", "nanmedian", Rule(numbagg_median, _numbagg_example, helpers=("nanquantile",), is_for_any_size=True)
)
for _name in "median", "nanmedian":
    pure("numpy", _name, Rule(median, lambda _, block: example(block, axis=[1])))
for _name in "quantile", "nanquantile":
    pure("numpy", _name, Rule(quantile, _quantiles_example))
