"""Rules for quantiles and medians along one axis. NumPy takes each series by itself if some have NaN.

These rules sort all series at once. NumPy's own functions then tell the ranks for each number of values, and
interpolate between their elements, so the results keep their bits.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from typing import Any

import numpy as np

from starling._blocks.decline import require
from starling._blocks.engine import passes, steps
from starling._blocks.engine.lazy import as_block
from starling._dask_compat.block_functions import with_helpers


def dask_nanquantile(original: Any, block: Any, q: Any, **options: Any) -> Any:
    """Dask has a formula of its own for short series, and otherwise calls NumPy."""
    return with_helpers(original, np=_Numpy())(block, passes.force(q), **options)


class _Numpy:
    """Stands for the module in that function."""

    def nanquantile(self, *args: Any, **options: Any) -> Any:
        return quantile(np.nanquantile, *args, **options)

    def sort(self, block: Any, axis: int) -> Any:
        return _Series(block, axis).rows.reshape(block.shape)

    def __getattr__(self, name: str) -> Any:
        return getattr(np, name)


def quantile(
    original: Any,
    block: Any,
    q: Any,
    *,
    axis: Any,
    method: Any = "linear",
    keepdims: bool = False,
    weights: None = None,
) -> Any:
    q, series = passes.force(q), _Series(block, axis)
    require(weights is None, "the quantile has weights")
    require(type(q) is np.ndarray and q.dtype == np.float64 and q.ndim <= 1, "the quantiles are not of float64")

    def interpolate(rows: Any, count: int) -> Any:
        ranks = np.quantile(np.arange(count, dtype=float), q.ravel(), method=method)
        pairs = (series.rows[rows[:, None], [int(rank), min(int(rank) + 1, count - 1)]] for rank in ranks)
        return [np.quantile(pair, rank[None] % 1, axis=1)[0] for pair, rank in zip(pairs, ranks, strict=True)]

    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        # NumPy takes the dtype from the first series.
        dtype = original(series.rows[:1], q, axis=1, method=method).dtype
    return series.summarize(interpolate, q.shape, dtype, original is np.nanquantile, keepdims)


def median(original: Any, block: Any, *, axis: Any, keepdims: bool = False) -> Any:
    series = _Series(block, axis)

    def middle(rows: Any, count: int) -> Any:
        return series.rows[rows, (count - 1) // 2 : count // 2 + 1].mean(1)

    return series.summarize(middle, (), series.rows.dtype, original is np.nanmedian, keepdims)


def numbagg_median(_: Any, block: Any, *, axis: Any) -> Any:
    series = _Series(block, axis)

    def middle(rows: Any, count: int) -> Any:
        lower, upper = (series.rows[rows, rank].astype(float) for rank in ((count - 1) // 2, count // 2))
        return lower + 0.5 * (upper - lower)

    return series.summarize(middle, (), np.float64, skips_nan=True, keepdims=False, warns=False)


class _Series:
    """The sorted series of a block, as the rows of a matrix. NaN comes last."""

    def __init__(self, block: Any, axis: Any) -> None:
        block, axes = as_block(block), np.ravel(axis).tolist()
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
        require(not (ends > np.finfo(rows.dtype).max / 2).any(), "the interpolation may overflow")
        result = np.full((int(np.prod(shape)), len(rows)), np.nan, dtype)
        for count in np.unique(counts[counts > 0]).tolist():
            chosen = np.flatnonzero(counts == count)
            result[:, chosen] = statistic(chosen, count)
        if skips_nan and warns and not counts.all():
            warnings.warn("All-NaN slice encountered", RuntimeWarning, stacklevel=2)
        result = result.reshape(shape + self._shape)
        return np.expand_dims(result, len(shape) + self._axis) if keepdims else result
