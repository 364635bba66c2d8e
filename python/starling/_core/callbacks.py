"""Callbacks for the end of a task: on the callback thread, or as awaitables."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Callable
from typing import Any

from starling._core.session import Task


async def called_back(register: Callable[[Callable[[], None]], object]) -> None:
    """Gives `register` a function, and waits until any thread has called it. The wait takes no thread."""
    import asyncio

    loop = asyncio.get_running_loop()
    called = loop.create_future()

    def tell() -> None:
        if not called.done():
            called.set_result(None)

    def call() -> None:
        # The loop may be closed, and then nobody waits any more.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(tell)

    register(call)
    await called


_Callback = Callable[[], Any]
_followed: set[Task] = set()
"""The tasks with callbacks. The session does not keep them."""
_callback_queue: queue.SimpleQueue[_Callback] | None = None
_callback_lock = threading.Lock()


def call_when_done(task: Task, function: _Callback) -> None:
    """Keeps the task until it has ended, and then calls `function` on the thread for callbacks."""

    def ended() -> None:
        _followed.discard(task)
        _callbacks().put(function)

    _followed.add(task)
    task.when_done(ended)


def _callbacks() -> queue.SimpleQueue[_Callback]:
    """The queue of the thread that runs the users' callbacks, which may wait for other futures."""
    global _callback_queue
    with _callback_lock:
        if _callback_queue is None:
            _callback_queue = queue.SimpleQueue()
            threading.Thread(target=_call_back, args=(_callback_queue,), name="starling-callbacks", daemon=True).start()
        return _callback_queue


def _call_back(called: queue.SimpleQueue[_Callback]) -> None:
    while True:
        function = called.get()
        try:
            function()
        except Exception:
            # As the standard library's futures do: the callback's author sees it, and the next one is called.
            import traceback

            traceback.print_exc()
        del function
