"""Refuses `to_zarr` into the client's memory, where each task would write its own copy of the store.

Dask refuses that too, but only if the client is its own.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Mapping
from typing import Any, Final

from starling._dask_compat import patching
from starling._dask_hooks.scheduler import computes_on_cluster

_REFUSAL: Final = (
    "a distributed scheduler cannot write to a Zarr store in this process's memory: pass `to_zarr` a path or a URL, or "
    "compute it within dask.config.set(scheduler='threads')"
)
_postponed_targets: Final[weakref.WeakValueDictionary[int, Any]] = weakref.WeakValueDictionary()
"""The arrays in such stores that calls with `compute=False` are to write, by their ids."""


def refuse_postponed_writes(nodes: Mapping[Any, Any]) -> None:
    """Takes a graph that is about to go to a cluster."""
    if not _postponed_targets:
        return
    from starling._dask_compat.write_targets import find_write_targets

    if any(id(target) in _postponed_targets for target in find_write_targets(nodes)):
        raise RuntimeError(_REFUSAL)


def _note_targets(collection: Any) -> None:
    """Dask may have created the array itself, so it is taken from the graph."""
    from starling._dask_compat.lowered import lower_graph
    from starling._dask_compat.write_targets import find_write_targets

    for target in find_write_targets(lower_graph(collection.__dask_graph__(), None).graph):
        if isinstance(target, sys.modules["zarr"].Array) and _is_in_memory(target):
            _postponed_targets[id(target)] = target


def _guard_to_zarr(to_zarr: Callable[..., Any], /, *args: object, **kwargs: object) -> object:
    arguments = patching.bind_call(to_zarr, args, kwargs).arguments
    if not _is_in_memory(arguments["url"]):
        return to_zarr(*args, **kwargs)
    if arguments["compute"] and computes_on_cluster():
        raise RuntimeError(_REFUSAL)
    result = to_zarr(*args, **kwargs)
    if not arguments["compute"]:
        # The program may still choose a local scheduler.
        _note_targets(result)
    return result


def _refuse_any_memory_store(to_zarr: Callable[..., Any], /, *args: object, **kwargs: object) -> object:
    """For a release whose parameters are unknown. A dictionary by keyword may hold options."""
    by_keyword = [value for name, value in kwargs.items() if type(value) is not dict or name in ("url", "store")]
    if any(map(_is_in_memory, (*args, *by_keyword))) and computes_on_cluster():
        raise RuntimeError(_REFUSAL)
    return to_zarr(*args, **kwargs)


def _is_in_memory(target: object) -> bool:
    zarr = sys.modules.get("zarr")
    if zarr is None:
        return type(target) is dict
    store = target.store if isinstance(target, zarr.Array) else target
    # Zarr 2 wraps a dictionary in a `KVStore`.
    store = getattr(store, "_mutable_mapping", store)
    return type(store) in (dict, zarr.storage.MemoryStore)


WRAPPERS: Final[dict[str, patching.Wrapper]] = {
    "memory_store": _guard_to_zarr,
    "memory_store_guard": _refuse_any_memory_store,
}
