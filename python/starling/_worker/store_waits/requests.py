"""Keeps the requests of all known readers and writers in a process within one limit, and repeats refused ones."""

from __future__ import annotations

import asyncio
import contextvars
import dataclasses
import functools
import os
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Sized
from concurrent.futures import Future
from typing import Final, TypeVar

from starling._core import task_context
from starling._dask_compat.sources import Repeat, repeat_for
from starling._worker.store_waits import limits, throttling, waiting
from starling._worker.store_waits.throttling import throttle
from starling._worker.store_waits.traffic import traffic
from starling.errors import FutureCancelledError

_Response = TypeVar("_Response")


@dataclasses.dataclass
class _Attempt:
    is_refused: bool = False
    """By its last response. The library may have tried several times."""


_attempt: Final[contextvars.ContextVar[_Attempt | None]] = contextvars.ContextVar("attempt", default=None)


class _Gate:
    """A fair semaphore that follows the throttle. It serves several event loops: fsspec and Zarr have one each."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._lock = threading.Lock()
        self._admitted = 0
        self._queue: deque[Future[None]] = deque()

    async def __aenter__(self) -> None:
        ticket: Future[None] = Future()
        with self._lock:
            self._queue.append(ticket)
            self._admit()
        try:
            if not ticket.done():
                await asyncio.wrap_future(ticket)
        except asyncio.CancelledError:
            if not ticket.cancel():
                await self.__aexit__()
            raise

    async def __aexit__(self, *_: object) -> None:
        with self._lock:
            self._admitted -= 1
            self._admit()

    def _admit(self) -> None:
        while self._queue and self._admitted < min(self._limit, throttle.limit()):
            ticket = self._queue.popleft()
            if ticket.set_running_or_notify_cancel():
                self._admitted += 1
                ticket.set_result(None)


_gate_with_limit: Final = functools.cache(_Gate)
"""Each task has its own copy of a store, so a gate goes by the limit."""
os.register_at_fork(after_in_child=_gate_with_limit.cache_clear)


def is_known_request() -> bool:
    """Arrow's threads read for a task without its context. So while one waits, any request may be its own."""
    return task_context.requesting_thread.get() is not None or traffic.waiting_tasks > 0


async def limited(request: Callable[[], Awaitable[_Response]], source: object, upload_bytes: int = 0) -> _Response:
    """Sends a request that may be repeated, once the limits allow it."""
    # A store of Zarr calls a file system, which has hooks too.
    if _attempt.get() is not None or not is_known_request() or repeat_for(source) is Repeat.NOTHING:
        return await request()
    delays = throttling.retry_delays(source)
    while True:
        attempt = _Attempt()
        try:
            response = await _send(request, source, attempt)
        except Exception:
            delay = next(delays, None) if attempt.is_refused else None
            if delay is None:
                raise
        else:
            # Libraries turn some refusals into "no such file".
            delay = next(delays, None) if attempt.is_refused and not response else None
            if delay is None:
                has_bytes = isinstance(response, Sized) and not isinstance(response, dict)
                traffic.add(len(response) if has_bytes else 0, upload_bytes)  # type: ignore[arg-type]
                return response
        await asyncio.sleep(delay)


async def _send(request: Callable[[], Awaitable[_Response]], source: object, attempt: _Attempt) -> _Response:
    async with _gate_with_limit(limits.concurrency_limit(source)):
        if waiting.is_requester_cancelled():
            raise FutureCancelledError
        token = _attempt.set(attempt)
        with traffic.request():
            try:
                return await request()
            except Exception as error:
                if not attempt.is_refused and throttling.is_refusal(error):
                    attempt.is_refused = True
                    throttle.note_refusal()
                raise
            finally:
                _attempt.reset(token)


def note_status(status: int) -> None:
    """Takes the status of each HTTP response, also of those after which the library tries again."""
    is_refused = status in throttling.STATUSES
    attempt = _attempt.get()
    if attempt is not None:
        attempt.is_refused = is_refused
    if is_refused and (attempt is not None or task_context.requesting_thread.get() is not None):
        throttle.note_refusal()
