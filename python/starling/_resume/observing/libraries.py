"""Wraps the functions of libraries that open files in native code, which Python does not audit.

To observe another library, add its functions to `OPENERS` in `_dask_compat/patches/journal.py`.
"""

from __future__ import annotations

import functools
import glob
import os
import sys
import types
from collections.abc import Callable, Iterator
from importlib.machinery import EXTENSION_SUFFIXES
from typing import Any, Final

from starling._code.module_variables import variables_of
from starling._dask_compat import patching, private_members
from starling._dask_compat.patches import journal as journal_patches
from starling._dask_compat.patches.journal import FLUSHES, OPENERS, WRITES_FOLDER, ZARR_SETTERS, Opens
from starling._protocol import main_thread
from starling._resume.journal.executions import FileOperation
from starling._resume.observing import observer, stamps
from starling._resume.observing.accesses import CONNECTION
from starling._resume.observing.observer import observing, report_path, resolve, this_thread

_WRAPPED_PACKAGES: Final = frozenset(journal_patches.ROWS[key].package for key in OPENERS)
_ESSENTIAL_PATCHES: Final = frozenset(key for key, row in journal_patches.ROWS.items() if row.is_essential)
_WITHOUT_UNSEEN_FILES: Final = frozenset(
    """bottleneck cftime charset_normalizer contourpy crc32c cryptography cytoolz google_crc32c jax jaxlib kiwisolver
    llvmlite lz4 markupsafe matplotlib mmh3 msgpack numba numcodecs numexpr numpy pandas psutil pydantic_core regex rpds
    scipy shapely sklearn sqlalchemy tornado ujson wrapt xxhash yaml zmq zstandard aiohttp frozenlist multidict
    propcache yarl blosc2 greenlet icechunk obstore PIL""".split()  # noqa: SIM905
)
"""The packages with native code that open no files of the user, or whose files have a rule in `dask_io`."""
_WRAPPED_IN_CLIENT: Final = ("h5py", "tables")
"""The packages that open files only in methods of Python classes, which `install` wraps in any process."""
_LOCAL_ZARR_STORES: Final = ("LocalStore", "DirectoryStore")

zarr_writing_threads: Final[set[int]] = set()
"""The threads that have written to a Zarr array whose files cannot be observed, since their task began."""


def install() -> None:
    is_worker = observer.is_in_worker_process()
    for key, opens in OPENERS.items():
        is_method = "." in key.partition(":")[2]
        # In a client, only methods are wrapped. The script may hold an original function or class, which could no
        # longer be pickled by its name.
        if is_method or is_worker:
            patching.replace(key, functools.partial(_observed_opener, opens=opens), may_subclass=is_worker)
    for key in FLUSHES:
        patching.replace(key, _observed_flush)
    patching.replace("xarray_file_cache", _observed_file_cache)
    for key in ZARR_SETTERS:
        patching.replace(key, _observed_setter)


def refuse_changed_libraries() -> None:
    """Raises `VersionMismatch` if this process has imported a library whose accesses a journal would miss."""
    if patching.skipped:
        keys = [key for key in list(patching.skipped) if key in _ESSENTIAL_PATCHES]
        patching.refuse_without(keys, "this job could not be resumed safely", "run it without a journal")


def find_unobserved_packages(module_names: set[str]) -> Iterator[str]:
    """Yields the package of each extension module among these, if its native code may open files unobserved."""
    for name in module_names:
        path = variables_of(sys.modules.get(name)).get("__file__")
        if not isinstance(path, str) or "-packages/" not in path or not path.endswith(tuple(EXTENSION_SUFFIXES)):
            continue
        _, _, relative_path = path.rpartition("-packages/")
        # The first part is the folder of a package, or a file such as `ujson.cpython-311-x86_64-linux-gnu.so`.
        first_part, _, _ = relative_path.partition("/")
        package, _, _ = first_part.partition(".")
        if _may_open_unobserved(package):
            yield package


def _may_open_unobserved(package: str) -> bool:
    if package in _WITHOUT_UNSEEN_FILES or package in _WRAPPED_IN_CLIENT:
        return False
    if package in _WRAPPED_PACKAGES and observer.is_in_worker_process():
        return False
    is_part_of_other_package = package.endswith(("__mypyc", "_cffi_backend")) or package.startswith("_polars")
    return not is_part_of_other_package


