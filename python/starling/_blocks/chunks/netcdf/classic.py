"""Finds a variable in the header of netCDF3: the classic format, and those with 64-bit offsets and data.

No library tells where a variable is. SciPy, which netCDF4 does not bring, also lacks the last of these formats.
"""

from __future__ import annotations

import math
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.chunks.netcdf.layouts import Contiguous
from starling._blocks.chunks.stored_bytes import Stored
from starling._blocks.decline import require

SIGNATURES: Final = (b"CDF\x01", b"CDF\x02", b"CDF\x05")
_DTYPES: Final = dict(enumerate(("i1", "S1", ">i2", ">i4", ">f4", ">f8", "u1", ">u2", ">u4", ">i8", ">u8"), 1))
_UNLIMITED: Final = 0
"""In place of the length of the dimension of records."""
_BUFFER_BYTES: Final = 16 * 1024
_INVALID: Final = "the header of the file is invalid"


class _Variable(NamedTuple):
    shape: tuple[int, ...]
    dtype: np.dtype[Any]
    start: int

    @property
    def has_records(self) -> bool:
        return self.shape[:1] == (_UNLIMITED,)


def read_layout(file: Stored, name: bytes) -> Contiguous:
    header = _Header(file)
    record_count = header.read_count()
    variables = header.read_variables()
    require(name in variables, "the file has the variable under another name")
    variable = variables[name]
    shape = (record_count, *variable.shape[1:]) if variable.has_records else variable.shape
    require(shape and all(shape), "the variable is empty, or a scalar")
    if not variable.has_records:
        return Contiguous(shape, variable.dtype, variable.start)
    sizes = [math.prod(other.shape[1:]) * other.dtype.itemsize for other in variables.values() if other.has_records]
    # The records of a single variable have no padding.
    record_size = sizes[0] if len(sizes) == 1 else sum(map(_padded, sizes))
    return Contiguous(shape, variable.dtype, variable.start, record_size)


def _padded(size: int) -> int:
    return size + -size % 4


class _Header:
    def __init__(self, file: Stored) -> None:
        self._file = file
        self._position = 0
        self._buffer = b""
        self._buffer_start = 0
        version = self._read(4)[-1]
        self._count_size = 8 if version == 5 else 4
        self._offset_size = 4 if version == 1 else 8

    def read_count(self) -> int:
        return self._read_number(self._count_size)

    def read_variables(self) -> dict[bytes, _Variable]:
        lengths = []
        for _ in self._read_list():
            self._read_name()
            lengths.append(self.read_count())
        self._skip_attributes()
        variables = {}
        for _ in self._read_list():
            name = self._read_name()
            dimensions = [self.read_count() for _ in range(self.read_count())]
            require(max(dimensions, default=-1) < len(lengths), _INVALID)
            self._skip_attributes()
            dtype = self._read_dtype()
            # The stated size is redundant, and overflows for a large variable.
            self.read_count()
            shape = tuple(lengths[dimension] for dimension in dimensions)
            variables[name] = _Variable(shape, dtype, self._read_number(self._offset_size))
        return variables

    def _skip_attributes(self) -> None:
        for _ in self._read_list():
            self._read_name()
            dtype = self._read_dtype()
            count = self.read_count()
            self._position += _padded(count * dtype.itemsize)

    def _read_list(self) -> range:
        """Reads its tag and its length."""
        self._read(4)
        return range(self.read_count())

    def _read_name(self) -> bytes:
        size = self.read_count()
        require(size <= _BUFFER_BYTES, _INVALID)
        return self._read(_padded(size))[:size]

    def _read_dtype(self) -> np.dtype[Any]:
        number = self._read_number(4)
        require(number in _DTYPES, _INVALID)
        return np.dtype(_DTYPES[number])

    def _read_number(self, size: int) -> int:
        return int.from_bytes(self._read(size), "big")

    def _read(self, size: int) -> bytes:
        if self._position + size > self._buffer_start + len(self._buffer):
            remaining = self._file.size - self._position
            require(size <= remaining, _INVALID)
            self._buffer = self._file.section(self._position, min(remaining, _BUFFER_BYTES)).read().tobytes()
            self._buffer_start = self._position
        start = self._position - self._buffer_start
        self._position += size
        return self._buffer[start : start + size]
