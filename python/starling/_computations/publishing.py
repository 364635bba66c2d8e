"""Publishes a client's slow and failed computations, so that the dashboard can show them.

The scheduler knows nothing of computations, so the client logs them as JSON to two event topics.
`docs/internals/computations.md` has the format. All text that comes from the user passes through :func:`_public_text`,
which removes credentials from URLs.
"""

from __future__ import annotations

import json
import math
import time
import uuid
from typing import TYPE_CHECKING, Any, Final

from starling._computations.records import ErrorSummary
from starling._core.session import Session
from starling._diagnostics import summaries
from starling._protocol.event_format import shorten
from starling._protocol.urls import without_credentials

if TYPE_CHECKING:
    from starling._computations.live import LiveComputation
    from starling._computations.log import ComputationLog

RUNNING_TOPIC: Final = "starling.python.running-computations"
ENDED_TOPIC: Final = "starling.python.ended-computations"
INTERVAL_SECONDS: Final = 2.0
_COMPUTATIONS_MAX: Final = 20
_FUNCTIONS_MAX: Final = 10
_CHARACTERS_MAX: Final = 300
_MESSAGE_CHARACTERS_MAX: Final = 1000
_MESSAGE_BYTES_MAX: Final = 30_000
"""An event may have at most 64 KiB, and this JSON is escaped once more inside the event."""
_ACKNOWLEDGEMENT_SECONDS: Final = 1.0


class Publisher:
    """Sends the summaries of one client's computations. Only the monitor thread may use it."""

    def __init__(self) -> None:
        self._client = uuid.uuid4().hex
        self._published_at = -math.inf
        self.shows_running = False
        """True if the last message about running computations listed at least one."""

    def publish(self, session: Session, log: ComputationLog, is_last: bool) -> None:
        """Sends at most one message to each topic, if the interval has passed.

        With `is_last`, the messages are sent at once, and their acknowledgements are awaited.
        """
        if not is_last and time.monotonic() - self._published_at < INTERVAL_SECONDS:
            return
        running = [computation for computation in log.counted() if computation.is_listed][:_COMPUTATIONS_MAX]
        ended = [log.unpublished.popleft() for _ in range(len(log.unpublished))]
        # The latest are the most useful, and failures even more so.
        ended.sort(key=lambda computation: (computation.outcome == "failed", computation.number), reverse=True)
        messages = {}
        if ended:
            messages[ENDED_TOPIC] = ended[:_COMPUTATIONS_MAX]
        if running or self.shows_running:
            messages[RUNNING_TOPIC] = running
        requests = [summaries.publish(session, topic, self._message(listed)) for topic, listed in messages.items()]
        self.shows_running = bool(running)
        if messages:
            self._published_at = time.monotonic()
        for request in requests:
            if is_last and request is not None:
                request.arrived.wait(_ACKNOWLEDGEMENT_SECONDS)

    def _message(self, computations: list[LiveComputation]) -> dict[str, Any]:
        """Builds a message with as many of the computations as fit. The first in the list take priority."""
        described, nbytes = [], 0
        for computation in computations:
            description = _describe(computation)
            if description["error"] and nbytes + len(json.dumps(description)) > _MESSAGE_BYTES_MAX:
                # The failure itself matters more than its causes.
                description["error"]["cause"] = None
            if nbytes + (size := len(json.dumps(description))) <= _MESSAGE_BYTES_MAX:
                described.append(description)
                nbytes += size
        return {"client": self._client, "computations": described}


def _describe(live: LiveComputation) -> dict[str, Any]:
    computation = live.to_record()
    functions = [
        {
            "name": _public_text(function.name),
            "tasks": function.tasks,
            "finished_tasks": function.finished_tasks,
            "seconds": function.seconds,
        }
        for function in computation.functions[:_FUNCTIONS_MAX]
    ]
    return {
        "number": computation.number,
        "job": None if live.counts is None else live.counts.job,
        "name": _public_text(computation.name),
        "kind": computation.kind,
        "started_ms": int(computation.started * 1000),
        "seconds": computation.seconds,
        "outcome": computation.outcome,
        "tasks": computation.tasks,
        "finished_tasks": computation.finished_tasks,
        "failed_tasks": computation.failed_tasks,
        "is_exact": computation.is_exact,
        "seconds_left": computation.seconds_left,
        "functions": functions,
        "error": computation.error and _describe_error(computation.error),
    }


def _describe_error(error: ErrorSummary) -> dict[str, Any]:
    calls = [
        {"file": _public_text(call.filename), "line": call.lineno, "function": _public_text(call.name)}
        for call in error.traceback
    ]
    message = _public_text(error.message, _MESSAGE_CHARACTERS_MAX)
    note = error.note and _public_text(error.note, _MESSAGE_CHARACTERS_MAX)
    cause = error.cause and _describe_error(error.cause)
    return {"type": _public_text(error.type), "message": message, "note": note, "traceback": calls, "cause": cause}


def _public_text(text: str, length: int = _CHARACTERS_MAX) -> str:
    # A file's name may have surrogates, which are not valid in the dashboard's JSON.
    return shorten(without_credentials(text).encode(errors="backslashreplace").decode(), length)
