"""Observes the script's reads of a data set in an object store or in native code.

Only a resumed client needs that, and only if a data set has files that the script must not find yet.
"""

from __future__ import annotations

import functools
import os
import sys
import traceback
import types
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, Protocol

from starling._code.module_variables import variables_of
from starling._dask_compat import import_hooks, patching
from starling._dask_compat.patches.journal import SCRIPT_QUERIES, SCRIPT_READS
from starling._resume.dask_io.location import Location
from starling._resume.observing.callers import is_users_module

_UNOBSERVED_READERS: Final = ("tensorstore", "zarrs", "osgeo", "obstore")
"""The packages that read in native code and have no hooks, so that their import counts as a read of every target."""
_PATCHES: Final = SCRIPT_READS | SCRIPT_QUERIES
_OWN_MODULES: Final = (
    "starling._resume.dask_io.location",
    "starling._resume.dask_io.leftovers",
    "starling._resume.journal.folder",
)
"""The modules through which the journal itself uses fsspec. Their calls are not reads of the script."""


class ReadListener(Protocol):
    def prepare_hooked_read(self, path: str, is_tree: bool) -> None:
        """Called before a read of `path`, which has no protocol. With `is_tree`, all files below it may be read."""

    def prepare_unknown_reads(self) -> None:
        """Called before code runs that may read any file."""


clients: Final[list[ReadListener]] = []


@functools.cache
def install() -> None:
    _call_before("fsspec_call", _report_fsspec_call)
    patching.replace("zarr_get", _observed_get)
    patching.replace("zarr_list", _observed_listing)
    for key in ("arrow_dataset", "arrow_files", "polars_read", "polars_scan"):
        _call_before(key, _report_source)
    for key in SCRIPT_QUERIES:
        _call_before(key, _report_unknown)
    for name in {row.trigger for row in _PATCHES.values()}:
        import_hooks.after_import(name, _report_skipped_patches)
    for name in _UNOBSERVED_READERS:
        if name not in sys.modules:
            import_hooks.after_import(name, _report_unknown)


def may_miss_reads(folder: Location) -> bool:
    """True if the script could read this folder without passing through a hook."""
    # Only an asynchronous file system passes through fsspec's `sync`, and boto3 does not use fsspec at all.
    if folder.fs is not None and (not folder.fs.async_impl or "boto3" in sys.modules):
        return True
    if "duckdb" in sys.modules and _holds_duckdb_function():
        return True
    return _lacks_patch() or any(name in sys.modules for name in _UNOBSERVED_READERS)


def _lacks_patch() -> bool:
    return any(key in patching.skipped for key in _PATCHES)


def _report_skipped_patches(_module: types.ModuleType) -> None:
    if _lacks_patch():
        _report_unknown()


def _holds_duckdb_function() -> bool:
    """True if the user's code has a function of DuckDB without its wrapper, as after `from duckdb import sql`."""
    for name in list(sys.modules):
        if not is_users_module(name):
            continue
        for value in list(variables_of(sys.modules[name]).values()):
            if type(value) is types.BuiltinFunctionType and "duckdb" in str(value.__module__):
                return True
    return False


def _report_read(source: object, is_tree: bool) -> None:
    """Reports a path or URL, or a list of them. Any other value is ignored."""
    urls = source if isinstance(source, (list, tuple)) else [source]
    for url in urls:
        if isinstance(url, (str, os.PathLike)) and url:
            for client in list(clients):
                _, _, path = os.fsdecode(url).rpartition("://")
                client.prepare_hooked_read(path, is_tree)


def _report_source(source: object = None, *_: object) -> None:
    _report_read(source, is_tree=True)


def _report_unknown(*_: object) -> None:
    for client in list(clients):
        client.prepare_unknown_reads()


def _call_before(key: str, hook: Callable[..., None]) -> None:
    """Applies the patch `key`, so that `hook` is called first. It gets all arguments by position."""
    module, _, member = _PATCHES[key].target.partition(":")

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            if clients:
                hook(*args, *kwargs.values())
            return function(*args, **kwargs)

        if "." not in member:
            # A task that holds the wrapper of a function pickles it by this name.
            wrapper.__module__ = module
            wrapper.__qualname__ = member
        return wrapper

    patching.replace(key, decorate)


def _report_fsspec_call(_loop: object = None, function: object = None, *arguments: object) -> None:
    """The hook of fsspec's `sync`, through which each blocking call of a file system such as s3fs passes."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_globals.get("__name__") in _OWN_MODULES:
            return
    is_tree = getattr(function, "__name__", "") != "_exists"
    # The path is the first argument, or the second if the first is the file system.
    for argument in arguments[:2]:
        _report_read(argument, is_tree)


def _observed_get(original: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
    import asyncio

    @functools.wraps(original)
    async def get(store: Any, key: str, *args: Any, **kwargs: Any) -> Any:
        if clients:
            # Setting files aside waits for the store, which must not block the event loop.
            await asyncio.to_thread(_report_read, f"{store.path.rstrip('/')}/{key}", is_tree=False)
        return await original(store, key, *args, **kwargs)

    return get


def _observed_listing(original: Callable[[Any, str], AsyncIterator[str]]) -> Callable[[Any, str], AsyncIterator[str]]:
    import asyncio

    @functools.wraps(original)
    async def list_prefix(store: Any, prefix: str) -> AsyncIterator[str]:
        await asyncio.to_thread(_report_read, f"{store.path.rstrip('/')}/{prefix}", is_tree=True)
        async for key in original(store, prefix):
            yield key

    return list_prefix
