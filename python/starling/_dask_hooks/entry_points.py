"""Patches `dask.compute`, `dask.persist` and `dask.delayed` to treat Starling's clients and futures like
`distributed`'s."""

from __future__ import annotations

import functools
import operator
import uuid
from collections.abc import Callable
from typing import Any, Final

from starling._core.client_base import ClientBase
from starling._dask_compat import patching
from starling._dask_hooks.scheduler import _Scheduler, client_of
from starling.future import Future


def _allow_on_loop(original: Callable[..., Any], client: Any, *args: Any, **kwargs: Any) -> Any:
    """Allows `compute` inside `client.sync`, which dask-ml's searches rely on. Dask forbids it because its own client
    would deadlock, but Starling's does not need the event loop."""
    return _Scheduler(client) if _is_on_loop(client) else original(client, *args, **kwargs)


def _choose_on_loop(get_scheduler: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Like :func:`_allow_on_loop`, for Dask before 2025.3, which would call a method that returns a coroutine."""
    schedule = get_scheduler(*args, **kwargs)
    return _Scheduler(schedule.__self__) if _is_on_loop(getattr(schedule, "__self__", None)) else schedule


def _is_on_loop(client: Any) -> bool:
    return isinstance(client, ClientBase) and client.asynchronous and not client._is_async


def _keep_future(unpack: Callable[..., Any], expr: Any, *args: Any, **kwargs: Any) -> Any:
    """Keeps a future argument of a delayed call alive. Dask 2025.4 keeps only its key, so its result would be
    released."""
    from dask.delayed import Delayed

    if isinstance(expr, Future):
        # Hide the future in a callable, which Dask does not traverse.
        key = f"future-{uuid.uuid4().hex}"
        expr = Delayed(key, {key: (functools.partial(operator.getitem, [expr], 0),)})
    return unpack(expr, *args, **kwargs)


def _persist_on_cluster(
    persist: Callable[..., Any], /, *args: Any, traverse: bool = True, scheduler: Any = None, **options: Any
) -> Any:
    """Keeps persisted data on the cluster. Before 2026.1, Dask does so only for `distributed`, and otherwise gathers
    it."""
    from dask.base import get_scheduler, unpack_collections

    if (client := client_of(get_scheduler(scheduler=scheduler))) is None:
        return persist(*args, traverse=traverse, scheduler=scheduler, **options)
    collections, repack = unpack_collections(*args, traverse=traverse)
    return repack(client.persist(collections, **options)) if collections else args


WRAPPERS: Final[dict[str, patching.Wrapper]] = {
    "async_check": _allow_on_loop,
    "async_choice": _choose_on_loop,
    "delayed_futures": _keep_future,
    "persist": _persist_on_cluster,
}