def _observed_flush(method: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a method that flushes or closes a file, so that the task's open files are stamped afterwards."""

    @functools.wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        result = method(*args, **kwargs)
        task = observer.running.get(main_thread.task_thread())
        if task is not None:
            with observer.Unobserved():
                task.stamp_open_files()
        return result

    return wrapper


def _observed_opener(function: Callable[..., Any], opens: Opens) -> Callable[..., Any]:
    """Wraps a function that opens a file. `opens` says which of its arguments that is."""
    mode_position = opens.position + 1

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        source = args[opens.position] if len(args) > opens.position else kwargs.get(opens.keyword)
        mode = args[mode_position] if len(args) > mode_position else kwargs.get("mode")
        if not opens.has_mode or not isinstance(mode, str):
            mode = opens.mode
        observing(_report_files, source, mode)
        result = function(*args, **kwargs)
        if getattr(function, "__module__", None) == "rasterio":
            _report_sidecars(result)
        return result

    return wrapper


def _report_sidecars(dataset: Any) -> None:
    """Reports the other files that GDAL reads for a dataset, such as masks and the sources of a virtual raster."""
    if this_thread.is_busy or getattr(dataset, "mode", None) != "r":
        return
    try:
        paths = dataset.files
    except Exception:
        # The user's call has succeeded, and must not fail here. But a later run would miss a change of these files.
        observing(observer.report, "refuse", "opens a raster whose files cannot be listed")
    else:
        observing(_report_files, paths, "r")


def _report_files(frame: types.FrameType, source: Any, mode: str) -> None:
    """Reports a path or URL, or a list of them. Other sources, such as open files and buffers, are ignored."""
    names = source if isinstance(source, (list, tuple)) else [source]
    for name in names:
        if not isinstance(name, (str, bytes, os.PathLike)):
            continue
        if isinstance(name, bytes) and b"\0" in name:
            # No path has a null byte, so these are the contents of a file.
            continue
        name = os.fsdecode(name).removeprefix("file://")
        # The paths of GDAL's virtual file systems, such as `/vsis3/`, are not local files.
        if "://" in name or name.startswith("/vsi"):
            observer.report(frame, "escape", CONNECTION)
            continue
        path = resolve(os.path.expanduser(name))
        if path is None:
            continue
        if mode == WRITES_FOLDER:
            observer.report(frame, "refuse", "writes a dataset with PyArrow, whose files are unknown")
        elif not mode.startswith("r") or "+" in mode:
            operation = FileOperation.WRITE if mode.startswith(("w", "x")) else FileOperation.UPDATE
            report_path(frame, "write", path, operation)
        elif "*" in path and not os.path.exists(path):
            _report_pattern(frame, path)
        else:
            kind = stamps.TREE if os.path.isdir(path) else stamps.CONTENTS
            observer.report(frame, "read", kind + path)


def _report_pattern(frame: types.FrameType, pattern: str) -> None:
    """Reports a read of the files that match a glob pattern."""
    folder, name = os.path.split(pattern)
    if "*" in folder:
        fixed_start, _, _ = pattern.partition("*")
        observer.report(frame, "read", stamps.TREE + os.path.dirname(fixed_start))
        return
    observer.report(frame, "read", stamps.LISTING + folder)
    matches = glob.glob(os.path.join(glob.escape(folder), name))
    _report_files(frame, matches, "r")


def _observed_file_cache(acquire: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps xarray's cache of open files, through which a task may read a file that an earlier task has opened."""

    @functools.wraps(acquire)
    def acquire_observed(self: Any, *args: Any, **kwargs: Any) -> Any:
        observing(_report_files, private_members.read_only_file_of(self), "r")
        return acquire(self, *args, **kwargs)

    return acquire_observed


def _observed_setter(setter: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a method that writes to a Zarr array. The audit hook sees only the files of a local store."""

    @functools.wraps(setter)
    def set_selection(array: Any, *args: Any, **kwargs: Any) -> Any:
        if type(array.store).__name__ not in _LOCAL_ZARR_STORES:
            zarr_writing_threads.add(main_thread.task_thread())
        return setter(array, *args, **kwargs)

    return set_selection
