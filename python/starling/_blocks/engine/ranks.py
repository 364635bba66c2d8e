"""Selects the elements of given ranks from each series of a block, for medians and quantiles."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeAlias

import numpy as np

from starling._blocks.decline import require_values
from starling._blocks.engine import library, passes, steps
from starling._blocks.engine.lazy import Array, Block, axes_in_memory

RankFinder: TypeAlias = Callable[[Array], Array]
"""Takes a vector of counts, each at least 1. Gives a matrix of whole ranks, with a column for each count."""

_NETWORK_BYTES_MAX: Final = 2048
"""NumPy sorts a longer series faster than the sorting network, whose tile then leaves the L1 cache."""
_NETWORK_SERIES_MIN: Final = 16
"""With fewer series, most of the network's lanes are idle."""


class RankSelection(NamedTuple):
    values: Array
    """For each row of ranks, an array with the kept axes. It has NaN for a series without numbers."""
    counts: Array
    """The number of elements of each series that are not NaN."""


def select(block: Block, axes: Sequence[int], find_ranks: RankFinder, members: Array | None = None) -> RankSelection:
    """For floats. With `members`, a series has only these indices of its single axis.

    Declines values between which an interpolation may overflow, since libraries then differ.
    """
    whole_length = math.prod(block.shape[axis] for axis in axes)
    length = whole_length if members is None else len(members)
    is_short = length * block.dtype.itemsize <= _NETWORK_BYTES_MAX
    if is_short and block.size >= _NETWORK_SERIES_MIN * whole_length:
        values, counts = _select_by_network(passes.view_of(block), axes, find_ranks, members)
    elif members is None:
        values, counts = _select_by_sort(block, axes, find_ranks)
    else:
        # `take` would first copy a whole block that is not contiguous.
        chosen = passes.view_of(block).swapaxes(0, axes[0])[members].swapaxes(0, axes[0])
        values, counts = _select_by_sort(chosen, axes, find_ranks)
    if not counts.all():
        np.copyto(values, np.nan, where=counts == 0)
    limit = np.finfo(values.dtype).max / 2
    may_overflow = np.fmax.reduce(values, None) > limit or np.fmin.reduce(values, None) < -limit
    require_values(not may_overflow, "the interpolation may overflow")
    return RankSelection(values, counts)


def _select_by_network(
    array: Array, axes: Sequence[int], find_ranks: RankFinder, members: Array | None
) -> RankSelection:
    kept = [axis for axis in axes_in_memory(array) if axis not in axes]
    row_offsets = _offsets(array, kept[:-1])
    member_offsets = _offsets(array, axes)
    if members is not None:
        member_offsets = member_offsets[members]
    ranks = _ranks_for(np.arange(len(member_offsets) + 1), find_ranks)
    counts = np.zeros([array.shape[axis] for axis in kept], np.int32)
    values = np.empty((len(ranks), *counts.shape), array.dtype)
    selection = library.pack(
        *(array.ctypes.data, array.itemsize),
        *(row_offsets.ctypes.data, len(row_offsets)),
        *(array.strides[kept[-1]], array.shape[kept[-1]]),
        *(member_offsets.ctypes.data, len(member_offsets)),
        *(ranks.ctypes.data, len(ranks)),
        *(values.ctypes.data, counts.ctypes.data),
    )
    library.find_kernel("select_ranks")(selection)
    order = np.argsort(kept)
    return RankSelection(values.transpose(0, *(order + 1)), counts.transpose(*order))


def _offsets(array: Array, axes: Sequence[int]) -> Array:
    """In bytes, for all indices of these axes."""
    offsets: Array = np.zeros(1, np.int64)
    for axis in axes:
        offsets = np.add.outer(offsets, np.arange(array.shape[axis]) * array.strides[axis]).ravel()
    return offsets


def _select_by_sort(block: Block, axes: Sequence[int], find_ranks: RankFinder) -> RankSelection:
    kept = [axis for axis in range(block.ndim) if axis not in axes]
    moved = steps.transpose(block, [*kept, *axes])
    shape = moved.shape[: len(kept)]
    copy = np.empty(moved.shape, block.dtype)
    passes.store(moved, copy)
    rows = copy.reshape(math.prod(shape), -1)
    rows.sort()
    # NaN comes last, so only a row with both NaN and numbers needs counting.
    counts = np.where(np.isnan(rows[:, 0]), 0, rows.shape[1])
    is_ragged = np.isnan(rows[:, -1]) & (counts > 0)
    counts[is_ragged] -= np.isnan(rows[is_ragged]).sum(1)
    values = rows[np.arange(len(rows)), _ranks_for(counts, find_ranks)]
    return RankSelection(values.reshape(-1, *shape), counts.reshape(shape))


def _ranks_for(counts: Array, find_ranks: RankFinder) -> Array:
    counts = np.maximum(counts, 1)
    return np.ascontiguousarray(find_ranks(counts).astype(np.int64).clip(0, counts - 1))
