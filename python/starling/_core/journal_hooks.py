"""The interface through which a client calls the journal of a resumable job.

The defaults here do nothing. `_resume/client_hooks.py` has the real implementation, which is imported only if the
client has a journal, so other programs do not pay for resuming.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from starling._core import open_clients

if TYPE_CHECKING:
    from starling._core.task import Task
    from starling._graph.graph import TaskGraph
    from starling._graph.target import TargetCluster
    from starling._protocol.call_format import PickledFunction
    from starling._resume.calls import ResumableCalls


class PlanVersion(enum.IntEnum):
    """Says which tasks a computation gets. A job keeps the version with which its journal began, so that it finds its
    finished tasks after an upgrade. Journals store these numbers.

    A change to the tasks of a job with a journal needs a new member, and applies only from that member on.
    """

    UNVERSIONED = 0
    """For the journals of 0.5.0 and earlier, which have no version: the tasks of release 0.3.0."""
    V1 = 1
    """Since 0.6.0."""


LATEST_PLAN: Final = max(PlanVersion)


class JournalHooks:
    """The default hooks, which apply without a journal, after the journal's job has finished, and inside tasks."""

    plan_version = LATEST_PLAN
    allows_deferral = True
    """False if futures need the fingerprints of their tasks at once."""
    allows_engine_writes = True
    """False if the written files must be recorded in the journal, which only Python tasks do."""
    allows_lowering_by_options = True
    """False if the tasks must not depend on options such as `retries`, since their fingerprints would too."""
    annotations: tuple[str, ...] = ()
    """The annotations that Dask's optimizer must not drop."""

    def if_active(self) -> JournalHooks:
        """Returns these hooks if they apply to a task that is submitted here and now, and otherwise the defaults."""
        return self

    def note_run(self) -> None:
        """Called when the program runs a function on all workers."""

    def note_plugin(self, plugin: Any) -> None:
        """Called when the program registers a worker plugin."""

    def note_data(self, task: Task, value: Any) -> None:
        """Called when the program has scattered a value."""

    def plan_calls(
        self, func: Callable[..., Any], function: PickledFunction, kwargs: Mapping[str, Any], is_pure: bool
    ) -> ResumableCalls | None:
        """Returns an object that submits the calls of one `submit` or `map`, or `None` to leave that to the session."""
        return None

    def plan_graph(self, graph: TaskGraph, target: TargetCluster) -> None:
        """May replace tasks by their saved results, and set the graph's `saver`."""

    def compute_frames(self, roots: list[Any], compute: Callable[[], Any]) -> Any:
        """Returns `compute()`, or the result that the SQL engine gave for these expressions in an earlier run."""
        return compute()

    def drop_unreadable(self, error: Exception) -> bool:
        """True if the error comes from an unreadable saved result, which a new attempt will compute instead."""
        return False

    def call_writer(self, wrapper: str, write: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Calls a writer of Dask or xarray. `wrapper` is from `_resume/hooks.py`."""
        return write(*args, **kwargs)


NO_JOURNAL: Final = JournalHooks()


def of_program() -> JournalHooks:
    """Returns the hooks of the program's client that has a journal, even if that is not the default client."""
    clients = filter(None, (open_clients.default(), *open_clients.all_open()))
    return next((hooks for client in clients if (hooks := client._journal()) is not NO_JOURNAL), NO_JOURNAL)


def has_plan(version: PlanVersion) -> bool:
    """True unless the program resumes a job that began with an earlier version."""
    return of_program().plan_version >= version
