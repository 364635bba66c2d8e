"""Observes the script's reads of a data set in an object store or in native code.

Only a resumed client needs that, and only if a data set has files that the script must not find yet.
"""

from __future__ import annotations

import functools
import os
import sys
import traceback
import types
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any, Final, Protocol

from starling._code.importer import variables_of
from starling._dask_compat import import_hooks
from starling._resume.dask_io.location import Location
from starling._resume.observing.callers import is_users_module

_UNOBSERVED_READERS: Final = ("tensorstore", "zarrs", "osgeo", "obstore")
_DUCKDB_QUERIES: Final = ("sql", "query", "execute", "executemany", "from_query", "read_parquet", "from_parquet")
_DUCKDB_RESULTS: Final = ("fetch", "to_", "write_", "df", "arrow", "pl", "show", "execute")
_POLARS_RESULTS: Final = ("collect", "_collect", "sink_", "profile")
_OWN_MODULES: Final = tuple(
    f"starling._resume.{name}" for name in ("dask_io.location", "dask_io.leftovers", "journal.folder")
)


class Listener(Protocol):
    def prepare_hooked_read(self, path: str, is_tree: bool) -> None:
        """Takes a path without its protocol."""

    def prepare_unknown_reads(self) -> None: ...


clients: Final[list[Listener]] = []


@functools.cache
def install() -> None:
    import_hooks.after_import("fsspec.asyn", _wrap_fsspec)
    import_hooks.after_import("zarr", _wrap_zarr)
    import_hooks.after_import("pyarrow.dataset", _wrap_pyarrow)
    import_hooks.after_import("polars", _wrap_polars)
    import_hooks.after_import("duckdb", _wrap_duckdb)
    for name in _UNOBSERVED_READERS:
        if name not in sys.modules:
            import_hooks.after_import(name, _report_unknown)


def may_miss_reads(folder: Location) -> bool:
    if folder.fs is not None and (not folder.fs.async_impl or "boto3" in sys.modules):
        return True
    if "duckdb" in sys.modules and _holds_duckdb_function():
        return True
    return any(name in sys.modules for name in _UNOBSERVED_READERS)


def _holds_duckdb_function() -> bool:
    """After `from duckdb import sql`, the script has the function without its wrapper."""
    for name in filter(is_users_module, list(sys.modules)):
        for value in list(variables_of(sys.modules[name]).values()):
            if type(value) is types.BuiltinFunctionType and "duckdb" in str(value.__module__):
                return True
    return False


def _report(source: object, is_tree: bool) -> None:
    paths = source if isinstance(source, (list, tuple)) else [source]
    for path in paths:
        if isinstance(path, (str, os.PathLike)) and path:
            for client in list(clients):
                client.prepare_hooked_read(os.fsdecode(path).rpartition("://")[2], is_tree)


def _report_source(source: object = None, *_: object) -> None:
    _report(source, is_tree=True)


def _report_unknown(*_: object) -> None:
    for client in list(clients):
        client.prepare_unknown_reads()


def _call_before(owner: Any, names: Iterable[str], hook: Callable[..., None]) -> None:
    """The hook gets the arguments of these functions of a module or class."""
    for name in names:
        if callable(getattr(owner, name, None)):
            wrapper = _preceded_by(hook, getattr(owner, name))
            if isinstance(owner, types.ModuleType):
                # A task that holds it is pickled with this name.
                wrapper.__module__ = owner.__name__
                wrapper.__qualname__ = name
            setattr(owner, name, wrapper)


def _preceded_by(hook: Callable[..., None], function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        if clients:
            hook(*args, *kwargs.values())
        return function(*args, **kwargs)

    return wrapper


def _methods_of(cls: type, prefixes: tuple[str, ...]) -> list[str]:
    return [name for name in vars(cls) if name.startswith(prefixes)]


def _wrap_polars(polars: types.ModuleType) -> None:
    _call_before(polars, ["read_parquet", "scan_parquet"], _report_source)
    _call_before(polars, ["collect_all", "collect_all_async"], _report_unknown)
    _call_before(polars.LazyFrame, _methods_of(polars.LazyFrame, _POLARS_RESULTS), _report_unknown)


def _wrap_duckdb(duckdb: types.ModuleType) -> None:
    _call_before(duckdb, _DUCKDB_QUERIES, _report_unknown)
    _call_before(duckdb.DuckDBPyConnection, _DUCKDB_QUERIES, _report_unknown)
    _call_before(duckdb.DuckDBPyRelation, _methods_of(duckdb.DuckDBPyRelation, _DUCKDB_RESULTS), _report_unknown)


def _wrap_pyarrow(dataset: types.ModuleType) -> None:
    # The script may hold the first, which calls the second.
    _call_before(dataset, ["dataset", "_filesystem_dataset"], _report_source)


def _wrap_fsspec(asyn: types.ModuleType) -> None:
    """Each blocking call of a file system such as s3fs passes through `sync`."""

    def report_call(_loop: object = None, function: object = None, *arguments: object) -> None:
        frames = traceback.walk_stack(sys._getframe())
        if not any(frame.f_globals.get("__name__") in _OWN_MODULES for frame, _ in frames):
            # The first one may be the file system.
            for argument in arguments[:2]:
                _report(argument, is_tree=getattr(function, "__name__", "") != "_exists")

    _call_before(asyn, ["sync"], report_call)


def _wrap_zarr(zarr: types.ModuleType) -> None:
    import asyncio

    store_class = getattr(zarr.storage, "FsspecStore", None)
    if store_class is None:
        return
    original_get = store_class.get
    original_list = store_class.list_prefix

    @functools.wraps(original_get)
    async def get(store: Any, key: str, *args: Any, **kwargs: Any) -> Any:
        if clients:
            await asyncio.to_thread(_report, f"{store.path.rstrip('/')}/{key}", False)
        return await original_get(store, key, *args, **kwargs)

    @functools.wraps(original_list)
    async def list_prefix(store: Any, prefix: str) -> AsyncIterator[str]:
        await asyncio.to_thread(_report, f"{store.path.rstrip('/')}/{prefix}", True)
        async for key in original_list(store, prefix):
            yield key

    store_class.get = get
    store_class.list_prefix = list_prefix
