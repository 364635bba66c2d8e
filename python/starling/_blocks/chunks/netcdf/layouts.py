"""Where the values of a variable are in its file."""

from __future__ import annotations

import math
import operator
from typing import Any, Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks.assembly import Encoding
from starling._blocks.chunks.codecs import Filter
from starling._blocks.chunks.grid import Piece
from starling._blocks.chunks.stored_bytes import ChunkExtent

Layout: TypeAlias = "Chunked | Contiguous"

INDEX_ENTRY: Final = np.dtype([("start", "u8"), ("size", "u8"), ("skipped_filters", "u4")])
"""A chunk that has not been written has the size 0. Each filter has a bit."""
_SLAB_BYTES_MAX: Final = 1024 * 1024
"""A slab is still in the processor's cache when its bytes are swapped."""


class Chunked(NamedTuple):
    shape: tuple[int, ...]
    encoding: Encoding
    entries: NDArray[np.void]
    """An `INDEX_ENTRY` at each position of the grid."""
    fill_value: np.generic | None
    """`None` if the file does not define what a missing chunk has."""

    def extent_of(self, piece: Piece) -> ChunkExtent:
        start, size, _ = self.entries.item(piece.position)
        return ChunkExtent(piece, start, size)

    def filters_of(self, piece: Piece) -> tuple[Filter, ...]:
        _, _, skipped = self.entries.item(piece.position)
        if not skipped:
            return self.encoding.filters
        return tuple(step for bit, step in enumerate(self.encoding.filters) if not skipped >> bit & 1)


class Contiguous:
    """Values in C order, which are read in slabs as if those were chunks.

    With a `record_size`, that is the stride of the first axis, and other variables lie in between.
    """

    fill_value = None

    def __init__(self, shape: tuple[int, ...], dtype: np.dtype[Any], start: int, record_size: int = 0) -> None:
        self.shape = shape
        self._start = start
        strides = [math.prod(shape[axis + 1 :]) * dtype.itemsize for axis in range(len(shape))]
        # A slab has several rows along this axis, and all of the later axes.
        self._axis = next(axis for axis, stride in enumerate(strides) if stride <= _SLAB_BYTES_MAX)
        self._row_size = strides[self._axis]
        self._rows = min(shape[self._axis], _SLAB_BYTES_MAX // self._row_size)
        if record_size > strides[0]:
            strides[0] = record_size
            if self._axis == 0:
                self._rows = 1
        chunks = (*[1] * self._axis, self._rows, *shape[self._axis + 1 :])
        self._slab_strides = list(map(operator.mul, strides, chunks))
        self.encoding = Encoding(chunks, dtype, pads_edges=False)

    def extent_of(self, piece: Piece) -> ChunkExtent:
        start = self._start + sum(map(operator.mul, piece.position, self._slab_strides))
        rows = min(self._rows, self.shape[self._axis] - piece.position[self._axis] * self._rows)
        return ChunkExtent(piece, start, rows * self._row_size)

    def filters_of(self, piece: Piece) -> tuple[Filter, ...]:
        return ()
