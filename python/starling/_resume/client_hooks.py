"""Connects one client to a run of a job."""

from __future__ import annotations

import importlib
import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from starling._core import task_context
from starling._core.journal_hooks import NO_JOURNAL, JournalHooks
from starling._dask_compat import patching
from starling._diagnostics import summaries
from starling._resume.calls import ResumableCalls, fingerprint_scattered_value
from starling._resume.dask_io.tracker import FileTracker
from starling._resume.observing.libraries import refuse_changed_libraries

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._core.task import Task
    from starling._graph.graph import TaskGraph
    from starling._graph.target import TargetCluster
    from starling._protocol.call_format import PickledFunction
    from starling._resume.journal_run import JournalRun
    from starling._resume.summary import RunSummary

_ENGINE_PACKAGES: Final = ("starling._frames", "starling._sql")
"""The calls that these packages submit inspect files or have effects, so they are never resumed."""
_URL_USER_INFO: Final = re.compile(r"(://)[^/]*@")
_JOB_ID_CHARACTERS: Final = 16
"""The name of a job's folder ends with its id."""


class ClientHooks(JournalHooks):
    """The hooks of a client that has a journal. The methods that need Dask import it only when they are called."""

    allows_deferral = False
    allows_engine_writes = False
    allows_lowering_by_options = False
    annotations = ("resume",)

    def __init__(self, job: JournalRun, session: Session) -> None:
        self._job = job
        self._session = session
        self.plan_version = job.plan_version
        if not job.has_client:
            job.files = FileTracker(job)
            job.files.begin()
        job.has_client = True
        job.publish = self._publish_summary

    def if_active(self) -> JournalHooks:
        if self._job.is_open and task_context.current_slot() is None:
            return self
        return NO_JOURNAL

    def note_run(self) -> None:
        self._job.note_run()

    def note_plugin(self, plugin: Any) -> None:
        class_name = type(plugin).__name__
        # The plugin of `Client.forward_logging` does not affect results.
        if class_name != "ForwardLogging":
            self._job.note_setup(f"the plugin {class_name}", plugin)

    def note_data(self, task: Task, value: Any) -> None:
        if not hasattr(task, "fingerprint"):
            fingerprint_scattered_value(self._job, task, value)

    def plan_calls(
        self, func: Callable[..., Any], function: PickledFunction, kwargs: Mapping[str, Any], is_pure: bool
    ) -> ResumableCalls | None:
        refuse_changed_libraries()
        module = str(getattr(func, "__module__", ""))
        if module.startswith(_ENGINE_PACKAGES):
            return None
        return ResumableCalls(self._job, self._session, func, function, kwargs, is_pure)

    def plan_graph(self, graph: TaskGraph, target: TargetCluster) -> None:
        from starling._resume.planning import ResumePlan

        refuse_changed_libraries()
        graph.saver = ResumePlan(self._job, graph, target)

    def compute_frames(self, roots: list[Any], compute: Callable[[], Any]) -> Any:
        from starling._resume.whole_results import compute_frames

        refuse_changed_libraries()
        if self._session.no_sql_reason:
            return compute()
        return compute_frames(self._job, self._session, roots, compute)

    def drop_unreadable(self, error: Exception) -> bool:
        return self._job.hits.drop_unreadable(error)

    def call_writer(self, wrapper: str, write: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        from starling._resume.dask_io.writer_context import WriterContext

        module_name, function_name = wrapper.split(".")
        module = importlib.import_module(f"starling._resume.dask_io.{module_name}")
        function = getattr(module, function_name)
        context = WriterContext(self._job, self._session)
        return context.call(function, write, patching.bind_call(write, args, kwargs))

    def _publish_summary(self, job: JournalRun) -> None:
        summary = job.summary
        journal = _remove_credentials(job.root.location)
        job_id = job.folder.location[-_JOB_ID_CHARACTERS:]
        run_id = f"{job_id}-{summary.run}"
        notes = _list_notes(summary)
        summaries.publish_resumed_run(self._session, run_id, journal, summary.tasks, summary.resumed, notes)


def _remove_credentials(location: str) -> str:
    """A URL may have credentials before its host, or in its query."""
    location = _URL_USER_INFO.sub(r"\1", location)
    if "://" in location:
        return location.partition("?")[0]
    return location


def _list_notes(summary: RunSummary) -> list[str]:
    """The lines of a summary without the task counts, which are published as numbers."""
    notes = []
    for line in summary.lines():
        if line.startswith("resumed "):
            line = line.partition("; ")[2]
        if line:
            notes.append(line)
    return notes
