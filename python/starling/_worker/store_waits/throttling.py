"""Recognizes an overloaded host by its responses and errors, and decides whether a request is sent again."""

from __future__ import annotations

import email.utils
import enum
import random
import re
import time
from collections.abc import Iterator
from typing import Final

from starling import _fallbacks
from starling._dask_compat.sources import class_name

STATUSES: Final = (429, 503)
_REFUSAL_TEXT: Final = re.compile(
    r"slow_?down\b|reduce your request rate|too many requests|service[ _]?unavailable|(code|status):? (429|503)\b", re.I
)
_DROP_TEXT: Final = re.compile(
    r"connection (was )?(reset|refused|closed)|timed out|timeout was reached|empty reply from server"
    r"|(could not|couldn't|failed to) connect|error sending request|response body error|gateway time-?out",
    re.I,
)
_DROP_CLASSES: Final = frozenset(
    {
        "ClientPayloadError",
        "ConnectionClosedError",
        "ConnectionError",
        "IncompleteRead",
        "ServerDisconnectedError",
        "TimeoutError",
    }
)
"""Those of Python, asyncio, aiohttp and botocore, by the names of their base classes."""
_CAUSES_MAX: Final = 8
_PAUSE_SECONDS_MAX: Final = 60.0
_DELAYS_SECONDS: Final = (0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 3.2)
_SETTLE_SECONDS: Final = 10.0
"""The time that other slots get to lower their requests."""


class Overload(enum.Enum):
    REFUSAL = enum.auto()
    """A response of 429 or 503. The host has done nothing."""
    DROP = enum.auto()
    """A reset, a refused connection or a timeout. The host may have acted on the request."""


class Retries:
    """The pauses before the further attempts of one request. `None` lets its error stand."""

    def __init__(self) -> None:
        self._delays = iter(_DELAYS_SECONDS)
        self._first_drop_at: float | None = None

    def after_refusal(self) -> float | None:
        seconds = next(self._delays, None)
        return None if seconds is None else seconds * random.SystemRandom().uniform(0.5, 1.5)

    def after_drop(self, now: float, has_seen_surplus: bool, has_other_load: bool) -> float | None:
        """The surplus of other slots, and the copies of stalled reads, pass no gate here and may cause a drop too."""
        if self._first_drop_at is None:
            self._first_drop_at = now
        if has_seen_surplus:
            return self.after_refusal() or _DELAYS_SECONDS[0]
        if has_other_load and now - self._first_drop_at < _SETTLE_SECONDS:
            return self.after_refusal()
        return None


def overload_of(error: BaseException) -> Overload | None:
    with _fallbacks.optional("the classification of a store's error"):
        if not isinstance(error, FileNotFoundError) and is_refusal(str(error)):
            return Overload.REFUSAL
        if any(map(_is_drop, _with_causes(error))):
            return Overload.DROP
    return None


def is_refusal(text: str) -> bool:
    """Libraries in native code have the status only in the text of an error or a log record."""
    return _REFUSAL_TEXT.search(text) is not None


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    """fsspec turns any failure to get a size into `FileNotFoundError`."""
    cause: BaseException | None = error
    for _ in range(_CAUSES_MAX):
        if cause is not None:
            yield cause
            cause = cause.__cause__


def _is_drop(error: BaseException) -> bool:
    # GDAL reports a lost connection as a tile that it cannot decode, without the cause.
    if class_name(error) == "rasterio.RasterioIOError":
        return "HTTP response code: 4" not in str(error)
    if any(base.__name__ in _DROP_CLASSES for base in type(error).__mro__):
        return True
    return not isinstance(error, FileNotFoundError) and _DROP_TEXT.search(str(error)) is not None


def pause_seconds(retry_after: str | None) -> float:
    """Takes the header `Retry-After`, which has seconds or a date. An invalid one asks for no pause."""
    text = (retry_after or "").strip()
    try:
        if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text):
            seconds = float(text)
        else:
            date = email.utils.parsedate_tz(text)
            seconds = 0.0 if date is None else email.utils.mktime_tz(date) - time.time()
    except (OverflowError, ValueError):
        return 0.0
    return min(max(seconds, 0.0), _PAUSE_SECONDS_MAX)
