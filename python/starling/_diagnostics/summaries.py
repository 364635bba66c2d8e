"""Publishes summaries of a client's work for the dashboard. `crates/observe/src/server/summaries.rs` reads them."""

from __future__ import annotations

import json
import threading
from collections.abc import Mapping, Sequence
from typing import Any, Final

from starling import errors
from starling._core.rpc_request import RpcRequest
from starling._core.session import Session
from starling._protocol.event_format import shorten

COMPUTATIONS_TOPIC: Final = "starling.python.computations"
RESUME_TOPIC: Final = "starling.python.resume"
_CHARACTERS_MAX: Final = 300
_NOTES_MAX: Final = 10
_pending: Final = threading.BoundedSemaphore(32)
"""Counts the summaries that no cluster has acknowledged. Further ones are dropped, as while there is no leader."""


def publish_computation(session: Session, name: str, steps: int, engine_steps: int, reason: str | None) -> None:
    """Says how many steps of a data frame's computation ran on the SQL engine, and why the others did not."""
    summary = {"name": _shorten(name), "steps": steps, "engine_steps": engine_steps}
    publish(session, COMPUTATIONS_TOPIC, summary | {"reason": reason and _shorten(reason)})


def publish_resumed_run(
    session: Session, run: str, journal: str, tasks: int, resumed_tasks: int, notes: Sequence[str]
) -> None:
    """Says what a run has resumed so far. This replaces the earlier summaries with the same `run`."""
    summary = {"run": run, "journal": _shorten(journal), "tasks": tasks, "resumed_tasks": resumed_tasks}
    publish(session, RESUME_TOPIC, summary | {"notes": list(map(_shorten, notes[:_NOTES_MAX]))})


def _shorten(text: str) -> str:
    # A file's name may have surrogates, which are not valid in the dashboard's JSON.
    return shorten(text, _CHARACTERS_MAX).encode(errors="backslashreplace").decode()


def publish(session: Session, topic: str, summary: Mapping[str, Any]) -> RpcRequest | None:
    """Neither waits nor fails, since no computation depends on its summary. Returns the request, if it was sent."""
    if not _pending.acquire(blocking=False):
        return None
    request = RpcRequest(session, "topic", {"request": {"log": {"topic": topic, "message": json.dumps(summary)}}})
    request.on_arrival = _pending.release
    try:
        return request.send()
    except errors.StarlingError:
        _pending.release()
        return None
