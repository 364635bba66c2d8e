"""Observes what happens to a Python file after it was opened for writing.

A buffered file looks up the methods of its raw file at each call, so those methods are replaced. The replacements must
not refer to the raw file. With such a cycle, dropping a buffered file would neither flush nor close it at once.

A raw file has nothing to flush, but calls its `flush` when it is closed. So replacing that method observes the close.
"""

from __future__ import annotations

import functools
import io
import os
import posix
import types
from collections.abc import Callable
from typing import Any

from starling._resume.observing import observer
from starling._resume.observing.observer import observing, report_path, resolve


def observe(frame: types.FrameType, file: Any, mode: str) -> None:
    """Begins to observe a file that `open` has returned, in a mode that can write."""
    buffer = getattr(file, "buffer", file)
    raw = getattr(buffer, "raw", buffer)
    is_from_descriptor = isinstance(raw.name, int)
    if is_from_descriptor and "a" not in mode:
        return
    path = resolve(raw.name)
    if path is None or (is_from_descriptor and not os.path.isfile(path)):
        return
    is_buffered = raw is not file
    # An unbuffered file must check for itself that it is still open. `posix.write` is the unwrapped `os.write`.
    write_raw = functools.partial(posix.write, raw.fileno()) if is_buffered else raw.write
    if "a" in mode:
        _observe_appends(raw, path, write_raw, is_buffered)
    elif observer.running:
        is_update = "r" in mode
        if is_update:
            _observe_updates(raw, path, write_raw)
        if is_update and isinstance(file, io.TextIOBase):
            # Nobody maps a text file or passes it to native code, so all its writes will be stamped.
            report_path(frame, "stamp", path, False)
        # A memory map outlives its file, so the stamp at the close may not be the last.
        may_be_mapped = "+" in mode and "b" in mode
        _stamp_on_close(raw, path, is_final=is_buffered and not may_be_mapped)


def _stamp_on_close(raw: Any, path: str, is_final: bool) -> None:
    raw.flush = functools.partial(observing, report_path, "stamp", path, is_final)


def _observe_updates(raw: Any, path: str, write_raw: Callable[[Any], int]) -> None:
    """Stamps the file after each write."""

    def write(data: Any) -> int:
        count = write_raw(data)
        observing(report_path, "stamp", path, False)
        return count

    raw.write = write


def _observe_appends(raw: Any, path: str, write_raw: Callable[[Any], int], is_buffered: bool) -> None:
    """Reports the bytes of each write. Once the program has asked for the descriptor, native code may append too."""
    descriptor: int = raw.fileno()
    unbuffered_fileno = None if is_buffered else raw.fileno
    seek_raw = functools.partial(os.lseek, descriptor) if is_buffered else raw.seek
    is_exposed = False
    is_closed = False

    def write(data: Any) -> int:
        observing(report_path, "append", path, bytes(data), descriptor)
        count = write_raw(data)
        if is_exposed:
            observing(report_path, "append_natively", path, descriptor)
        return count

    def fileno() -> int:
        nonlocal is_exposed
        if unbuffered_fileno is not None:
            # This raises if the file is closed.
            unbuffered_fileno()
        elif is_closed:
            raise ValueError("I/O operation on closed file")
        is_exposed = True
        observing(report_path, "append_natively", path, descriptor)
        return descriptor

    def seek(offset: int, whence: int = os.SEEK_SET) -> int:
        # Native appends are measured by the descriptor's position, which is about to move.
        observing(report_path, "end_native_appends", path)
        position: int = seek_raw(offset, whence)
        if is_exposed:
            observing(report_path, "append_natively", path, descriptor)
        return position

    def flush() -> None:
        nonlocal is_closed
        # A buffered file calls this only when it closes. The program itself may flush an unbuffered one.
        is_closed = is_buffered
        observing(report_path, "end_native_appends", path)

    vars(raw).update(write=write, fileno=fileno, seek=seek, flush=flush)
