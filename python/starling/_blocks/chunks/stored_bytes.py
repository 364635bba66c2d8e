"""The stored bytes of chunks. Those of a local file are read only as far as a decoder asks for them."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks.fetching import ByteRange, Fetcher
from starling._blocks.chunks.grid import Piece
from starling._blocks.decline import Declined, require

Bytes: TypeAlias = NDArray[np.uint8]
"""A contiguous, one-dimensional array of bytes."""
Stored: TypeAlias = "InFile | InMemory"

DAMAGED: Final = "a chunk is damaged, or has an unexpected size"
_GAP_BYTES_MAX: Final = 128 * 1024
"""Transferring this many bytes between two chunks takes less time than making another request."""
_REQUEST_BYTES_MAX: Final = 4 * 1024 * 1024
"""Beyond this, concurrent requests are faster than a merged one."""


class InFile(NamedTuple):
    descriptor: int
    offset: int
    size: int

    @classmethod
    def whole(cls, descriptor: int) -> InFile:
        return cls(descriptor, 0, os.fstat(descriptor).st_size)

    def section(self, start: int, size: int) -> InFile:
        require(0 <= start <= start + size <= self.size, DAMAGED)
        return InFile(self.descriptor, self.offset + start, size)

    def read(self) -> Bytes:
        data = np.empty(self.size, np.uint8)
        self.read_into(data)
        return data

    def read_into(self, target: Bytes) -> None:
        require(len(target) == self.size, DAMAGED)
        done = 0
        while done < self.size:
            count = os.preadv(self.descriptor, [target.data[done:]], self.offset + done)
            require(count, DAMAGED)
            done += count


class InMemory(NamedTuple):
    data: Bytes

    @property
    def size(self) -> int:
        return len(self.data)

    def section(self, start: int, size: int) -> InMemory:
        require(0 <= start <= start + size <= self.size, DAMAGED)
        return InMemory(self.data[start : start + size])

    def read(self) -> Bytes:
        return self.data

    def read_into(self, target: Bytes) -> None:
        require(len(target) == self.size, DAMAGED)
        target[:] = self.data


class ChunkExtent(NamedTuple):
    """Where the chunk of a piece is in its file or shard."""

    piece: Piece
    start: int
    size: int


@dataclasses.dataclass
class _Request:
    start: int
    stop: int
    extents: list[ChunkExtent]


class RemoteObject(NamedTuple):
    fetcher: Fetcher
    source: object
    """A store of Zarr, or an open file of fsspec, which needs no key."""
    key: str

    def expect(self, extents: Sequence[ChunkExtent]) -> None:
        ranges = [ByteRange(request.start, request.stop) for request in _merge_neighbours(extents)]
        self.fetcher.expect_ranges(self.source, self.key, ranges)

    def fetch(self, start: int, stop: int) -> InMemory:
        data = self.fetcher.get(self.source, self.key, stop - start, ByteRange(start, stop))
        if data is None or len(data) != stop - start:
            raise Declined("the store has answered with another range of bytes")
        return InMemory(data)


def read_extents(
    container: Stored | RemoteObject, extents: Sequence[ChunkExtent]
) -> Iterator[tuple[ChunkExtent, Stored]]:
    """In any order."""
    if not isinstance(container, RemoteObject):
        for extent in extents:
            yield extent, container.section(extent.start, extent.size)
        return
    container.expect(extents)
    for request in _merge_neighbours(extents):
        response = container.fetch(request.start, request.stop)
        for extent in request.extents:
            yield extent, response.section(extent.start - request.start, extent.size)


def _merge_neighbours(extents: Sequence[ChunkExtent]) -> list[_Request]:
    requests: list[_Request] = []
    for extent in sorted(extents, key=lambda extent: extent.start):
        stop = extent.start + extent.size
        is_near = requests and extent.start - requests[-1].stop <= _GAP_BYTES_MAX
        if is_near and stop - requests[-1].start <= _REQUEST_BYTES_MAX:
            requests[-1].stop = max(requests[-1].stop, stop)
            requests[-1].extents.append(extent)
        else:
            requests.append(_Request(extent.start, stop, [extent]))
    return requests
