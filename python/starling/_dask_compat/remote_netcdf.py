"""Spares the downloads of a netCDF4 file that xarray reads through fsspec.

xarray opens such a file again whenever its manager is unpickled, and s3fs answers the first read with 50 MB.
`open_mfdataset(parallel=True)` unpickles each manager three times without reading it, and each task does so once more.
So an unpickled manager opens its file only on first use, and reads it through the pages of `page_cache.py`.
A file keeps its own cache if the user has chosen that, or if its server ignores ranges.
"""

from __future__ import annotations

import contextlib
import functools
import sys
import threading
from collections.abc import Callable, Hashable
from typing import Any, Final

from starling import _fallbacks
from starling._dask_compat import patching
from starling._dask_compat.private_members import read_only_file_of
from starling._dask_compat.sources import Repeat, class_name, repeat_for
from starling._dask_compat.switches import Switch

_FILES: Final = ("adlfs.AzureBlobFile", "fsspec.HTTPFile", "gcsfs.GCSFile", "s3fs.S3File")
_DEFAULT_CACHES: Final = ("adaptive", "blockcache", "bytes", "readahead")
"""The caches that these files get from their libraries, or from xarray."""
_PAGE_CACHE: Final = "starling.PageCache"
_HAS_FRESH_DETAILS: Final = "_starling_has_fresh_details"
_URLS_MAX: Final = 4096

_urls_without_ranges: Final[set[str]] = set()


class RangesIgnored(ValueError):
    """The server has sent the whole file. Only the file's own cache can serve a later part, from its first read."""


class _Unopened:
    """Stands for the file of a manager."""

    def __init__(self, *_: object, **__: object) -> None:
        self.lock = threading.Lock()

    def close(self) -> None:
        pass


@functools.cache
def install() -> None:
    patching.replace_together(
        {
            "lazy_netcdf_open": _opening_first,
            "lazy_netcdf_context": _opening_first,
            "lazy_netcdf_unpickle": _without_opening,
        }
    )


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
    if class_name(file.cache) == _PAGE_CACHE or not file.size or ignores_ranges(file):
        return False
    return getattr(file.cache, "name", None) in _DEFAULT_CACHES


def load_head(manager: object) -> None:
    """Fetches what HDF5 reads first. HDF5 itself would wait for it under a lock that all files share."""
    from starling._dask_compat.page_cache import PageCache

    if lacks_head(manager):
        file = file_of(manager)
        pages = PageCache(file.cache.name, _version_of(file), file.size, functools.partial(_download, file))
        with contextlib.suppress(RangesIgnored):
            pages.read(0, 1)
            # Attributes that were added last are at the end.
            pages.read(file.size - 1, file.size)
            file.cache = pages


def has_own_cache(file: Any) -> bool:
    """True if the user has chosen a cache, which no read may bypass."""
    return getattr(file.cache, "name", None) not in (*_DEFAULT_CACHES, "none")


def ignores_ranges(file: Any) -> bool:
    """True once this process has seen that the file's server does so."""
    return file.path in _urls_without_ranges


def read_range(file: Any, start: int, stop: int) -> bytes:
    """Several threads may call this for one file."""
    cached = file.cache.lookup(start, stop) if class_name(file.cache) == _PAGE_CACHE else None
    return cached or _download(file, start, stop)


def _download(file: Any, start: int, stop: int) -> bytes:
    try:
        data: bytes = file._fetch_range(start, stop)
    except ValueError as error:
        # fsspec has no class for this error. If it was another one, the library's own read raises it again.
        if class_name(file) != "fsspec.HTTPFile" or not start:
            raise
        if len(_urls_without_ranges) >= _URLS_MAX:
            _urls_without_ranges.clear()
        _urls_without_ranges.add(file.path)
        raise RangesIgnored(*error.args) from error
    return data


def _version_of(file: Any) -> Hashable:
    """Tasks share pages only if the store says, to each of them, that the file is the same."""
    if class_name(file) == "fsspec.HTTPFile":
        version = _http_version_of(file)
    else:
        load_details(file)
        version = file.details.get("ETag") or file.details.get("generation")
    return (file.fs, file.path, file.size, version) if version else object()


def _http_version_of(file: Any) -> Hashable:
    """`None` if the server tells none, or cannot be asked with the file's options."""
    common = file.fs.kwargs
    # fsspec adds the options of the file system to the request, and lets none be replaced.
    if any(file.kwargs.get(name) != value for name, value in common.items()):
        return None
    options = {name: value for name, value in file.kwargs.items() if name not in common}
    try:
        tag = file.fs.info(file.url, **options).get("ETag")
    except OSError:
        # The library does not make this request, since it knows the size.
        return None
    # With other parameters, the same URL may give another file with the same tag.
    return (tag, repr(options)) if tag else None


def _without_opening(set_state: Callable[[Any, Any], None]) -> Callable[[Any, Any], None]:
    @functools.wraps(set_state)
    def set_state_without_opening(manager: Any, state: Any) -> None:
        if not Switch.OPEN_NETCDF_LAZILY.is_off() and _is_remote_hdf5(state):
            set_state(manager, (_Unopened, *state[1:]))
            manager._opener = state[0]
        else:
            set_state(manager, state)

    return set_state_without_opening


def _is_remote_hdf5(state: Any) -> bool:
    """Takes the pickled state of a manager."""
    with _fallbacks.optional("the lazy opening of netCDF files"):
        is_hdf5 = type(state) is tuple and state[0] is getattr(sys.modules.get("h5netcdf"), "File", None)
        return is_hdf5 and state[2] == "r" and is_remote_file(state[1][0])
    return False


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
