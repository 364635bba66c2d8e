"""Makes full garbage collections rarer while a worker's process passes long lists of records.

Each such list sets off a scan of the whole heap, although it has no cycle. The young generations are collected as
usual, so the short-lived cycles of a user's function, which may hold large arrays, live no longer.
"""

from __future__ import annotations

import gc
import time
from typing import Final

_FACTOR: Final = 20
_DURATION_SECONDS: Final = 3.0

_usual_thresholds: tuple[int, int, int] | None = None
"""`None` unless this process belongs to a worker: that of the user's program keeps its settings."""
deferred_until = 0.0
"""Zero unless they are deferred."""


def allow_deferring() -> None:
    global _usual_thresholds
    _usual_thresholds = gc.get_threshold()


def defer() -> None:
    """Does nothing if a task has chosen its own thresholds."""
    global deferred_until
    if _usual_thresholds is not None:
        if gc.get_threshold() == _usual_thresholds:
            gc.set_threshold(*_raised(_usual_thresholds))
        deferred_until = time.monotonic() + _DURATION_SECONDS


def resume_if_due() -> None:
    """The slot calls this before a task."""
    global deferred_until
    if _usual_thresholds is not None and time.monotonic() >= deferred_until:
        if gc.get_threshold() == _raised(_usual_thresholds):
            gc.set_threshold(*_usual_thresholds)
        deferred_until = 0.0


def _raised(thresholds: tuple[int, int, int]) -> tuple[int, int, int]:
    young, middle, old = thresholds
    return young, middle, old * _FACTOR
