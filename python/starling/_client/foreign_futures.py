"""Lets a call take the futures of another client of the same cluster, by passing them through a share."""

from __future__ import annotations

import weakref
from collections.abc import Sequence
from typing import Any, Final

from starling import _shared_values, errors
from starling._core.client_base import ClientBase
from starling._core.task import CANCELLED, Task
from starling.future import Future


class ForeignFutureError(errors.FutureCancelledError, ValueError):
    """The client cannot reach the task of another client's future. Dask reports that as a cancellation."""


_adopted: Final[weakref.WeakKeyDictionary[Task, dict[str, Task]]] = weakref.WeakKeyDictionary()
"""The equivalents of a task, by the id of the client that uses them."""


def adopt(client: ClientBase, tasks: Sequence[Any]) -> list[Any]:
    """Returns the tasks, with each one of another client replaced by an equivalent of this client."""
    missing: dict[object, list[Task]] = {}
    for task in dict.fromkeys(tasks):
        if task._session is not client._session:
            known = _adopted.get(task, {}).get(client.id)
            # Since then, the task may have been cancelled or retried.
            if known is None or known.failure is not None or task.failure is not None:
                missing.setdefault(task._session, []).append(task)
    for group in missing.values():
        for task, future in zip(group, _transfer(client, group), strict=True):
            _adopted.setdefault(task, {})[client.id] = future._task
    return [task if task._session is client._session else _adopted[task][client.id] for task in tasks]


def _transfer(client: ClientBase, tasks: list[Task]) -> list[Future]:
    """This client's futures for tasks of one other client."""
    owner, problem = tasks[0]._session, f"{tasks[0].key} is a future of another client"
    if owner.is_over:
        raise ForeignFutureError(f"{problem}, which is closed: submit it again")
    if cancelled := next((task for task in tasks if task.status == CANCELLED), None):
        raise ForeignFutureError(f"{cancelled.key} was cancelled by another client: submit it again")
    text = _shared_values.dump([Future(task, client) for task in tasks], owner)
    try:
        futures: list[Future] = _shared_values.load(text, client)
    except _shared_values.Replaced:
        raise ForeignFutureError(f"{problem}, on another cluster: get its result and pass that") from None
    finally:
        _shared_values.unlink(text, owner)
    return futures
