"""Observes what happens to a Python file after it was opened for writing.

Buffered files look up the methods of their raw file at each call, so those are replaced. They must not refer to the raw
file, or dropping a buffered file would neither flush nor close it at once.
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
    buffer = getattr(file, "buffer", file)
    raw = getattr(buffer, "raw", buffer)
    if (isinstance(raw.name, int) and "a" not in mode) or (path := resolve(raw.name)) is None:
        return
    if isinstance(raw.name, int) and not os.path.isfile(path):
        return
    # An unbuffered file must check for itself that it is still open.
    write = raw.write if raw is file else functools.partial(posix.write, raw.fileno())
    if "a" in mode:
        _observe_appends(raw, path, write, is_buffered=raw is not file)
    elif observer.running:
        if "r" in mode:
            _observe_updates(raw, path, write)
        if "r" in mode and isinstance(file, io.TextIOBase):
            # Nobody maps a text file or passes it to native code, so all its writes will be stamped.
            report_path(frame, "stamp", path, False)
        # A memory map outlives its file.
        is_final = raw is not file and not ("+" in mode and "b" in mode)
        _on_close(raw, "stamp", path, is_final)


def _on_close(raw: Any, action: str, path: str, *details: object) -> None:
    """A raw file has nothing to flush, but calls that method when it is closed."""
    raw.flush = functools.partial(observing, report_path, action, path, *details)


def _observe_updates(raw: Any, path: str, write_raw: Callable[[Any], int]) -> None:
    def write(data: Any) -> int:
        count = write_raw(data)
        observing(report_path, "stamp", path, False)
        return count

    raw.write = write


def _observe_appends(raw: Any, path: str, write_raw: Callable[[Any], int], is_buffered: bool) -> None:
    descriptor: int = raw.fileno()
    unbuffered_fileno = None if is_buffered else raw.fileno
    seek_raw = functools.partial(os.lseek, descriptor) if is_buffered else raw.seek
    is_exposed = is_closed = False

    def write(data: Any) -> int:
        observing(report_path, "append", path, bytes(data), descriptor)
        count = write_raw(data)
        if is_exposed:
            observing(report_path, "append_natively", path, descriptor)
        return count

    def fileno() -> int:
        nonlocal is_exposed
        if unbuffered_fileno is not None:
            unbuffered_fileno()
        elif is_closed:
            raise ValueError("I/O operation on closed file")
        is_exposed = True
        observing(report_path, "append_natively", path, descriptor)
        return descriptor

    def seek(offset: int, whence: int = os.SEEK_SET) -> int:
        observing(report_path, "end_native_appends", path)
        position: int = seek_raw(offset, whence)
        if is_exposed:
            observing(report_path, "append_natively", path, descriptor)
        return position

    def flush() -> None:
        """See `_on_close`."""
        nonlocal is_closed
        is_closed = is_buffered
        observing(report_path, "end_native_appends", path)

    vars(raw).update(write=write, fileno=fileno, seek=seek, flush=flush)
