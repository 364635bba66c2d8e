"""Recognizes the failure of a computation whose source has given other rows, after the client received a result."""

from __future__ import annotations

from typing import Final

from starling.errors import StarlingError

RESTARTS_MAX: Final = 3

_RECEIVED: Final = "the program has already received a result of the earlier output"
"""A phrase of the scheduler's error, which has no code of its own."""


def is_source_change(error: BaseException) -> bool:
    """True if a computation has failed only because the client had received some of its results."""
    return type(error) is StarlingError and _RECEIVED in str(error)


def restart_warning(failure: str) -> str:
    return failure.replace(_RECEIVED, "the computation starts over")
