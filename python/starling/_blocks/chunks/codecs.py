"""Decompresses a chunk into an array. A chunk of another size is declined, so that its library reports the damage."""

from __future__ import annotations

import ctypes
import functools
import zlib
from typing import Any, Final

import numpy as np

from starling._blocks.decline import require
from starling._blocks.engine import library

KNOWN: Final = ("blosc", "gzip", "lz4", "zlib", "zstd")
"""The names of codecs in numcodecs."""
_DAMAGED: Final = "a chunk has an unexpected size"


def decode(name: str | None, data: Any, target: Any) -> None:
    """The target is contiguous. `None` is for a chunk that is not compressed."""
    if name is None:
        require(len(data) == target.nbytes, _DAMAGED)
        target.reshape(-1).view("u1")[:] = np.frombuffer(data, "u1")
    elif name in ("gzip", "zlib"):
        _inflate(name, data, target)
    else:
        import numcodecs

        # These functions accept a target that is too large.
        require(_decoded_size(name, bytes(data[:18]), len(data)) == target.nbytes, _DAMAGED)
        getattr(numcodecs, name).decompress(data, target.reshape(-1).view("u1"))


def _decoded_size(name: str, header: bytes, length: int) -> int | None:
    def number(start: int, size: int) -> int:
        return int.from_bytes(header[start : start + size], "little")

    if name == "lz4":
        return number(0, 4)
    if name == "blosc":
        return number(4, 4) if number(12, 4) == length else None
    # RFC 8878, section 3.1.1.1. A frame with a dictionary is declined.
    descriptor = number(4, 1)
    is_single_segment = descriptor >> 5 & 1
    size = (is_single_segment, 2, 4, 8)[descriptor >> 6]
    return number(6 - is_single_segment, size) + 256 * (size == 2) if size and not descriptor & 3 else None


def _inflate(name: str, data: Any, target: Any) -> None:
    if (deflate := _libdeflate()) is None or not (state := deflate.libdeflate_alloc_decompressor()):
        inflater = zlib.decompressobj(15 if name == "zlib" else 31)
        decode(None, inflater.decompress(data, target.nbytes + 1), target)
        return require(inflater.eof and not inflater.unused_data, _DAMAGED)
    try:
        used, source = ctypes.c_size_t(), np.frombuffer(data, "u1")
        arguments = source.ctypes.data, len(source), target.ctypes.data, target.nbytes, ctypes.addressof(used), None
        status = getattr(deflate, f"libdeflate_{name}_decompress_ex")(state, *arguments)
    finally:
        deflate.libdeflate_free_decompressor(state)
    require(status == 0 and used.value == len(source), _DAMAGED)


@functools.cache
def _libdeflate() -> Any:
    """Many systems and Conda environments have it. It is two to three times as fast as zlib."""
    pointer, size = ctypes.c_void_p, ctypes.c_size_t
    try:
        deflate = ctypes.CDLL("libdeflate.so.0")
        deflate.libdeflate_alloc_decompressor.restype = pointer
        deflate.libdeflate_free_decompressor.argtypes = (pointer,)
        for function in deflate.libdeflate_zlib_decompress_ex, deflate.libdeflate_gzip_decompress_ex:
            function.argtypes = pointer, pointer, size, pointer, size, pointer, pointer
    except (OSError, AttributeError):
        return None
    return deflate


def unshuffle(planes: Any, target: Any) -> None:
    """Undoes HDF5's filter, which stores the first bytes of all elements, then the second ones, and so on."""
    require(planes.nbytes == target.nbytes and target.itemsize in (1, 2, 4, 8), _DAMAGED)
    library.load().starling_unshuffle(planes.ctypes.data, target.ctypes.data, target.size, target.itemsize)
