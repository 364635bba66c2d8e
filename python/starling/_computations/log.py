"""`ComputationLog`: the open and the recent computations of a session.

The log connects the user's threads, which add computations, with the monitor thread, which counts and publishes them.
All its collections are bounded, since a long-lived client may run any number of computations.
"""

from __future__ import annotations

import weakref
from collections import deque
from typing import Final

from starling._computations.call_site import CallSite
from starling._computations.live import COUNTED_SECONDS_MIN, LiveComputation
from starling._computations.monitor import Monitor
from starling._computations.records import Computation, Kind
from starling._computations.repeated_reads import RepeatedReads
from starling._core.session import Session

HISTORY_MAX: Final = 100
OPEN_MAX: Final = 1000
"""Further computations are neither counted nor published. The sidecar process keeps a few more tallies than this."""
_COUNTS_SECONDS: Final = 2.0
"""How long :meth:`ComputationLog.records` waits for new counts. No counts arrive during an election."""


class ComputationLog:
    def __init__(self, session: Session) -> None:
        self.session: Session = weakref.proxy(session)
        self.open: dict[int, LiveComputation] = {}
        """The computations that are not closed yet, by number."""
        self.unpublished: deque[LiveComputation] = deque(maxlen=HISTORY_MAX)
        """The closed computations that have yet to be sent to the dashboard. The oldest are dropped."""
        self.monitor = Monitor(self, session)
        self.repeated_reads = RepeatedReads()
        self.latest_number = 0
        self._history: deque[LiveComputation] = deque(maxlen=HISTORY_MAX)

    @staticmethod
    def of(session: Session) -> ComputationLog:
        if session.computations is None:
            log = ComputationLog(session)
            with session._lock:
                session.computations = session.computations or log
        return session.computations

    def create(self, kind: Kind, site: CallSite, is_blocking: bool) -> LiveComputation:
        """Creates a computation, which has no effect until it is passed to :meth:`add`."""
        return LiveComputation(self, next(self.session._numbers), kind, site, is_blocking)

    def add(self, computation: LiveComputation) -> None:
        self.latest_number = computation.number
        if computation.is_listed:
            self._history.append(computation)
        if len(self.open) < OPEN_MAX:
            self.open[computation.number] = computation
            if self.session.counts_tasks:
                computation.number_field = b'"computation":%d' % computation.number
            self.monitor.start()

    def close(self, computation: LiveComputation) -> None:
        """Drops the tally of a computation that has ended. A finalizer may call this."""
        if computation.number_field:
            computation.number_field = b""
            # The release is batched with those of the computation's tasks, so it needs no message of its own.
            if not (self.session.is_over or self.session._is_forked):
                self.session._connection.release(computation.number)
        is_notable = computation.outcome == "failed" or computation.seconds >= COUNTED_SECONDS_MIN
        # Append before removing, so that the monitor always sees that work is left.
        if is_notable and computation.is_listed and computation.number in self.open:
            self.unpublished.append(computation)
        self.open.pop(computation.number, None)

    def counted(self) -> list[LiveComputation]:
        """The open computations that are old enough to be counted."""
        return [each for each in list(self.open.values()) if each.seconds >= COUNTED_SECONDS_MIN]

    def records(self) -> list[Computation]:
        """Returns the records of the recent computations, oldest first."""
        if self.counted():
            self.monitor.refresh(_COUNTS_SECONDS)
        return [computation.to_record() for computation in list(self._history)]
