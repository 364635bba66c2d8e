"""Admits the requests of a slot to one host, in their order: those that Dask would send, and as many more as fit the
host's `window`.

A thread of Dask has the requests of one *group* in flight: those of one call of a library, or of one block. Whatever is
in flight beside them is *surplus*.
"""

from __future__ import annotations

import dataclasses
import functools
import os
import sys
import threading
import time
from collections import deque
from concurrent.futures import Future
from typing import Final

from starling._worker.store_waits import limits
from starling._worker.store_waits.hosts import Host
from starling._worker.store_waits.window import Flight, Window

_GATES_MAX: Final = 256
_FORGET_SECONDS: Final = 300.0
"""A gate that is unused for so long starts anew, also in a process that never runs out of tasks."""
_RECOVERY_RESPONSES: Final = 32
"""After so many without a refusal, a limit below Dask's number doubles. An object store refuses a few requests at any
load, so the limit would otherwise fall to 1 in a long computation."""


@dataclasses.dataclass(eq=False, frozen=True)
class Group:
    width: int = sys.maxsize
    """How many of its requests Dask would have in flight. A library keeps to that by itself."""
    allows_repeats: bool = True
    """False for a task with `speculative=False`."""
    thread: int | None = None
    """That of a task which takes no turns. It has gates of its own, as it would be another thread of Dask."""


@dataclasses.dataclass(eq=False)
class Ticket:
    group: Group
    limit: int
    """The user's."""
    avoids_surplus: bool
    """If true, it is in flight only at Dask's number."""
    admission: Future[None] = dataclasses.field(default_factory=Future)
    flight: Flight | None = None
    has_seen_surplus: bool = False


class Gate:
    """It serves several threads and event loops. Its queue is bounded by the tasks of the process."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self._lock = threading.Lock()
        self._queue: deque[Ticket] = deque()
        self._admitted: set[Ticket] = set()
        self._is_timer_set = False
        self._used_at = time.monotonic()
        self._start()

    def _start(self) -> None:
        self._computation = _computation
        self._window = Window(limits.slot_share(self.host.is_cloud), starts_slowly=not self.host.is_cloud)
        # It falls below Dask's number only if the host has refused that too.
        self._limit = limits.REQUESTS_MAX
        self._responses_at_limit = 0
        # The copy of a stalled read has no ticket, and the host may work on the loser of the two for long.
        self.has_seen_copy = False

    def tasks_max(self) -> int:
        """The number of tasks that may wait for this host."""
        with self._lock:
            self._start_if_outdated()
            return self._window.size

    def enter(self, ticket: Ticket) -> None:
        """Queues a request, which may be sent once its `admission` is done. :meth:`leave` must follow in any case."""
        with self._lock:
            self._start_if_outdated()
            self._queue.append(ticket)
            self._admit()

    def leave(self, ticket: Ticket, nbytes: int | None) -> None:
        """`nbytes` is `None` if there is no response."""
        with self._lock:
            self._used_at = time.monotonic()
            ticket.admission.cancel()
            if ticket.flight is not None:
                self._admitted.remove(ticket)
                self._window.finish(self._used_at, ticket.flight, nbytes)
                if nbytes is not None and self.host.is_cloud:
                    self._recover_limit()
            self._admit()

    def note_overload(self, ticket: Ticket, is_refusal: bool) -> None:
        """Called while the request is in flight. A reset at Dask's number says nothing about the load."""
        with self._lock:
            if ticket.flight is None:
                return
            number = max(ticket.flight.number, len(self._admitted))
            if ticket.has_seen_surplus or is_refusal:
                self._window.note_overload(number)
                self._responses_at_limit = 0
            if is_refusal and not ticket.has_seen_surplus and number > 1:
                self._limit = min(self._limit, number // 2)

    def note_refused_tasks(self, number: int) -> None:
        """For tasks whose requests have no tickets."""
        with self._lock:
            self._window.note_overload(number)

    def _recover_limit(self) -> None:
        """It leads back only to Dask's number, since the window keeps surplus below a refused number."""
        self._responses_at_limit += 1
        if self._responses_at_limit == _RECOVERY_RESPONSES:
            self._responses_at_limit = 0
            self._limit = min(2 * self._limit, limits.REQUESTS_MAX)

    def _start_if_outdated(self) -> None:
        now = time.monotonic()
        if not self._admitted and (self._computation != _computation or now - self._used_at > _FORGET_SECONDS):
            self._start()
        self._used_at = now

    def _admit(self) -> None:
        while self._queue:
            ticket = self._queue[0]
            is_surplus = self._is_surplus(ticket)
            if not ticket.admission.cancelled() and (self._waits_for_pause() or not self._fits(ticket, is_surplus)):
                return
            self._queue.popleft()
            if ticket.admission.set_running_or_notify_cancel():
                ticket.flight = self._window.send(time.monotonic())
                self._admitted.add(ticket)
                if is_surplus:
                    for admitted in self._admitted:
                        admitted.has_seen_surplus = True
                ticket.admission.set_result(None)

    def _is_surplus(self, ticket: Ticket) -> bool:
        group = ticket.group
        return len(self._admitted) >= group.width or any(other.group is not group for other in self._admitted)

    def _fits(self, ticket: Ticket, is_surplus: bool) -> bool:
        if len(self._admitted) >= min(ticket.limit, self._limit):
            return False
        if not is_surplus:
            return True
        if ticket.avoids_surplus or len(self._admitted) >= self._window.size:
            return False
        return not any(other.avoids_surplus for other in self._admitted)

    def _waits_for_pause(self) -> bool:
        seconds = self.host.pause_seconds()
        if seconds and not self._is_timer_set:
            self._is_timer_set = True
            timer = threading.Timer(seconds, self._end_pause)
            timer.daemon = True
            timer.start()
        return seconds > 0

    def _end_pause(self) -> None:
        with self._lock:
            self._is_timer_set = False
            self._admit()


_computation = 0
_creation: Final = threading.Lock()


def begin_computation() -> None:
    """Each gate forgets what it has learnt, once it has no request in flight."""
    global _computation
    _computation += 1


def gate_for(host: Host, thread: int | None) -> Gate:
    # Two threads that miss the cache together would each get a gate.
    with _creation:
        return _gate_for(host, thread)


@functools.lru_cache(_GATES_MAX)
def _gate_for(host: Host, thread: int | None) -> Gate:
    return Gate(host)


os.register_at_fork(before=_creation.acquire, after_in_parent=_creation.release, after_in_child=_creation.release)
os.register_at_fork(after_in_child=_gate_for.cache_clear)
