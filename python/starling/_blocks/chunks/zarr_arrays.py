"""Reads and writes the chunks of a Zarr array without zarr-python's pipeline, which copies them between threads."""

from __future__ import annotations

import math
import sys
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks import codecs, first_blocks
from starling._blocks.chunks.fetching import task_fetcher
from starling._blocks.chunks.grid import Box, Piece
from starling._blocks.decline import Declined, require
from starling._blocks.engine import library, passes
from starling._blocks.engine.lazy import as_block
from starling._dask_compat import block_functions
from starling._dask_compat.sources import Repeat, repeat_for
from starling._dask_compat.sources import class_name as class_name

_LOCAL_STORE: Final = "zarr.LocalStore"
_STORES: Final = (
    _LOCAL_STORE,
    "zarr.FsspecStore",
    "zarr.ObjectStore",
    "icechunk.IcechunkStore",
    "starling.ExampleStore",
)
_CODECS: Final = {"zarr.BloscCodec": "blosc", "zarr.GzipCodec": "gzip", "zarr.ZstdCodec": "zstd"}


class ZarrChunks:
    def __init__(self, array: Any) -> None:
        require(class_name(array) == "zarr.Array", "the array is not one of zarr-python")
        require(not (reason := block_functions.why_unknown("zarr")), str(reason))
        self._array, self._store, metadata = array, array.store, array.metadata
        require(class_name(self._store) in _STORES, f"the store is a {type(self._store).__name__}")
        self.is_remote = class_name(self._store) != _LOCAL_STORE
        try:
            self._chunks = array.chunks
            require(array.shards is None, "the array has shards")
        except NotImplementedError:
            raise Declined("the chunks are not regular") from None
        require(array.dtype in library.TYPES and sys.byteorder == "little", "the array is not of real numbers")
        require(array.order == "C" and not array.filters, "the array has filters, or Fortran's order")
        require("gpu" not in sys.modules["zarr"].config.get("ndbuffer"), "zarr-python reads to a GPU")
        self._compressor: Any = next(iter(array.compressors), None)
        self._codec: str | None = None
        require(len(array.compressors) <= 1, "the array has several compressors, or checksums")
        if metadata.zarr_format == 3:
            serializer = array.serializer.to_dict()
            require(serializer["name"] == "bytes", "the array has another serializer")
            require(serializer.get("configuration", {}).get("endian") != "big", "the array is big-endian")
        if self._compressor is not None:
            name = class_name(self._compressor)
            is_numcodecs = metadata.zarr_format == 2 and name.startswith("numcodecs.")
            self._codec = self._compressor.codec_id if is_numcodecs else _CODECS.get(name)
            require(self._codec in codecs.KNOWN, f"the compressor is {type(self._compressor).__name__}")

    def _key(self, index: tuple[int, ...]) -> str:
        return f"{self._array.path}/{self._array.metadata.encode_chunk_key(index)}".lstrip("/")

    def announce(self, index: Any) -> bool:
        """Lets the task's fetcher request the chunks ahead. False for a local store."""
        if self.is_remote:
            keys = (self._key(piece.position) for piece in self.check_read(index).pieces())
            with task_fetcher() as fetcher:
                fetcher.expect(self._store, keys, math.prod(self._chunks) * self._array.dtype.itemsize)
        return self.is_remote

    def check_read(self, index: object) -> Box:
        """Raises `Declined` for all that is known without reading a chunk."""
        # Requests are sent ahead, and may be cancelled. That would leave a half-written file in a cache.
        is_safe = repeat_for(self._store) is not Repeat.NOTHING
        require(is_safe, "the store has a cache, or a file system that is not known")
        return Box(index, self._array.shape, self._chunks)

    def read(self, index: object) -> NDArray[Any]:
        array = self._array
        box = self.check_read(index)
        layout = array.metadata.zarr_format, array.dtype, self._chunks, self._codec, str(array.fill_value)
        check = first_blocks.check_of(f"the Zarr array /{array.path}", (self._location(), layout))
        check.require_not_failed()
        # The bytes of the first chunk that exists.
        sample: dict[tuple[int, ...], Any] = {}

        def decode(position: tuple[int, ...], target: NDArray[Any]) -> None:
            key = self._key(position)
            data = fetcher.get(self._store, key, target.nbytes) if self.is_remote else self._read_file(key)
            if data is None:
                require(getattr(array.config, "read_missing_chunks", True), "a chunk is missing")
                target[...] = self._fill_value()
                return
            codecs.decode(self._codec, data, target)
            if not sample and not check.has_passed:
                sample[position] = data

        with task_fetcher() as fetcher:
            self.announce(index)
            block: NDArray[Any] = box.read(array.dtype, decode)
        if not check.has_passed:
            piece = next(piece for piece in box.pieces() if not sample or piece.position in sample)
            ours = block.reshape(box.shape)[piece.in_box]
            if sample:
                check.compare(ours, lambda: self._decode_original(box, piece, sample[piece.position]))
            elif not check.has_begun:
                # Only the store can confirm that a chunk is missing. This says nothing of the decoding.
                fetcher.wait_for_requests()
                check.compare(ours, lambda: array[box.in_array(piece)], is_conclusive=False)
        return block

    def _location(self) -> str:
        """The same for each task's copy of the array. A URL may have credentials, so no message shows it."""
        if class_name(self._store) == "icechunk.IcechunkStore":
            return str(self._store.session.snapshot_id)
        return str(self._array.store_path)

    def _decode_original(self, box: Box, piece: Piece, data: Any) -> object:
        """What zarr-python reads from a store that has these bytes under our key. This takes no second request, which
        could stall, or find the chunk of another writer."""
        import zarr
        from zarr.core.buffer.cpu import Buffer

        chunks: dict[str, Any] = {self._key(piece.position): Buffer.from_bytes(bytes(data))}
        path = zarr.storage.StorePath(zarr.storage.MemoryStore(chunks), self._array.path)
        return zarr.Array(zarr.AsyncArray(self._array.metadata, path))[box.in_array(piece)]

    def _read_file(self, key: str) -> bytes | None:
        try:
            with open(f"{self._store.root}/{key}", "rb", buffering=0) as file:
                return file.readall()
        except FileNotFoundError:
            require(self._store.root.is_dir(), "the store is missing")
            return None

    def _fill_value(self) -> Any:
        return 0 if self._array.fill_value is None else self._array.fill_value

    def check_write(self, index: object, block: Any) -> Box:
        """Raises `Declined` for all that is known from the block's shape and dtype."""
        array = self._array
        box = Box(index, array.shape, self._chunks)
        require(block.shape == box.shape and block.dtype == array.dtype, "the block has another shape or dtype")
        require(self._compressor is None or self._encoder() is not None, f"the compressor is {self._codec}")
        require(not self.is_remote or box.shape == self._chunks, "zarr-python writes concurrently")
        for piece in box.pieces():
            sides = zip(box.origin_of(piece), self._chunks, array.shape, strict=True)
            whole = tuple(slice(0, min(size, length - origin)) for origin, size, length in sides)
            require(piece.in_chunk == whole, "the block covers a part of a chunk")
        return box

    def _encoder(self) -> Any:
        """The codec of numcodecs, if there is one."""
        if self._array.metadata.zarr_format == 2:
            return self._compressor
        return block_functions.compressor_of(self._compressor)

    def write(self, index: object, block: Any) -> None:
        """Writes a block that covers its chunks. It declines only before the first one."""
        from zarr.core.buffer.cpu import Buffer
        from zarr.core.sync import sync

        array = self._array
        block = as_block(block)
        pieces = list(self.check_write(index, block).pieces())
        values = passes.force(block)
        compressor = self._encoder()
        for piece in pieces:
            # zarr-python leaves out such a chunk.
            require(_has_other_than(values[piece.in_box], self._fill_value()), "a chunk has only the fill value")
        for position, in_chunk, in_box in pieces:
            if (chunk := values[in_box]).shape != self._chunks or not chunk.flags.c_contiguous:
                is_edge = chunk.shape != self._chunks
                chunk = (
                    np.full(self._chunks, self._fill_value(), array.dtype)
                    if is_edge
                    else np.empty_like(chunk, order="C")
                )
                passes.store(values[in_box], chunk[in_chunk])
            # Blosc of format 3 has the size of an element in its configuration, and gets plain bytes.
            data = chunk if array.metadata.zarr_format == 2 else chunk.reshape(-1).view("u1")
            encoded = chunk.tobytes() if compressor is None else compressor.encode(data)
            sync(self._store.set(self._key(position), Buffer.from_bytes(encoded)))


def _has_other_than(values: Any, fill_value: Any) -> bool:
    def differs(part: Any) -> bool:
        return bool((part == part if fill_value != fill_value else part != fill_value).any())

    return differs(values[tuple(slice(None, None, 1 + length // 8) for length in values.shape)]) or differs(values)
