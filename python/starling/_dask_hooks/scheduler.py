"""Detects whether the scheduler that Dask has selected is a Starling cluster."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, cast

from starling._core import task_context
from starling._core.client_base import ClientBase
from starling._core.open_clients import _Scheduler as _Scheduler

if TYPE_CHECKING:
    from starling.client import Client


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
    if (base := sys.modules.get("dask.base")) is None:
        return False
    with task_context.ignoring_client_use():
        return is_starling(base.get_scheduler(scheduler=scheduler, collections=[collection]))
