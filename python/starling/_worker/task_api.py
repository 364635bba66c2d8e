"""What functions call that run as tasks, and a task that nobody waits for."""

from __future__ import annotations

import contextlib
import functools
import threading
from collections.abc import Callable, Iterator
from typing import Any

from starling._client.session import Task
from starling.client import Client, get_client
from starling.future import futures_of


class _Place(threading.local):
    """The place that this thread's task has given up."""

    take_back: Callable[[], None] | None = None


_place = _Place()
_wanted: set[Task] = set()


def secede() -> None:
    """In a task: lets another one run in its place, until :func:`rejoin` or the end of the task. A task that waits for
    futures does so by itself."""
    before_waiting = get_client()._session.before_waiting
    if before_waiting is None:
        raise ValueError("no task runs here: call secede in a task")
    rejoin()
    _place.take_back = before_waiting(0)


def rejoin() -> None:
    """In a task that has called :func:`secede`: takes its place again."""
    take_back, _place.take_back = _place.take_back, None
    if take_back is not None:
        take_back()


@contextlib.contextmanager
def worker_client(timeout: float | None = None, separate_thread: bool = True) -> Iterator[Client]:
    """In a task: the client of :func:`starling.get_client`.

    `timeout` and `separate_thread` are accepted for Dask's sake, and have no effect.
    """
    yield get_client()


def fire_and_forget(futures: Any) -> None:
    """Has tasks run to their end, even if no future of them is left. They still end with the program, or if
    a task has submitted them, with its process."""
    for future in futures_of(futures):
        _wanted.add(future._task)
        future._task.when_done(functools.partial(_wanted.discard, future._task))
