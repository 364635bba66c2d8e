"""Parses timeouts, and tracks deadlines.

As in Dask, a timeout may be a number of seconds, a `timedelta`, or a string like `"100 ms"`. The parser is Starling's
own, so that the client works without Dask.
"""

from __future__ import annotations

import datetime
import re
import time
from collections.abc import Callable
from typing import Final

_UNITS: Final = {
    **dict.fromkeys(("us", "microsecond", "microseconds"), 1e-6),
    **dict.fromkeys(("ms", "millisecond", "milliseconds"), 1e-3),
    **dict.fromkeys(("", "s", "second", "seconds"), 1.0),
    **dict.fromkeys(("m", "min", "minute", "minutes"), 60.0),
    **dict.fromkeys(("h", "hour", "hours"), 3600.0),
    **dict.fromkeys(("d", "day", "days"), 86_400.0),
    **dict.fromkeys(("w", "week", "weeks"), 604_800.0),
}


def seconds(timeout: float | str | datetime.timedelta | None) -> float | None:
    """Converts a timeout, which may be a string like `"10s"` or `"100 ms"`, to seconds."""
    if isinstance(timeout, datetime.timedelta):
        return timeout.total_seconds()
    if timeout is not None and not isinstance(timeout, (int, float, str)):
        raise TypeError(f"the timeout is {timeout!r}: give a number of seconds, and several futures in a list")
    if not isinstance(timeout, str):
        return timeout
    match = re.fullmatch(r"(\d+\.?\d*|\.\d+)([a-z]*)", timeout.replace(" ", "").lower())
    if match and match[2] in _UNITS:
        return float(match[1]) * _UNITS[match[2]]
    raise ValueError(f"{timeout!r} is not a duration: use seconds, or a string like '100 ms'")


def deadline(timeout: float | str | None) -> Callable[[], float | None]:
    """Starts a countdown, and returns a function that gives the remaining seconds."""
    limit = seconds(timeout)
    if limit is None:
        return lambda: None
    end = time.monotonic() + limit
    return lambda: max(0.0, end - time.monotonic())
