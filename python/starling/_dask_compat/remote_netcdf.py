"""Spares the downloads of a netCDF4 file that xarray reads through fsspec.

xarray opens such a file again whenever its manager is unpickled, and s3fs answers the first read with 50 MB.
`open_mfdataset(parallel=True)` unpickles each manager three times without reading it, and each task does so once more.
So an unpickled manager opens its file only on first use, and reads it through the pages of `page_cache.py`.
"""

from __future__ import annotations

import functools
import sys
import threading
import types
from collections.abc import Callable, Hashable
from typing import Any, Final

from starling._dask_compat import import_hooks
from starling._dask_compat.private_members import read_only_file_of
from starling._dask_compat.sources import Repeat, class_name, repeat_for

_FILES: Final = ("adlfs.AzureBlobFile", "fsspec.HTTPFile", "gcsfs.GCSFile", "s3fs.S3File")
_DEFAULT_CACHES: Final = ("adaptive", "blockcache", "bytes", "readahead")
"""Those that these files get from their libraries, or from xarray."""
_PAGE_CACHE: Final = "starling.PageCache"
_HAS_FRESH_DETAILS: Final = "_starling_has_fresh_details"


class _Unopened:
    """Stands for the file of a manager."""

    def __init__(self, *_: object, **__: object) -> None:
        self.lock = threading.Lock()

    def close(self) -> None:
        pass


def install() -> None:
    import_hooks.after_import("xarray.backends.file_manager", _wrap_manager)


def file_of(manager: object) -> Any:
    """The remote file that a manager of xarray reads, or `None`."""
    file = read_only_file_of(manager)
    return file if is_remote_file(file) else None


def is_remote_file(file: Any) -> bool:
    return class_name(file) in _FILES and file.mode == "rb" and repeat_for(file.fs) is not Repeat.NOTHING


def lacks_details(file: Any) -> bool:
    """True for an unpickled file that has not asked its store yet."""
    return file._details is None


def load_details(file: Any) -> None:
    """The file would ask for them with its first read, and might take them from an old listing."""
    if getattr(file, _HAS_FRESH_DETAILS, False):
        return
    if class_name(file) == "s3fs.S3File" and not file.fs.version_aware:
        file._details = file.fs.info(file.path, refresh=True)
    elif lacks_details(file):
        file.fs.invalidate_cache()
        file._details = file.details
    setattr(file, _HAS_FRESH_DETAILS, True)


def lacks_head(manager: object) -> bool:
    if not isinstance(getattr(manager, "_file", None), _Unopened):
        return False
    file = file_of(manager)
    if class_name(file.cache) == _PAGE_CACHE or not file.size:
        return False
    return getattr(file.cache, "name", None) in _DEFAULT_CACHES


def load_head(manager: object) -> None:
    """Fetches what HDF5 reads first. HDF5 itself would wait for it under a lock that all files share."""
    from starling._dask_compat.page_cache import PageCache

    if lacks_head(manager):
        file = file_of(manager)
        file.cache = PageCache(file.cache.name, _version_of(file), file.size, file._fetch_range)
        file.cache.read(0, 1)
        # Attributes that were added last are at the end.
        file.cache.read(file.size - 1, file.size)


def read_range(file: Any, start: int, stop: int) -> bytes:
    """Several threads may call this for one file."""
    cached = file.cache.lookup(start, stop) if class_name(file.cache) == _PAGE_CACHE else None
    return cached or file._fetch_range(start, stop)  # type: ignore[no-any-return]


def _version_of(file: Any) -> Hashable:
    """Tasks share pages only if the store says, to each of them, that the file is the same."""
    if class_name(file) == "fsspec.HTTPFile":
        details = file.fs.info(file.url, **file.kwargs)
    else:
        load_details(file)
        details = file.details
    version = details.get("ETag") or details.get("generation")
    return (file.fs, file.path, file.size, version) if version else object()


@functools.cache
def _wrap_manager(module: types.ModuleType) -> None:
    cls: Any = getattr(module, "PickleableFileManager", None)
    if not hasattr(cls, "_get_unclosed_file") or not hasattr(cls, "__setstate__"):
        return
    set_state = cls.__setstate__

    @functools.wraps(set_state)
    def set_state_without_opening(manager: Any, state: Any) -> None:
        is_hdf5 = type(state) is tuple and state[0] is getattr(sys.modules.get("h5netcdf"), "File", None)
        if is_hdf5 and state[2] == "r" and is_remote_file(state[1][0]):
            set_state(manager, (_Unopened, *state[1:]))
            manager._opener = state[0]
        else:
            set_state(manager, state)

    cls.__setstate__ = set_state_without_opening
    cls.acquire = _opening_first(cls.acquire)
    cls.acquire_context = _opening_first(cls.acquire_context)


def _opening_first(acquire: Callable[..., object]) -> Callable[..., object]:
    @functools.wraps(acquire)
    def open_and_acquire(manager: Any, *args: object, **kwargs: object) -> object:
        unopened = manager._file
        if isinstance(unopened, _Unopened):
            with unopened.lock:
                if manager._file is unopened:
                    load_head(manager)
                    manager._file = manager._opener(*manager._args, **manager._kwargs | {"mode": "r"})
        return acquire(manager, *args, **kwargs)

    return open_and_acquire
