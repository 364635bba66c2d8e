"""`Appender`: records which bytes of a file one execution of a task appends.

A write through a Python file is recorded before it happens. Native code writes to the descriptor, so those bytes are
taken from the file afterwards.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from starling._resume.journal.executions import Change, Operation, Span
from starling._resume.observing import stamps

_COPIED_BYTES_MAX: Final = 1024 * 1024
"""Of what a task appends beyond this, the journal has only samples."""
_RECORDS_MAX: Final = 1000
"""Further writes are treated like those of native code."""
_SAMPLE_BYTES: Final = 256


class _NativeWrites(NamedTuple):
    """A period in which the task may append without being observed."""

    number: int
    before: str
    offset: int
    time: float
    descriptor: int | None
    position: int
    """That of the descriptor at the start. Unlike the file's size, it moves only with the task's own writes."""


class Appender:
    def __init__(self, path: str, record: Callable[[Change | Span], None]) -> None:
        self._path, self._record = path, record
        self.has_spans = False
        self._count = self._copied_bytes = 0
        self._native: _NativeWrites | None = None
        self._recorded_length: int | None = None
        if stamps.status(path) == stamps.MISSING:
            self.write(b"", -1)

    def write(self, data: bytes, descriptor: int) -> None:
        if self._count >= _RECORDS_MAX:
            return self.expect_native_writes(descriptor)
        self.end_native_writes()
        before = stamps.status(self._path)
        self._copied_bytes += len(data)
        if self._copied_bytes <= _COPIED_BYTES_MAX:
            self._record(Change(Operation.APPEND, self._path, before, time.time(), data, self._count))
        else:
            self.has_spans = True
            head, tail = data[:_SAMPLE_BYTES], data[-_SAMPLE_BYTES:]
            self._record(
                Span(self._path, self._count, before, stamps.size_in(before), len(data), time.time(), head, tail)
            )
        self._count += 1

    def expect_native_writes(self, descriptor: int | None) -> None:
        if self._native is not None and self._native.descriptor == descriptor and self._count >= _RECORDS_MAX:
            return
        self.end_native_writes()
        position = 0 if descriptor is None else os.lseek(descriptor, 0, os.SEEK_CUR)
        self._native = _NativeWrites(
            self._count, stamps.status(self._path), self._size(), time.time(), descriptor, position
        )
        self._count += 1
        self.record_native_writes()

    def end_native_writes(self) -> None:
        self.record_native_writes(may_grow=False)
        self._native = self._recorded_length = None

    def record_native_writes(self, may_grow: bool = True) -> None:
        if (native := self._native) is None:
            return
        length = max(0, self._end_of(native) - native.offset)
        if may_grow and length == self._recorded_length:
            return
        self._recorded_length = length
        self.has_spans |= length > 0
        count = min(length, _SAMPLE_BYTES)
        head = stamps.read_bytes(self._path, native.offset, count) or b""
        tail = stamps.read_bytes(self._path, native.offset + length - count, count) or b""
        span = Span(self._path, native.number, native.before, native.offset, length, native.time, head, tail)
        self._record(span._replace(is_measured=True, may_grow=may_grow, is_by_size=native.descriptor is None))

    def _end_of(self, native: _NativeWrites) -> int:
        if native.descriptor is None:
            return self._size()
        try:
            position = os.lseek(native.descriptor, 0, os.SEEK_CUR)
        except OSError:
            return self._size()
        return native.offset if position == native.position else position

    def _size(self) -> int:
        return max(0, stamps.size_in(stamps.status(self._path)))
