"""Holds the shared library with the native array kernels, which a node sends to its Python processes.

The library is embedded in the `starling` binary, so the Python package needs no compiled extension. It arrives as a
file descriptor, and `_blocks/` loads it on first use.
"""

from __future__ import annotations

import contextlib
import os
import sys

from starling import _os

descriptor = -1
"""The library's file descriptor. It stays open, since the dynamic loader identifies the library by its path in
`/proc/self/fd`."""
_contents = b""


def receive(received: int) -> None:
    """Keeps the descriptor of the first library that arrives, and closes any later one."""
    global descriptor
    if descriptor < 0:
        descriptor = received
    else:
        os.close(received)


def receive_contents(received: int) -> None:
    """Like :func:`receive` in the user's own process, which keeps no descriptor unless its tasks use the kernels."""
    global _contents
    _contents = _contents or os.pread(received, os.fstat(received).st_size, 0)
    os.close(received)


def find_descriptor() -> int:
    """Returns the library's file descriptor, or -1 if this process has no library."""
    if descriptor < 0 and _contents and sys.platform == "linux":
        with contextlib.suppress(OSError), open(_os.create_shared_file(), "wb") as file:
            file.write(_contents)
            file.flush()
            receive(os.dup(file.fileno()))
    return descriptor
