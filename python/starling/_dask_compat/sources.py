"""The sources that are known to be safe to read twice at the same time, and to abandon in the middle of a read.

Only exact classes count, since a subclass may do anything. A cache on disk, such as `simplecache::`, is not safe: a
second reader takes a half-written file for the whole. This module imports none of the libraries.
"""

from __future__ import annotations

import enum
import os
import pickle
from collections.abc import Iterator
from typing import Any, Final

from starling import _fallbacks
from starling._dask_compat.private_members import read_only_file_of


class Repeat(enum.Enum):
    """What is repeated if a read of a source stalls."""

    NOTHING = enum.auto()
    REQUEST = enum.auto()
    """`_worker/stalled_requests` has a hook in its library."""
    TASK = enum.auto()
    """The source is equally safe to read twice, but Starling does not see its requests."""


_LOCAL_FILES: Final = "fsspec.LocalFileSystem"
_FILE_SYSTEMS: Final = {
    _LOCAL_FILES: Repeat.TASK,
    "fsspec.HTTPFileSystem": Repeat.REQUEST,
    "s3fs.S3FileSystem": Repeat.REQUEST,
    "adlfs.AzureBlobFileSystem": Repeat.TASK,
    "gcsfs.ExtendedGcsFileSystem": Repeat.TASK,
    "gcsfs.GCSFileSystem": Repeat.TASK,
    "pyarrow.AzureFileSystem": Repeat.TASK,
    "pyarrow.GcsFileSystem": Repeat.TASK,
    "pyarrow.LocalFileSystem": Repeat.TASK,
    "pyarrow.S3FileSystem": Repeat.TASK,
}
_INNER_FILE_SYSTEMS: Final = {
    "fsspec.ArrowFSWrapper": "fs",
    "fsspec.AsyncFileSystemWrapper": "sync_fs",
    "fsspec.DirFileSystem": "fs",
    "pyarrow.SubTreeFileSystem": "base_fs",
}
"""The classes that only pass on calls, each with the attribute that has their target."""
_STORES: Final = {
    "icechunk.IcechunkStore": Repeat.REQUEST,
    "zarr.LocalStore": Repeat.TASK,
    "zarr.ObjectStore": Repeat.REQUEST,
}
XARRAY_ADAPTERS: Final = (
    "xarray.CopyOnWriteArray",
    "xarray.ImplicitToExplicitIndexingAdapter",
    "xarray.LazilyIndexedArray",
    "xarray.LazilyVectorizedIndexedArray",
    "xarray.MemoryCachedArray",
    "xarray.NativeEndiannessArray",
)
_NETCDF_VARIABLES: Final = ("xarray.H5NetCDFArrayWrapper", "xarray.NetCDF4ArrayWrapper", "xarray.ScipyArrayWrapper")


def class_name(value: object) -> str:
    """The package and the name of the exact class."""
    cls = type(value)
    # A class that `type` has made outside any module has none.
    module = getattr(cls, "__module__", None) or ""
    return f"{module.partition('.')[0]}.{cls.__name__.lstrip('_')}"


def repeat_for(source: Any) -> Repeat:
    """Takes a file system, a file, a store, a stored array, or any other object."""
    try:
        return _classify(source)
    except _fallbacks.DELIBERATE:
        raise
    except Exception as error:
        _fallbacks.Failure.of(f"the classification of {class_name(source)}", error).report()
    return Repeat.NOTHING


def with_inner_sources(source: Any) -> Iterator[object]:
    """A store or a file system, and those to which it passes its requests."""
    yield source
    name = class_name(source)
    if name == "zarr.FsspecStore":
        yield from with_inner_sources(source.fs)
    elif name in _INNER_FILE_SYSTEMS:
        yield from with_inner_sources(getattr(source, _INNER_FILE_SYSTEMS[name]))
    elif name == "fsspec.ReferenceFileSystem":
        for target in source.fss.values():
            yield from with_inner_sources(target)


def _classify(source: Any) -> Repeat:
    name = class_name(source)
    if name in _FILE_SYSTEMS:
        # Another process would have a limit of its own.
        if _FILE_SYSTEMS[name] is Repeat.TASK and "max_concurrency" in getattr(source, "storage_options", ()):
            return Repeat.NOTHING
        return _FILE_SYSTEMS[name]
    if name in _INNER_FILE_SYSTEMS:
        return _classify(getattr(source, _INNER_FILE_SYSTEMS[name]))
    if name == "fsspec.ReferenceFileSystem":
        is_safe = all(_classify(target) is not Repeat.NOTHING for target in source.fss.values())
        return Repeat.REQUEST if is_safe else Repeat.NOTHING
    if name == "fsspec.OpenFile":
        return _classify_file(source)
    if name == "dask.FragmentWrapper":
        # Once it has been pickled, it may have only the pickle of its file system.
        if source._filesystem is None and source._fragment is None:
            return _classify(pickle.loads(source._fragment_packed[2]))
        return _classify(source._filesystem or source._fragment.filesystem)
    if name in _STORES:
        return _STORES[name]
    if name == "zarr.FsspecStore":
        return Repeat.NOTHING if _classify(source.fs) is Repeat.NOTHING else Repeat.REQUEST
    # The class of zarr-python 2 has the same name, but other members, and no hook sees the requests of its stores.
    if name == "zarr.Array" and type(source).__module__ != "zarr.core":
        codecs = [codec for codec in (*source.filters, source.serializer, *source.compressors) if codec is not None]
        are_known = all(class_name(codec).startswith(("zarr.", "numcodecs.")) for codec in codecs)
        return _classify(source.store) if are_known else Repeat.NOTHING
    return _classify_variable(source, name)


def _classify_file(file: Any) -> Repeat:
    if file.mode not in ("r", "rb", "rt"):
        return Repeat.NOTHING
    # A pipe or a device gives each byte only once.
    if class_name(file.fs) == _LOCAL_FILES and not os.path.isfile(file.path):
        return Repeat.NOTHING
    return _classify(file.fs)


def _classify_variable(wrapper: Any, name: str) -> Repeat:
    """xarray has several wrappers around a variable of a file."""
    if name in XARRAY_ADAPTERS:
        return _classify(wrapper.array)
    if name == "xarray.ElementwiseFunctionArray":
        decoder = getattr(wrapper.func, "func", wrapper.func)
        return _classify(wrapper.array) if str(decoder.__module__).startswith("xarray.") else Repeat.NOTHING
    if name == "xarray.ZarrArrayWrapper":
        return _classify(wrapper._array)
    if name in _NETCDF_VARIABLES:
        path = read_only_file_of(wrapper.datastore._manager)
        # Any other lock is the program's.
        has_default_lock = class_name(wrapper.datastore.lock).startswith("xarray.")
        if has_default_lock and isinstance(path, str) and os.path.isfile(path):
            return Repeat.TASK
    return Repeat.NOTHING
