"""Has `dask.compute`, `dask.persist` and `dask.delayed` treat a client and its futures as those of `distributed`."""

from __future__ import annotations

import functools
import operator
import uuid
from collections.abc import Callable
from typing import Any

from starling._core.client_base import ClientBase
from starling._dask_compat import patching
from starling._dask_hooks.scheduler import _Scheduler, client_of
from starling.future import Future


@functools.cache
def install() -> None:
    """Wraps the functions, now or when Dask is imported."""
    patching.modify("named_schedulers", lambda schedulers: schedulers.setdefault("starling", _Scheduler()))
    patching.attach("async_check", _allow_on_loop)
    patching.attach("async_choice", _choose_on_loop)
    patching.attach("delayed_futures", _keep_future)
    patching.attach("persist", _persist_on_cluster)


def _allow_on_loop(own: Callable[..., Any], client: Any, *args: Any, **kwargs: Any) -> Any:
    """Dask refuses to compute inside of `client.sync`, where its own client would deadlock. dask-ml's searches do so
    all the same, and this client does not need its loop."""
    return _Scheduler(client) if _is_on_loop(client) else own(client, *args, **kwargs)


def _choose_on_loop(get_scheduler: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """The same before Dask 2025.3, which would call a method that returns a coroutine there."""
    schedule = get_scheduler(*args, **kwargs)
    return _Scheduler(schedule.__self__) if _is_on_loop(getattr(schedule, "__self__", None)) else schedule


def _is_on_loop(client: Any) -> bool:
    return isinstance(client, ClientBase) and client.asynchronous and not client._is_async


def _keep_future(unpack: Callable[..., Any], expr: Any, *args: Any, **kwargs: Any) -> Any:
    """Dask 2025.4 keeps only the key of a future, so the cluster would forget its result."""
    from dask.delayed import Delayed

    if isinstance(expr, Future):
        # Dask does not look into a function.
        key = f"future-{uuid.uuid4().hex}"
        expr = Delayed(key, {key: (functools.partial(operator.getitem, [expr], 0),)})
    return unpack(expr, *args, **kwargs)


def _persist_on_cluster(
    persist: Callable[..., Any], /, *args: Any, traverse: bool = True, scheduler: Any = None, **options: Any
) -> Any:
    """Before 2026.1, Dask lets only a client of `distributed` persist, and fetches the results from any other."""
    from dask.base import get_scheduler, unpack_collections

    if (client := client_of(get_scheduler(scheduler=scheduler))) is None:
        return persist(*args, traverse=traverse, scheduler=scheduler, **options)
    collections, repack = unpack_collections(*args, traverse=traverse)
    return repack(client.persist(collections, **options)) if collections else args
