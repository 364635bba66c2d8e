"""Context variables that identify the current worker with `processes=False`, where workers share one process.

A worker process belongs to a single worker, and sets none of them.
"""

from __future__ import annotations

import atexit
import contextvars
import ctypes
import threading
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from starling._core.durations import deadline

if TYPE_CHECKING:
    from starling._worker.threads import ThreadSlot, ThreadWorker

worker: Final[contextvars.ContextVar[ThreadWorker | None]] = contextvars.ContextVar("thread_worker", default=None)
"""Set for tasks, actors and the methods of plugins, and for the coroutines that these start."""
slot: Final[contextvars.ContextVar[ThreadSlot | None]] = contextvars.ContextVar("thread_slot", default=None)
"""Set together with `worker`, except while the worker is closing."""
workers: Final[dict[str, ThreadWorker]] = {}
"""The open workers of this process, by their ids."""
threads: Final[weakref.WeakSet[threading.Thread]] = weakref.WeakSet()
"""The threads of the tasks and actors of these workers, and of closed ones."""

_STOP_SECONDS: Final = 5.0
"""How long the interpreter waits for these threads at exit."""


def at_exit(callback: Callable[[], object]) -> None:
    """Registers a callback for the current worker's shutdown: process exit, or with threads, cluster close."""
    if (current := worker.get()) is None:
        atexit.register(callback)
    else:
        current.exits.callback(callback)


def stop_threads() -> None:
    """At interpreter exit: raises `SystemExit` in the tasks and actors that are still running, and joins them.

    A daemon thread that returns from C++ code while the interpreter shuts down aborts the process.
    """
    # In a forked child, the threads of the parent are not alive.
    alive = [thread for thread in threading.enumerate() if thread in threads and thread != threading.current_thread()]
    for thread in alive:
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(SystemExit))
    time_left = deadline(_STOP_SECONDS)
    for thread in alive:
        thread.join(time_left())
