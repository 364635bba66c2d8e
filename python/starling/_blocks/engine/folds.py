"""Sums, extremes and counts of blocks. Their results keep the reduced axes, with the length 1."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from numpy.lib.array_utils import normalize_axis_tuple

from starling._blocks.decline import require
from starling._blocks.engine import passes
from starling._blocks.engine.lazy import sample_of
from starling._blocks.engine.passes import Fold, Groups
from starling._blocks.engine.steps import cast


def axes_of(block: Any, axis: Any) -> tuple[int, ...]:
    require(type(axis) is not list, "NumPy takes no list of axes")
    return tuple(range(block.ndim)) if axis is None else normalize_axis_tuple(axis, block.ndim)


def count_dtype_for(count_max: int, dtype: Any) -> Any:
    """A smaller dtype for counts, if they fit one. Partial results often have more bytes of counts than of sums."""
    return np.min_scalar_type(count_max) if count_max < 1 << 16 else np.dtype(dtype)


def fold(
    block: Any,
    axes: tuple[int, ...],
    kind: Fold,
    skips_nan: bool,
    count_dtype: Any = None,
    groups: Groups | None = None,
) -> tuple[Any, Any]:
    """The result in the block's dtype, and with a `count_dtype` the number of elements that are not NaN. An extreme of
    only NaN is NaN."""
    dtype = block.dtype
    require(kind is not Fold.SUM or dtype.kind != "b", "a sum of booleans is a logical or")
    wide = block if dtype.kind == "f" or dtype == np.uint64 else cast(block, np.int64)
    values = _allocate(block, axes, dtype, groups)
    counts = None if count_dtype is None else _allocate(block, axes, count_dtype, groups)
    passes.reduce(wide, axes, kind, skips_nan, values, counts, groups)
    return values, counts


def count_true(block: Any, axes: tuple[int, ...]) -> Any:
    """The sum of a boolean block, in the smallest dtype."""
    counts = _allocate(block, axes, count_dtype_for(math.prod(block.shape[at] for at in axes), np.int64), None)
    passes.reduce(block, axes, Fold.SUM, False, None, counts)
    return counts


def _allocate(block: Any, axes: tuple[int, ...], dtype: Any, groups: Groups | None) -> Any:
    """The kept axes have their order in the block's memory. The axis of groups takes the place of the last reduced
    one."""
    shape, sample = [1 if axis in axes else length for axis, length in enumerate(block.shape)], sample_of(block)
    if groups is None:
        return np.empty_like(np.logical_or.reduce(np.isnan(sample), axes, keepdims=True), dtype, shape=shape)
    shape[axes[-1]] = groups.total
    return np.empty_like(np.isnan(sample), dtype, shape=shape)[..., None].swapaxes(axes[-1], -1)
