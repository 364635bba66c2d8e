"""Provides the counts for `progress(x)`, which cover the tasks of some futures and all their dependencies.

The futures may come from several computations or from none. So the sidecar process is asked for a separate tally of
their ancestors.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from starling import errors
from starling._computations.counts import Counts, FunctionCounts
from starling._core.latch import Latch
from starling._core.rpc_request import RpcRequest
from starling._core.session import Session
from starling._core.task import FINISHED, PENDING, Task

_REFRESH_SECONDS: Final = 0.25
_ANSWER_SECONDS: Final = 5.0
"""The timeout of a request for counts. After a timeout, as during an election, the previous counts are shown."""


class TaskProgress(NamedTuple):
    done: int
    """Includes the failed tasks."""
    failed: int
    total: int


def track_progress(tasks: Sequence[Task], show: Callable[[TaskProgress], None]) -> None:
    """Calls `show` periodically, and a last time when all the tasks are done."""
    by_session: dict[Session, list[Task]] = {}
    for task in dict.fromkeys(tasks):
        by_session.setdefault(task._session, []).append(task)
    tallies = [_AncestorTally(session, own_tasks) for session, own_tasks in by_session.items()]

    def show_all() -> None:
        parts = [tally.measure() for tally in tallies]
        show(TaskProgress(*map(sum, zip(*parts, strict=True))))

    try:
        shows_at = time.monotonic()
        for task in tasks:
            done = Latch()
            task.when_done(done.set)
            while not task._session.wait_for(done, max(shows_at - time.monotonic(), 0)):
                show_all()
                shows_at = time.monotonic() + _REFRESH_SECONDS
        if tasks:
            show_all()
    finally:
        for tally in tallies:
            tally.close()


class _AncestorTally:
    """The sidecar's tally of some tasks and their ancestors. Without a tally, only the tasks themselves count."""

    def __init__(self, session: Session, tasks: list[Task]) -> None:
        self._session, self._tasks = session, tasks
        self._number: int | None = None
        self._counts = FunctionCounts()

    def measure(self) -> TaskProgress:
        statuses = [task.status for task in self._tasks]
        pending, finished = statuses.count(PENDING), statuses.count(FINISHED)
        failed = len(statuses) - pending - finished
        if self._session.counts_tasks:
            with contextlib.suppress(errors.StarlingError, TimeoutError):
                self._counts = self._fetch_counts().total
        counts = self._counts
        total = max(counts.tasks, len(statuses))
        if not pending and not failed:
            return TaskProgress(total, 0, total)
        # A task whose input has failed never runs, so the tally does not see it end.
        failed = max(failed, counts.failed)
        return TaskProgress(min(max(counts.finished, finished) + failed, total), failed, total)

    def _fetch_counts(self) -> Counts:
        if self._number is None:
            if not all(task.is_sent for task in self._tasks):
                return self._counts_of_computations()
            self._open()
        (report,) = self._ask("tallies", computations=[self._number])
        return Counts.of_report(report)

    def _counts_of_computations(self) -> Counts:
        """Returns the counts of the tasks' computations, which stand in while a task has not been sent.

        The ancestors of a placeholder task are not known yet, but its computation has submitted all that exist so far.
        """
        computations = {first for task in self._tasks for first in task.computations[:1]}
        return Counts.of_all(counts for computation in computations if (counts := computation.counts) is not None)

    def _open(self) -> None:
        self._number = next(self._session._numbers)
        try:
            self._ask("tally_ancestors", computation=self._number, tasks=[task.number for task in self._tasks])
        except BaseException:
            self.close()
            raise

    def _ask(self, name: str, **details: object) -> list[dict[str, object] | None]:
        request = RpcRequest(self._session, name, details)
        try:
            response: list[dict[str, object] | None] = request.send_and_wait(_ANSWER_SECONDS, flags=None)
        except BaseException:
            request.cancel()
            raise
        return response

    def close(self) -> None:
        number, self._number = self._number, None
        if number is not None and not (self._session.is_over or self._session._is_forked):
            self._session._connection.release(number)
