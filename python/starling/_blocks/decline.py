"""How a rule leaves a call to the original function."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Iterator
from typing import Final

from starling._fallbacks import Failure

_undecided: Final[contextvars.ContextVar[set[str] | None]] = contextvars.ContextVar("undecided", default=None)


class Declined(Exception):
    """A rule does not know its arguments. The message is the reason, which users see."""


class RuleFailed(Declined):
    """A rule has failed its check, or has raised an unexpected error."""

    def __init__(self, reason: str, failure: Failure | None = None) -> None:
        super().__init__(reason)
        self.failure = failure
        """Set for an unexpected error. A check warns by itself."""


class StoreFailed(Exception):
    """A request to a store has failed. The original would repeat it, so the task fails with the store's error."""

    def __init__(self, error: Exception) -> None:
        super().__init__(error)
        self.error = error


def require(condition: object, reason: str) -> None:
    if not condition:
        raise Declined(reason)


def require_values(condition: object, reason: str) -> None:
    """For a condition on the elements of a block. A dry run has none, and only notes the reason."""
    undecided = _undecided.get()
    if undecided is None:
        require(condition, reason)
    else:
        undecided.add(reason)


def is_dry_run() -> bool:
    """True while `explain` offers blocks of zeros to the rules. No pass then runs, and no chunk is read or written."""
    return _undecided.get() is not None


@contextlib.contextmanager
def dry_run() -> Iterator[set[str]]:
    """Yields the reasons for which the rules may still decline the real blocks."""
    undecided: set[str] = set()
    token = _undecided.set(undecided)
    try:
        yield undecided
    finally:
        _undecided.reset(token)
