"""`Client` methods for resumable jobs. The rest is imported only if a program asks for a journal."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from starling._core import task_context
from starling._core.client_base import ClientBase
from starling._core.event_loop import awaitable
from starling._protocol.event_format import JOURNAL_TOPIC
from starling._resume.hooks import launcher

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun


class ResumeMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    _job: JournalRun | None = None
    """The resumable job, if the client has a journal."""

    @property
    def is_resuming(self) -> bool:
        """True if this client continues an unfinished job. A script must then keep that job's outputs."""
        return self._job is not None and self._job.is_resuming

    @awaitable
    def finish_resume(self) -> None:
        """Declares the job finished, and empties its journal, so that the next run starts afresh. Later tasks are not
        saved. Without a journal, this does nothing. Raises :class:`ResumeError`, and keeps the journal, if the script
        has taken a half-done data set for a finished one.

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
        job = None if task_context.current_slot() else launcher.job or launcher.open_job()
        if location is None and (limit is not None or resume_anyway or start_over):
            raise TypeError("resume_limit, resume_anyway and start_over need a journal: pass resume=FOLDER")
        if location is None and (job is None or not job.belongs_to_process()):
            return
        from starling._resume.client_hooks import ClientHooks
        from starling._resume.journal.folder import open_folder
        from starling._resume.journal_run import JournalRun, Options

        if location is not None and (job is None or open_folder(location).location != job.root.location):
            job = JournalRun(Options(location, limit, resume_anyway, start_over))
        assert job is not None
        self._job, self._journal_hooks = job, ClientHooks(job, self._session)
        self._subscriptions.add(JOURNAL_TOPIC, job.handle_event)
        if (environment := self._session.code.environment) is not None:
            job.note_setup("the environment of the workers", environment)

    def _close_journal(self) -> None:
        if self._job is not None and self._job is not launcher.job:
            self._job.close()
