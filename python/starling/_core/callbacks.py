"""Runs the callbacks of finished tasks on a dedicated thread, or exposes them as awaitables.

The reader thread learns that a task is done, but must not run the user's code: a callback that waited for another
future would deadlock.
"""

from __future__ import annotations

import contextlib
import queue
import threading
import traceback
from collections.abc import Callable
from typing import Any, Final

from starling._core.task import Task


async def wait_for_callback(register: Callable[[Callable[[], None]], object], timeout: float | None = None) -> bool:
    """Passes a callback to `register`, and waits until some thread calls it. Returns false after the timeout. Waiting
    does not occupy a thread."""
    import asyncio

    loop, called = asyncio.get_running_loop(), asyncio.Event()

    def call() -> None:
        # The loop may be closed, in which case nobody is waiting.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(called.set)

    register(call)
    try:
        return await asyncio.wait_for(called.wait(), timeout)
    except asyncio.TimeoutError:
        return False


_Callback = Callable[[], Any]
_tasks_with_callbacks: set[Task] = set()
"""Strong references to the tasks that have callbacks. The session holds only weak ones."""
_callback_queue: Final[queue.SimpleQueue[_Callback]] = queue.SimpleQueue()
_has_thread: Final = threading.Lock()
"""Acquired once, by whoever starts the callback thread."""


def call_when_done(task: Task, function: _Callback) -> None:
    """Keeps the task alive until it completes, and then calls `function` on the callback thread."""

    def on_done() -> None:
        _tasks_with_callbacks.discard(task)
        _callback_queue.put(function)
        if _has_thread.acquire(blocking=False):
            try:
                threading.Thread(target=_run_callbacks, name="starling-callbacks", daemon=True).start()
            except RuntimeError:
                # Python 3.12 starts no thread once the program ends. If the system is out of threads, the next
                # completion tries again.
                _has_thread.release()

    _tasks_with_callbacks.add(task)
    task.when_done(on_done)


def _run_callbacks() -> None:
    """Runs the queued callbacks forever, and prints their exceptions."""
    while True:
        function = _callback_queue.get()
        try:
            function()
        except Exception:
            # As in `concurrent.futures`: report the exception, and continue with the next callback.
            traceback.print_exc()
        del function
