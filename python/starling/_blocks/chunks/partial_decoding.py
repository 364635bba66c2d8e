"""Decodes only the needed parts of a chunk that is not compressed, or that Blosc has compressed in blocks.

Other codecs have one stream, or a checksum of the whole.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks import codecs
from starling._blocks.chunks.codecs import Filter
from starling._blocks.chunks.stored_bytes import DAMAGED, InMemory, Stored
from starling._blocks.decline import require
from starling._blocks.positions import AxisIndex

_CHUNK_BYTES_MIN: Final = 128 * 1024
"""A smaller chunk is decoded in the time that it takes to find its parts."""
_PAGE_BYTES: Final = 32 * 1024
"""A system call costs about as much as the copy of so many bytes."""
_BLOSC_HEADER: Final = struct.Struct("<4B3I")
_BLOSC_OFFSET: Final = struct.Struct("<I")
_BLOSC_FORMAT: Final = 2
_BLOSC_IS_UNCOMPRESSED: Final = 0x02
_BLOSC_IS_UNSPLIT: Final = 0x10


class _BloscHeader(NamedTuple):
    format: int
    codec_format: int
    flags: int
    element_size: int
    decoded_size: int
    block_size: int
    stored_size: int


def decode_part(filters: Sequence[Filter], stored: Stored, chunk: NDArray[Any], index: Sequence[AxisIndex]) -> None:
    """Fills at least these elements of a chunk in C order. Without filters, the stored bytes may end after them."""
    target = codecs.bytes_of(chunk)
    is_large = chunk.nbytes >= _CHUNK_BYTES_MIN
    if not filters and is_large:
        _read_pages(stored, chunk, index)
    elif not filters:
        stored.read_into(target[: stored.size])
    elif is_large and [step.name for step in filters] == ["blosc"]:
        _decode_blosc_blocks(filters, stored, chunk, index)
    else:
        codecs.decode(filters, stored, target)


def _read_pages(stored: Stored, chunk: NDArray[Any], index: Sequence[AxisIndex]) -> None:
    target = codecs.bytes_of(chunk)[: stored.size]
    is_needed = _find_needed_blocks(chunk, index, _PAGE_BYTES)
    edges = np.flatnonzero(np.diff(is_needed, prepend=False, append=False)) * _PAGE_BYTES
    for start, stop in edges.reshape(-1, 2).tolist():
        pages = target[start:stop]
        stored.section(start, len(pages)).read_into(pages)


def _decode_blosc_blocks(
    filters: Sequence[Filter], stored: Stored, chunk: NDArray[Any], index: Sequence[AxisIndex]
) -> None:
    """After its header, Blosc has the offset of each block. A block with a header of its own is a valid chunk.

    numcodecs decodes only whole chunks, so each needed block is made into one. `decisions.md` has what that saves.
    """
    target = codecs.bytes_of(chunk)
    header = _BloscHeader(*_BLOSC_HEADER.unpack(stored.section(0, _BLOSC_HEADER.size).read().data))
    require(header.decoded_size == len(target) and header.stored_size == stored.size, DAMAGED)
    if header.format != _BLOSC_FORMAT or header.flags & _BLOSC_IS_UNCOMPRESSED or header.block_size < _PAGE_BYTES:
        return codecs.decode(filters, stored, target)
    is_needed = _find_needed_blocks(chunk, index, header.block_size)
    if is_needed.all():
        return codecs.decode(filters, stored, target)
    starts = stored.section(_BLOSC_HEADER.size, _BLOSC_OFFSET.size * len(is_needed)).read().view("<u4")
    prefix_size = _BLOSC_HEADER.size + _BLOSC_OFFSET.size
    for number in np.flatnonzero(is_needed).tolist():
        start = int(starts[number])
        # Threads store the blocks in any order.
        stop = int(starts.min(where=starts > start, initial=stored.size))
        block = stored.section(start, stop - start)
        decoded = target[number * header.block_size :][: header.block_size]
        own = header._replace(decoded_size=len(decoded), block_size=len(decoded), stored_size=prefix_size + block.size)
        if len(decoded) < header.block_size:
            # Blosc does not split a short last block into a stream for each byte of an element.
            own = own._replace(flags=header.flags | _BLOSC_IS_UNSPLIT)
        frame = np.empty(own.stored_size, np.uint8)
        frame.data[:prefix_size] = _BLOSC_HEADER.pack(*own) + _BLOSC_OFFSET.pack(prefix_size)
        block.read_into(frame[prefix_size:])
        codecs.decode(filters, InMemory(frame), decoded)


def _find_needed_blocks(chunk: NDArray[Any], index: Sequence[AxisIndex], block_size: int) -> NDArray[np.bool_]:
    """For each block of so many bytes of the chunk, whether it may have a selected element."""
    # The elements lie in spans of one length.
    starts: NDArray[np.intp] = np.zeros(1, np.intp)
    span = chunk.itemsize
    for axis, item in enumerate(index):
        stride = math.prod(chunk.shape[axis + 1 :]) * chunk.itemsize
        selected = range(chunk.shape[axis])[item] if isinstance(item, slice) else item
        extent = int(selected[-1] - selected[0]) * stride
        has_small_gaps = isinstance(selected, range) and selected.step * stride <= block_size
        if has_small_gaps or extent <= block_size:
            starts += selected[0] * stride
            span += extent
        else:
            starts = np.add.outer(starts, np.asarray(selected) * stride).reshape(-1)
    count = -(-chunk.nbytes // block_size)
    begun = np.bincount(starts // block_size, minlength=count + 1)
    ended = np.bincount((starts + span - 1) // block_size + 1, minlength=count + 1)
    return np.cumsum(begun - ended)[:count] > 0
