"""Tells code for which worker it runs, where several workers have threads in one process.

A process for tasks has one worker, and sets none of this.
"""

from __future__ import annotations

import atexit
import contextvars
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from starling._worker.threads import ThreadSlot, ThreadWorker

worker: Final[contextvars.ContextVar[ThreadWorker | None]] = contextvars.ContextVar("thread_worker", default=None)
"""Set for tasks, actors and the methods of plugins, and for the coroutines that these start."""
slot: Final[contextvars.ContextVar[ThreadSlot | None]] = contextvars.ContextVar("thread_slot", default=None)
"""Set like `worker`, except while that one closes."""
workers: Final[dict[str, ThreadWorker]] = {}
"""The open workers of this process, by their ids."""


def at_exit(callback: Callable[[], object]) -> None:
    """Has a function called when the current worker ends: with its process, or else with its cluster."""
    if (current := worker.get()) is None:
        atexit.register(callback)
    else:
        current.exits.callback(callback)
