"""`LiveComputation`: the mutable state of one computation, from which the bar and the public records are made.

A computation can outlast the call that started it, as `persist` does, so it follows the tasks of its results.

```text
 running --(its call has returned, and its results are settled; or its call raises)--> ended --(counted)--> closed
```

A task is *settled* when it is done or garbage-collected. Finalizers and the reader thread report these events, so no
method here takes a lock or blocks. Each method may run twice, or be interrupted and run again.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from starling import errors
from starling._computations.call_site import CallSite
from starling._computations.counts import Counts, TimeLeft
from starling._computations.error_summaries import summarize_exception, summarize_failure
from starling._computations.records import Computation, ErrorSummary, Kind, Outcome
from starling._core.origin_notes import Origins
from starling._core.seen_failures import SeenFailure
from starling._core.task import CANCELLED, PENDING, Failure, Task

if TYPE_CHECKING:
    from starling._computations.log import ComputationLog
    from starling._computations.repeated_reads import FileFinder

COUNTED_SECONDS_MIN: Final = 1.0
"""The counts of a shorter computation are never fetched."""
_EARLIER_MAX: Final = 100
"""Bounds `LiveComputation.earlier`. A loop that persists each step from the previous one would otherwise take quadratic
time."""
_THE_CALL: Final = 0
"""Stands for the call itself among the serial numbers of the unsettled tasks, which begin at 1."""


class _FailureFields(NamedTuple):
    reason: int
    text: str
    pickled: bytes
    origins: Sequence[Origins]


class LiveComputation:
    """The state of one computation.

    After the call has returned, this object keeps no task, frame or graph alive, apart from `uncounted_tasks`.
    """

    # The defaults are class attributes, so that a short computation sets few attributes.
    number_field = b""
    """The JSON field that tells the sidecar process to count a task for this computation. Empty if it has no tally."""
    counts: Counts | None = None
    """The latest counts. Only the monitor replaces them."""
    counted_at = 0.0
    has_final_counts = False
    is_listed = True
    """False for an *unlisted* computation, which only counts awaited futures for a progress bar.

    An unlisted computation is neither in the history nor published.
    """
    uncounted_tasks: Sequence[Task] = ()
    """The awaited tasks of an unlisted computation, kept until the monitor has had their ancestors counted."""
    earlier_finished = 0
    """For an unlisted computation, the number of futures that were done and released before its tally began."""
    is_in_call = True
    handled_failure: SeenFailure | None = None
    """The last failure whose exception was built. Set only during the call. See `seen_failures.py`."""
    is_growing = True
    """True if the computation has submitted tasks between the last two counts."""
    earlier_stages = 0
    """Positive while the computation waits for a stage that further stages will follow."""
    ended_at: float | None = None
    outcome: Outcome = "running"
    find_files: FileFinder | None = None
    """Finds the files that the computation parses. Set only during the call."""
    earlier: frozenset[LiveComputation] = frozenset()
    """The computations that produce pending inputs of this one, directly or indirectly. Cleared at the end."""
    _is_cancelled = False
    _is_released = False
    _failure: _FailureFields | None = None
    _error: ErrorSummary | None = None

    def __init__(self, log: ComputationLog, number: int, kind: Kind, site: CallSite, is_blocking: bool) -> None:
        self.log, self.number, self.kind, self.site = log, number, kind, site
        self.started = time.time()
        self.started_at = time.monotonic()
        self.is_blocking = is_blocking
        self.results: Sequence[Task] | None = None if is_blocking else ()
        """The tasks whose futures the call will return. `None` for a blocking call, and after any call."""
        self.users_labels: set[str] = set()
        """The labels of the computation's tasks that run one of the user's functions."""
        self._unsettled = {_THE_CALL}

    @property
    def seconds(self) -> float:
        return (self.ended_at or time.monotonic()) - self.started_at

    def follow(self, tasks: Iterable[Task]) -> None:
        """Keeps the computation running until these tasks are settled. The caller holds the session's lock."""
        only_this, unsettled = (self,), self._unsettled
        for task in tasks:
            if task.status != PENDING:
                self.note_settled(task.serial, task.status, task.failure)
            elif task.serial not in unsettled:
                unsettled.add(task.serial)
                task.computations += only_this

    def note_inputs(self, tasks: Iterable[Task]) -> None:
        producers = {first for task in tasks for first in task.computations[:1]}
        producers = producers.union(*(producer.earlier for producer in producers)) - {self}
        running = {producer for producer in producers if producer.ended_at is None}
        if running and self.ended_at is None and len(self.earlier) + len(running) <= _EARLIER_MAX:
            self.earlier |= running

    def note_settled(self, serial: int, status: str, failure: Failure | None) -> None:
        """Records that a result is settled. The status `PENDING` means that the task was garbage-collected."""
        if status == PENDING:
            self._is_released = True
        elif status == CANCELLED:
            self._is_cancelled = True
        elif failure is not None and self._failure is None:
            task = None if failure.task is None else failure.task()
            self._failure = _FailureFields(failure.reason, failure.text, failure.pickled, task.origins if task else ())
        self._unsettled.discard(serial)
        if not self._unsettled:
            self._end_with_results()

    def note_return(self) -> None:
        self._unsettled.discard(_THE_CALL)
        if not self._unsettled:
            self._end_with_results()

    def note_raise(self, error: BaseException) -> None:
        is_failure = isinstance(error, Exception) and not isinstance(error, errors.FutureCancelledError)
        if is_failure and self.ended_at is None:
            self._error = summarize_exception(error, self.site)
        self.end("cancelled" if self._error is None else "failed")

    def _end_with_results(self) -> None:
        if self._failure is not None:
            self.end("failed")
        elif self._is_cancelled:
            self.end("cancelled")
        else:
            self.end("released" if self._is_released else "finished")

    def end(self, outcome: Outcome) -> None:
        if self.ended_at is None:
            self.outcome, self.ended_at = outcome, time.monotonic()
        # An empty set keeps the memory of its former members.
        self._unsettled.clear()
        if self.uncounted_tasks:
            self.uncounted_tasks = ()
        if self.earlier:
            self.earlier = frozenset()
        if self.seconds < COUNTED_SECONDS_MIN:
            self.log.close(self)

    def update_counts(self, counts: Counts, is_final: bool) -> None:
        # If the tally still has remaining tasks, it has missed their ends, or they have become unnecessary.
        if is_final and self.outcome == "finished" and counts.total.remaining:
            counts.is_exact = False
        counts.add_unnamed(self.earlier_finished)
        self.is_growing = self.counts is None or counts.total.tasks > self.counts.total.tasks
        self.counts, self.counted_at, self.has_final_counts = counts, time.monotonic(), is_final

    def estimate_time_left(self) -> TimeLeft | None:
        if self.counts is None or self.ended_at is not None or self.is_growing or self.earlier_stages:
            return None
        return self.counts.estimate_time_left(time.monotonic() - self.counted_at)

    def summarize_error(self) -> ErrorSummary | None:
        if (failure := self._failure) is not None and self.outcome == "failed":
            self._error = self._error or summarize_failure(*failure, self.site)
            # The outline of a graph may be large.
            self._failure = failure._replace(origins=())
        return self._error

    def to_record(self) -> Computation:
        outcome, is_final, counts = self.outcome, self.has_final_counts, self.counts
        basics = self.number, self.site.name, self.kind, self.started, self.seconds, outcome
        if counts is None:
            return Computation(*basics, error=self.summarize_error())
        left = self.estimate_time_left()
        return Computation(
            *basics,
            tasks=counts.total.tasks,
            finished_tasks=counts.total.finished,
            failed_tasks=counts.total.failed,
            is_exact=counts.is_exact and (is_final or outcome == "running"),
            seconds_left=None if left is None or left.is_lower_bound else left.seconds,
            functions=counts.by_cost(),
            error=self.summarize_error(),
        )
