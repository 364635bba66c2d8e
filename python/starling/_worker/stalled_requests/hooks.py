"""Wraps the coroutines of fsspec and Zarr that read into memory. Downloads to files, streams and writes stay as they
are."""

from __future__ import annotations

import functools
import inspect
import sys
import types
from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple

from starling._dask_compat import import_hooks

_Read = Callable[..., Coroutine[Any, Any, object]]


class _Target(NamedTuple):
    """Its first argument is a file system, a store, or a file."""

    module: str
    owner: str | None
    """The name of its class."""
    name: str
    blocking_name: str | None = None
    """For a method of a file: the one that fsspec has derived from it."""


_HTTP: Final = "fsspec.implementations.http"
TARGETS: Final = (
    _Target(_HTTP, "HTTPFileSystem", "_cat_file"),
    _Target(_HTTP, "HTTPFileSystem", "_exists"),
    _Target(_HTTP, "HTTPFileSystem", "_info"),
    _Target(_HTTP, "HTTPFile", "async_fetch_all", "_fetch_all"),
    _Target(_HTTP, "HTTPFile", "async_fetch_range", "_fetch_range"),
    _Target("s3fs.core", "S3FileSystem", "_cat_file"),
    _Target("s3fs.core", "S3FileSystem", "_info"),
    _Target("s3fs.core", None, "_inner_fetch"),
    _Target("zarr.storage", "FsspecStore", "get"),
    _Target("zarr.storage", "ObjectStore", "get"),
    _Target("icechunk.store", "IcechunkStore", "get"),
)


@functools.cache
def install() -> None:
    """For a worker process."""
    for target in TARGETS:
        import_hooks.optimize_after_import(target.module, functools.partial(_wrap, target))


def _wrap(target: _Target, module: types.ModuleType) -> None:
    owner = module if target.owner is None else getattr(module, target.owner, None)
    original = getattr(owner, target.name, None)
    # With a release that lacks it, a stalled request waits for the library's own timeout.
    if not inspect.iscoroutinefunction(original):
        return
    wrapper = _with_hedging(original, target)
    setattr(owner, target.name, wrapper)
    if target.blocking_name is not None:
        setattr(owner, target.blocking_name, sys.modules["fsspec.asyn"].sync_wrapper(wrapper))


def _with_hedging(original: _Read, target: _Target) -> _Read:
    from starling._worker.stalled_requests.hedging import hedged
    from starling._worker.store_waits.requests import limited

    @functools.wraps(original)
    async def read(self: Any, *args: object, **kwargs: object) -> object:
        source = self if target.blocking_name is None else self.fs
        request = functools.partial(original, self, *args, **kwargs)
        # The wait for the limit is no stall.
        return await limited(lambda: hedged(request, source, target), source)

    return read
