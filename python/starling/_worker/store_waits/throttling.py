"""Sends fewer requests to a store that throttles: their number halves at a refusal, and then grows slowly."""

from __future__ import annotations

import math
import random
import re
import time
from collections.abc import Iterator
from typing import Final

from starling._worker.store_waits import limits
from starling._worker.store_waits.traffic import traffic

STATUSES: Final = (429, 503)
_MESSAGE: Final = re.compile(
    r"slow_?down\b|reduce your request rate|too many requests|service[ _]?unavailable|(code|status):? (429|503)\b", re.I
)
_GROWTH_PER_SECOND: Final = 2
_BURST_SECONDS: Final = 0.1
"""The refusals within this time answer requests that were sent together, and count as one."""
_DELAYS_SECONDS: Final = (0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 3.2)


class Throttle:
    def __init__(self) -> None:
        self._lowered_to = limits.REQUESTS_MAX
        self._lowered_at = -math.inf

    def limit(self) -> int:
        """The number of requests that this process may have in flight."""
        growth = _GROWTH_PER_SECOND * (time.monotonic() - self._lowered_at)
        return int(min(self._lowered_to + growth, limits.REQUESTS_MAX))

    def note_refusal(self) -> None:
        """Called while the refused request still counts as in flight."""
        traffic.add(throttled=1)
        if time.monotonic() - self._lowered_at > _BURST_SECONDS:
            in_flight = max(traffic.in_flight, traffic.waiting_tasks)
            self._lowered_to = max(1, min(self.limit(), in_flight) // 2)
            self._lowered_at = time.monotonic()


throttle: Final = Throttle()


def is_refusal(error: object) -> bool:
    """Libraries in native code have the status only in the text of an error or a log record."""
    return not isinstance(error, FileNotFoundError) and _MESSAGE.search(str(error)) is not None


def retry_delays(source: object) -> Iterator[float]:
    """The pauses before a refused request is sent again. Starling's concurrency may have caused the refusal."""
    if not limits.has_own_retries(source):
        for seconds in _DELAYS_SECONDS:
            yield seconds * random.SystemRandom().uniform(0.5, 1.5)
