"""Patches `dask.compute`, `dask.persist` and `dask.delayed` to treat Starling's clients and futures like
`distributed`'s."""

from __future__ import annotations

import functools
import operator
import uuid
from collections.abc import Callable
from typing import Any, Final

from starling._core import event_loop, open_clients
from starling._dask_compat import patching
from starling._dask_hooks.scheduler import _Scheduler, client_of
from starling.future import Future


def _choose_on_loop(get_scheduler: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Allows `compute` inside `client.sync`, which dask-ml's searches rely on. Dask forbids it because its own client
    would deadlock, but Starling's does not need the event loop."""
    if event_loop.this_thread.runs_loop:
        with event_loop.blocking():
            client = getattr(get_scheduler(*args, **kwargs), "__self__", None)
        if isinstance(client, open_clients.client_class) and client.asynchronous and not client._is_async:
            return _Scheduler(client)
    return get_scheduler(*args, **kwargs)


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
    "get_scheduler": _choose_on_loop,
    "delayed_futures": _keep_future,
    "persist": _persist_on_cluster,
}
