"""Decides how much a run undoes, and refuses to go on where it cannot give the files of an unbroken run."""

from __future__ import annotations

import contextlib
import os
import time
import urllib.parse
from typing import TYPE_CHECKING, Final

from starling._resume.journal.contents import Contents
from starling._resume.journal.executions import Operation
from starling._resume.journal.folder import LocalFolder
from starling._resume.observing import stamps
from starling._resume.observing.observer import Unobserved
from starling._resume.summary import FINISH_ANYWAY, announce, enumerate_files, overwritten_inputs, warn
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_SCRIPT_MEMORY_NOTE: Final = "the script's own state"
_PROGRESS_NOTE: Final = "the script's own progress"


class UndoPolicy:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self.has_checked_files = False
        self._progress = job.read_note(_PROGRESS_NOTE)
        self._guards = b""
        self._databases = _Databases(job.contents)

    def begin(self, is_other_program: bool) -> None:
        """The files of finished tasks stay if the script may rely on them: if it keeps track of its own progress, or
        has run unobserved before it opened the journal. Then only an edit is worth the risk."""
        job, effects = self._job, self._job.effects
        if not job.contents.changes:
            return
        memory, includes_finished = job.read_note(_SCRIPT_MEMORY_NOTE), False
        if memory is None and not is_other_program:
            includes_finished = job.options.is_from_start or (not job.options.resume_anyway and self._is_edited())
        elif memory is not None:
            announce(f"the script {memory.decode(errors='replace')}, so the files of finished tasks stay in place")
        effects.undo(includes_finished)

    def note_script_memory(self, description: str, is_progress: bool) -> None:
        for name in (_SCRIPT_MEMORY_NOTE, _PROGRESS_NOTE)[: 1 + is_progress]:
            self._job.write_note(name, os.fsencode(description))

    def _is_edited(self) -> bool:
        job = self._job
        executions = (it for it in job.contents.executions.values() if it.is_reusable)
        return job.is_edited or job.hits.has_changed_input() or any(map(job.effects.find_lost_output, executions))

    def check_files(self) -> None:
        """Called before the first tasks are submitted, since the script may have created files again. Raises
        `ResumeError` if tasks might read what the job has overwritten, append rows twice, or be omitted
        although they are outdated."""
        effects = self._job.effects
        if not self._job.options.resume_anyway:
            if rearranged := [path for path, file in effects.appended.items() if file.is_rearranged()]:
                raise ResumeError(
                    f"tasks of an earlier run have appended to {enumerate_files(rearranged)}, whose rows have moved "
                    "since, so they would be repeated: remove these rows or the file, and run the program again"
                )
            if emptied := self._databases.find_emptied():
                raise ResumeError(
                    f"tasks of an earlier run have written to {enumerate_files(emptied)}, which has lost rows since, "
                    "and they would be skipped: use --start-over (start_over=True), and keep the rows in a resumed "
                    "run, which client.is_resuming tells"
                )
            if changed := self._databases.changed:
                announce(
                    f"{enumerate_files(changed)} has changed since the last recorded task wrote to it, and finished "
                    "tasks are skipped: if rows of theirs were deleted, use --start-over (start_over=True)"
                )
            self._check_lost_inputs()
            if self._progress is not None and self._job.is_edited and (left := effects.find_left_in_place()):
                raise ResumeError(
                    f"the program has changed, and it {self._progress.decode(errors='replace')}, so it may omit the "
                    f"tasks that have written {enumerate_files(left)}: remove what is outdated and the record of its "
                    f"progress, {FINISH_ANYWAY}"
                )
        self.has_checked_files = True

    def guards(self) -> bytes:
        """Identifies the overwritten inputs that no skipped task has claimed yet. No task may change them again."""
        lost = self._job.effects.lost_inputs
        if self._job.options.resume_anyway or not lost:
            return b""
        if len(self._guards) != len(lost) * stamps.GUARD_BYTES:
            self._guards = b"".join(stamps.guard_of(path, file.found) for path, file in list(lost.items()))
        return self._guards

    def _check_lost_inputs(self) -> None:
        lost = self._job.effects.lost_inputs
        for path, file in list(lost.items()):
            if not file.is_left_in_place():
                # The script has created it again.
                del lost[path]
            elif file.is_updated and len(file.writes) > 1:
                del lost[path]
                announce(f"the tasks that update {path} run again: that is right only if they overwrite parts of it")
        broken = [path for path, file in lost.items() if not file.writes[-1].execution.is_reusable]
        if lost and (broken or self._is_edited()):
            raise overwritten_inputs(broken or list(lost))

    def check_finish(self) -> None:
        """Raises `ResumeError` if the files are not those of an unbroken run. Only the end of the script tells which
        tasks it has omitted."""
        job, effects = self._job, self._job.effects
        if not job.options.resume_anyway:
            if twice := [path for path, file in effects.lost_inputs.items() if not file.is_left_in_place()]:
                raise overwritten_inputs(twice)
            self._check_omitted_tasks()
        left = effects.find_left_in_place()
        if left and job.has_changes() and not job.options.resume_anyway:
            raise ResumeError(
                f"the program or its inputs have changed, and {enumerate_files(left)} still hold what only an earlier "
                f"run has written: remove what is outdated and run the program again, {FINISH_ANYWAY}"
            )
        if left:
            warn(f"only an earlier run has written {enumerate_files(left)}: remove what is outdated")

    def _check_omitted_tasks(self) -> None:
        job, effects = self._job, self._job.effects
        unclaimed = effects.find_unclaimed_executions(not job.hits.has_other_tasks)
        if not job.options.is_from_start:
            # A task that was submitted again has replaced its rows.
            omitted = (it for it in effects.find_unclaimed_executions(True) if it not in job.hits.submitted)
            rows = {it.path for each in omitted for it in each.changes if it.operation is Operation.APPEND}
            if seen := {*effects.find_unclaimed(), *(rows if rows and self._has_changes() else ())}:
                raise ResumeError(
                    f"an earlier run has written {enumerate_files(seen)}, and this run has not, perhaps since the "
                    f"script had seen them: remove what is outdated or unfinished and run the program again, "
                    f"{FINISH_ANYWAY}"
                )
        if unclaimed and not self._has_changes():
            self.note_script_memory("has skipped finished tasks by itself", True)
            job.redo(unclaimed)
            paths = {it.path for execution in unclaimed for it in execution.changes}
            raise ResumeError(
                f"the script has omitted finished tasks, so this run lacked their part of {enumerate_files(paths)}. "
                "That is back now: remove what is outdated, and run the program again"
            )

    def put_back(self) -> None:
        """For a run that ends before the job does. Without the launcher, the program may take that for success."""
        effects = self._job.effects
        unfinished = [] if self._job.options.is_from_start else effects.find_unclaimed()
        if unfinished := [path for path in unfinished if not effects.written[path].writes[-1].execution.is_reusable]:
            announce(
                f"an earlier run has left {enumerate_files(unfinished)} unfinished, and this run has not written it"
            )
        effects.put_back()

    def _has_changes(self) -> bool:
        return self._job.has_changes() or self._job.hits.has_changed_input()

    def finish(self) -> None:
        job = self._job
        if not job.options.is_from_start:
            for path in job.effects.find_unclaimed():
                job.effects.written[path].put_back()
        name = f"starling-outdated-{time.strftime('%Y%m%d-%H%M%S')}-{os.urandom(2).hex()}"
        keep_in = job.root.path(name) if isinstance(job.root, LocalFolder) else None
        if removed := job.effects.discard(keep_in):
            place = f"moved to {keep_in}" if keep_in else "removed"
            announce(f"what only an earlier run has written to {enumerate_files(removed)} was {place}")


