"""Keeps a process on the file that it has begun to read with xarray, if another one is renamed over its path.

Each task loads its own copy of xarray's file manager, which closes the file when the task ends. The next task would
open the path again, and decode another file's bytes with the scale of the first. So a process holds a descriptor of
each file. Unlike a handle of HDF5, that has no lock and no cache, so the program can still write to the file.

For a process that has not begun, the pickle of a manager has the identity of the client's file. That is a part of the
manager's id, which may be any hashable value, so that xarray alone can load the pickle too.
"""

from __future__ import annotations

import functools
import mmap
import os
import threading
import time
import weakref
from collections.abc import Callable, Hashable
from typing import Any, BinaryIO, Final

from starling._dask_compat import patching
from starling._dask_compat.file_identity import FileIdentity, replaced_error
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
_RECEIVED: Final = "_starling_received"
"""The attribute of a manager that a worker has unpickled. It has the identity of the file, or `None`."""
_ID_TAG: Final = "starling.file"
_ID_POSITION: Final = 5
"""The index of the id in the state of a file manager."""
_SHARED_ID: Final = "shared"
"""In later releases of xarray, all managers of an HDF5 file have this id. Otherwise each `open_dataset` has its own."""


class HeldFile:
    def __init__(self, path: str, identity: FileIdentity | None) -> None:
        self.path = path
        self.descriptor = os.open(path, os.O_RDONLY) if identity is None else identity.open(path)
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


_held: Final[dict[Hashable, HeldFile]] = {}
"""By the key that all copies of a manager share, and the client's inode."""
_opened: Final[dict[Hashable, FileIdentity | None]] = {}
"""The files in xarray's cache that this process has opened itself, by that key."""
_is_worker = False
_closer: threading.Thread | None = None


def install(is_worker: bool) -> None:
    """A worker may become a client too."""
    global _is_worker
    _is_worker |= is_worker
    _wrap_manager()


@functools.cache
def _wrap_manager() -> None:
    patching.replace_together(
        {"held_file_pickle": _adding_identity, "held_file_unpickle": _taking_identity, "held_file_open": _holding_file}
    )


def hold(manager: Any) -> HeldFile | None:
    """The file that this manager reads. `None` if it has one open whose identity is not known."""
    global _closer
    identity: FileIdentity | None = getattr(manager, _RECEIVED, None)
    key = manager._key, None if identity is None else identity.inode
    held = _held.get(key)
    if held is not None:
        held.used_at = time.monotonic()
        return held
    path = read_only_file_of(manager)
    if manager._key in manager._cache or not isinstance(path, str) or not os.path.isfile(path):
        return None
    _make_room()
    held = _held.setdefault(key, HeldFile(path, identity))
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


def _identity_of(manager: Any) -> FileIdentity | None:
    if hasattr(manager, _RECEIVED):
        received: FileIdentity | None = getattr(manager, _RECEIVED)
        return received
    # After `close`, xarray would open the path again.
    if manager._key in manager._cache and manager._key in _opened:
        return _opened.get(manager._key)
    return _note_opened(manager)


def _note_opened(manager: Any) -> FileIdentity | None:
    if len(_opened) > 2 * len(manager._cache):
        for key in _opened.copy().keys() - set(manager._cache):
            _opened.pop(key, None)
    path = read_only_file_of(manager)
    identity = _opened[manager._key] = FileIdentity.of(path) if isinstance(path, str) else None
    return identity


def _adding_identity(get_state: Callable[[Any], tuple[object, ...]]) -> Callable[[Any], object]:
    @functools.wraps(get_state)
    def get_state_with_identity(manager: Any) -> object:
        state = get_state(manager)
        identity = _identity_of(manager)
        if identity is None or _id_in(state) is not manager._manager_id:
            return state
        return _with_id(state, (_ID_TAG, manager._manager_id, tuple(identity)))

    return get_state_with_identity


def _taking_identity(set_state: Callable[[Any, Any], None]) -> Callable[[Any, Any], None]:
    @functools.wraps(set_state)
    def set_received_state(manager: Any, state: Any) -> None:
        identity = None
        tagged = _id_in(state)
        if type(tagged) is tuple and tagged[:1] == (_ID_TAG,):
            _, manager_id, fields = tagged
            identity = FileIdentity(*fields)
            if _is_worker and manager_id == _SHARED_ID:
                # An earlier dataset may still have another file of this path open.
                manager_id = f"{_SHARED_ID}-{identity.inode}"
            state = _with_id(state, manager_id)
        set_state(manager, state)
        if _is_worker:
            setattr(manager, _RECEIVED, identity)

    return set_received_state


def _holding_file(acquire: Callable[[Any, bool], tuple[object, bool]]) -> Callable[[Any, bool], object]:
    @functools.wraps(acquire)
    def acquire_held(manager: Any, needs_lock: bool = True) -> object:
        if not hasattr(manager, _RECEIVED):
            # A program or a task that opens a file itself also decides when to close it.
            file, was_open = acquire(manager, needs_lock)
            if not was_open:
                _note_opened(manager)
            return file, was_open
        held = hold(manager)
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

    return acquire_held


def _id_in(state: object) -> object:
    return state[_ID_POSITION] if type(state) is tuple and len(state) > _ID_POSITION else None


def _with_id(state: tuple[object, ...], manager_id: object) -> tuple[object, ...]:
    return *state[:_ID_POSITION], manager_id, *state[_ID_POSITION + 1 :]


def _open_without_path(manager: Any, held: HeldFile) -> object:
    opener = manager._opener
    module = str(getattr(opener, "__module__", None))
    options = manager._kwargs | {"mode": "r"}
    if module.startswith("netCDF4."):
        # It takes no file object, and HDF5 refuses a link to a deleted file.
        memory = mmap.mmap(held.descriptor, 0, access=mmap.ACCESS_READ)
        return opener(held.path, **options | {"memory": memory})
    if module.startswith("h5netcdf.") or (module == "xarray.backends.scipy_" and not held.path.endswith(".gz")):
        return opener(held.open(), **options)
    raise replaced_error(held.path)
