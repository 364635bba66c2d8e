"""The helpers with which libraries run coroutines from blocking code."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from starling._core import event_loop
from starling._dask_compat.private_members import running_asyncio_loop
from starling._distributed.utils import sync


class LoopRunner:
    """Provides an event loop: `loop`, or the caller's if `asynchronous`, or else the one that all clients share.

    Each of these runs without the runner, so :meth:`start` and :meth:`stop` only change :meth:`is_started`.
    """

    def __init__(self, loop: Any = None, asynchronous: bool = False) -> None:
        if loop is None and asynchronous:
            if running_asyncio_loop() is None:
                raise RuntimeError("no event loop runs on this thread: leave out asynchronous=True")
            loop = event_loop.running_loop()
        elif loop is not None and not loop.asyncio_loop.is_running():
            raise RuntimeError("the event loop is not running: start it first, or leave out loop")
        self.loop = event_loop.shared_loop() if loop is None else loop
        self._is_started = False

    def start(self) -> None:
        self._is_started = True

    def stop(self, timeout: float = 10) -> None:
        self._is_started = False

    def is_started(self) -> bool:
        return self._is_started

    def run_sync(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Runs a coroutine function on the loop, and returns its result."""
        return sync(self.loop, func, *args, **kwargs)


class SyncMethodMixin(event_loop.LoopOwner):
    """Adds `sync` and `asynchronous`, as a client has them, to a class with a `loop`."""

    @property
    def asynchronous(self) -> bool:
        """True on the thread of the loop."""
        loop = getattr(self.loop, "asyncio_loop", None)
        if loop is None or not loop.is_running():
            return bool(getattr(self, "_asynchronous", False))
        return running_asyncio_loop() is loop


async def gather_all(args: Iterable[Awaitable[Any]], quiet_exceptions: object = ()) -> list[Any]:
    """Awaits all concurrently, and raises the first exception. Later ones are dropped, whatever `quiet_exceptions`."""
    return await asyncio.gather(*args)
