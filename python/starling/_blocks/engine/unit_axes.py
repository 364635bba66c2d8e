"""Adds and drops axes of the length 1, as `squeeze` and `stack` do, without computing a lazy block."""

from __future__ import annotations

import copy
from typing import Final, TypeAlias

import numpy as np

from starling._blocks.engine.lazy import Array, Block, EngineOperation, Lazy
from starling._blocks.engine.passes import force

BasicIndex: TypeAlias = tuple[int | slice | None, ...]

_ELEMENTWISE: Final = (EngineOperation.COPY, EngineOperation.LOOP, EngineOperation.CAST, EngineOperation.SELECT)


def keeps_elements(index: BasicIndex, shape: tuple[int, ...]) -> bool:
    """True if the index has an item for each axis, and leaves an array with all elements in their order."""
    items = [item for item in index if item is not None]
    if len(items) != len(shape) or all(type(item) is int for item in index):
        return False
    return all(item == slice(None) or (item, length) == (0, 1) for item, length in zip(items, shape, strict=True))


def reindex(block: Lazy, index: BasicIndex) -> Block:
    """The lazy `block[index]`, for an index that keeps the elements."""
    return _reindex(block, index, {})


def _reindex(block: Block, index: BasicIndex, done: dict[Lazy, Lazy]) -> Block:
    if type(block) is not Lazy or block.array is not None or block.operation not in _ELEMENTWISE:
        return _reindex_array(force(block), index)
    if block not in done:
        moved = copy.copy(block)
        moved.inputs = [_reindex(operand, index, done) for operand in block.inputs]
        moved.sample = _reindex_array(block.sample, index)
        moved.shape = _reindex_array(np.broadcast_to(False, block.shape), index).shape
        done[block] = moved
    return done[block]


def _reindex_array(array: Array, index: BasicIndex) -> Array:
    """An operand may lack leading axes."""
    if not array.ndim:
        return array
    missing = len(index) - index.count(None) - array.ndim
    return array[(None,) * missing][index]
