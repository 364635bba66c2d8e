"""Wraps the coroutines of fsspec and Zarr that read into memory. Downloads to files, streams and writes stay as they
are."""

from __future__ import annotations

import functools
import pkgutil
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple

from starling._dask_compat import patching
from starling._dask_compat.patches import PATCHES

_Read = Callable[..., Coroutine[Any, Any, object]]


class _Target(NamedTuple):
    """A coroutine to wrap, whose first argument is a file system, a store, or a file."""

    key: str
    """The key of the coroutine's patch."""
    blocking_key: str | None = None
    """For a method of a file: the key of the one that fsspec has derived from it."""


TARGETS: Final = (
    _Target("http_read"),
    _Target("http_exists"),
    _Target("http_info"),
    _Target("http_file_all", "http_file_all_blocking"),
    _Target("http_file_range", "http_file_range_blocking"),
    _Target("s3_read"),
    _Target("s3_info"),
    _Target("s3_file_range"),
    _Target("zarr_fsspec_read"),
    _Target("zarr_obstore_read"),
    _Target("icechunk_read"),
)


@functools.cache
def install() -> None:
    """For a worker process."""
    for target in TARGETS:
        decorators: dict[str, patching.Decorator] = {target.key: functools.partial(_with_hedging, target=target)}
        if target.blocking_key is not None:
            decorators[target.blocking_key] = functools.partial(_derive_blocking, target)
        patching.replace_together(decorators)


def _derive_blocking(target: _Target, _original: object) -> object:
    patched_coroutine = pkgutil.resolve_name(PATCHES[target.key].target)
    return sys.modules["fsspec.asyn"].sync_wrapper(patched_coroutine)


def _with_hedging(original: _Read, target: _Target) -> _Read:
    from starling._worker.stalled_requests.hedging import hedged
    from starling._worker.store_waits.requests import limited

    @functools.wraps(original)
    async def read(self: Any, *args: object, **kwargs: object) -> object:
        source = self if target.blocking_key is None else self.fs
        path = next(iter(args), kwargs.get("url")) if target.blocking_key is None else self.path
        request = functools.partial(original, self, *args, **kwargs)
        # The wait for the limit is no stall.
        return await limited(lambda: hedged(request, source, target), source, path=path)

    return read
