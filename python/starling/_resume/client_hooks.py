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
from starling._resume.calls import ResumableCalls, describe_data
from starling._resume.dask_io.tracker import FileTracker
from starling._resume.observing.libraries import refuse_changed_libraries

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._core.task import Task
    from starling._graph.graph import TaskGraph
    from starling._graph.target import Target
    from starling._protocol.call_format import PickledFunction
    from starling._resume.journal_run import JournalRun

_ENGINE_PACKAGES: Final = ("starling._frames", "starling._sql")
"""Their calls inspect files, or have effects."""


class ClientHooks(JournalHooks):
    """The methods that need Dask import it when they are called."""

    allows_deferral = allows_engine_writes = allows_lowering_by_options = False
    annotations = ("resume",)

    def __init__(self, job: JournalRun, session: Session) -> None:
        self._job, self._session = job, session
        if not job.has_client:
            job.files = FileTracker(job)
            job.files.begin()
        job.has_client, job.publish = True, self._publish_summary

    def if_active(self) -> JournalHooks:
        return self if self._job.is_open and task_context.current_slot() is None else NO_JOURNAL

    def note_run(self) -> None:
        self._job.note_run()

    def note_plugin(self, plugin: Any) -> None:
        if type(plugin).__name__ != "ForwardLogging":
            self._job.note_setup(f"the plugin {type(plugin).__name__}", plugin)

    def note_data(self, task: Task, value: Any) -> None:
        if not hasattr(task, "fingerprint"):
            describe_data(self._job, task, value)

    def plan_calls(
        self, func: Callable[..., Any], function: PickledFunction, kwargs: Mapping[str, Any], is_pure: bool
    ) -> ResumableCalls | None:
        refuse_changed_libraries()
        is_internal = str(getattr(func, "__module__", "")).startswith(_ENGINE_PACKAGES)
        return None if is_internal else ResumableCalls(self._job, self._session, func, function, kwargs, is_pure)

    def plan_graph(self, graph: TaskGraph, target: Target) -> None:
        from starling._resume.planning import ResumePlan

        refuse_changed_libraries()
        graph.saver = ResumePlan(self._job, graph, target)

    def compute_frames(self, roots: list[Any], compute: Callable[[], Any]) -> Any:
        from starling._resume.whole_results import compute_frames

        refuse_changed_libraries()
        return compute() if self._session.no_sql_reason else compute_frames(self._job, self._session, roots, compute)

    def drop_unreadable(self, error: Exception) -> bool:
        return self._job.hits.drop_unreadable(error)

    def call_writer(self, wrapper: str, write: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        from starling._resume.dask_io.writer_context import WriterContext

        module, name = wrapper.split(".")
        function = getattr(importlib.import_module(f"starling._resume.dask_io.{module}"), name)
        return WriterContext(self._job, self._session).call(function, write, patching.bind_call(write, args, kwargs))

    def _publish_summary(self, job: JournalRun) -> None:
        summary = job.summary
        # A URL may have credentials before its host, or in its query.
        journal = re.sub(r"(://)[^/]*@", r"\1", job.root.location)
        journal = journal.partition("?")[0] if "://" in journal else journal
        run = f"{job.folder.location[-16:]}-{summary.run}"
        notes = [line.partition("; ")[2] if line.startswith("resumed ") else line for line in summary.lines()]
        counts = summary.tasks, summary.resumed
        summaries.publish_resumed_run(self._session, run, journal, *counts, list(filter(None, notes)))
