"""Decodes a chunk into an array. A damaged chunk is declined, so that its library reports the damage."""

from __future__ import annotations

import functools
import importlib.util
import sys
import zlib
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from starling._blocks.chunks.stored_bytes import DAMAGED, Bytes, InMemory, Stored
from starling._blocks.decline import Declined, require
from starling._blocks.engine import library
from starling.errors import FutureCancelledError

CHECKSUMS: Final = ("adler32", "crc32", "crc32c", "fletcher32", "jenkins_lookup3")
CHECKSUM_BYTES: Final = 4
_GZIP_TRAILER_BYTES: Final = 8
_GZIP_WINDOW_BITS: Final = 16 + zlib.MAX_WBITS
_FLETCHER_MODULUS: Final = 65535
_FLETCHER_ROW: Final = 1024


class Filter(NamedTuple):
    """One step of the encoding of a chunk."""

    name: str
    """As in numcodecs."""
    codec: Any = None
    """The codec object of numcodecs. HDF5's filters have none."""
    element_size: int = 1
    """For a shuffle."""


def bytes_of(array: NDArray[Any]) -> Bytes:
    """A view of a contiguous array."""
    return array.reshape(-1, order="A").view(np.uint8)


def decode(filters: Sequence[Filter], stored: Stored, target: Bytes) -> None:
    """The filters are in the order of encoding."""
    if not filters:
        return stored.read_into(target)
    sizes = _decoded_sizes(filters, len(target))
    data = stored.read()
    try:
        for number in reversed(range(len(filters))):
            step = filters[number]
            size = sizes[number]
            if step.name == "fletcher32":
                data = _verify_fletcher32(data)
            elif step.name in ("gzip", "zlib") and size is not None:
                data = _inflate(step, data, size)
            elif step.name in _DECODERS and size is not None:
                decoded = np.empty(size, np.uint8) if number else target
                _DECODERS[step.name](step, data, decoded)
                data = decoded
            else:
                require(step.codec is not None, "a filter follows the compression")
                data = _as_bytes(step.codec.decode(data))
    except (Declined, FutureCancelledError, MemoryError, Warning):
        raise
    except (AttributeError, ImportError, NameError, TypeError):
        # These come from a changed library and not from the data, so the rule must count as failed.
        raise
    except Exception as error:
        # Each codec has its own errors.
        raise Declined(DAMAGED) from error
    if data is not target:
        InMemory(data).read_into(target)


def _decoded_sizes(filters: Sequence[Filter], chunk_bytes: int) -> list[int | None]:
    """The size of what each filter has encoded, as far as that does not depend on the values."""
    sizes: list[int | None] = []
    size: int | None = chunk_bytes
    for step in filters:
        sizes.append(size)
        if size is not None and step.name in CHECKSUMS:
            size += CHECKSUM_BYTES
        elif step.name != "shuffle":
            size = None
    return sizes


def _as_bytes(buffer: Any) -> Bytes:
    return bytes_of(buffer) if isinstance(buffer, np.ndarray) else np.frombuffer(buffer, np.uint8)


def _number_at(data: Bytes, start: int, size: int) -> int:
    return int.from_bytes(data[start : start + size].tobytes(), "little")


@functools.cache
def is_installed(package: str) -> bool:
    return importlib.util.find_spec(package) is not None


def _decode_blosc(_: Filter, data: Bytes, target: Bytes) -> None:
    import numcodecs

    # The functions of numcodecs accept a target that is too large.
    require(_number_at(data, 4, 4) == len(target) and _number_at(data, 12, 4) == len(data), DAMAGED)
    numcodecs.blosc.decompress(data, target)


def _decode_lz4(step: Filter, data: Bytes, target: Bytes) -> None:
    require(_number_at(data, 0, 4) == len(target), DAMAGED)
    step.codec.decode(data, target)


def _decode_bz2(_: Filter, data: Bytes, target: Bytes) -> None:
    # Python may be built without it.
    import bz2

    target[:] = _decompress_stream(bz2.BZ2Decompressor(), data, len(target))


def _decode_zstd(_: Filter, data: Bytes, target: Bytes) -> None:
    if sys.modules.get("numcodecs") is None and is_installed("pyarrow"):
        # It comes with Dask's data frames, whereas netCDF4 does not bring numcodecs.
        import pyarrow

        return InMemory(_as_bytes(pyarrow.decompress(data, len(target), "zstd"))).read_into(target)
    import numcodecs

    if _zstd_content_size(data) == len(target):
        numcodecs.zstd.decompress(data, target)
    else:
        InMemory(_as_bytes(numcodecs.zstd.decompress(data))).read_into(target)


