"""`Client` methods for resumable jobs. The rest is imported only if a program asks for a journal."""

from __future__ import annotations

import functools
import os
import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from starling._core import task_context
from starling._core.client_base import ClientBase
from starling._core.event_loop import awaitable
from starling._diagnostics import summaries
from starling._diagnostics.events import Subscriptions
from starling._protocol.event_format import JOURNAL_TOPIC
from starling.local_cluster import LocalCluster

if TYPE_CHECKING:
    from starling._core.session import Session
    from starling._resume.journal_run import JournalRun


class ResumeMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    _subscriptions: Subscriptions

    @property
    def is_resuming(self) -> bool:
        """True if this client continues an unfinished job. A script must then keep that job's outputs."""
        return self._job is not None and self._job.is_resuming

    @awaitable
    def finish_resume(self) -> None:
        """Declares the job finished, and empties its journal, so that the next run starts afresh. Later tasks are not
        saved. Without a journal, this does nothing. Raises :class:`ResumeError`, and keeps the journal, if files remain
        that an unbroken run would not have written.

        Examples
        --------
        >>> with Client(cluster, resume="journal") as job:
        ...     job.is_resuming, job.submit(abs, -1).result()
        ...     job.finish_resume()
        (False, 1)
        """
        if self._job is not None:
            self._job.finish()

    def _open_journal(
        self, location: str | os.PathLike[str] | None, limit: int | str | None, resume_anyway: bool, start_over: bool
    ) -> None:
        job = None
        if not task_context.current_slot():
            open_job = ClientBase._open_launcher_job
            job = self._launcher_job or (open_job() if open_job else None)
        if location is None and (limit is not None or resume_anyway or start_over):
            raise TypeError("resume_limit, resume_anyway and start_over need a journal: give resume=FOLDER")
        if location is None and (job is None or not job.belongs_to_process()):
            return
        from starling._resume.dask_io.tracker import FileTracker
        from starling._resume.journal.folder import open_folder
        from starling._resume.journal_run import JournalRun, Options

        if location is not None and (job is None or open_folder(location).location != job.root.location):
            job = JournalRun(Options(location, limit, resume_anyway, start_over))
        assert job is not None
        if not job.has_client:
            job.files = FileTracker(job)
        self._job, job.has_client = job, True
        job.publish = functools.partial(_publish_summary, self._session)
        self._subscriptions.add(JOURNAL_TOPIC, job.handle_event)
        if (environment := self._session.code.environment) is not None:
            job.note_setup("the environment of the workers", environment)
        if type(self.cluster) is not LocalCluster:
            job.old_workers.watch(self._session)

    def _close_journal(self) -> None:
        if self._job is not None and self._job is not self._launcher_job:
            self._job.close()

    def _fingerprint_collections(self, collections: Sequence[Any], with_stamps: bool = False) -> bytes | None:
        """For the layers below `_graph`. The client must have an active job."""
        from starling._resume import whole_results

        assert self._job is not None
        return whole_results.fingerprint_collections(self._job, self._session, collections, with_stamps)

    def _compute_frames(self, roots: list[Any], compute: Callable[[], Any]) -> Any:
        """Returns `compute()`, or the result that the engine has given for these expressions in an earlier run."""
        if (job := self._active_job()) is None or self._session.no_sql_reason:
            return compute()
        from starling._resume import whole_results

        return whole_results.compute_frames(job, self._session, roots, compute)


def _publish_summary(session: Session, job: JournalRun) -> None:
    summary = job.summary
    # A URL may have credentials before its host, or in its query.
    journal = re.sub(r"(://)[^/]*@", r"\1", job.root.location)
    journal = journal.partition("?")[0] if "://" in journal else journal
    run = f"{job.folder.location[-16:]}-{summary.run}"
    notes = [line.partition("; ")[2] if line.startswith("resumed ") else line for line in summary.lines()]
    summaries.publish_resumed_run(session, run, journal, summary.tasks, summary.resumed, list(filter(None, notes)))
