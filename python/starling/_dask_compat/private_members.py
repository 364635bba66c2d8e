"""Private members of other packages that are used without importing those packages."""

from __future__ import annotations

import atexit
import sys
import tempfile
from typing import Any, Final

INHERITED_CONFIG_VARIABLE: Final = "DASK_INTERNAL_INHERIT_CONFIG"
"""The environment variable from which a new process takes Dask's settings."""


def loaded_dask_config() -> Any:
    """The module `dask.config`, or `None` until its import has read the settings. It adds its defaults last."""
    module = sys.modules.get("dask.config")
    return module if getattr(module, "defaults", None) else None


def task_ref_class(default: type) -> Any:
    """Dask's class of references to tasks, or `default` if Dask is not imported."""
    return getattr(sys.modules.get("dask._task_spec"), "TaskRef", default)


def frame_class() -> Any:
    """The base of dask.dataframe's collections. Before their import an empty tuple, of which nothing is an instance."""
    return getattr(sys.modules.get("dask.dataframe.dask_expr._collection"), "FrameBase", ())


def numpy_c_api() -> object:
    """The capsule with NumPy's C API. Raises `KeyError` or `AttributeError` if the imported NumPy has none."""
    modules = sys.modules
    return (modules.get("numpy._core._multiarray_umath") or modules["numpy.core._multiarray_umath"])._ARRAY_API


def numpy_file_openers() -> dict[str | None, Any]:
    """The functions with which `savetxt` opens files, by extension. `None` has `open`. Empty without NumPy."""
    table = getattr(sys.modules.get("numpy.lib._datasource"), "_file_openers", None)
    return getattr(table, "_file_openers", {})


def running_asyncio_loop() -> object:
    """The event loop that runs on this thread, or `None`."""
    import asyncio

    return asyncio._get_running_loop()


def run_exit_handlers() -> None:
    """Runs and removes the handlers of `atexit`."""
    atexit._run_exitfuncs()


def is_any_dask_lock_held() -> bool:
    """True if this process holds a `SerializableLock`, as `from_array(lock=True)` does during a read."""
    utils = sys.modules.get("dask.utils")
    if utils is None:
        return False
    locks = (reference() for reference in utils.SerializableLock._locks.valuerefs())
    return any(lock is not None and lock.locked() for lock in locks)


def bit_generator_of_sparse() -> Any:
    """Returns the bit generator of `sparse.random`, or `None`. dask.array imports `sparse` if it is installed."""
    generator = getattr(sys.modules.get("sparse.numba_backend._utils"), "default_rng", None)
    return getattr(generator, "bit_generator", None)


def temporary_names_class() -> Any:
    """The class of the objects that draw names of temporary files, each from its generator `rng`."""
    return vars(tempfile)["_RandomNameSequence"]


def is_class_by_value(cls: type) -> bool:
    """True if cloudpickle has sent or received this class together with its code."""
    return cls in sys.modules["cloudpickle.cloudpickle"]._DYNAMIC_CLASS_TRACKER_BY_CLASS


def is_frozen_ufunc(value: Any) -> bool:
    """True for a ufunc of Numba that compiles no further signatures, which could change its results."""
    return type(value).__name__ in ("DUFunc", "GUFunc") and getattr(value, "_frozen", False) is True


def read_only_file_of(manager: Any) -> Any:
    """The path of xarray's `CachingFileManager`, unless that writes."""
    mode = getattr(manager, "_mode", "r")
    return next(iter(getattr(manager, "_args", ())), None) if not isinstance(mode, str) or mode == "r" else None


def open_options_of(manager: Any) -> dict[str, Any]:
    """The keywords with which that manager opens its file."""
    return dict(manager._kwargs)


def index_cache(index: Any) -> dict[str, Any]:
    """The cached properties of a pandas index, which its views share."""
    cache: dict[str, Any] = index._cache
    return cache


def has_index_engine(cache: dict[str, Any]) -> bool:
    """True if the index with this cache has been searched."""
    return "_engine" in cache


def complete_index_engine(index: Any) -> dict[str, Any]:
    """Builds the hash table of a pandas index. Returns the cache entries that let an equal index use it."""
    # Once these are known, a search changes nothing in the engine, and so is thread-safe.
    _ = index._engine.is_unique, index._engine.is_monotonic_increasing, index.inferred_type
    return {name: index._cache[name] for name in ("_engine", "inferred_type") if name in index._cache}


def path_in_file_system(fs: Any, path: Any) -> str:
    """The path without its protocol, as a file system of fsspec uses it."""
    return str(fs._strip_protocol(path))


def open_rasterio_environment() -> Any:
    """The GDAL environment of this thread's `rasterio.Env`, or `None`. rasterio must be imported."""
    return sys.modules["rasterio.env"].local._env
