"""Puts a block together from the pieces of its chunks."""

from __future__ import annotations

import functools
import math
from typing import Any, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks import codecs
from starling._blocks.chunks.codecs import Filter
from starling._blocks.chunks.grid import Box, Piece
from starling._blocks.chunks.partial_decoding import decode_part
from starling._blocks.chunks.stored_bytes import DAMAGED, Stored
from starling._blocks.decline import require
from starling._blocks.positions import crop


class Encoding(NamedTuple):
    """How the chunks of an array are stored."""

    chunks: tuple[int, ...]
    dtype: np.dtype[Any]
    """With the stored byte order."""
    filters: tuple[Filter, ...] = ()
    axes: tuple[int, ...] | None = None
    """The order in which the axes are stored, if the chunks are transposed."""
    pads_edges: bool = True
    """False if a chunk's bytes end where the array does."""

    @property
    def chunk_bytes(self) -> int:
        return math.prod(self.chunks) * self.dtype.itemsize


class Assembly:
    def __init__(self, box: Box, encoding: Encoding, dtype: np.dtype[Any], order: Literal["C", "F"] = "C") -> None:
        self.values = np.empty(box.shape, dtype, order)
        self._encoding = encoding
        self._is_as_stored = encoding.axes is None and encoding.dtype == dtype

    @functools.cached_property
    def _scratch(self) -> NDArray[Any]:
        chunks = self._encoding.chunks
        axes = self._encoding.axes or range(len(chunks))
        return np.empty([chunks[axis] for axis in axes], self._encoding.dtype)

    def fill(self, piece: Piece, value: object) -> None:
        self.values[piece.in_box] = value

    def copy(self, piece: Piece, chunk: NDArray[Any]) -> None:
        self.values[piece.in_box] = crop(chunk, piece.in_chunk)

    def decode(self, piece: Piece, stored: Stored, filters: tuple[Filter, ...]) -> None:
        """Decodes into the block itself where it can. A chunk of HDF5 may have only some of the array's filters."""
        encoding = self._encoding
        target = self.values[piece.in_box]
        is_whole = target.shape == encoding.chunks
        if is_whole and self._is_as_stored and target.flags.c_contiguous:
            return codecs.decode(filters, stored, codecs.bytes_of(target))
        chunk = self._scratch
        if is_whole:
            codecs.decode(filters, stored, codecs.bytes_of(chunk))
        else:
            require(filters or not encoding.pads_edges or stored.size == chunk.nbytes, DAMAGED)
            index = [piece.in_chunk[axis] for axis in encoding.axes or range(chunk.ndim)]
            decode_part(filters, stored, chunk, index)
        self.copy(piece, chunk if encoding.axes is None else chunk.transpose(np.argsort(encoding.axes).tolist()))
