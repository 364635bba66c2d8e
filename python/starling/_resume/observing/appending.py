"""`Appender`: records which bytes of a file one execution of a task appends.

A write through a Python file is recorded before it happens. Native code writes to the descriptor, so those bytes are
taken from the file afterwards.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from starling._resume.journal.executions import Change, FileOperation, Span
from starling._resume.observing import stamps

_COPIED_BYTES_MAX: Final = 1024 * 1024
"""The journal has a copy of this much of what a task appends. Of later writes, it has the first and last bytes."""
_RECORDS_MAX: Final = 1000
"""After this many records, further writes are measured together, like those of native code."""
_SAMPLE_BYTES: Final = 256


class _NativeWrites(NamedTuple):
    """A period in which the task may append without being observed."""

    number: int
    """The index of this period among the task's appends to the file."""
    before: str
    """The file's status at the start."""
    offset: int
    """The file's size at the start."""
    time: float
    descriptor: int | None
    position: int
    """The descriptor's position at the start. Unlike the file's size, it moves only with the task's own writes."""


class Appender:
    def __init__(self, path: str, record: Callable[[Change | Span], None]) -> None:
        self._path = path
        self._record = record
        self.has_spans = False
        """True if some appended bytes are recorded only by a `Span`, and not copied."""
        self._append_count = 0
        self._written_bytes = 0
        self._native: _NativeWrites | None = None
        self._recorded_length: int | None = None
        """The length in the last record of the present period of native writes."""
        if stamps.status(path) == stamps.MISSING:
            # An empty append records that the task creates the file.
            self.write(b"", descriptor=-1)

    def write(self, data: bytes, descriptor: int) -> None:
        """Records bytes that the task is about to append."""
        if self._append_count >= _RECORDS_MAX:
            self.expect_native_writes(descriptor)
            return
        self.end_native_writes()
        before = stamps.status(self._path)
        self._written_bytes += len(data)
        if self._written_bytes <= _COPIED_BYTES_MAX:
            self._record(Change(FileOperation.APPEND, self._path, before, time.time(), data, self._append_count))
        else:
            self.has_spans = True
            offset = stamps.size_in(before)
            head = data[:_SAMPLE_BYTES]
            tail = data[-_SAMPLE_BYTES:]
            self._record(Span(self._path, self._append_count, before, offset, len(data), time.time(), head, tail))
        self._append_count += 1

    def expect_native_writes(self, descriptor: int | None) -> None:
        """Begins a period of unobserved writes. Without a descriptor, they are measured by the file's size."""
        is_in_period = self._native is not None and self._native.descriptor == descriptor
        if is_in_period and self._append_count >= _RECORDS_MAX:
            return
        self.end_native_writes()
        position = 0 if descriptor is None else os.lseek(descriptor, 0, os.SEEK_CUR)
        self._native = _NativeWrites(
            number=self._append_count,
            before=stamps.status(self._path),
            offset=self._file_size(),
            time=time.time(),
            descriptor=descriptor,
            position=position,
        )
        self._append_count += 1
        self.record_native_writes()

    def end_native_writes(self) -> None:
        self.record_native_writes(may_grow=False)
        self._native = None
        self._recorded_length = None

    def record_native_writes(self, may_grow: bool = True) -> None:
        """Records what has been appended in the present period so far. The last record has `may_grow=False`."""
        native = self._native
        if native is None:
            return
        length = max(0, self._find_end(native) - native.offset)
        if may_grow and length == self._recorded_length:
            return
        self._recorded_length = length
        if length > 0:
            self.has_spans = True
        sample_bytes = min(length, _SAMPLE_BYTES)
        head = stamps.read_bytes(self._path, native.offset, sample_bytes) or b""
        tail = stamps.read_bytes(self._path, native.offset + length - sample_bytes, sample_bytes) or b""
        span = Span(self._path, native.number, native.before, native.offset, length, native.time, head, tail)
        self._record(span._replace(is_measured=True, may_grow=may_grow, is_by_size=native.descriptor is None))

    def _find_end(self, native: _NativeWrites) -> int:
        """Returns the offset at which the writes of this period end."""
        if native.descriptor is None:
            return self._file_size()
        try:
            position = os.lseek(native.descriptor, 0, os.SEEK_CUR)
        except OSError:
            return self._file_size()
        has_written = position != native.position
        return position if has_written else native.offset

    def _file_size(self) -> int:
        status = stamps.status(self._path)
        return max(0, stamps.size_in(status))
