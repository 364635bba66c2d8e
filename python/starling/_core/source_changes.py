"""Recognizes a computation that has failed because its source gave different rows when it was read again.

If the client has already received results from the earlier rows, the cluster cannot recover by itself. But the client
can discard those results and restart the computation.
"""

from __future__ import annotations

from typing import Final

from starling._protocol.failure_kinds import FailureKind, classify
from starling.errors import StarlingError

RESTARTS_MAX: Final = 3


def is_source_change(error: BaseException) -> bool:
    """True if a computation has failed only because the client had received some of its results."""
    return type(error) is StarlingError and classify(error).kind is FailureKind.SOURCE_CHANGED


def restart_warning(failure: str) -> str:
    return failure.replace(FailureKind.SOURCE_CHANGED.value, "the computation starts over")
