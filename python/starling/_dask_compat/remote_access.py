"""The calls of readers and writers that only wait for a remote store, and are safe to run beside other tasks.

Such a call takes no lock of the program, runs none of its code, and uses a source that `sources.py` knows. The records
in `known_functions/file_functions.py` name the description of each call. This module imports none of the libraries.
"""

from __future__ import annotations

import math
import pickle
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from starling import _fallbacks
from starling._dask_compat import remote_netcdf
from starling._dask_compat.private_members import read_only_file_of
from starling._dask_compat.sources import XARRAY_ADAPTERS, Repeat, class_name, repeat_for, with_inner_sources

GDAL: Final = object()
"""The source of a raster."""
_GDAL_URL: Final = re.compile(r"(https?|s3|gs|az)://|/vsi(curl|s3|gs|az|adls)[/?]")
_LOCAL: Final = ("fsspec.LocalFileSystem", "pyarrow.LocalFileSystem", "zarr.LocalStore")
_LOCAL_OBSTORES: Final = ("LocalStore", "MemoryStore")
_CHUNK_POSITION: Final = re.compile(r"(/c?[\d.]*)+$")


class RemoteAccess(NamedTuple):
    source: object
    """A Zarr store, a file system, or `GDAL`."""
    block_bytes: int = 0
    """The size of its data in memory; 0 if that is not known yet."""
    writes: bool = False
    array: str | None = None
    """Identifies a Zarr array whose readers see the writes of other tasks."""
    pending_bytes: int = 0
    """The size of all that the task has requested ahead."""
    netcdf_manager: object = None
    final_data: object = None
    """The array or frame of a write, unless its task goes on to compute with other values."""
    path: object = None
    """The path of a file, from which the host of a web server is taken."""


class Classification(NamedTuple):
    access: RemoteAccess | None
    """`None` if the call must keep its slot."""
    failure: _fallbacks.Failure | None = None
    """To be reported once the call has succeeded, since its arguments may be at fault."""


class RemoteFunction(NamedTuple):
    module: str
    path: str
    describe: Callable[..., RemoteAccess | None]
    """Takes the function's arguments. `None` if the call must keep its slot."""
    writes_file: bool = False
    """True if an interruption would leave a truncated file."""
    source_position: int | None = None
    """The position of the argument from which the function may return a block."""

    def classify_call(self, args: Sequence[object], kwargs: Mapping[str, object]) -> Classification:
        """Like `describe`, but a call that cannot be described keeps its slot."""
        try:
            return Classification(self.describe(*args, **kwargs))
        except NotImplementedError:
            # Zarr raises this for the shape of irregular chunks, and Dask for a region that it cannot fuse.
            return Classification(None)
        except _fallbacks.DELIBERATE:
            raise
        except Exception as error:
            return Classification(None, _fallbacks.Failure.of(f"the classification of calls of {self.path}", error))


def is_remote(source: Any) -> bool:
    """True for a store or a file system that is known to be safe, unless it is known to be on this machine."""
    if repeat_for(source) is Repeat.NOTHING:
        return False
    if class_name(source) == "zarr.ObjectStore":
        return type(source.store).__name__ not in _LOCAL_OBSTORES
    *_, innermost = with_inner_sources(source)
    return class_name(innermost) not in _LOCAL


def array_at(store: Any, key: str) -> str | None:
    """Takes the path of an array, or the key of one of its chunks. A session of Icechunk sees no other's writes."""
    if class_name(store) == "zarr.FsspecStore":
        root = store.path
    elif class_name(store) == "zarr.ObjectStore":
        root = getattr(store.store, "url", None) or f"{store.store.config.get('bucket')}/{store.store.prefix or ''}"
    else:
        return None
    return _CHUNK_POSITION.sub("", f"{root.rstrip('/')}/{key}")


def remote_array_of(array: object) -> str | None:
    """Like :func:`array_at`, for the source or the target of a task."""
    backend = _backend_of(array)
    if class_name(backend) != "zarr.Array" or not is_remote(backend.store):
        return None
    return array_at(backend.store, backend.path)


def describe_read_block(a: Any, b: object, asarray: bool = True, lock: object = None) -> RemoteAccess | None:
    backend = _backend_of(a)
    name = class_name(backend)
    if lock:
        return None
    if name == "zarr.Array" and is_remote(backend.store) and repeat_for(backend) is not Repeat.NOTHING:
        # A small selection still takes a whole chunk.
        nbytes = max(_selected_bytes(a, b), math.prod(backend.chunks) * backend.dtype.itemsize)
        return RemoteAccess(backend.store, nbytes, array=array_at(backend.store, backend.path))
    if name == "rioxarray.RasterioArrayWrapper" and _is_remote_raster(backend):
        return RemoteAccess(GDAL, _selected_bytes(a, b), path=read_only_file_of(backend.manager))
    if name == "xarray.H5NetCDFArrayWrapper" and class_name(backend.datastore.lock).startswith("xarray."):
        manager = backend.datastore._manager
        file = remote_netcdf.file_of(manager)
        if file is not None:
            return RemoteAccess(file.fs, _selected_bytes(a, b), netcdf_manager=manager, path=file.path)
    return None


def _backend_of(array: Any) -> Any:
    """What is below xarray's own wrappers."""
    name = class_name(array)
    if name == "xarray.ZarrArrayWrapper":
        return array._array
    if name == "xarray.ElementwiseFunctionArray":
        decoder = getattr(array.func, "func", array.func)
        return _backend_of(array.array) if str(decoder.__module__).startswith("xarray.") else None
    return _backend_of(array.array) if name in XARRAY_ADAPTERS else array


