"""Reads a block of a Zarr array. Of a shard, it takes only the needed chunks."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Generator, Iterator, Sequence
from typing import Any, NamedTuple

from numpy.typing import NDArray

from starling._blocks.chunks import first_blocks
from starling._blocks.chunks.assembly import Assembly
from starling._blocks.chunks.fetching import ByteRange, Fetcher, task_fetcher
from starling._blocks.chunks.grid import Box, Piece
from starling._blocks.chunks.stored_bytes import (
    Bytes,
    ChunkExtent,
    InFile,
    InMemory,
    RemoteObject,
    Stored,
    read_extents,
)
from starling._blocks.chunks.zarr.arrays import ZarrArray
from starling._blocks.decline import require
from starling._blocks.positions import Part
from starling._dask_compat.sources import Repeat, class_name, repeat_for


class _Object(NamedTuple):
    """A chunk or a shard, and the first request for it."""

    key: str
    pieces: list[Piece]
    nbytes: int
    index_range: ByteRange | None = None
    """Set if only some chunks of a remote shard are fetched."""


class _Chunk(NamedTuple):
    key: str
    piece: Piece
    stored: Stored | None
    """`None` if it is missing."""


class ZarrReader(ZarrArray):
    def check_read(self, index: object, part: Part | None = None) -> Box:
        """Raises `Declined` for all that is known without reading a chunk."""
        # Requests are sent ahead, and may be cancelled. That would leave a half-written file in a cache.
        is_safe = repeat_for(self._store) is not Repeat.NOTHING
        require(is_safe, "the store has a cache, or a file system that is not known")
        return Box(index, self._array.shape, self._encoding.chunks, part)

    def announce(self, index: object, part: Part | None = None) -> None:
        """Lets the task's fetcher request the chunks of a remote store ahead."""
        with task_fetcher() as fetcher:
            self._expect(fetcher, self._objects_of(self.check_read(index, part)))

    def read(self, index: object, part: Part | None = None) -> NDArray[Any]:
        array = self._array
        box = self.check_read(index, part)
        check = self._check()
        check.require_not_failed()
        assembly = Assembly(box, self._encoding, array.dtype, array.order)
        objects = self._objects_of(box)
        with task_fetcher() as fetcher, contextlib.closing(self._read_chunks(fetcher, objects)) as chunks:
            for chunk in chunks:
                if chunk.stored is None:
                    require(getattr(array.config, "read_missing_chunks", True), "a chunk is missing")
                    assembly.fill(chunk.piece, self._fill_value)
                    continue
                assembly.decode(chunk.piece, chunk.stored, self._encoding.filters)
                if not check.has_passed:
                    _compare(check, box, assembly, chunk.piece, self._with_only(chunk, chunk.stored.read()))
            if not check.has_begun:
                # Only the store can confirm that a chunk is missing. This says nothing of the decoding.
                fetcher.wait_for_requests()
                _compare(check, box, assembly, objects[0].pieces[0], array, is_conclusive=False)
        return box.arrange(assembly.values)

    def _objects_of(self, box: Box) -> list[_Object]:
        sharding = self._sharding
        chunk_bytes = self._encoding.chunk_bytes
        if sharding is None:
            return [_Object(self._key(piece.position), [piece], chunk_bytes) for piece in box.pieces()]
        objects = []
        for position, pieces in sharding.group(box.pieces()).items():
            if self.is_remote and len(pieces) < sharding.chunk_count:
                objects.append(_Object(self._key(position), pieces, sharding.index_size, sharding.index_range))
            else:
                objects.append(_Object(self._key(position), pieces, chunk_bytes * len(pieces)))
        return objects

    def _expect(self, fetcher: Fetcher, objects: Sequence[_Object]) -> None:
        fetcher.begin_block(len(objects))
        for wanted in objects:
            if wanted.index_range is None:
                fetcher.expect(self._store, [wanted.key], wanted.nbytes)
            else:
                fetcher.expect_ranges(self._store, wanted.key, [wanted.index_range])

    def _read_chunks(self, fetcher: Fetcher, objects: Sequence[_Object]) -> Generator[_Chunk, None, None]:
        """The bytes of each are valid until the next one is taken."""
        if self.is_remote:
            self._expect(fetcher, objects)
        # These wait until all indexes have arrived, so that the requests to several shards overlap.
        postponed = []
        for wanted in objects:
            with self._open(fetcher, wanted) as stored:
                if stored is None or self._sharding is None:
                    yield from (_Chunk(wanted.key, piece, stored) for piece in wanted.pieces)
                    continue
                index = self._sharding.read_index(stored)
                extents = []
                for piece in wanted.pieces:
                    extent = index.extent_of(piece)
                    if extent is None:
                        yield _Chunk(wanted.key, piece, None)
                    else:
                        extents.append(extent)
                if wanted.index_range is None:
                    yield from _read_shard(wanted.key, stored, extents)
                else:
                    shard = RemoteObject(fetcher, self._store, wanted.key)
                    shard.expect(extents)
                    postponed.append(_read_shard(wanted.key, shard, extents))
        for chunks in postponed:
            yield from chunks

    @contextlib.contextmanager
    def _open(self, fetcher: Fetcher, wanted: _Object) -> Iterator[Stored | None]:
        if self.is_remote:
            data = fetcher.get(self._store, wanted.key, wanted.nbytes, wanted.index_range)
            yield None if data is None else InMemory(data)
            return
        try:
            descriptor = os.open(f"{self._store.root}/{wanted.key}", os.O_RDONLY)
        except FileNotFoundError:
            require(self._store.root.is_dir(), "the store is missing")
            yield None
            return
        try:
            yield InFile.whole(descriptor)
        finally:
            os.close(descriptor)

    def _check(self) -> first_blocks.FirstBlockCheck:
        array = self._array
        # This is the same for each task's copy of the array. A URL may have credentials, so no message shows it.
        is_icechunk = class_name(self._store) == "icechunk.IcechunkStore"
        location = str(self._store.session.snapshot_id if is_icechunk else array.store_path)
        # The codecs of numcodecs have no hash.
        encoding = self._encoding._replace(filters=()), repr(self._encoding.filters)
        layout = array.metadata.zarr_format, array.shards, encoding, str(self._fill_value)
        return first_blocks.check_of(f"the Zarr array /{array.path}", (location, layout))

    def _with_only(self, chunk: _Chunk, data: Bytes) -> Any:
        """The array in a store that has only these bytes, under our key. So the check takes no second request, which
        could stall, or find the chunk of another writer."""
        import zarr
        from zarr.core.buffer.cpu import Buffer

        if self._sharding is not None:
            data = self._sharding.with_only(chunk.piece, data)
        objects: dict[str, Any] = {chunk.key: Buffer.from_array_like(data)}
        path = zarr.storage.StorePath(zarr.storage.MemoryStore(objects), self._array.path)
        return zarr.Array(zarr.AsyncArray(self._array.metadata, path))


def _read_shard(key: str, shard: Stored | RemoteObject, extents: list[ChunkExtent]) -> Iterator[_Chunk]:
    for extent, stored in read_extents(shard, extents):
        yield _Chunk(key, extent.piece, stored)


def _compare(
    check: first_blocks.FirstBlockCheck,
    box: Box,
    assembly: Assembly,
    piece: Piece,
    array: Any,
    is_conclusive: bool = True,
) -> None:
    check.compare(assembly.values[piece.in_box], lambda: box.read_piece(piece, array.__getitem__), is_conclusive)
