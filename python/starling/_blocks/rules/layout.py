"""Rules for functions that move elements. They avoid copies that only a later pass would read."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.lib.array_utils import normalize_axis_tuple

from starling._blocks.decline import require
from starling._blocks.engine import lazy, passes, steps
from starling._blocks.engine.lazy import Lazy, LazyList, as_block


def make_list(_: Any, *items: Any, typ: Any = None, constructor: Any = None) -> Any:
    require((typ or constructor) is list, "the container is not a list")
    return LazyList(items)


def transpose(_: Any, block: Any, axes: Sequence[int]) -> Any:
    block = as_block(block)
    require(len(axes) == block.ndim, "NumPy refuses the axes")
    return steps.transpose(block, normalize_axis_tuple(axes, block.ndim))


def sliding_window_view(_: Any, block: Any, window_shape: Any, axis: Any) -> Any:
    block = as_block(block)
    require(type(window_shape) is type(axis) is tuple and 0 not in window_shape, "the windows have another form")
    return steps.windows(block, window_shape, normalize_axis_tuple(axis, block.ndim, allow_duplicate=True))


def getitem(_: Any, block: Any, index: Any) -> Any:
    """Dask copies a slice that is at most half of its block."""
    require(
        type(index) is tuple and all(it is None or type(it) in (int, slice) for it in index), "the index is not basic"
    )
    array = passes.force(as_block(block))
    view = as_block(array[index])
    return lazy.borrow(view) if array.size >= 2 * view.size else view


def concatenate_shaped(_: Any, blocks: Any, shape: Sequence[int]) -> Any:
    return _concatenate(list(map(as_block, blocks)), tuple(shape))


def concatenate_axes(_: Any, blocks: Any, axes: Sequence[int]) -> Any:
    for _axis in axes:
        require(isinstance(blocks, list) and len(blocks) == 1, "there are several blocks")
        (blocks,) = blocks
    block = as_block(blocks)
    require(max(axes) < block.ndim, "the block lacks an axis")
    return _concatenate([block], (1,) * block.ndim)


def _concatenate(blocks: list[Any], grid: tuple[int, ...]) -> Any:
    """Computes each block into its place in a result in C order."""
    first = blocks[0]
    require(len(blocks) == math.prod(grid), "the grid does not match the blocks")
    require(all((it.dtype, it.ndim) == (first.dtype, len(grid)) for it in blocks), "the blocks differ in their types")
    if len(blocks) == 1:
        return lazy.borrow(first)
    lengths = [[blocks[at * math.prod(grid[axis + 1 :])].shape[axis] for at in range(n)] for axis, n in enumerate(grid)]
    require([it.shape for it in blocks] == list(itertools.product(*lengths)), "the blocks differ in their shapes")
    result = np.empty([sum(it) for it in lengths], first.dtype)
    slices = (itertools.starmap(slice, itertools.pairwise([0, *itertools.accumulate(it)])) for it in lengths)
    for block, box in zip(blocks, itertools.product(*slices), strict=True):
        if type(block) is Lazy:
            passes.store(block, result[box])
        else:
            result[box] = block
    return result
