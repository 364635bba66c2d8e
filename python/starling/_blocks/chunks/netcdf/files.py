"""The bytes of the file that xarray has opened, by its path or as a file object."""

from __future__ import annotations

import contextlib
import io
import os
import sys
import time
import weakref
from collections.abc import Hashable, Iterator
from typing import Any, Final, NamedTuple

import numpy as np

from starling._blocks.chunks.fetching import NO_RANGES, task_fetcher
from starling._blocks.chunks.stored_bytes import InFile, InMemory, RemoteObject, Stored
from starling._blocks.decline import Declined, is_dry_run, require, require_values
from starling._dask_compat import held_files, private_members, remote_netcdf
from starling._dask_compat.sources import Repeat, class_name, repeat_for

_MANAGERS: Final = ("xarray.CachingFileManager", "xarray.PickleableFileManager")
_REMOTE_FILES: Final = ("adlfs.AzureBlobFile", "fsspec.HTTPFile", "gcsfs.GCSFile", "s3fs.S3File")
_SETTLED_SECONDS: Final = 2
"""Some file systems count time in seconds, so a younger file could change again and keep its timestamps."""
_IS_OPEN: Final = "xarray has the file open in that process"


class OpenFile(NamedTuple):
    content: Stored | RemoteObject
    name: str
    """For messages, so it has no credentials."""
    version: Hashable
    """Equal only for equal contents."""
    owner: object
    """An object that lives for as long as the file is in use."""
    file_object: object = None
    """Set unless the content has a descriptor."""


def is_remote(manager: object) -> bool:
    return class_name(private_members.read_only_file_of(manager)) in _REMOTE_FILES


@contextlib.contextmanager
def open_file(manager: object) -> Iterator[OpenFile]:
    """Takes one of xarray's file managers."""
    require(class_name(manager) in _MANAGERS, "the program has opened the file itself, or SciPy has loaded it")
    options = private_members.open_options_of(manager)
    has_driver = options.get("driver") or options.get("diskless") or options.get("memory") is not None
    require(not has_driver, "the file is opened with another driver")
    source = private_members.read_only_file_of(manager)
    require(source is not None, "the file is closed, or not read-only")
    if isinstance(source, str):
        with _open_path(manager, source) as file:
            yield file
    elif type(source) is io.BytesIO:
        content = InMemory(np.frombuffer(source.getvalue(), np.uint8))
        yield OpenFile(content, "memory", weakref.ref(manager), manager, source)
    elif is_remote(manager):
        _require_repeatable(source)
        with task_fetcher() as fetcher:
            fetcher.identify_file(source)
            remote = RemoteObject(fetcher, source, "")
            yield OpenFile(remote, "a remote file", _remote_version(source) or weakref.ref(manager), manager, source)
    else:
        raw = source.f if class_name(source) == "fsspec.LocalFileOpener" else source
        raw = raw.raw if type(raw) is io.BufferedReader else raw
        require(type(raw) is io.FileIO and not raw.closed, f"the file is a {type(source).__name__}")
        yield _local_file(raw.fileno(), str(raw.name), manager, manager)


@contextlib.contextmanager
def _open_path(manager: object, path: str) -> Iterator[OpenFile]:
    require(os.path.isfile(path), "the file is not local")
    if is_dry_run():
        require_values(False, _IS_OPEN)
        with open(path, "rb", buffering=0) as file:
            yield _local_file(file.fileno(), path, manager, manager)
        return
    held = held_files.hold(manager)
    if held is None:
        # Its path may name another file by now.
        raise Declined(_IS_OPEN)
    # A journal learns from this event which files a task reads, and an earlier task may have opened this one.
    sys.audit("open", path, None, os.O_RDONLY)
    yield _local_file(held.descriptor, path, manager, held)


def _local_file(descriptor: int, path: str, manager: object, owner: object) -> OpenFile:
    stat = os.fstat(descriptor)
    version: Hashable = stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns
    if time.time() - stat.st_ctime < _SETTLED_SECONDS:
        # The library's own caches also last as long as the manager.
        version = version, weakref.ref(manager)
    return OpenFile(InFile(descriptor, 0, stat.st_size), path, version, owner)


def _require_repeatable(file: Any) -> None:
    """Requests are sent ahead, and bypass the cache of the file."""
    require(not file.closed, "the file is closed")
    require(repeat_for(file.fs) is not Repeat.NOTHING, "the file system is not known")
    # `blockcache::` gives the same class of file.
    require(file.cache.name != "mmap", "the file has a cache on disk")
    require(not remote_netcdf.has_own_cache(file), "the program has chosen a cache for the file")
    require(not remote_netcdf.ignores_ranges(file), NO_RANGES)


def _remote_version(file: Any) -> Hashable:
    """`None` if the store tells none."""
    tag = file.details.get("ETag") or file.details.get("etag")
    return (file.fs, file.path, file.size, tag) if tag else None
