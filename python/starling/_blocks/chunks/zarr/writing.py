"""Writes a block that covers its chunks of a Zarr array."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import numpy as np

from starling._blocks.chunks import codecs, fetching
from starling._blocks.chunks.grid import Box, Piece
from starling._blocks.chunks.zarr.arrays import ZarrArray
from starling._blocks.decline import require
from starling._blocks.engine import passes
from starling._blocks.engine.lazy import Array, Block


class _Encoded(NamedTuple):
    key: str
    data: bytes


class ZarrWriter(ZarrArray):
    def check_write(self, index: Any, block: Block) -> list[Piece]:
        """Raises `Declined` for all that is known from the block's shape and dtype."""
        array = self._array
        chunks = self._encoding.chunks
        require(self._sharding is None, "the array has shards")
        require(not array.filters and array.order == "C", "the array has filters, or Fortran's order")
        require(len(self._encoding.filters) == len(array.compressors), "the compressor rounds")
        require(self._encoding.dtype.isnative, "the array is big-endian")
        box = Box(index, array.shape, chunks)
        require(box.is_in_stored_order, "the selection is a list, or reversed")
        require(block.shape == box.shape and block.dtype == array.dtype, "the block has another shape or dtype")
        pieces = box.pieces()
        for piece in pieces:
            for position, side, size, length in zip(piece.position, piece.in_box, chunks, array.shape, strict=True):
                is_whole = side.stop - side.start == min(size, length - position * size)
                require(is_whole, "the block covers a part of a chunk")
        return pieces

    def write(self, index: object, block: Block, lock: Any) -> None:
        """Writes the block. The write is declined only before the lock is taken, or the first chunk is written."""
        pieces = self.check_write(index, block)
        values = passes.force(block)
        for piece in pieces:
            # zarr-python leaves out such a chunk.
            require(_has_other_than(values[piece.in_box], self._fill_value), "a chunk has only the fill value")
        chunks = (self._encode(piece, values[piece.in_box]) for piece in pieces)
        if not lock:
            return self._store_all(chunks)
        # Other tasks wait only while the chunks are stored.
        encoded = list(chunks)
        with _holding(lock), fetching.keeping_slot():
            self._store_all(encoded)

    def _encode(self, piece: Piece, values: Array) -> _Encoded:
        chunk = values
        if values.shape != self._encoding.chunks:
            chunk = np.full(self._encoding.chunks, self._fill_value, values.dtype)
            chunk[piece.in_chunk] = values
        chunk = np.ascontiguousarray(chunk)
        # Blosc of format 3 has the size of an element in its configuration, and gets plain bytes.
        data: Any = chunk if self._array.metadata.zarr_format == 2 else codecs.bytes_of(chunk)
        for step in self._encoding.filters:
            data = step.codec.encode(data)
        return _Encoded(self._key(piece.position), bytes(data))

    def _store_all(self, chunks: Iterable[_Encoded]) -> None:
        from zarr.core.buffer.cpu import Buffer
        from zarr.core.sync import sync

        if not self.is_remote:
            for key, data in chunks:
                sync(self._store.set(key, Buffer.from_bytes(data)))
            return
        with fetching.task_fetcher() as fetcher:
            for key, data in chunks:
                fetcher.put(self._store, key, data)
            fetcher.flush()


@contextlib.contextmanager
def _holding(lock: Any) -> Iterator[None]:
    """Dask asks only these two methods of a lock."""
    lock.acquire()
    try:
        yield
    finally:
        lock.release()


def _has_other_than(values: Array, fill_value: object) -> bool:
    def differs(part: Array) -> bool:
        return bool((part == part if fill_value != fill_value else part != fill_value).any())

    return differs(values[tuple(slice(None, None, 1 + length // 8) for length in values.shape)]) or differs(values)
