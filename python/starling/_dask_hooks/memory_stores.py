"""Refuses `to_zarr` into the client's memory, where each task would write its own copy of the store.

Dask refuses that too, but only if the client is its own.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Final

from starling._dask_compat import patching
from starling._dask_hooks.scheduler import computes_on_cluster


def _guard_to_zarr(to_zarr: Callable[..., object], /, *args: object, **kwargs: object) -> object:
    arguments = patching.bind_call(to_zarr, args, kwargs).arguments
    # Without `compute`, the program may still choose a local scheduler.
    if arguments["compute"] and _is_in_memory(arguments["url"]) and computes_on_cluster():
        raise RuntimeError(
            "a distributed scheduler cannot write to a Zarr store in this process's memory: give `to_zarr` a path or a "
            "URL, or call it within dask.config.set(scheduler='threads')"
        )
    return to_zarr(*args, **kwargs)


def _is_in_memory(target: object) -> bool:
    zarr = sys.modules.get("zarr")
    if zarr is None:
        return type(target) is dict
    store = target.store if isinstance(target, zarr.Array) else target
    # Zarr 2 wraps a dictionary in a `KVStore`.
    store = getattr(store, "_mutable_mapping", store)
    return type(store) in (dict, zarr.storage.MemoryStore)


WRAPPERS: Final[dict[str, patching.Wrapper]] = {"memory_store": _guard_to_zarr}