class _Databases:
    """The databases of SQLite that finished tasks have written to. Such writes can be neither undone nor redone."""

    def __init__(self, contents: Contents) -> None:
        keys = (key for it in contents.executions.values() if it.is_reusable for key in it.inputs)
        paths = {stamps.split(key)[1] for key in keys if key.startswith(stamps.DATABASE)}
        self._at_start = {path: (stamps.status(path), _count_rows(path)) for path in paths}
        recorded = contents.inputs() if paths else set()
        self.changed = [path for path in paths if (stamps.DATABASE + path, self._at_start[path][0]) not in recorded]
        """Those that are not as any task has left them."""

    def find_emptied(self) -> list[str]:
        """Those that have no rows, or fewer than when the run began."""
        emptied = []
        for path, (stamp, before) in self._at_start.items():
            is_same = stamps.status(path) == stamp and stamps.status(f"{path}-wal") == stamps.MISSING
            if (now := before if is_same else _count_rows(path)) is not None and now < max(before or 0, 1):
                emptied.append(path)
        return emptied


def _count_rows(path: str) -> int | None:
    """`None` if the database cannot be read, as when it is locked."""
    import sqlite3

    if stamps.status(path) == stamps.MISSING:
        return 0
    url = f"file:{urllib.parse.quote(path)}?mode=rw"
    with Unobserved(), contextlib.suppress(sqlite3.Error), contextlib.closing(sqlite3.connect(url, uri=True)) as it:
        tables = it.execute("SELECT replace(name, '\"', '\"\"') FROM sqlite_master WHERE type = 'table'").fetchall()
        return sum(
            it.execute(f'SELECT count(*) FROM "{name}"').fetchone()[0] for (name,) in tables if name[:7] != "sqlite_"
        )
    return None