def _zstd_content_size(data: Bytes) -> int | None:
    """RFC 8878, section 3.1.1.1. `None` if the frame states none, or has a dictionary."""
    descriptor = _number_at(data, 4, 1)
    is_single_segment = descriptor >> 5 & 1
    field_size = (is_single_segment, 2, 4, 8)[descriptor >> 6]
    if not field_size or descriptor & 3:
        return None
    return _number_at(data, 6 - is_single_segment, field_size) + 256 * (field_size == 2)


def _decompress_stream(decompressor: Any, data: Bytes, size: int) -> Bytes:
    decoded = decompressor.decompress(data, size + 1)
    require(len(decoded) == size and decompressor.eof and not decompressor.unused_data, DAMAGED)
    return _as_bytes(decoded)


def _inflate(step: Filter, data: Bytes, size: int) -> Bytes:
    """The package `deflate` is two to three times as fast as zlib. Neither decodes into a given array."""
    if not is_installed("deflate"):
        window_bits = zlib.MAX_WBITS if step.name == "zlib" else _GZIP_WINDOW_BITS
        return _decompress_stream(zlib.decompressobj(window_bits), data, size)
    import deflate

    if step.name == "zlib":
        decoded = deflate.zlib_decompress(data.data, size)
    else:
        decoded = deflate.gzip_decompress(data.data, size)
        # It stops after the first member of a gzip file, whereas numcodecs reads on. A member ends with its CRC-32.
        require(_number_at(data, len(data) - _GZIP_TRAILER_BYTES, CHECKSUM_BYTES) == deflate.crc32(decoded), DAMAGED)
    require(len(decoded) == size, DAMAGED)
    return _as_bytes(decoded)


def _unshuffle(step: Filter, planes: Bytes, target: Bytes) -> None:
    """A shuffle stores the first bytes of all elements, then the second ones, and so on."""
    require(len(planes) == len(target), DAMAGED)
    count, rest = divmod(len(target), step.element_size)
    end = len(target) - rest
    if step.element_size in (1, 2, 4, 8):
        library.load().starling_unshuffle(planes.ctypes.data, target.ctypes.data, count, step.element_size)
    else:
        target[:end].reshape(count, -1)[...] = planes[:end].reshape(-1, count).T
    if rest:
        # HDF5 leaves these bytes of a checksum as they are, and numcodecs refuses them.
        require(step.codec is None, DAMAGED)
        target[end:] = planes[end:]


def _verify_fletcher32(data: Bytes) -> Bytes:
    """Returns the data without the checksum at its end."""
    content = data[:-CHECKSUM_BYTES]
    require(len(content), DAMAGED)
    if is_installed("numcodecs"):
        import numcodecs

        return _as_bytes(numcodecs.Fletcher32().decode(data))
    # netCDF4 does not bring numcodecs.
    require(_fletcher32(content) == _number_at(data, len(content), CHECKSUM_BYTES), DAMAGED)
    return content


def _fletcher32(data: Bytes) -> int:
    """HDF5's checksum has the sum of the big-endian words, and the sum of their running sums.

    In the latter, a word counts as often as its distance from the end. With the words in a table, the sums of the rows
    and columns give that. Zeros in front change neither sum.
    """
    word_count = (len(data) + 1) // 2
    table = np.zeros((-(-word_count // _FLETCHER_ROW), _FLETCHER_ROW), "<u2")
    bytes_of(table)[-2 * word_count :][: len(data)] = data
    rows = table.sum(axis=1, dtype=np.uint32)
    if not rows.any():
        return 0
    columns = table.sum(axis=0, dtype=np.uint32 if len(table) <= _FLETCHER_MODULUS else np.int64)
    from_later_rows = _FLETCHER_ROW * int(rows % _FLETCHER_MODULUS @ np.arange(len(rows))[::-1])
    within_rows = int(columns % _FLETCHER_MODULUS @ np.arange(_FLETCHER_ROW, 0, -1))
    return _fold_swapped(from_later_rows + within_rows) << 16 | _fold_swapped(int(rows.sum()))


def _fold_swapped(total: int) -> int:
    """Under this modulus, a swap of a word's bytes is a product with 256. HDF5 writes the modulus in place of 0."""
    return total * 256 % _FLETCHER_MODULUS or _FLETCHER_MODULUS


_DECODERS: Final[dict[str, Callable[[Filter, Bytes, Bytes], None]]] = {
    "blosc": _decode_blosc,
    "bz2": _decode_bz2,
    "lz4": _decode_lz4,
    "shuffle": _unshuffle,
    "zstd": _decode_zstd,
}
"""Each fills a target of the decoded size."""
