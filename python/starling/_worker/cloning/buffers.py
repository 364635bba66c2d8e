"""Locates memory in the buffers of an input. Each task maps these anew, so a copy of an array in them is free."""

from __future__ import annotations

import bisect
import sys
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from starling._protocol.wire import Buffer

_COMPARED_BYTES: Final = 256 * 1024


class BufferOffset(NamedTuple):
    piece: int
    offset: int


class BufferMap:
    """The addresses of the out-of-band buffers from which a value was loaded. They are unknown without NumPy."""

    def __init__(self, pieces: Sequence[Buffer]) -> None:
        numbered = enumerate(pieces[1:], 1) if "numpy" in sys.modules else ()
        self._ranges = sorted((address_of(piece), len(piece), number) for number, piece in numbered if len(piece))

    def find(self, address: int) -> BufferOffset | None:
        if at := bisect.bisect_right(self._ranges, (address, sys.maxsize)):
            start, length, number = self._ranges[at - 1]
            if address < start + length:
                return BufferOffset(number, address - start)
        return None


def address_of(memory: Any) -> int:
    """The address of the first element of an array or a contiguous buffer."""
    numpy = sys.modules["numpy"]
    array = memory if isinstance(memory, numpy.ndarray) else numpy.frombuffer(memory, "u1")
    return int(array.__array_interface__["data"][0])


class ArrayLayout(NamedTuple):
    """How an array lies in the memory of another object."""

    shape: tuple[int, ...]
    dtype: Any
    offset: int
    strides: tuple[int, ...]
    is_writable: bool

    @classmethod
    def of(cls, array: Any, offset: int) -> ArrayLayout:
        return cls(array.shape, array.dtype, offset, array.strides, array.flags.writeable)

    def view(self, memory: Any) -> Any:
        array = sys.modules["numpy"].ndarray(self.shape, self.dtype, memory, self.offset, self.strides)
        if not self.is_writable:
            array.flags.writeable = False
        return array


def are_equal(first: Buffer, second: Buffer) -> bool:
    """Compares two buffers of one length. Comparing memory views directly is many times slower."""
    left, right = memoryview(first), memoryview(second)
    chunks = (slice(at, at + _COMPARED_BYTES) for at in range(0, len(left), _COMPARED_BYTES))
    return all(left[chunk].tobytes() == right[chunk].tobytes() for chunk in chunks)
