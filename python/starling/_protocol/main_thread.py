"""Keeps the user's code on the main thread of a worker process, while its tasks have threads of their own.

Until a task has waited for an object store, these functions change nothing. The other side is
`_worker/store_waits/lending.py`.
"""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Callable
from typing import Any, Final, Protocol, TypeVar, cast

from starling._protocol import bundle_format

_Function = TypeVar("_Function", bound=Callable[..., Any])


class Router(Protocol):
    thread: int
    """The main thread."""
    borrower: int | None
    """The thread of the task for which it runs a call."""

    def bind(self, function: Callable[..., Any]) -> Callable[..., Any]: ...

    def route(self, function: Callable[..., Any]) -> Callable[..., Any]: ...

    def route_step(self, function: Callable[..., Any]) -> Callable[..., Any]: ...


router: Router | None = None
task_variables: Final[list[contextvars.ContextVar[Any]]] = [bundle_format.running]
"""The context variables that follow a task to the main thread. They have defaults. All other variables belong to the
main thread."""


def task_thread() -> int:
    """The id under which the state of this thread's task is kept."""
    thread = threading.get_ident()
    if router is not None and thread == router.thread:
        return router.borrower or thread
    return thread


def executing_thread(thread: int) -> int:
    """The inverse of :func:`task_thread`."""
    return router.thread if router is not None and thread == router.borrower else thread


def on_main(function: _Function) -> _Function:
    """For a function that may run the user's code, as pickling does."""
    return function if router is None else cast(_Function, router.bind(function))


def routed(function: _Function) -> _Function:
    """For a function that a task names. Only known readers, writers and their callers stay on the task's thread."""
    return function if router is None else cast(_Function, router.route(function))


def routed_step(function: _Function) -> _Function:
    """Like :func:`routed`, for a call whose result the task may still hold when it waits for a store."""
    return function if router is None else cast(_Function, router.route_step(function))
