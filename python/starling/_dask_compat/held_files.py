"""Keeps a process on the file that it has begun to read with xarray, if another one is renamed over its path.

Each task loads its own copy of xarray's file manager, which closes the file when the task ends. The next task would
open the path again, and decode another file's bytes with the scale of the first. So a process holds a descriptor of
each file. Unlike a handle of HDF5, that has no lock and no cache, so the program can still write to the file.
"""

from __future__ import annotations

import functools
import mmap
import os
import threading
import time
import types
import weakref
from collections.abc import Hashable
from typing import Any, BinaryIO, Final

from starling._dask_compat import import_hooks
from starling._dask_compat.private_members import read_only_file_of
from starling._protocol import task_keys

_FILES_MAX: Final = 128
"""The default size of xarray's own cache."""
_UNLINKED_MAX: Final = 4
"""When another file is opened, only so many stay that have been deleted or replaced, since they take space on disk."""
_IDLE_SECONDS: Final = 10
"""A process does not know when a job ends. It closes a file after so long without any task."""
_UNUSED_SECONDS: Final = 3600
"""A process that is never idle closes it after so long without a read."""
_IS_RECEIVED: Final = "_starling_is_received"


class _HeldFile:
    def __init__(self, path: str) -> None:
        self.path = path
        self.descriptor = os.open(path, os.O_RDONLY)
        self.used_at = time.monotonic()
        # Another thread may still use it when it is dropped from `_held`.
        weakref.finalize(self, os.close, self.descriptor)

    def is_at_path(self) -> bool:
        try:
            return os.path.samestat(os.fstat(self.descriptor), os.stat(self.path))
        except OSError:
            return False

    def is_unlinked(self) -> bool:
        try:
            return os.fstat(self.descriptor).st_nlink == 0
        except OSError:
            # Another host has deleted it from a network file system.
            return True

    def open(self) -> BinaryIO:
        file = open(f"/dev/fd/{self.descriptor}", "rb", buffering=0)  # noqa: SIM115
        # On macOS it shares its position with earlier ones.
        file.seek(0)
        return file


_held: Final[dict[Hashable, _HeldFile]] = {}
"""By the key that all copies of a manager share. Each `open_dataset` has a new one."""
_closer: threading.Thread | None = None


def install() -> None:
    """For a worker process."""
    import_hooks.after_import("xarray.backends.file_manager", _wrap_manager)


def open_same_file(manager: Any) -> BinaryIO | None:
    """The file that this manager reads. `None` if it has one open whose identity is not known."""
    held = _hold(manager)
    return None if held is None else held.open()


def _hold(manager: Any) -> _HeldFile | None:
    global _closer
    held = _held.get(manager._key)
    if held is not None:
        held.used_at = time.monotonic()
        return held
    path = read_only_file_of(manager)
    if manager._key in manager._cache or not isinstance(path, str) or not os.path.isfile(path):
        return None
    _make_room()
    held = _held.setdefault(manager._key, _HeldFile(path))
    if _closer is None or not _closer.is_alive():
        _closer = threading.Thread(target=_close_unused, name="starling-held-files", daemon=True)
        _closer.start()
    return held


def _make_room() -> None:
    files = _held.copy()
    newest_first = sorted(files, key=lambda key: files[key].used_at, reverse=True)
    unlinked = [key for key in newest_first if files[key].is_unlinked()]
    for key in newest_first[_FILES_MAX - 1 :] + unlinked[_UNLINKED_MAX:]:
        _held.pop(key, None)


def _close_unused() -> None:
    busy_at = time.monotonic()
    while True:
        time.sleep(1)
        now = time.monotonic()
        if task_keys.calls_by_thread:
            busy_at = now
        is_idle = now - busy_at > _IDLE_SECONDS
        _close_used_before(now - (_IDLE_SECONDS if is_idle else _UNUSED_SECONDS))


def _close_used_before(moment: float) -> None:
    for key, held in _held.copy().items():
        if held.used_at < moment:
            _held.pop(key, None)


@functools.cache
def _wrap_manager(module: types.ModuleType) -> None:
    cls: Any = getattr(module, "CachingFileManager", None)
    if not hasattr(cls, "_acquire_with_cache_info") or not hasattr(cls, "__setstate__"):
        return
    set_state = cls.__setstate__
    acquire = cls._acquire_with_cache_info

    @functools.wraps(set_state)
    def set_received_state(manager: Any, state: object) -> None:
        set_state(manager, state)
        setattr(manager, _IS_RECEIVED, True)

    @functools.wraps(acquire)
    def acquire_held(manager: Any, needs_lock: bool = True) -> object:
        # A task that opens a file itself also decides when to close it.
        held = _hold(manager) if hasattr(manager, _IS_RECEIVED) else None
        if held is None or manager._key in manager._cache:
            return acquire(manager, needs_lock)
        if held.is_at_path():
            acquired = acquire(manager, needs_lock)
            # The rename may have come just before the library opened the path.
            if held.is_at_path():
                return acquired
            manager.close(needs_lock)
        with manager._optional_lock(needs_lock):
            manager._cache[manager._key] = _open_without_path(manager, held)
        return acquire(manager, needs_lock)

    cls.__setstate__ = set_received_state
    cls._acquire_with_cache_info = acquire_held


def _open_without_path(manager: Any, held: _HeldFile) -> object:
    opener = manager._opener
    module = str(getattr(opener, "__module__", None))
    options = manager._kwargs | {"mode": "r"}
    if module.startswith("netCDF4."):
        # It takes no file object, and HDF5 refuses a link to a deleted file.
        memory = mmap.mmap(held.descriptor, 0, access=mmap.ACCESS_READ)
        return opener(held.path, **options | {"memory": memory})
    if module.startswith("h5netcdf.") or (module == "xarray.backends.scipy_" and not held.path.endswith(".gz")):
        return opener(held.open(), **options)
    raise OSError(f"{held.path} was replaced or removed while tasks were reading it: open the dataset again")
