"""Prevents a deadlock while HDF5 waits for a remote file.

It holds h5py's lock meanwhile. If the garbage collector frees an object of h5py on fsspec's thread, that thread waits
for the lock, and never responds. The requests of other tasks make such a collection likely.
"""

from __future__ import annotations

import contextlib
import gc
import threading
import time
from collections.abc import Iterator
from typing import Final

_POLL_SECONDS: Final = 0.001

_lock: Final = threading.RLock()
"""HDF5 serves one thread at a time anyway. With this lock, collections still run between two of them."""
_collecting_thread: int | None = None


@contextlib.contextmanager
def without_collections() -> Iterator[None]:
    """Enter this before any lock of xarray or h5py."""
    with _lock:
        if _note_collection not in gc.callbacks:
            gc.callbacks.append(_note_collection)
        was_enabled = gc.isenabled()
        gc.disable()
        try:
            while _collecting_thread not in (None, threading.get_ident()):
                time.sleep(_POLL_SECONDS)
            yield
        finally:
            if was_enabled:
                gc.enable()


def _note_collection(phase: str, details: object) -> None:
    global _collecting_thread
    _collecting_thread = threading.get_ident() if phase == "start" else None
