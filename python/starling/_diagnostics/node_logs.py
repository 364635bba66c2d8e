"""Reads the logs of nodes."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any, TypeAlias

from starling._core import addresses
from starling._core.session import Session

Log: TypeAlias = tuple[tuple[str, str], ...]
"""Pairs of level and text, newest first."""


def of_workers(session: Session, workers: Iterable[str] | None, count: int | None = None) -> dict[str, Log]:
    """The last lines of these workers, or of all, by their addresses."""
    names = [workers] if isinstance(workers, str) else None if workers is None else list(workers)
    selected = [] if names == [] else addresses.select(session.rpc("workers"), names)
    logs = session.rpc("worker_logs", workers=[worker["id"] for worker in selected])
    return {
        worker["address"]: _newest(log, count) for worker, log in zip(selected, logs, strict=True) if log is not None
    }


def of_scheduler(session: Session, count: int | None = None) -> Log:
    """The last lines of the scheduler's node."""
    return _newest(session.rpc("scheduler_log") or [], count)


def _newest(lines: list[dict[str, Any]], count: int | None) -> Log:
    return tuple((line["level"], _format_line(**line)) for line in lines[::-1][: count or None])


def _format_line(at_ms: int, level: str, text: str) -> str:
    return f"{time.strftime('%F %T', time.localtime(at_ms // 1000))},{at_ms % 1000:03} - {level} - {text}"
