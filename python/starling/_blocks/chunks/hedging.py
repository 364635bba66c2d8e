"""Repeats a read from an object store that takes far longer than others like it, and takes the first response.

This costs less than a second copy of the task, and is safe in any task. So its times are half of those in
`runtime/src/siblings.rs`.
"""

from __future__ import annotations

import asyncio
import functools
import time
from collections import deque
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Final

_SAMPLES_MAX: Final = 32
_STALL_FACTOR: Final = 5
"""A stall lasts this many times the upper quartile of the recent durations."""
_STALL_SECONDS_MIN: Final = 0.25
_STALL_SECONDS_DEFAULT: Final = 2.5
_BACKOFF_FACTOR: Final = 4


@functools.lru_cache(256)
def _durations_of(kind: Hashable) -> deque[float]:
    return deque(maxlen=_SAMPLES_MAX)


def _stall_seconds(durations: deque[float]) -> float:
    if not durations:
        return _STALL_SECONDS_DEFAULT
    return max(_STALL_FACTOR * sorted(durations)[(len(durations) - 1) * 3 // 4], _STALL_SECONDS_MIN)


async def hedged(request: Callable[[], Coroutine[Any, Any, Any]], kind: Hashable) -> Any:
    """The outcome of the first request, unless a copy returns earlier. Those of one `kind` take similar times."""
    durations, started_at = _durations_of(kind), time.monotonic()
    requests, timeout = [original := asyncio.ensure_future(request())], _stall_seconds(durations)
    try:
        while True:
            done, _ = await asyncio.wait(requests, timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            if winners := [it for it in done if it.exception() is None or it is original]:
                durations.append(time.monotonic() - started_at)
                return winners[0].result()
            # The copy, if there is one, has failed or stalled.
            while len(requests) > 1:
                requests.pop().cancel()
            if not done:
                requests.append(asyncio.ensure_future(request()))
                timeout *= _BACKOFF_FACTOR
    finally:
        for each in requests:
            each.cancel()
