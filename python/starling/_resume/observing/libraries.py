"""Wraps the functions of libraries that open files in native code, which Python does not audit.

To observe another library, add its functions to `OPENERS` in `_dask_compat/patches/journal.py`.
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
from typing import Any, Final

from starling._code.importer import variables_of
from starling._dask_compat import patching, private_members
from starling._dask_compat.patches import journal as journal_patches
from starling._dask_compat.patches.journal import FLUSHES, OPENERS, WRITES_FOLDER, ZARR_SETTERS, Opens
from starling._protocol import main_thread
from starling._resume.journal.executions import Operation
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

_LOCAL_ZARR_STORES: Final = ("LocalStore", "DirectoryStore")

zarr_writing_threads: Final[set[int]] = set()
"""The threads that have written to a Zarr array whose files cannot be observed, since their task began."""


def install() -> None:
    is_worker = observer.is_in_worker_process()
    for key, opens in OPENERS.items():
        is_method = "." in key.partition(":")[2]
        # A script may hold the original function or class, which could no longer be pickled by its name.
        if is_method or is_worker:
            patching.replace(key, functools.partial(_observed, opens=opens), may_subclass=is_worker)
    for key in FLUSHES:
        patching.replace(key, _stamping)
    patching.replace("xarray_file_cache", _observed_file_cache)
    for key in ZARR_SETTERS:
        patching.replace(key, _observed_setter)


def refuse_changed_libraries() -> None:
    """Raises `VersionMismatch` if this process has imported a library whose accesses a journal would miss."""
    if patching.skipped:
        keys = [key for key in list(patching.skipped) if key in _ESSENTIAL_PATCHES]
        patching.refuse_without(keys, "this job could not be resumed safely", "run it without a journal")


def find_unobserved_packages(module_names: set[str]) -> Iterator[str]:
    """The packages of those modules that have native code which may open files."""
    for name in module_names:
        path = variables_of(sys.modules.get(name)).get("__file__")
        if isinstance(path, str) and "-packages/" in path and path.endswith(tuple(EXTENSION_SUFFIXES)):
            package = path.rpartition("-packages/")[2].partition("/")[0].partition(".")[0]
            is_helper = package.endswith(("__mypyc", "_cffi_backend")) or package.startswith("_polars")
            is_wrapped = package in ("h5py", "tables") or (
                package in _WRAPPED_PACKAGES and observer.is_in_worker_process()
            )
            if not (is_wrapped or package in _WITHOUT_UNSEEN_FILES or is_helper):
                yield package


def _stamping(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        result = method(*args, **kwargs)
        if (task := observer.running.get(main_thread.task_thread())) is not None:
            with observer.Unobserved():
                task.stamp_open_files()
        return result

    return wrapper


def _observed(function: Callable[..., Any], opens: Opens) -> Callable[..., Any]:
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
        elif mode == WRITES_FOLDER:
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


def _observed_file_cache(acquire: Callable[..., Any]) -> Callable[..., Any]:
    """xarray keeps files open for later tasks."""

    @functools.wraps(acquire)
    def acquire_observed(self: Any, *args: Any, **kwargs: Any) -> Any:
        observing(_report, private_members.read_only_file_of(self), "r")
        return acquire(self, *args, **kwargs)

    return acquire_observed


def _observed_setter(setter: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(setter)
    def set_selection(array: Any, *args: Any, **kwargs: Any) -> Any:
        if type(array.store).__name__ not in _LOCAL_ZARR_STORES:
            zarr_writing_threads.add(main_thread.task_thread())
        return setter(array, *args, **kwargs)

    return set_selection
