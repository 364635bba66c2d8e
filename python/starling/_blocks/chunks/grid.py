"""The chunks that a selection of a stored array overlaps."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np

from starling._blocks.decline import require


class Piece(NamedTuple):
    position: tuple[int, ...]
    """That of the chunk in the grid."""
    in_chunk: tuple[slice, ...]
    in_box: tuple[slice, ...]


class Box:
    """A selection by slices and integers."""

    def __init__(self, index: Any, shape: Sequence[int], chunks: Sequence[int]) -> None:
        require(type(index) is tuple and len(index) == len(shape) > 0, "the selection lacks axes")
        require(all(type(it) is slice or isinstance(it, (int, np.integer)) for it in index), "the selection is a list")
        self.chunks = tuple(chunks)
        selected = [range(length)[it] for it, length in zip(index, shape, strict=True)]
        self._ranges = [it if type(it) is range else range(it, it + 1) for it in selected]
        require(all(it and it.step == 1 for it in self._ranges), "the selection is empty, or has steps")
        self.shape = tuple(map(len, self._ranges))
        self.result_shape = tuple(len(it) for it in selected if type(it) is range)
        require(self.result_shape, "the selection is a scalar")

    def pieces(self) -> Iterator[Piece]:
        axes = []
        for (start, stop), size in zip(((it.start, it.stop) for it in self._ranges), self.chunks, strict=True):
            spans = ((at, max(start, at), min(stop, at + size)) for at in range(start - start % size, stop, size))
            axes.append([(at // size, slice(a - at, b - at), slice(a - start, b - start)) for at, a, b in spans])
        return (Piece(*zip(*sides, strict=True)) for sides in itertools.product(*axes))

    def origin_of(self, piece: Piece) -> tuple[int, ...]:
        """The index of the first element of its chunk in the stored array."""
        return tuple(number * size for number, size in zip(piece.position, self.chunks, strict=True))

    def in_array(self, piece: Piece) -> tuple[slice, ...]:
        sides = zip(self.origin_of(piece), piece.in_chunk, strict=True)
        return tuple(slice(origin + side.start, origin + side.stop) for origin, side in sides)

    def read(self, dtype: Any, decode: Callable[[tuple[int, ...], Any], None]) -> Any:
        """`decode` fills a contiguous array with the chunk at an index. That is the result itself where it can be."""
        result, scratch = np.empty(self.shape, dtype), None
        for index, in_chunk, in_box in self.pieces():
            if (target := result[in_box]).shape == self.chunks and target.flags.c_contiguous:
                decode(index, target)
            else:
                scratch = np.empty(self.chunks, dtype) if scratch is None else scratch
                decode(index, scratch)
                target[...] = scratch[in_chunk]
        return result if self.shape == self.result_shape else result.reshape(self.result_shape)
