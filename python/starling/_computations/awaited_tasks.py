"""Counts the tasks behind futures of `submit`, so that a slow wait for them can show a progress bar.

The bar shows computations, and these futures belong to none. So the wait gets an *unlisted* computation, which appears
neither in the history nor on the dashboard.
"""

from __future__ import annotations

from collections.abc import Sequence

from starling._computations.call_site import CallSite
from starling._computations.live import LiveComputation
from starling._computations.log import ComputationLog
from starling._computations.records import Outcome
from starling._core.task import ERROR, FINISHED, PENDING, Task


def start_counting(tasks: Sequence[Task], started_at: float, earlier_finished: int = 0) -> LiveComputation:
    """Returns an unlisted computation that counts the tasks and their dependencies. The caller must end it."""
    session = tasks[0]._session
    log = ComputationLog.of(session)
    computation = log.create("map", CallSite("", 0, "", None), is_blocking=True)
    computation.is_listed, computation.earlier_finished = False, earlier_finished
    computation.started_at = started_at
    computation.uncounted_tasks = [task for task in tasks if task._session is session and task.is_sent]
    log.add(computation)
    if not computation.number_field:
        computation.uncounted_tasks = ()
    return computation


def outcome_of(tasks: Sequence[Task]) -> Outcome | None:
    """Returns the combined outcome of the tasks, or `None` while any task is pending."""
    statuses = {task.status for task in tasks}
    if PENDING in statuses:
        return None
    if ERROR in statuses:
        return "failed"
    return "finished" if statuses <= {FINISHED} else "cancelled"
