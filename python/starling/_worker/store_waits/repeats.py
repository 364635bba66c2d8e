"""The rule for failed calls: an error stands only if Dask would have met it, whatever its kind.

That is so if the attempt had no surplus beside it, of this slot or another, and began when Dask would have got here.
Until then, the call is repeated alone. It is a whole call of a known reader or writer, or the request for one chunk.

A failed upload whose task has become unneeded gets one more attempt, at once, to replace what it has left of its file.
"""

from __future__ import annotations

import contextlib
import enum
import random
import time
from collections.abc import Iterator
from typing import Final

from starling import _fallbacks
from starling._core import task_context
from starling._protocol import unneeded
from starling._worker.store_waits import gates, hosts, limits, throttling, waiting, watcher
from starling._worker.store_waits.traffic import traffic
from starling.errors import FutureCancelledError

_WAIT_SECONDS_MAX: Final = 300.0
_PAUSES_SECONDS: Final = (0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 3.2)
"""A 429 or 503 gets these further attempts even where Dask would fail."""
_LATER_PAUSE_SECONDS: Final = 8.0
_DRAIN_SECONDS: Final = 1.0
"""The usual time in which other slots drop their surplus. An earlier attempt could not be the last."""


class Unit(enum.Enum):
    FUNCTION = enum.auto()
    """A whole call of a known reader or writer."""
    REQUEST = enum.auto()
    PART = enum.auto()
    """A request that belongs to a function's call, or may. It gets only the attempts after 429 and 503."""


class GatedCall:
    """A call to a store, which holds a place at the gate of its host for one attempt at a time."""

    def __init__(
        self, group: gates.GateGroup, source: object, path: object, unit: Unit, writes: bool, has_parts: bool = False
    ) -> None:
        self._group = group
        self._source = source
        self.unit = unit
        self._writes_file = writes and unit is Unit.FUNCTION
        self._has_parts = has_parts
        self._may_repeat = unit is not Unit.PART and waiting.may_repeat(group, source)
        self._is_last_attempt = False
        self._pauses = iter(_PAUSES_SECONDS)
        self.gate = gates.gate_for(hosts.host_of(source, path), group.thread)
        limit = min(limits.concurrency_limit(source), limits.REQUESTS_MAX)
        deadline = time.monotonic() + _WAIT_SECONDS_MAX
        thread = task_context.requesting_thread.get() or 0
        self.ticket = gates.Ticket(group, limit, not self._may_repeat, deadline, thread, writes, unit is Unit.PART)
        self.is_refused = False
        """By the last response of this attempt. The library may have tried several times."""
        self.nbytes: int | None = None
        """Set once it has succeeded."""

    @contextlib.contextmanager
    def queued(self) -> Iterator[None]:
        """Encloses all attempts."""
        try:
            self._enter()
            yield
        finally:
            self.gate.leave(self.ticket, self.nbytes)

    def may_begin(self) -> bool:
        """True once the attempt is admitted. Raises if nobody needs it any more."""
        if self._may_repeat and self.ticket.is_repeat and self._group.error is not None:
            raise self._group.error
        # An upload that has begun or failed may have left a part of its file.
        must_finish = self.ticket.is_repeat if self._writes_file else self.ticket.writes and self.ticket.is_part
        if waiting.is_requester_cancelled() and not must_finish:
            raise FutureCancelledError
        is_admitted, is_unneeded = self.ticket.admission.done(), self.ticket.is_unneeded()
        # The chunks of a block are written together, so only the upload of a whole file can be left out.
        may_give_up = not self.ticket.writes or (self._writes_file and not must_finish)
        if is_unneeded and may_give_up and self.gate.is_delayed():
            raise unneeded.TaskUnneeded
        self._is_last_attempt = is_unneeded and self.ticket.is_repeat
        return is_admitted

    def note_refusal(self, retry_after: str | None) -> None:
        """Takes a 429 or 503. The host gets the pause that it asks for, unless that is too long."""
        self.is_refused = True
        traffic.add(throttled=1)
        self.gate.note_overload(self.ticket)
        seconds = throttling.pause_seconds(retry_after)
        if time.monotonic() + seconds <= self.ticket.deadline:
            self.gate.pause(seconds, "429 or 503")

    def needs_repeat(self, error: Exception | None) -> bool:
        """Takes the end of a failed attempt, and pauses the gate for the next one. It may wait for the cluster."""
        if isinstance(error, FutureCancelledError) or self._is_last_attempt:
            return False
        with _fallbacks.optional("the check of a store's error for 429 and 503"):
            # Its parts have had their own attempts.
            if error is not None and not (self.is_refused or self._has_parts) and throttling.is_refusal(error):
                self.note_refusal((getattr(error, "headers", None) or {}).get("Retry-After"))
        seconds = self._next_pause()
        if seconds is not None:
            self.gate.pause(seconds, "no such file" if error is None else type(error).__name__)
        elif self._may_repeat:
            self._group.error = error
        return seconds is not None

    def queue_again(self) -> None:
        """The call keeps its place, so that later ones wait for it, as they would on a thread of Dask."""
        failed = self.ticket
        self.is_refused = False
        self.ticket = failed.repeat()
        self._enter()
        self.gate.leave(failed, None)

    def _enter(self) -> None:
        self._other_slots = watcher.watch(self.gate)
        self.gate.enter(self.ticket)

    def _next_pause(self) -> float | None:
        """`None` lets the error stand."""
        failed = self.ticket
        early_pause = next(self._pauses, None)
        seconds = (early_pause or _LATER_PAUSE_SECONDS) * random.SystemRandom().uniform(0.5, 1.5)
        if self._may_repeat and failed.has_seen_surplus:
            self.gate.note_overload(failed)
            return seconds
        if time.monotonic() >= failed.deadline:
            return None
        if self._may_repeat and not self._other_slots.were_quiet_since(failed.sent_at):
            failed.needs_quiet = True
            return max(seconds, _DRAIN_SECONDS)
        # An upload of a file has several requests, and the host may have acted on the earlier ones.
        if self.is_refused and early_pause and not self._writes_file and limits.may_resend_refused(self._source):
            return seconds
        if self._may_repeat and failed.sent_at < self.gate.due_at():
            return min(seconds, self.gate.due_at() - time.monotonic())
        return None
