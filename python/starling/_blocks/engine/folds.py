"""Sums, extremes and counts of blocks. Their results keep the reduced axes, with the length 1."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from starling._blocks.decline import require
from starling._blocks.engine import passes
from starling._blocks.engine.lazy import Array, Block, DType, sample_of
from starling._blocks.engine.passes import MAX, MIN, SUM, Fold, Groups
from starling._blocks.engine.steps import cast


def axes_of(block: Block, axis: Any) -> tuple[int, ...]:
    require(type(axis) is not list, "NumPy takes no list of axes")
    return tuple(range(block.ndim)) if axis is None else np.lib.array_utils.normalize_axis_tuple(axis, block.ndim)


def count_dtype_for(count_max: int, dtype: DTypeLike) -> DType:
    """A smaller dtype for counts, if they fit one. Partial results often have more bytes of counts than of sums."""
    return np.min_scalar_type(count_max) if count_max < 1 << 16 else np.dtype(dtype)


def fold(
    block: Block,
    axes: tuple[int, ...],
    kind: Fold,
    skips_nan: bool,
    count_dtype: DTypeLike | None = None,
    groups: Groups | None = None,
) -> tuple[Array, Any]:
    """The result in the block's dtype, and with a `count_dtype` the number of elements that are not NaN. An extreme of
    only NaN is NaN."""
    dtype = block.dtype
    require(kind is not SUM or dtype.kind != "b", "a sum of booleans is a logical or")
    if dtype.kind == "b" and kind in (MIN, MAX) and count_dtype is None and groups is None:
        if type(block) is np.ndarray:
            # NumPy stops at the first element that decides.
            return (np.logical_or if kind is MAX else np.logical_and).reduce(block, axes, keepdims=True), None
        # Counting reads each element as one byte.
        needed = 1 if kind is MAX else math.prod(block.shape[axis] for axis in axes)
        return count_true(block, axes) >= needed, None
    wide = block if dtype.kind == "f" or dtype == np.uint64 else cast(block, np.int64)
    values = _allocate(block, axes, dtype, groups)
    counts = None if count_dtype is None else _allocate(block, axes, count_dtype, groups)
    passes.reduce(wide, axes, kind, skips_nan, values, counts, groups)
    return values, counts


def count_true(block: Block, axes: tuple[int, ...]) -> Array:
    """The sum of a boolean block, in the smallest dtype."""
    counts = _allocate(block, axes, count_dtype_for(math.prod(block.shape[at] for at in axes), np.int64), None)
    passes.reduce(block, axes, SUM, False, None, counts)
    return counts


def _allocate(block: Block, axes: tuple[int, ...], dtype: DTypeLike, groups: Groups | None) -> Array:
    """The kept axes have their order in the block's memory. The axis of groups takes the place of the last reduced
    one."""
    shape = [1 if axis in axes else length for axis, length in enumerate(block.shape)]
    sample = sample_of(block)
    if groups is None:
        reduced = np.logical_or.reduce(np.isnan(sample), axes, keepdims=True)
        output: Array = np.empty_like(reduced, dtype, shape=shape)
    else:
        shape[axes[-1]] = groups.total
        output = np.empty_like(np.isnan(sample), dtype, shape=shape)[..., None].swapaxes(axes[-1], -1)
    return output
