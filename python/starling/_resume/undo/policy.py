"""Decides how much a run undoes, and refuses to go on where it cannot give the files of an unbroken run."""

from __future__ import annotations

import os
import time
from typing import TYPE_CHECKING, Final

from starling._core.session import _show_warning
from starling._protocol.error_format import CONTROL_ESCAPES
from starling._resume.journal.folder import LocalFolder
from starling._resume.observing import stamps
from starling._resume.summary import START_OVER, announce, enumerate_files
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.job import Job

_SCRIPT_MEMORY_NOTE: Final = "the script's own state"
_KEEP: Final = "or use --resume-anyway (resume_anyway=True) to finish the job as it is"


class UndoPolicy:
    def __init__(self, job: Job) -> None:
        self._job = job
        self.has_checked_files = False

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

    def note_script_memory(self, description: str) -> None:
        self._job.write_note(_SCRIPT_MEMORY_NOTE, os.fsencode(description))

    def _is_edited(self) -> bool:
        job = self._job
        executions = (it for it in job.contents.executions.values() if it.is_reusable)
        return job.is_edited or job.hits.has_changed_input() or any(map(job.effects.find_lost_output, executions))

    def check_files(self) -> None:
        """Called before the first tasks are submitted, since the script may have created files again. Raises
        `ResumeError` if tasks might read what the job has overwritten, or append rows twice."""
        effects = self._job.effects
        if not self._job.options.resume_anyway:
            if rearranged := [path for path, file in effects.appended.items() if file.is_rearranged()]:
                raise ResumeError(
                    f"tasks of an earlier run have appended to {enumerate_files(rearranged)}, whose rows have moved "
                    "since, so they would be repeated: remove these rows or the file, and run the program again"
                )
            self._check_lost_inputs()
        self.has_checked_files = True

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
            raise _overwritten_inputs(broken or list(lost))

    def check_finish(self) -> None:
        """Raises `ResumeError` if the files are not those of an unbroken run."""
        job, effects = self._job, self._job.effects
        if job.options.resume_anyway:
            return
        if twice := [path for path, file in effects.lost_inputs.items() if not file.is_left_in_place()]:
            raise _overwritten_inputs(twice)
        if not job.options.is_from_start and (unclaimed := effects.find_unclaimed()):
            raise ResumeError(
                f"an earlier run has written {enumerate_files(unclaimed)}, and this run has not, perhaps since the "
                f"script had seen them: remove what is outdated or unfinished and run the program again, {_KEEP}"
            )
        if (unclaimed_tasks := effects.find_unclaimed_executions(not job.has_other_tasks)) and not self._has_changes():
            self.note_script_memory("has skipped finished tasks by itself")
            job.redo(unclaimed_tasks)
            paths = {it.path for execution in unclaimed_tasks for it in execution.changes}
            raise ResumeError(
                f"the script has omitted finished tasks, so this run lacked their part of {enumerate_files(paths)}. "
                "That is back now: remove what is outdated, and run the program again"
            )
        if (left := effects.find_left_in_place()) and not job.has_changes():
            # The script may have skipped the tasks that wrote them.
            text = f"only an earlier run has written {enumerate_files(left)}: remove what is outdated"
            _show_warning(text.translate(CONTROL_ESCAPES))
        elif left:
            raise ResumeError(
                f"the program or its inputs have changed, and {enumerate_files(left)} still hold what only an earlier "
                f"run has written: remove what is outdated and run the program again, {_KEEP}"
            )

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


def _overwritten_inputs(paths: list[str]) -> ResumeError:
    return ResumeError(
        f"the job writes over its own input {enumerate_files(paths)}, which an earlier run has already changed: "
        f"restore the input, {START_OVER}. Only files of up to {stamps.SMALL_BYTES_MAX // 1024} KiB can be undone"
    )
