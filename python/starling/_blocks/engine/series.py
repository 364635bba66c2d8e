"""Scans and searches along one axis, by the kernels in `crates/pyhost/blocks/src/series/`."""

from __future__ import annotations

import ctypes
import math
from typing import NamedTuple

import numpy as np

from starling._blocks.decline import require, require_values
from starling._blocks.engine import library, passes
from starling._blocks.engine.lazy import Array, Block, axes_in_memory, sample_of


class Slabs:
    """An array as a contiguous one of three axes: those that are slower in memory than a given one, that one, and the
    faster ones. It is a view unless the array has gaps or is reversed."""

    def __init__(self, array: Array, axis: int) -> None:
        self._order = axes_in_memory(array)
        stored = np.ascontiguousarray(array.transpose(self._order))
        position = self._order.index(axis)
        self._slower = stored.shape[:position]
        self._faster = stored.shape[position + 1 :]
        self.array: Array = stored.reshape(math.prod(self._slower), array.shape[axis], -1)

    def restore(self, result: Array) -> Array:
        """Gives the original axes to a result, whose middle axis may have another length."""
        stored = result.reshape(*self._slower, result.shape[1], *self._faster)
        return np.asarray(stored.transpose(np.argsort(self._order).tolist()))


class Extremes(NamedTuple):
    """Both keep the searched axis, with the length 1."""

    values: Array
    positions: Array


def accumulate(block: Block, axis: int) -> Array:
    """The cumulative sum in the block's dtype, with NumPy's bits."""
    has_integers = block.dtype.kind != "f"
    require(block.dtype.itemsize == 8 or not has_integers, "the sum is of small integers")
    kernel = library.find_kernel("accumulate")
    slabs = Slabs(_copy(block), axis)
    flags = kernel(_describe(slabs.array), has_integers)
    require_values(not flags, "the sum is not finite")
    return slabs.restore(slabs.array)


def fill_forward(block: Block, axis: int, limit: int) -> Array:
    require(block.dtype.kind == "f", "the block is not of floats")
    kernel = library.find_kernel("fill_forward")
    slabs = Slabs(_copy(block), axis)
    kernel(_describe(slabs.array), min(limit, block.shape[axis]))
    return slabs.restore(slabs.array)


def find_extremes(slabs: Slabs, is_max: bool, skips_nan: bool) -> Extremes:
    """For floats, and for integers that floats can hold. The results have the three axes of the slabs."""
    kernel = library.find_kernel("find_extremes")
    floats = slabs.array.astype(np.promote_types(slabs.array.dtype, np.float32), copy=False)
    outer, _, inner = floats.shape
    values = np.zeros((outer, 1, inner), floats.dtype)
    positions = np.zeros(values.shape, np.uint32)
    kernel(_describe(floats), is_max, skips_nan, values.ctypes, positions.ctypes)
    return Extremes(values.astype(slabs.array.dtype, copy=False), positions.astype(np.intp))


def _describe(array: Array) -> ctypes.Array[ctypes.c_int64]:
    """The library's `Dense`."""
    require(array.shape[1] < 1 << 31, "the axis is too long")
    return library.pack(array.ctypes.data, array.itemsize, *array.shape)


def _copy(block: Block) -> Array:
    result: Array = np.empty_like(sample_of(block), shape=block.shape)
    passes.store(block, result)
    return result
