"""Rules for functions that move elements. They avoid copies that only a later pass would read."""

from __future__ import annotations

import functools
import itertools
import math
from collections.abc import Sequence
from typing import Any, Final

import numpy as np

from starling._blocks.decline import require
from starling._blocks.engine import lazy, passes, steps, unit_axes
from starling._blocks.engine.lazy import Block, Lazy, LazyList, as_block
from starling._blocks.rules.declaring import Original, example, pure
from starling._dask_compat.block_functions import SHUFFLE_MODULE
from starling._dask_compat.known_functions import CallRole, Rule, add_rule, operators


def make_list(_: Original, *items: object, typ: object = None, constructor: object = None) -> LazyList:
    require((typ or constructor) is list, "the container is not a list")
    return LazyList(items)


def transpose(_: Original, block: object, axes: Sequence[int]) -> Block:
    block = as_block(block)
    require(len(axes) == block.ndim, "NumPy refuses the axes")
    return steps.transpose(block, np.lib.array_utils.normalize_axis_tuple(axes, block.ndim))


def sliding_window_view(_: Original, block: object, window_shape: Any, axis: Any) -> Block:
    block = as_block(block)
    require(type(window_shape) is type(axis) is tuple and 0 not in window_shape, "the windows have another form")
    return steps.windows(
        block, window_shape, np.lib.array_utils.normalize_axis_tuple(axis, block.ndim, allow_duplicate=True)
    )


def getitem(_: Original, block: object, index: tuple[int | slice | None, ...]) -> Block:
    """Dask copies a slice that is at most half of its block."""
    require(
        type(index) is tuple and all(item is None or type(item) in (int, slice) for item in index),
        "the index is not basic",
    )
    block = as_block(block)
    if type(block) is Lazy and unit_axes.keeps_elements(index, block.shape):
        return unit_axes.reindex(block, index)
    array = passes.force(block)
    view = as_block(array[index])
    return lazy.borrow(view) if array.size >= 2 * view.size else view


def concatenate_shaped(_: Original, blocks: Any, shape: Sequence[int]) -> Block:
    return _concatenate(list(map(as_block, blocks)), tuple(shape))


def concatenate_axes(_: Original, blocks: Any, axes: Sequence[int]) -> Block:
    for _axis in axes:
        require(isinstance(blocks, list) and len(blocks) == 1, "there are several blocks")
        (blocks,) = blocks
    block = as_block(blocks)
    require(max(axes) < block.ndim, "the block lacks an axis")
    return _concatenate([block], (1,) * block.ndim)


def _concatenate(blocks: list[Block], grid: tuple[int, ...]) -> Block:
    """Computes each block into its place in a result in C order."""
    first = blocks[0]
    require(len(blocks) == math.prod(grid), "the grid does not match the blocks")
    require(
        all((block.dtype, block.ndim) == (first.dtype, len(grid)) for block in blocks),
        "the blocks differ in their types",
    )
    if len(blocks) == 1:
        return lazy.borrow(first)
    lengths = []
    for axis, count in enumerate(grid):
        stride = math.prod(grid[axis + 1 :])
        lengths.append([blocks[position * stride].shape[axis] for position in range(count)])
    require([block.shape for block in blocks] == list(itertools.product(*lengths)), "the blocks differ in their shapes")
    result = np.empty([sum(sizes) for sizes in lengths], first.dtype)
    slices = (itertools.starmap(slice, itertools.pairwise([0, *itertools.accumulate(sizes)])) for sizes in lengths)
    for block, box in zip(blocks, itertools.product(*slices), strict=True):
        if type(block) is Lazy:
            passes.store(block, result[box])
        else:
            result[box] = block
    return result


_layout_rule: Final = functools.partial(Rule, is_worthwhile=False)

add_rule(
    operators.IDENTITY_CAST,
    _layout_rule(make_list, lambda _, block: example(block, 1, typ=list), is_for_any_size=True),
)
add_rule(
    operators.TO_CONTAINER,
    _layout_rule(make_list, lambda _, block: example(block, 1, constructor=list), is_for_any_size=True),
)
pure(
    "dask.array.chunk",
    "getitem",
    _layout_rule(getitem, lambda _, block: example(block, (1, None, slice(1, 3)))),
    role=CallRole.SELECTS,
)
pure("dask.array.core", "concatenate_axes", _layout_rule(concatenate_axes, lambda _, block: example([[block]], (0, 2))))
pure(
    "dask.array.core",
    "concatenate_shaped",
    _layout_rule(concatenate_shaped, lambda _, block: example([block, block[:, 1:]], (1, 2, 1))),
    role=CallRole.CONCATENATES,
)
pure(
    "numpy",
    "transpose",
    _layout_rule(transpose, lambda _, block: example(block, axes=(1, 2, 0))),
    role=CallRole.KEEPS_SIZE,
)
pure(
    "numpy.lib.stride_tricks",
    "sliding_window_view",
    _layout_rule(sliding_window_view, lambda _, block: example(block, (3,), (1,))),
    positional_max=3,
)

# The other functions that move elements.
pure(SHUFFLE_MODULE, "_getitem", role=CallRole.SELECTS)
pure(SHUFFLE_MODULE, "concatenate_arrays")
pure("dask.array.core", "_np_vindex")
pure("dask.array.core", "_vindex_merge")
pure("dask.array.core", "_vindex_slice_and_transpose", role=CallRole.SELECTS)
pure("dask.array.core", "concatenate3")
pure("dask.array.core", "finalize", role=CallRole.COLLECTS)
pure("dask.array.overlap", "_trim")
pure("dask.array.reshape", "_reshape_blockwise")
pure("starling._blocks.symmetric_products", "mirror_block")
pure("starling._shuffle.arrays.rechunk", "cut_pieces", role=CallRole.KEEPS_SIZE)
pure("starling._shuffle.arrays.rechunk", "read_boxes", role=CallRole.KEEPS_SIZE)
pure("starling._shuffle.arrays.rechunk", "write_block")
pure("starling._shuffle.arrays.shuffle", "read_positions")
pure("starling._shuffle.arrays.shuffle", "write_positions")
for _name in "broadcast_to", "expand_dims", "reshape", "squeeze":
    pure("numpy", _name)

# The functions that create blocks.
pure("dask.array.chunk", "arange")
pure("dask.array.chunk", "linspace")
pure("dask.array.wrap", "_broadcast_trick_inner", role=CallRole.KEEPS_SIZE)
for _name in "empty_like", "full_like", "ones_like", "zeros_like":
    pure("numpy", _name)