def _is_remote_raster(wrapper: Any) -> bool:
    library = sys.modules[type(wrapper).__module__]
    if wrapper.lock is not library.NO_LOCK and not class_name(wrapper.lock).startswith(("contextlib.", "xarray.")):
        return False
    path = read_only_file_of(wrapper.manager)
    return isinstance(path, str) and _GDAL_URL.match(path) is not None and _is_plain(wrapper.manager._kwargs)


def _selected_bytes(array: Any, index: object) -> int:
    """At least the size of `array[index]`."""
    items = index if isinstance(index, tuple) else (index,)
    lengths = list(array.shape)
    # With an ellipsis, the position of an item is not its axis.
    if any(item is Ellipsis for item in items):
        items = ()
    for axis, item in enumerate(item for item in items if item is not None):
        if isinstance(item, slice):
            lengths[axis] = len(range(*item.indices(lengths[axis])))
        elif isinstance(item, int):
            lengths[axis] = 1
    return int(math.prod(lengths) * array.dtype.itemsize)


def describe_write_block(
    x: Any, out: Any, index: Any, region: object, lock: object, return_stored: bool, load_stored: bool | None = None
) -> RemoteAccess | None:
    if load_stored is None:
        # Dask 2025.1 passes no region, so the last arguments have other meanings.
        return None
    if lock or class_name(x) != "numpy.ndarray" or class_name(out) != "zarr.Array":
        return None
    if not is_remote(out.store) or repeat_for(out) is Repeat.NOTHING:
        return None
    if region and index:
        index = sys.modules["dask.array.core"].fuse_slice(region, index)
    elif region:
        index = region
    if type(index) is not tuple or len(index) != len(out.shape) or not all(type(item) is slice for item in index):
        return None
    # A write to a part of an object reads it first, and would lose what another task writes meanwhile.
    for item, length, object_length in zip(index, out.shape, out.shards or out.chunks, strict=True):
        start, stop, step = item.indices(length)
        if step != 1 or start % object_length or (stop % object_length and stop != length):
            return None
    final_data = None if return_stored and load_stored else x
    return RemoteAccess(out.store, x.nbytes, writes=True, array=array_at(out.store, out.path), final_data=final_data)


def describe_read_bytes(lazy_file: Any, off: int, bs: int | None, delimiter: object) -> RemoteAccess | None:
    if class_name(lazy_file) != "fsspec.OpenFile" or not is_remote(lazy_file.fs):
        return None
    # A file that is read in blocks also reads ahead.
    read_ahead = (getattr(lazy_file.fs, "default_block_size", None) or 0) if off else 0
    return RemoteAccess(lazy_file.fs, bs or 0, pending_bytes=(bs or 0) + read_ahead, path=lazy_file.path)


def describe_read_parquet(engine: type, path: object, fs: object, *_: object, **options: object) -> RemoteAccess | None:
    if engine.__module__.startswith("dask.") and is_remote(fs) and _is_plain(options):
        return RemoteAccess(fs, path=getattr(path, "path", path))
    return None


def describe_read_fragment(fragment_wrapper: Any, *_: object, **__: object) -> RemoteAccess | None:
    if fragment_wrapper._filesystem is None and fragment_wrapper._fragment is None:
        file_system = pickle.loads(fragment_wrapper._fragment_packed[2])
    else:
        file_system = fragment_wrapper._filesystem or fragment_wrapper._fragment.filesystem
    return RemoteAccess(file_system) if is_remote(file_system) else None


def describe_write_parquet(
    engine: type, df: Any, path: str, fs: object, *_: object, **options: object
) -> RemoteAccess | None:
    return _write_frame(df, fs, options) if engine.__module__.startswith("dask.") else None


def describe_write_csv(df: Any, fil: Any, **options: object) -> RemoteAccess | None:
    # An append must not be repeated if a neighbour crashes the process.
    return _write_frame(df, fil.fs, options) if class_name(fil) == "fsspec.OpenFile" and "w" in fil.mode else None


def _write_frame(frame: Any, file_system: object, options: Mapping[str, object]) -> RemoteAccess | None:
    if class_name(frame) != "pandas.DataFrame" or not is_remote(file_system) or not _is_plain(options):
        return None
    return RemoteAccess(file_system, int(frame.memory_usage().sum()), writes=True, final_data=frame)


def describe_read_scenes(
    scenes: Iterable[Iterable[Any]],
    tiles: object,
    position: object,
    leading_shape: object,
    trailing_shape: object,
    settings: Any,
    driver: object,
    *_: object,
    **__: object,
) -> RemoteAccess | None:
    """The loader of odc-stac."""
    if class_name(driver) != "odc.RioDriver" or getattr(settings, "fuser_fqn", None):
        return None
    if not getattr(settings, "fail_on_error", True):
        # It would take a refusal of surplus for a missing scene.
        return None
    urls: list[str] = []
    for readers in scenes:
        urls.extend(reader._src.uri for reader in readers)
    return RemoteAccess(GDAL, path=urls[0]) if urls and all(map(_GDAL_URL.match, urls)) else None


def _is_plain(option: object) -> bool:
    """False if the options have a function, which may be the user's."""
    return all(map(_is_plain, option.values())) if isinstance(option, Mapping) else not callable(option)
