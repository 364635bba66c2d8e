"""Rules for quantiles and medians along one axis. NumPy takes each series by itself if some have NaN.

These rules sort all series at once. NumPy's own functions then tell the ranks for each number of values, and
interpolate between their elements, so the results keep their bits.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from typing import Any

import numpy as np

from starling._blocks.decline import require, require_values
from starling._blocks.engine import passes, steps
from starling._blocks.engine.lazy import Array, Block, as_block
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.block_functions import helper_of, with_helpers
from starling._dask_compat.known_functions import Example, Rule


def dask_nanquantile(original: Original, block: object, q: Any, **options: Any) -> Any:
    """Dask has a formula of its own for short series, and otherwise calls NumPy."""
    return with_helpers(original, np=_Numpy())(block, passes.force(q), **options)


class _Numpy:
    """Stands for the module in that function."""

    def nanquantile(self, *args: Any, **options: Any) -> Any:
        return quantile(np.nanquantile, *args, **options)

    def sort(self, block: Block, axis: int) -> Any:
        return _Series(block, axis).rows.reshape(block.shape)

    def __getattr__(self, name: str) -> Any:
        return getattr(np, name)


def quantile(
    original: Original,
    block: object,
    q: Any,
    *,
    axis: Any,
    method: Any = "linear",
    keepdims: bool = False,
    weights: None = None,
) -> Any:
    q = passes.force(q)
    series = _Series(block, axis)
    require(weights is None, "the quantile has weights")
    require(type(q) is np.ndarray and q.dtype == np.float64 and q.ndim <= 1, "the quantiles are not of float64")

    def interpolate(rows: Array, count: int) -> Any:
        ranks = np.quantile(np.arange(count, dtype=float), q.ravel(), method=method)
        pairs = (series.rows[rows[:, None], [int(rank), min(int(rank) + 1, count - 1)]] for rank in ranks)
        return [np.quantile(pair, rank[None] % 1, axis=1)[0] for pair, rank in zip(pairs, ranks, strict=True)]

    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        # NumPy takes the dtype from the first series.
        dtype = original(series.rows[:1], q, axis=1, method=method).dtype
    return series.summarize(interpolate, q.shape, dtype, original is np.nanquantile, keepdims)


def median(original: Original, block: object, *, axis: Any, keepdims: bool = False) -> Any:
    series = _Series(block, axis)

    def middle(rows: Array, count: int) -> Any:
        return series.rows[rows, (count - 1) // 2 : count // 2 + 1].mean(1)

    return series.summarize(middle, (), series.rows.dtype, original is np.nanmedian, keepdims)


def numbagg_median(_: Original, block: object, *, axis: Any) -> Any:
    series = _Series(block, axis)

    def middle(rows: Array, count: int) -> Any:
        lower, upper = (series.rows[rows, rank].astype(float) for rank in ((count - 1) // 2, count // 2))
        return lower + 0.5 * (upper - lower)

    return series.summarize(middle, (), np.float64, skips_nan=True, keepdims=False, warns=False)


class _Series:
    """The sorted series of a block, as the rows of a matrix. NaN comes last."""

    def __init__(self, block: object, axis: Any) -> None:
        block = as_block(block)
        axes = np.ravel(axis).tolist()
        require(block.dtype.kind == "f" and len(axes) == 1 < block.ndim, "the series are not floats along one axis")
        require(type(axes[0]) is int and -block.ndim <= axes[0] < block.ndim, "NumPy refuses the axis")
        self._axis = axes[0] % block.ndim
        moved = steps.transpose(block, [*(at for at in range(block.ndim) if at != self._axis), self._axis])
        self._shape, copy = moved.shape[:-1], np.empty(moved.shape, block.dtype)
        passes.store(moved, copy)
        self.rows = copy.reshape(-1, moved.shape[-1])
        self.rows.sort()

    def summarize(
        self,
        statistic: Callable[[Any, int], Any],
        shape: tuple[int, ...],
        dtype: Any,
        skips_nan: bool,
        keepdims: bool,
        warns: bool = True,
    ) -> Any:
        """`statistic` takes the numbers of some rows, and the count of their values. It gives `shape` results for
        each."""
        rows, counts = self.rows, np.full(len(self.rows), self.rows.shape[1])
        is_ragged = np.isnan(rows[:, -1])
        counts[is_ragged] = 0
        if skips_nan:
            is_ragged &= ~np.isnan(rows[:, 0])
            counts[is_ragged] = rows.shape[1] - np.isnan(rows[is_ragged]).sum(1)
        ends = np.abs([rows[:, 0], rows[np.arange(len(rows)), counts - 1]])
        require_values(not (ends > np.finfo(rows.dtype).max / 2).any(), "the interpolation may overflow")
        result = np.full((int(np.prod(shape)), len(rows)), np.nan, dtype)
        for count in np.unique(counts[counts > 0]).tolist():
            chosen = np.flatnonzero(counts == count)
            result[:, chosen] = statistic(chosen, count)
        if skips_nan and warns and not counts.all():
            warnings.warn("All-NaN slice encountered", RuntimeWarning, stacklevel=2)
        result = result.reshape(shape + self._shape)
        return np.expand_dims(result, len(shape) + self._axis) if keepdims else result


def _quantiles_example(_: Original, block: Array) -> Example:
    return example(block, np.array([0.3, 0.9]), axis=(2,))


def _numbagg_example(original: Original, block: Array) -> Example:
    """Numba would compile for seconds, so numbagg's kernel runs as plain Python."""
    kernel = helper_of(original, "nanquantile").func

    def quantile_of(series: Array, quantile: float) -> Array:
        result = np.empty(1)
        kernel(series.astype(float), np.array([quantile]), result)
        return result.squeeze()

    def nanquantile(array: Array, quantiles: float, axis: int) -> Array:
        return np.apply_along_axis(quantile_of, axis, array, quantiles)

    return Example([block], {"axis": 1}, function=with_helpers(original, nanquantile=nanquantile))


pure("dask.array.reductions", "_custom_nanquantile", Rule(dask_nanquantile, _quantiles_example, helpers=("np",)))
pure(
    "numbagg.funcs", "nanmedian", Rule(numbagg_median, _numbagg_example, helpers=("nanquantile",), is_for_any_size=True)
)
for _name in "median", "nanmedian":
    pure("numpy", _name, Rule(median, lambda _, block: example(block, axis=[1])))
for _name in "quantile", "nanquantile":
    pure("numpy", _name, Rule(quantile, _quantiles_example))
