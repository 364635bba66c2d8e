"""`Monitor`: the thread that fetches the counts of a session's computations, and closes and publishes them.

The user's threads only read the stored counts, so neither Ctrl-C nor an election can leave one of these steps half
done.
"""

from __future__ import annotations

import contextlib
import contextvars
import queue
import threading
import time
import weakref
from typing import TYPE_CHECKING, Final, NamedTuple

from starling import errors
from starling._computations.counts import Counts
from starling._computations.live import LiveComputation
from starling._computations.publishing import Publisher
from starling._core.latch import Latch
from starling._core.session import Session

if TYPE_CHECKING:
    from starling._computations.log import ComputationLog

POLL_SECONDS: Final = 0.5
_IDLE_SECONDS_MAX: Final = 30.0
"""The thread stays alive this long without work, so that each short computation need not start a new thread."""
_LAST_MESSAGES_SECONDS: Final = 1.0


class _Request(NamedTuple):
    done: Latch
    is_last: bool
    """True if the client is closing, so that the publisher must not wait for its interval."""


class Monitor:
    def __init__(self, log: ComputationLog, session: Session) -> None:
        self._log: ComputationLog = weakref.proxy(log)
        self._session = weakref.ref(session)
        self._publisher = Publisher()
        # The queue is bounded by the number of threads: each waits for its request, and the next poll takes all
        # requests.
        self._requests: queue.SimpleQueue[_Request] = queue.SimpleQueue()
        # Only the thread itself takes this lock. Ctrl-C could separate taking it from starting the thread.
        self._is_running = threading.Lock()

    def start(self) -> None:
        """Starts the thread, unless it runs."""
        if self._is_running.locked() or (session := self._session()) is None or session._is_forked:
            return
        thread = threading.Thread(target=self._run, args=(session,), name="starling-computations", daemon=True)
        # The interpreter may be exiting. The thread must not inherit a computation.
        with contextlib.suppress(RuntimeError):
            contextvars.Context().run(thread.start)

    def refresh(self, timeout: float) -> None:
        """Waits until the counts are newer than this call."""
        self._ask(timeout, is_last=False)

    def publish_last(self) -> None:
        """Lets the dashboard know how the computations of a closing client have ended."""
        if self._log.counted() or self._log.unpublished or self._publisher.shows_running:
            self._ask(_LAST_MESSAGES_SECONDS, is_last=True)

    def _ask(self, timeout: float, is_last: bool) -> None:
        session = self._session()
        if session is not None and not (session.is_over or session._is_forked):
            request = _Request(Latch(), is_last)
            self._requests.put(request)
            self.start()
            request.done.wait(timeout)

    def _run(self, session: Session) -> None:
        while self._is_running.acquire(blocking=False):
            try:
                self._poll_until_idle(session)
            finally:
                self._is_running.release()
            # A caller that added work just before the release has not started a thread, so check again.
            if session.is_over or not self._has_work():
                return

    def _has_work(self) -> bool:
        log = self._log
        return bool(log.open or log.unpublished or self._publisher.shows_running or not self._requests.empty())

    def _poll_until_idle(self, session: Session) -> None:
        busy_at, latest = time.monotonic(), self._log.latest_number
        while not session.is_over and time.monotonic() - busy_at < _IDLE_SECONDS_MAX:
            requests = self._wait_for_requests()
            self._count(session)
            self._publisher.publish(session, self._log, is_last=any(request.is_last for request in requests))
            for request in requests:
                request.done.set()
            if self._has_work() or self._log.latest_number != latest:
                busy_at, latest = time.monotonic(), self._log.latest_number

    def _wait_for_requests(self) -> list[_Request]:
        requests = []
        with contextlib.suppress(queue.Empty):
            requests.append(self._requests.get(timeout=POLL_SECONDS))
            while True:
                requests.append(self._requests.get_nowait())
        return requests

    def _count(self, session: Session) -> None:
        # The counts are final only if the computation ended before they were requested.
        ended = {each for each in list(self._log.open.values()) if each.ended_at is not None}
        if tallied := [computation for computation in self._log.counted() if computation.number_field]:
            # If the cluster is unreachable, the previous counts are kept.
            with contextlib.suppress(errors.StarlingError):
                self._fetch_counts(session, tallied, ended)
        for computation in ended:
            self._log.close(computation)

    def _fetch_counts(self, session: Session, tallied: list[LiveComputation], ended: set[LiveComputation]) -> None:
        for computation in tallied:
            if numbers := [task.number for task in computation.uncounted_tasks]:
                session.rpc_in_slot("tally_ancestors", computation=computation.number, tasks=numbers)
                computation.uncounted_tasks = ()
        reports = session.rpc_in_slot("tallies", computations=[computation.number for computation in tallied])
        for computation, report in zip(tallied, reports, strict=True):
            if computation.number_field:
                users_labels = None if computation.kind == "map" else computation.users_labels
                computation.update_counts(Counts.of_report(report, users_labels), is_final=computation in ended)
