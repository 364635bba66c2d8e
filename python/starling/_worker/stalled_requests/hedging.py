"""Sends a read again if it has stalled, and takes the first response.

A request has stalled if the whole process has received nothing for far longer than others like it took. While bytes
arrive, it may be their request, or wait behind it on a slow link, and a copy would only add to the load. The times are
shorter than those for tasks, in `runtime/src/siblings.rs`.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import os
import sys
import time
from collections import deque
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Final, TypeVar

from starling import _os
from starling._dask_compat.sources import Repeat, repeat_for
from starling._worker.store_waits import limits, requests

_Response = TypeVar("_Response")

_SAMPLES_MAX: Final = 32
_STALL_FACTOR: Final = 5
"""A stall lasts this many times the upper quartile of the recent durations."""
_STALL_SECONDS_MIN: Final = 0.25
_STALL_SECONDS_DEFAULT: Final = 4.0
_BACKOFF_FACTOR: Final = 4
_POLL_SECONDS: Final = 0.25

_logger: Final = logging.getLogger("starling.worker")
_is_in_request: Final = contextvars.ContextVar("is_in_request", default=False)
_originals: Final[set[object]] = set()
_copies: Final[set[object]] = set()
"""The tasks in flight. fsspec and Zarr have a thread each, and operations on a set are atomic."""
os.register_at_fork(after_in_child=_originals.clear)
os.register_at_fork(after_in_child=_copies.clear)


class CopyBudget:
    """Keeps the copies to a small share of the requests, since a server that is slow for all gains nothing by more."""

    _SHARE: Final = 0.03
    _INITIAL: Final = 1.0
    _SAVED_MAX: Final = 8.0
    _REFILL_SECONDS: Final = 30.0
    """A request that blocks all others earns nothing. So after this much silence it gets a copy anyway."""

    def __init__(self) -> None:
        self._copies = self._INITIAL
        self._spent_at = time.monotonic()

    def count_request(self) -> None:
        self._copies = min(self._copies + self._SHARE, self._SAVED_MAX)

    def try_spend(self, silent_seconds: float) -> bool:
        if self._copies >= 1:
            self._copies -= 1
        elif min(silent_seconds, time.monotonic() - self._spent_at) < self._REFILL_SECONDS:
            return False
        self._spent_at = time.monotonic()
        return True


_budget = CopyBudget()


async def hedged(request: Callable[[], Coroutine[Any, Any, _Response]], source: object, kind: Hashable) -> _Response:
    """The outcome of the first request, unless a copy returns earlier. Those of one `kind` take similar times."""
    # A store of Zarr calls a file system, which has hooks too.
    if _is_in_request.get() or repeat_for(source) is Repeat.NOTHING:
        return await request()
    # The library keeps to its limit, but does not know of the copies.
    while _copies and not _has_room(source):
        await asyncio.sleep(_POLL_SECONDS)
    durations = _durations_of(kind)
    started_at = time.monotonic()
    _budget.count_request()
    response = await _race(request, source, durations)
    durations.append(time.monotonic() - started_at)
    return response


async def _race(
    request: Callable[[], Coroutine[Any, Any, _Response]], source: object, durations: deque[float]
) -> _Response:
    original = _send(request, _originals)
    running = {original}
    sent_at = time.monotonic()
    backoff = 1
    try:
        while True:
            done, running = await asyncio.wait(running, timeout=_POLL_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                if attempt is original or _has_data(attempt):
                    return attempt.result()
            stall_seconds = backoff * _stall_seconds(durations)
            waited = time.monotonic() - sent_at
            if waited < stall_seconds:
                continue
            silent_seconds = min(waited, _silent_seconds(int(time.monotonic() / _POLL_SECONDS)))
            if silent_seconds < stall_seconds:
                continue
            if len(running) > 1:
                # The copy has stalled too. Its end wakes this loop, which then replaces it.
                (copy,) = running - {original}
                copy.cancel()
            elif _may_copy(source) and _budget.try_spend(silent_seconds):
                _logger.info("a read has received nothing for %.1f s: sending it again", silent_seconds)
                requests.note_copy()
                running.add(_send(request, _copies))
                sent_at = time.monotonic()
                backoff *= _BACKOFF_FACTOR
    finally:
        for attempt in running:
            attempt.cancel()


def _send(request: Callable[[], Coroutine[Any, Any, _Response]], in_flight: set[object]) -> asyncio.Task[_Response]:
    async def run() -> _Response:
        _is_in_request.set(True)
        return await request()

    task = asyncio.create_task(run())
    in_flight.add(task)
    task.add_done_callback(in_flight.discard)
    # asyncio logs an exception that nobody has asked for.
    task.add_done_callback(_has_data)
    return task


def _has_data(task: asyncio.Task[Any]) -> bool:
    """A server may refuse a copy because it is one. Libraries turn some refusals into "no such file"."""
    if task.cancelled() or task.exception() is not None:
        return False
    return task.result() is not None and task.result() is not False


def _may_copy(source: object) -> bool:
    # A stop at a breakpoint looks like a stall.
    if _is_debugged():
        return False
    is_allowed = limits.tasks_allow_copies() and limits.allows_repeats(source)
    return is_allowed and _has_room(source) and requests.allows_copy(len(_originals) + len(_copies))


def _is_debugged() -> bool:
    if "_pydevd_bundle" not in sys.modules:
        return False
    from starling._tools import debuggers

    return debuggers.is_attached()


def _has_room(source: object) -> bool:
    return len(_originals) + len(_copies) < limits.concurrency_limit(source)


@functools.lru_cache(1)
def _silent_seconds(poll_number: int) -> float:
    """Hundreds of waiting requests share one scan of the sockets in each poll."""
    return _os.seconds_since_tcp_data()


@functools.lru_cache(256)
def _durations_of(kind: Hashable) -> deque[float]:
    return deque(maxlen=_SAMPLES_MAX)


def _stall_seconds(durations: deque[float]) -> float:
    if not durations:
        return _STALL_SECONDS_DEFAULT
    ordered = sorted(durations)
    return max(_STALL_FACTOR * ordered[(len(ordered) - 1) * 3 // 4], _STALL_SECONDS_MIN)
