"""Task completion callbacks, run on a dedicated thread or exposed as awaitables."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable
from typing import Any

from starling._core.task import Task


async def wait_for_callback(register: Callable[[Callable[[], None]], object]) -> None:
    """Passes a callback to `register`, and waits until some thread calls it. Waiting does not occupy a thread."""
    import asyncio

    loop = asyncio.get_running_loop()
    called = loop.create_future()

    def resolve() -> None:
        if not called.done():
            called.set_result(None)

    def call() -> None:
        # The loop may be closed, in which case nobody is waiting.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(resolve)

    register(call)
    await called


_Callback = Callable[[], Any]
_tasks_with_callbacks: set[Task] = set()
"""Strong references to the tasks that have callbacks. The session holds only weak ones."""
_callback_queue: queue.SimpleQueue[_Callback] | None = None
_callback_lock = threading.Lock()


def call_when_done(task: Task, function: _Callback) -> None:
    """Keeps the task alive until it completes, and then calls `function` on the callback thread."""

    def on_done() -> None:
        _tasks_with_callbacks.discard(task)
        _callbacks().put(function)

    _tasks_with_callbacks.add(task)
    task.when_done(on_done)


def _callbacks() -> queue.SimpleQueue[_Callback]:
    """The queue of the callback thread. User callbacks get their own thread because they may wait for other futures."""
    global _callback_queue
    with _callback_lock:
        if _callback_queue is None:
            _callback_queue = queue.SimpleQueue()
            threading.Thread(
                target=_run_callbacks, args=(_callback_queue,), name="starling-callbacks", daemon=True
            ).start()
        return _callback_queue


def _run_callbacks(callbacks: queue.SimpleQueue[_Callback]) -> None:
    while True:
        function = callbacks.get()
        try:
            function()
        except Exception:
            # As in `concurrent.futures`: report the exception, and continue with the next callback.
            import traceback

            traceback.print_exc()
        del function
