"""Tells code for which worker it runs, where several workers have threads in one process.

A process for tasks has one worker, and sets none of this.
"""

from __future__ import annotations

import atexit
import contextvars
import ctypes
import threading
import time
import weakref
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
threads: Final[weakref.WeakSet[threading.Thread]] = weakref.WeakSet()
"""The threads of the tasks and actors of these workers, and of closed ones."""

_STOP_SECONDS: Final = 5.0
"""The time for which the end of the program waits for these threads."""


def at_exit(callback: Callable[[], object]) -> None:
    """Has a function called when the current worker ends: with its process, or else with its cluster."""
    if (current := worker.get()) is None:
        atexit.register(callback)
    else:
        current.exits.callback(callback)


def stop_threads() -> None:
    """At the end of the program: raises `SystemExit` in the tasks and actors that still run, and waits for them.

    A daemon thread that returns from C++ code while the interpreter shuts down aborts the process.
    """
    # In a forked child, the threads of the parent are not alive.
    alive = [thread for thread in threading.enumerate() if thread in threads and thread != threading.current_thread()]
    for thread in alive:
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(SystemExit))
    deadline = time.monotonic() + _STOP_SECONDS
    for thread in alive:
        thread.join(max(0.0, deadline - time.monotonic()))
