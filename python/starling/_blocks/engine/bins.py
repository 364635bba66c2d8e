"""Finds the bins of elements, and sums by bins. The steps are those of `crates/pyhost/blocks/src/loops.rs`."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, Literal

import numpy as np

from starling._blocks.decline import require
from starling._blocks.engine import library, passes, steps
from starling._blocks.engine.folds import count_true
from starling._blocks.engine.lazy import Array, Block, is_plain

_EXACT_INTEGER_MAX: Final = 1 << 53


def find_bins(block: Block, edges: object, closed: Literal["left", "right", "histogram"]) -> Block:
    """The lazy number of each element's bin, where 0 is below the first edge, and NaN is above the last one.

    `closed` is the side on which a bin includes its edge. A histogram's last bin includes both.
    """
    given = np.asarray(passes.force(edges))
    require(is_plain(given) and given.ndim == 1 and given.size, "the edges are not a vector of numbers")
    bounds = given.astype(float)
    require(given.dtype.kind == "f" or abs(bounds).max() < _EXACT_INTEGER_MAX, "float64 cannot hold the edges")
    require(np.all(bounds[:-1] <= bounds[1:]) and not np.isnan(bounds[0]), "the edges do not ascend")
    if closed != "left":
        raised = bounds if closed == "right" else bounds[-1:]
        with np.errstate(all="ignore"):
            raised[...] = np.where(raised == np.inf, np.nan, np.nextafter(raised, np.inf))
    loop = library.own_loop("find_bins", np.concatenate([_measure_spacing(bounds), [-np.inf], bounds, [np.nan]]))
    return steps.apply_own(loop, [steps.cast(block, float)], np.int64)


def are_even(edges: Array) -> bool:
    """True if the bins need no search."""
    return len(edges) > 1 and _measure_spacing(np.asarray(edges, float))[-1] < 0.5


def _measure_spacing(edges: Array) -> list[float]:
    """The library's `Spacing`. Its error is NaN for infinite edges, and then no guess counts."""
    with np.errstate(all="ignore"):
        scale = (len(edges) - 1) / (edges[-1] - edges[0])
        positions = (edges - edges[0]) * scale + 1
        return [edges[0], scale, abs(positions - np.arange(1, len(edges) + 1)).max()]


def sum_by_bins(blocks: Sequence[Block], edges: Sequence[Array], weights: Block | None, axes: Sequence[int]) -> Array:
    """The joint histogram of the blocks over these axes, in `float64`.

    They keep the length 1, and an axis of bins follows for each block. Its first and last bins have the outliers.
    """
    shape = blocks[0].shape
    operands = blocks if weights is None else [*blocks, weights]
    require(all(block.shape == shape for block in operands), "the blocks differ in their shapes")
    require(len(edges) == len(blocks) and all(np.size(own) > 1 for own in edges), "a block has no bins")
    kept_shape = [1 if axis in axes else length for axis, length in enumerate(shape)]
    bin_counts = [len(own) + 1 for own in edges]
    index = find_bins(blocks[0], edges[0], "histogram")
    for block, own in zip(blocks[1:], edges[1:], strict=True):
        index = steps.apply(np.multiply, index, len(own) + 1)
        index = steps.apply(np.add, index, find_bins(block, own, "histogram"))
    if math.prod(kept_shape) > 1:
        starts = np.arange(math.prod(kept_shape)).reshape(kept_shape) * math.prod(bin_counts)
        index = steps.apply(np.add, index, starts)
    table = np.zeros((*kept_shape, *bin_counts, 2))
    terms = np.ones(()) if weights is None else steps.cast(weights, float)
    additions = steps.apply_own(library.own_loop("add_to_bins", table), [index, terms], bool)
    # This pass runs only for the effect of its last step.
    count_true(additions, tuple(range(len(shape))))
    sums = table[..., 0]
    if weights is not None:
        # The error of an infinite sum is NaN.
        np.add(sums, table[..., 1], out=sums, where=np.isfinite(sums))
    return sums
