"""Starling as one of Dask's schedulers."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from starling._client.base import ClientBase

if TYPE_CHECKING:
    from starling.client import Client

get_client: Callable[[], Client]
""":func:`starling.get_client`, which the package `starling` registers here."""


class _Scheduler:
    """A scheduler for Dask that always blocks. Without a client it is `scheduler="starling"`, and uses that of
    :func:`starling.get_client`."""

    _client: Client | None = None

    def __init__(self, client: Client | None = None) -> None:
        self._client = client

    def __call__(self, dsk: Any, keys: Any, **options: Any) -> Any:
        return self._choose_client().get(dsk, keys, **{**options, "asynchronous": False})

    def persist(self, collections: Any, **options: Any) -> Any:
        return self._choose_client().persist(collections, **options)

    def _choose_client(self) -> Client:
        return self._client or get_client()  # noqa: F821


def is_starling(schedule: Any) -> bool:
    """True if this result of Dask's `get_scheduler` computes on a cluster of Starling."""
    return isinstance(getattr(schedule, "__self__", schedule), (ClientBase, _Scheduler))


def client_of(schedule: Any) -> Client | None:
    """The client with which this result of Dask's `get_scheduler` computes."""
    if isinstance(schedule, _Scheduler):
        return schedule._choose_client()
    return cast("Client", getattr(schedule, "__self__", schedule)) if is_starling(schedule) else None


def computes_on_cluster(scheduler: Any = None, collection: Any = None) -> bool:
    """True if Dask would compute on a cluster of Starling, given this argument `scheduler`."""
    base = sys.modules.get("dask.base")
    return base is not None and is_starling(base.get_scheduler(scheduler=scheduler, collections=[collection]))
