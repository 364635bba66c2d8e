"""A shard has the chunks of a part of the grid, and an index with the offset and the size of each."""

from __future__ import annotations

import math
import operator
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks import codecs
from starling._blocks.chunks.fetching import ByteRange
from starling._blocks.chunks.grid import Piece, count_chunks
from starling._blocks.chunks.stored_bytes import DAMAGED, Bytes, ChunkExtent, InMemory, Stored
from starling._blocks.chunks.zarr.encodings import encoding_of_format_3
from starling._blocks.decline import require

_MISSING: Final = 2**64 - 1


class ShardIndex(NamedTuple):
    entries: NDArray[np.uint64]
    """The last axis has the offset and the size."""

    def extent_of(self, piece: Piece) -> ChunkExtent | None:
        """`None` if the shard lacks the chunk."""
        start, size = self.entries[tuple(map(operator.mod, piece.position, self.entries.shape))].tolist()
        if start == size == _MISSING:
            return None
        require(size and _MISSING not in (start, size), DAMAGED)
        return ChunkExtent(piece, start, size)


class Sharding:
    def __init__(self, codec: Any, shape: tuple[int, ...]) -> None:
        self._grid = count_chunks(shape, codec.chunk_shape)
        self.chunk_count = math.prod(self._grid)
        self._encoding = encoding_of_format_3(codec.index_codecs, (*self._grid, 2), np.dtype(np.uint64))
        filters = [step.name for step in self._encoding.filters]
        require(filters in ([], ["crc32c"]) and self._encoding.axes is None, "the index of a shard has other codecs")
        self.index_size = self._encoding.chunk_bytes + codecs.CHECKSUM_BYTES * len(filters)
        # It is an enum in earlier releases.
        self._ends_with_index = getattr(codec.index_location, "value", codec.index_location) == "end"
        self.index_range = ByteRange(-self.index_size, None) if self._ends_with_index else ByteRange(0, self.index_size)

    def group(self, pieces: Sequence[Piece]) -> dict[tuple[int, ...], list[Piece]]:
        """By the position of their shard."""
        groups = defaultdict(list)
        for piece in pieces:
            groups[tuple(map(operator.floordiv, piece.position, self._grid))].append(piece)
        return groups

    def read_index(self, shard: Stored) -> ShardIndex:
        """Takes a whole shard, or only its index."""
        stored = shard.section(shard.size - self.index_size if self._ends_with_index else 0, self.index_size).read()
        entries = np.empty(self._encoding.chunks, self._encoding.dtype)
        codecs.decode(self._encoding.filters, InMemory(stored), codecs.bytes_of(entries))
        return ShardIndex(entries)

    def with_only(self, piece: Piece, chunk: Bytes) -> Bytes:
        """A shard that lacks all other chunks."""
        entries = np.full(self._encoding.chunks, _MISSING, self._encoding.dtype)
        start = 0 if self._ends_with_index else self.index_size
        entries[tuple(map(operator.mod, piece.position, self._grid))] = start, len(chunk)
        index = codecs.bytes_of(entries)
        for step in self._encoding.filters:
            index = np.frombuffer(step.codec.encode(index), np.uint8)
        return np.concatenate([chunk, index] if self._ends_with_index else [index, chunk])
