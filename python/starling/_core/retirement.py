"""Retires workers, and waits until the cluster no longer lists them.

The scheduler replies before the workers have disconnected. Without the wait, a caller could still see them among the
cluster's workers.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from starling._core import addresses

if TYPE_CHECKING:
    from starling._core.session import Session

_DEPARTURE_SECONDS: Final = 10.0
"""A worker that takes longer to leave is stuck. It has handed over its results by then, so this is not an error."""
_POLL_SECONDS: Final = 0.01


def retire(session: Session, names: Sequence[str]) -> list[dict[str, Any]]:
    """Retires the workers with these names or addresses, and returns their entries in the list of workers."""
    leaving = addresses.select(list(session.rpc("workers")), names)
    session.rpc("retire_workers", workers=list(names))

    # The scheduler answers when it tells the workers to leave, and lists them until they have disconnected.
    leaving_ids = {worker["id"] for worker in leaving}
    deadline = time.monotonic() + _DEPARTURE_SECONDS
    while time.monotonic() < deadline:
        listed_ids = {worker["id"] for worker in session.rpc("workers")}
        if leaving_ids.isdisjoint(listed_ids):
            break
        time.sleep(_POLL_SECONDS)
    return leaving
