"""Tracks the tasks of a session that call a known writer, such as `to_csv`, so that old writes cannot undo new ones.

A running write is allowed to finish after its task was cancelled or released. It is then *stale*, and could overwrite
the files of a later write. So each write first waits for the stale writes of this session. The first write also waits
for those of clients that have disconnected, such as the previous run of the same script.
"""

from __future__ import annotations

import contextlib
import functools
import weakref
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from starling import errors
from starling._core.background_warnings import show_warning
from starling._core.deferral import Deferral
from starling._core.finishing_calls import FinishingCall
from starling._core.latch import Latch
from starling._core.task import Task
from starling._protocol import wire

if TYPE_CHECKING:
    from starling._core.session import Session

_NUMBERS_MAX: Final = 100_000
_REQUEST_SECONDS: Final = 8.0
_POLL_SECONDS: Final = 0.2
_SILENT_POLLS: Final = 10


class KnownWrites:
    def __init__(self, session: Session) -> None:
        self._session: Session = weakref.proxy(session)
        self.has_any = False
        """True once the session has begun a write. Until then, it can have no stale writes."""
        self._has_checked_departed = False
        # The numbers of the writing tasks. Any task up to `_last_forgotten` may be one too.
        self._numbers: set[int] = set()
        self._last_forgotten = 0

    def mark(self, tasks: Sequence[Task]) -> None:
        """Tells the cluster that these tasks are writes. Call it after submitting them, and before releasing them."""
        if len(self._numbers) >= _NUMBERS_MAX:
            self._last_forgotten, self._numbers = max(self._numbers.copy()), set()
        self._numbers.update(task.number for task in tasks)
        self._session.finishing.post_numbers(wire.LET_WRITES_FINISH, tasks)

    def gate(self) -> Task | None:
        """A placeholder that resolves when no stale write runs any longer. `None` if there is none."""
        deferrals = self._abandoned_deferrals()
        if not self._may_be_stale(deferrals):
            return None
        return self._session.finishing.start_gate(functools.partial(self._wait, deferrals))

    def wait_for_stale(self) -> None:
        """Blocks until no stale write is running. This is for a write that the client itself begins."""
        deferrals = self._abandoned_deferrals()
        if self._may_be_stale(deferrals):
            self._wait(deferrals)

    def _may_be_stale(self, abandoned: Sequence[Deferral]) -> bool:
        if self._session.is_over or self._session._is_forked:
            return False
        if self._jobs_of_departed_writers():
            return True
        if not self.has_any:
            return False
        # Any finalizer may have released a write, so this always asks the cluster.
        return bool(abandoned) or any(map(self._is_write, self._session.finishing.refresh()))

    def _is_write(self, call: FinishingCall) -> bool:
        """True if a finishing call may be a write.

        A worker process cannot always tell what it is calling, but a task that was never marked as a write calls no
        known writer.
        """
        number = call.number
        return call.may_write and (number is None or number <= self._last_forgotten or number in self._numbers)

    def _jobs_of_departed_writers(self) -> set[int]:
        """Returns the jobs of the stale writes whose clients have disconnected.

        Asking all workers is slow, so they are not asked again after an empty answer.
        """
        if self._has_checked_departed or not self._session.finishing.lists_other_jobs:
            return set()
        entries = []
        # If the cluster is lost, the write fails.
        with contextlib.suppress(errors.StarlingError, TimeoutError):
            entries = self._session.rpc_in_slot("unneeded_calls", _REQUEST_SECONDS, is_closing=False)
        jobs = {entry["job"] for entry in entries if entry["call"]["is_writer"] and not entry["has_client"]}
        self._has_checked_departed = not jobs
        return jobs

    def _wait_for_departed(self) -> None:
        polls = 0
        while jobs := self._jobs_of_departed_writers():
            if (polls := polls + 1) == _SILENT_POLLS:
                show_warning(
                    "this write is waiting for the running writes of a client that has left, which could replace its "
                    f"files: `starling cancel {min(jobs)}` kills them",
                    errors.StallWarning,
                )
            self._session.wait_for(Latch(), _POLL_SECONDS, wire.NOT_FOR_TASKS)

    def _wait(self, abandoned: Sequence[Deferral]) -> None:
        for deferral in abandoned:
            self._session.wait_for(deferral.finished, flags=None)
        self._wait_for_departed()
        self._session.finishing.wait_for(self._is_write)

    def _abandoned_deferrals(self) -> list[Deferral]:
        """Returns the other abandoned deferrals that are about to release their writes."""
        deferrals = self._session.deferrals
        others = deferrals.running.copy() - {deferrals.current()}
        return [deferral for deferral in others if deferral.is_abandoned and deferral.is_write]
