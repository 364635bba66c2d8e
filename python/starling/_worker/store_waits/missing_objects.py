"""Confirms a 404 before it becomes a fill value, since some web servers answer too many requests with that status.

A 404 is *doubtful* if this slot or another had surplus in flight. The request is then repeated alone. Sparse arrays are
normal, so a host is trusted once it has confirmed a few doubtful answers, unless it has ever contradicted one.
"""

from __future__ import annotations

import dataclasses
import functools
import time
from typing import Final

from starling._worker.store_waits import watcher
from starling._worker.store_waits.hosts import StoreHost
from starling._worker.store_waits.repeats import GatedCall

_CONFIRMATIONS_MIN: Final = 3
_HOSTS_MAX: Final = 256
_OWN_DRAIN_SECONDS: Final = 0.1
"""The host may still count a request whose response has just arrived."""
_OTHERS_DRAIN_SECONDS: Final = 1.0
"""The usual time in which other slots drop their surplus."""


@dataclasses.dataclass
class _HostRecord:
    confirmations: int = 0
    has_contradicted: bool = False

    @property
    def is_trusted(self) -> bool:
        return self.confirmations >= _CONFIRMATIONS_MIN and not self.has_contradicted


@functools.lru_cache(_HOSTS_MAX)
def _record_of(host: StoreHost) -> _HostRecord:
    return _HostRecord()


class MissingCheck:
    """Judges the answers to the attempts of one read."""

    def __init__(self, call: GatedCall) -> None:
        self._call = call
        # A request that must not be repeated is never part of any surplus.
        self._may_repeat = not call.ticket.avoids_surplus
        self._is_doubted = False

    def may_be_doubtful(self) -> bool:
        """False if a 404 stands without :meth:`needs_repeat`. This is quick."""
        host = self._call.gate.host
        return self._may_repeat and not host.is_cloud and not _record_of(host).is_trusted

    def needs_repeat(self) -> bool:
        """Takes a 404, and pauses the gate if another attempt must follow. It may wait for the cluster."""
        gate, ticket = self._call.gate, self._call.ticket
        if ticket.has_seen_surplus:
            seconds = _OWN_DRAIN_SECONDS
        elif not watcher.watch(gate).were_quiet_since(ticket.sent_at):
            seconds = _OTHERS_DRAIN_SECONDS
            ticket.needs_quiet = True
        else:
            if self._is_doubted:
                _record_of(gate.host).confirmations += 1
            return False
        if time.monotonic() >= ticket.deadline:
            raise OSError(
                f"{gate.host.name} has answered 404 while it had many requests, and no lone request could confirm "
                "that: set starling.overlap-io to false"
            )
        self._is_doubted = True
        gate.pause(seconds, "404")
        return True

    def note_found(self) -> None:
        """Takes a response with the object."""
        if self._is_doubted:
            _record_of(self._call.gate.host).has_contradicted = True
            self._call.gate.note_overload(self._call.ticket)
