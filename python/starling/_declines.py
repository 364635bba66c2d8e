"""Lets a pass over a graph say why it has left something as it was. The reasons appear in that pass's log line."""

from __future__ import annotations

import contextlib
import contextvars
from collections.abc import Hashable, Iterator
from typing import Final

OBSERVED_BY_JOURNAL: Final = "a journal observes each task"


class DeclineCount:
    """How often a pass has given one reason."""

    def __init__(self, first_key: Hashable | None) -> None:
        self.first_key = first_key
        self.count = 0


_declines: Final = contextvars.ContextVar[dict[str, DeclineCount] | None]("declines", default=None)


def note_decline(reason: str, key: Hashable | None = None) -> None:
    """Does nothing unless the running pass is logged.

    `reason` is a constant clause, such as "an earlier step writes". `key` names the task or layer that it concerns, and
    is left out if it concerns the whole graph.
    """
    declines = _declines.get()
    if declines is not None:
        declines.setdefault(reason, DeclineCount(key)).count += 1


@contextlib.contextmanager
def collect_declines() -> Iterator[dict[str, DeclineCount]]:
    """Gives the declines that this thread notes within the block, by reason."""
    declines: dict[str, DeclineCount] = {}
    token = _declines.set(declines)
    try:
        yield declines
    finally:
        _declines.reset(token)
