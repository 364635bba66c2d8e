"""The chunks that a selection of a stored array overlaps."""

from __future__ import annotations

import bisect
import itertools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from starling._blocks import positions
from starling._blocks.decline import Declined, require
from starling._blocks.positions import EVERYTHING, AxisIndex, Part, Positions


class Piece(NamedTuple):
    position: tuple[int, ...]
    """The position of the chunk in the grid."""
    in_chunk: tuple[AxisIndex, ...]
    in_box: tuple[slice, ...]


class _Side(NamedTuple):
    """A piece along one axis."""

    position: int
    in_chunk: AxisIndex
    in_box: slice


class Box:
    """The selected elements, in their stored order and with all axes.

    The index has an integer, a slice or a list for each axis, and selects a block. Only `part` of that may be needed.
    """

    def __init__(self, index: Any, shape: Sequence[int], chunks: Sequence[int], part: Part | None = None) -> None:
        require(type(index) is tuple and len(index) == len(shape) > 0, "the selection lacks axes")
        require(not all(map(positions.is_integer, index)), "the selection is a scalar")
        self._axes: list[Positions] = []
        self._orders: list[AxisIndex] = []
        self.result_shape: tuple[int, ...] = ()
        self.shares_chunks = False
        """True if the block is at most half of a chunk along an axis, so that other blocks have the rest."""
        for item, length, chunk_length in zip(index, shape, chunks, strict=True):
            in_block = positions.selected_by(item, length)
            if in_block is None:
                raise Declined("the selection is empty, or invalid")
            self.shares_chunks |= 2 * len(in_block) <= min(length, chunk_length)
            selected = in_block
            if not positions.is_integer(item):
                if part is not None:
                    selected = positions.compose(selected, part[len(self.result_shape)])
                self.result_shape += (len(selected),)
            # A part ascends, so only the index can reorder.
            ascends = isinstance(in_block, range) and in_block.step > 0
            ascending, order = (selected, EVERYTHING) if ascends else positions.sort(selected)
            self._axes.append(ascending)
            self._orders.append(order)
        self.shape = tuple(map(len, self._axes))
        self._sides = list(map(_split_axis, self._axes, chunks))
        self.grid = tuple(map(len, self._sides))
        """The number of pieces along each axis."""

    @property
    def is_in_stored_order(self) -> bool:
        return all(order is EVERYTHING for order in self._orders)

    def pieces(self) -> list[Piece]:
        return [Piece(*zip(*sides, strict=True)) for sides in itertools.product(*self._sides)]

    def read_piece(self, piece: Piece, read_slices: Callable[[tuple[slice, ...]], object]) -> NDArray[Any]:
        """Takes its elements from a library, which gets only slices without steps."""
        part = [axis[side] for axis, side in zip(self._axes, piece.in_box, strict=True)]
        bounds = list(map(positions.bounds_of, part))
        values = read_slices(tuple(slice(axis.start, axis.stop) for axis in bounds))
        return positions.crop(np.asarray(values), tuple(map(positions.locate, part, bounds)))

    def arrange(self, values: NDArray[Any]) -> NDArray[Any]:
        """Gives the elements of the box the order and the axes that the index asks for."""
        if not self.is_in_stored_order:
            values = np.ascontiguousarray(positions.crop(values, tuple(self._orders)))
        return values if values.shape == self.result_shape else values.reshape(self.result_shape)


def count_chunks(shape: Sequence[int], chunks: Sequence[int]) -> tuple[int, ...]:
    """Along each axis."""
    return tuple(-(-length // size) for length, size in zip(shape, chunks, strict=True))


def _split_axis(selected: Positions, chunk_length: int) -> list[_Side]:
    sides = []
    start = 0
    while start < len(selected):
        position = int(selected[start]) // chunk_length
        origin = position * chunk_length
        stop = bisect.bisect_left(selected, origin + chunk_length, start)
        sides.append(_Side(position, positions.as_index(selected[start:stop], origin), slice(start, stop)))
        start = stop
    return sides
