"""Reads and writes the chunks of a Zarr array without zarr-python's pipeline, which copies them between threads."""

from __future__ import annotations

import math
import sys
from typing import Any, Final

import numpy as np

from starling._blocks.chunks import codecs
from starling._blocks.chunks.fetching import task_fetcher
from starling._blocks.chunks.grid import Box
from starling._blocks.decline import Declined, require
from starling._blocks.engine import library, passes
from starling._blocks.engine.lazy import as_block
from starling._dask_compat import block_functions

_LOCAL_STORE: Final = "zarr.LocalStore"
_STORES: Final = (_LOCAL_STORE, "zarr.FsspecStore", "zarr.ObjectStore", "icechunk.IcechunkStore")
_CODECS: Final = {"zarr.BloscCodec": "blosc", "zarr.GzipCodec": "gzip", "zarr.ZstdCodec": "zstd"}


def class_name(value: Any) -> str:
    """The package and the name of the exact class."""
    return f"{type(value).__module__.partition('.')[0]}.{type(value).__name__.lstrip('_')}"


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
            keys = (self._key(piece.position) for piece in Box(index, self._array.shape, self._chunks).pieces())
            with task_fetcher() as fetcher:
                fetcher.expect(self._store, keys, math.prod(self._chunks) * self._array.dtype.itemsize)
        return self.is_remote

    def read(self, index: Any) -> Any:
        def decode(position: tuple[int, ...], target: Any) -> None:
            key = self._key(position)
            data = fetcher.get(self._store, key, target.nbytes) if self.is_remote else self._read_file(key)
            if data is not None:
                return codecs.decode(self._codec, data, target)
            require(getattr(self._array.config, "read_missing_chunks", True), "a chunk is missing")
            target[...] = self._fill_value()

        with task_fetcher() as fetcher:
            self.announce(index)
            return Box(index, self._array.shape, self._chunks).read(self._array.dtype, decode)

    def _read_file(self, key: str) -> bytes | None:
        try:
            with open(f"{self._store.root}/{key}", "rb", buffering=0) as file:
                return file.readall()
        except FileNotFoundError:
            require(self._store.root.is_dir(), "the store is missing")
            return None

    def _fill_value(self) -> Any:
        return 0 if self._array.fill_value is None else self._array.fill_value

    def write(self, index: Any, block: Any) -> None:
        """Writes a block that covers its chunks. zarr-python leaves out those that have only the fill value."""
        from zarr.core.buffer.cpu import Buffer
        from zarr.core.sync import sync

        array, box, block = self._array, Box(index, self._array.shape, self._chunks), as_block(block)
        require((block.shape, block.dtype) == (box.shape, array.dtype), "the block has another shape or dtype")
        is_numcodecs = self._compressor is None or array.metadata.zarr_format == 2
        compressor = self._compressor if is_numcodecs else block_functions.compressor_of(self._compressor)
        require(is_numcodecs or compressor is not None, f"the compressor is {self._codec}")
        require(not self.is_remote or box.shape == self._chunks, "zarr-python writes concurrently")
        pieces, values = list(box.pieces()), passes.force(block)
        for position, in_chunk, in_box in pieces:
            ends = (
                min(size, length - at * size)
                for at, size, length in zip(position, self._chunks, array.shape, strict=True)
            )
            require(in_chunk == tuple(slice(0, end) for end in ends), "the block covers a part of a chunk")
            require(_has_other_than(values[in_box], self._fill_value()), "a chunk has only the fill value")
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
            data = chunk if is_numcodecs else chunk.reshape(-1).view("u1")
            encoded = chunk.tobytes() if compressor is None else compressor.encode(data)
            sync(self._store.set(self._key(position), Buffer.from_bytes(encoded)))


def _has_other_than(values: Any, fill_value: Any) -> bool:
    def differs(part: Any) -> bool:
        return bool((part == part if fill_value != fill_value else part != fill_value).any())

    return differs(values[tuple(slice(None, None, 1 + length // 8) for length in values.shape)]) or differs(values)
