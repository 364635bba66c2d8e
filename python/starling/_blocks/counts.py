"""The counts of what ran natively. `crates/pyhost/src/native_calls.rs` sums them on each worker."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple, TypeAlias

from starling._core import task_context
from starling._core.session import Session
from starling._diagnostics import events
from starling._protocol.event_format import NATIVE_CALLS_TOPIC, shorten

Outcome: TypeAlias = Literal["native", "declined", "failed"]

_CHARACTERS_MAX: Final = 300
_KINDS_PER_REPORT: Final = 8
"""So many always fit one packet."""


class CallKind(NamedTuple):
    function: str
    outcome: Outcome
    reason: str


def report_counts(counts: Mapping[CallKind, int]) -> None:
    """Sends the calls of the task on this thread to its node."""
    slot = task_context.current_slot()
    if slot is None:
        return
    rows = []
    for kind, count in counts.items():
        printable = CallKind(_printable(kind.function), kind.outcome, _printable(kind.reason))
        rows.append((printable, count))
    for start in range(0, len(rows), _KINDS_PER_REPORT):
        slot.report_native_calls(rows[start : start + _KINDS_PER_REPORT])


def _printable(text: str) -> str:
    """A name or an error may have surrogates, or escape sequences of a terminal."""
    return shorten(text if text.isprintable() else ascii(text), _CHARACTERS_MAX)


def fetch_counts(session: Session) -> Counter[CallKind]:
    """The totals of a client's job. Those of a worker that has left are the last ones that it published."""
    job = session.rpc("publish_native_calls")
    latest = {}
    for message in events.read_texts(session, NATIVE_CALLS_TOPIC):
        try:
            summary = json.loads(message)
            if summary["job"] == job:
                latest[summary["worker"]] = summary["calls"]
        except (KeyError, TypeError, ValueError):
            # Any client may log to a topic.
            continue
    totals: Counter[CallKind] = Counter()
    for rows in latest.values():
        for row in rows:
            totals[CallKind(row["function"], row["outcome"], row["reason"])] += row["count"]
    return totals
