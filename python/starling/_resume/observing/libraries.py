"""Wraps the functions of libraries that open files in native code, which Python does not audit.

To observe another library, add its functions to `_FUNCTIONS`. One that opens its files in Python needs no entry.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import os
import sys
import types
from collections.abc import Callable, Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from typing import Any, Final, NamedTuple

from starling._code.importer import variables_of
from starling._dask_compat import import_hooks, private_members
from starling._protocol import main_thread
from starling._resume.journal.executions import Operation
from starling._resume.observing import observer, stamps
from starling._resume.observing.accesses import CONNECTION
from starling._resume.observing.observer import observing, report_path, resolve, this_thread

_IMMUTABLE_TYPE: Final = 1 << 8
_WRITES_FOLDER: Final = "folder"


class _Opens(NamedTuple):
    """How a function gets its file."""

    keyword: str
    position: int = 0
    mode: str = "r"
    has_mode: bool = False
    """True if the next argument, `mode`, may give another."""


def _reads(keyword: str, position: int = 0) -> _Opens:
    return _Opens(keyword, position)


def _writes(keyword: str, position: int = 0) -> _Opens:
    return _Opens(keyword, position, "w")


_FUNCTIONS: Final[dict[str, dict[str, _Opens]]] = {
    "h5py": {"File.__init__": _Opens("name", 1, has_mode=True)},
    "netCDF4": {"Dataset.__init__": _Opens("filename", 1, has_mode=True), "MFDataset.__init__": _reads("files", 1)},
    "polars": {
        **{f"{verb}_{kind}": _reads("source") for verb in ("read", "scan") for kind in ("csv", "ipc", "parquet")},
        **{f"LazyFrame.sink_{kind}": _writes("path", 1) for kind in ("csv", "ipc", "ndjson", "parquet")},
        **dict.fromkeys(("read_avro", "read_json", "read_ndjson", "scan_ndjson"), _reads("source")),
        **{f"DataFrame.write_{it}": _writes("file", 1) for it in ("avro", "csv", "ipc", "json", "ndjson", "parquet")},
    },
    "pyarrow": {
        "OSFile.__init__": _Opens("path", 1, has_mode=True),
        "RecordBatchFileReader.__init__": _reads("source", 1),
        "RecordBatchFileWriter.__init__": _writes("sink", 1),
        "RecordBatchStreamReader.__init__": _reads("source", 1),
        "RecordBatchStreamWriter.__init__": _writes("sink", 1),
        "create_memory_map": _writes("path"),
        "input_stream": _reads("source"),
        "memory_map": _Opens("path", has_mode=True),
        "output_stream": _writes("source"),
    },
    "pyarrow.csv": {
        **dict.fromkeys(("open_csv", "read_csv"), _reads("input_file")),
        "CSVWriter.__init__": _writes("sink", 1),
        "write_csv": _writes("output_file", 1),
    },
    "pyarrow.dataset": {"dataset": _reads("source"), "write_dataset": _Opens("base_dir", 1, _WRITES_FOLDER)},
    "pyarrow.feather": {"read_table": _reads("source"), "write_feather": _writes("dest", 1)},
    "pyarrow.fs": {
        **{f"LocalFileSystem.open_input_{it}": _reads("path", 1) for it in ("file", "stream")},
        "LocalFileSystem.open_append_stream": _Opens("path", 1, "r+"),
        "LocalFileSystem.open_output_stream": _writes("path", 1),
    },
    "pyarrow.json": dict.fromkeys(("open_json", "read_json"), _reads("input_file")),
    "pyarrow.orc": {"ORCFile.__init__": _reads("source", 1), "ORCWriter.__init__": _writes("where", 1)},
    "pyarrow.parquet": {
        "ParquetDataset.__init__": _reads("path_or_paths", 1),
        "ParquetFile.__init__": _reads("source", 1),
        "ParquetWriter.__init__": _writes("where", 1),
    },
    "rasterio": {"open": _Opens("fp", has_mode=True)},
    "tables": {"File.__init__": _Opens("filename", 1, has_mode=True)},
}
_UPDATED_FILES: Final = {"h5py": "File", "netCDF4": "Dataset", "numpy": "memmap", "tables": "File"}
"""The classes that update a file in native code. It is stamped when they flush or close it."""
_WITHOUT_UNSEEN_FILES: Final = frozenset(
    """bottleneck cftime charset_normalizer contourpy crc32c cryptography cytoolz google_crc32c jax jaxlib kiwisolver
    llvmlite lz4 markupsafe matplotlib mmh3 msgpack numba numcodecs numexpr numpy pandas psutil pydantic_core regex rpds
    scipy shapely sklearn sqlalchemy tornado ujson wrapt xxhash yaml zmq zstandard aiohttp frozenlist multidict
    propcache yarl blosc2 greenlet icechunk obstore PIL""".split()  # noqa: SIM905
)
"""The packages with native code that open no files of the user, or whose files have a rule in `dask_io`."""

_LOCAL_ZARR_STORES: Final = ("LocalStore", "DirectoryStore")
_ZARR_SELECTIONS: Final = ("basic", "orthogonal", "coordinate", "mask", "block")

zarr_writing_threads: Final[set[int]] = set()
"""The threads that have written to a Zarr array whose files cannot be observed, since their task began."""


def install() -> None:
    for name in _FUNCTIONS:
        import_hooks.after_import(name, _wrap_module)
    for name in _UPDATED_FILES:
        import_hooks.after_import(name, _wrap_flushes)
    import_hooks.after_import("xarray.backends.file_manager", _wrap_file_cache)
    import_hooks.after_import("zarr", _wrap_zarr_setters)


def find_unobserved_packages(module_names: set[str]) -> Iterator[str]:
    """The packages of those modules that have native code which may open files."""
    for name in module_names:
        path = variables_of(sys.modules.get(name)).get("__file__")
        if isinstance(path, str) and "-packages/" in path and path.endswith(tuple(EXTENSION_SUFFIXES)):
            package = path.rpartition("-packages/")[2].partition("/")[0].partition(".")[0]
            is_helper = package.endswith(("__mypyc", "_cffi_backend")) or package.startswith("_polars")
            is_wrapped = package in ("h5py", "tables") or (package in _FUNCTIONS and observer.is_in_worker_process())
            if not (is_wrapped or package in _WITHOUT_UNSEEN_FILES or is_helper):
                yield package


@functools.cache
def _wrap_module(module: types.ModuleType) -> None:
    for name, opens in _FUNCTIONS[module.__name__].items():
        owner_name, _, method = name.partition(".")
        owner: Any = getattr(module, owner_name, None)
        # Another version may lack it.
        if owner is None or (method and not hasattr(owner, method)):
            continue
        if method and not owner.__flags__ & _IMMUTABLE_TYPE:
            setattr(owner, method, _observed(getattr(owner, method), opens))
        elif not observer.is_in_worker_process():
            # The script may hold the original, which could no longer be pickled by its name.
            continue
        elif method:
            setattr(module, owner_name, subclass := _make_subclass(owner, module))
            if owner.__module__.startswith("netCDF4."):
                # Tasks find it there. PyArrow's native modules import each other's classes by such names.
                setattr(sys.modules[owner.__module__], owner_name, subclass)
            _wrap_method(subclass, method, opens)
        else:
            wrapper = _observed(owner, opens)
            for holder in filter(None, (module, sys.modules.get(owner.__module__))):
                if getattr(holder, owner_name, None) is owner:
                    setattr(holder, owner_name, wrapper)


@functools.cache
def _wrap_flushes(module: types.ModuleType) -> None:
    cls = getattr(module, _UPDATED_FILES[module.__name__], None)
    if cls is None or cls.__flags__ & _IMMUTABLE_TYPE:
        return
    for name in ("close", "flush", "sync"):
        if hasattr(cls, name):
            setattr(cls, name, _stamping(getattr(cls, name)))


def _stamping(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        result = method(*args, **kwargs)
        if (task := observer.running.get(main_thread.task_thread())) is not None:
            with observer.Unobserved():
                task.stamp_open_files()
        return result

    return wrapper


def _wrap_method(cls: Any, name: str, opens: _Opens) -> None:
    """A native class may open its file in `__new__`."""
    name = "__new__" if name == "__init__" else name
    wrapper = _observed(getattr(cls, name), opens)
    setattr(cls, name, staticmethod(wrapper) if name == "__new__" else wrapper)


def _make_subclass(native: type, module: types.ModuleType) -> type:
    """The methods of a native class cannot be replaced. This class counts its instances and subclasses as its own."""

    class StandIn(type):
        def __instancecheck__(cls, instance: Any) -> bool:
            return isinstance(instance, native) if cls is subclass else super().__instancecheck__(instance)

        def __subclasscheck__(cls, other: type) -> bool:
            return issubclass(other, native) if cls is subclass else super().__subclasscheck__(other)

    members = {"__slots__": (), "__module__": module.__name__, "__doc__": native.__doc__}
    subclass: type = StandIn(native.__name__, (native,), members)
    return subclass


def _observed(function: Callable[..., Any], opens: _Opens) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        source = args[opens.position] if len(args) > opens.position else kwargs.get(opens.keyword)
        mode = args[opens.position + 1] if len(args) > opens.position + 1 else kwargs.get("mode")
        observing(_report, source, mode if opens.has_mode and isinstance(mode, str) else opens.mode)
        result = function(*args, **kwargs)
        if getattr(function, "__module__", None) == "rasterio":
            _report_sidecars(result)
        return result

    return wrapper


def _report_sidecars(dataset: Any) -> None:
    """GDAL also reads masks and the sources of a virtual raster."""
    with contextlib.suppress(Exception):
        if not this_thread.is_busy and dataset.mode == "r":
            observing(_report, dataset.files, "r")


def _report(frame: types.FrameType, source: Any, mode: str) -> None:
    for name in source if isinstance(source, (list, tuple)) else [source]:
        if not isinstance(name, (str, bytes, os.PathLike)) or (isinstance(name, bytes) and b"\0" in name):
            continue
        if "://" in (name := os.fsdecode(name).removeprefix("file://")) or name.startswith("/vsi"):
            observer.report(frame, "escape", CONNECTION)
        elif (path := resolve(os.path.expanduser(name))) is None:
            continue
        elif mode == _WRITES_FOLDER:
            observer.report(frame, "refuse", "writes a dataset with PyArrow, whose files are unknown")
        elif not mode.startswith("r") or "+" in mode:
            report_path(frame, "write", path, Operation.WRITE if mode[0] in "wx" else Operation.UPDATE)
        elif "*" in path and not os.path.exists(path):
            _report_pattern(frame, path)
        else:
            observer.report(frame, "read", (stamps.TREE if os.path.isdir(path) else stamps.CONTENTS) + path)


def _report_pattern(frame: types.FrameType, pattern: str) -> None:
    folder, name = os.path.split(pattern)
    if "*" in folder:
        return observer.report(frame, "read", stamps.TREE + os.path.dirname(pattern.partition("*")[0]))
    observer.report(frame, "read", stamps.LISTING + folder)
    _report(frame, glob.glob(os.path.join(glob.escape(folder), name)), "r")


@functools.cache
def _wrap_file_cache(module: types.ModuleType) -> None:
    """xarray keeps files open for later tasks."""
    manager = module.CachingFileManager
    if (acquire := getattr(manager, "_acquire_with_cache_info", None)) is None:
        return

    @functools.wraps(acquire)
    def acquire_observed(self: Any, *args: Any, **kwargs: Any) -> Any:
        observing(_report, private_members.read_only_file_of(self), "r")
        return acquire(self, *args, **kwargs)

    manager._acquire_with_cache_info = acquire_observed


@functools.cache
def _wrap_zarr_setters(zarr: types.ModuleType) -> None:
    for name in (f"set_{kind}_selection" for kind in _ZARR_SELECTIONS):
        if hasattr(array := getattr(zarr, "Array", None), name):
            setattr(array, name, _observed_setter(getattr(array, name)))


def _observed_setter(setter: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(setter)
    def set_selection(array: Any, *args: Any, **kwargs: Any) -> Any:
        if type(array.store).__name__ not in _LOCAL_ZARR_STORES:
            zarr_writing_threads.add(main_thread.task_thread())
        return setter(array, *args, **kwargs)

    return set_selection
