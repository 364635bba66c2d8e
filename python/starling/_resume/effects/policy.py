"""`EffectPolicy`: decides when a run rolls back effects, and when it stops with a `ResumeError`.

The effects of unfinished tasks are rolled back before the script can see them, so that it does not mistake a
half-written file for a finished one. The effects of a finished task are rolled back only when that task is submitted to
run again.

A run that stops before its first task should have changed nothing. So if the run may have to stop, even the rollback of
unfinished tasks waits until the script accesses their files or submits a task.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, Final

from starling._core.session import Session
from starling._core.task import PENDING
from starling._resume.effects.databases import Databases
from starling._resume.effects.effect import Effect, EffectStatus
from starling._resume.effects.other_tasks import OtherTasks
from starling._resume.effects.rollback import OTHER_WRITER, RollbackPlan
from starling._resume.journal.executions import Execution, FileOperation
from starling._resume.journal.relocation import is_within
from starling._resume.observing import stamps
from starling._resume.summary import announce, enumerate_files, repeated_effects, warn

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_WAIT_SECONDS_MAX: Final = 3600.0
_SILENT_WAIT_SECONDS: Final = 2.0


class EffectPolicy:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self._effects = job.effects
        self.databases = Databases(job)
        self.other_tasks = OtherTasks(job)
        self._unfinished = self._effects.find_unfinished()
        """The unfinished executions that have yet to be rolled back."""
        self._has_checked_files = False
        """True once the first submission has passed its checks."""
        self._has_announced_wait = False
        self._rolled_back: list[Effect] = []
        self._repeated_paths: set[str] = set()
        """The paths for which the user has been warned that an effect may be duplicated."""

    # Before the first task.

    def begin(self) -> None:
        """Rolls back the unfinished tasks, unless the run may have to stop.

        Whether the run must stop is known only at its first task, since the script may recreate the files before then.
        """
        if not self._plan_start().obstacles and not self.other_tasks.may_stop():
            self._roll_back_unfinished()

    def prepare_script_access(self, path: str, is_listing: bool) -> None:
        """Rolls back the unfinished tasks before the script accesses or lists one of their half-written files."""
        if self._has_checked_files:
            return
        for execution in self._unfinished:
            paths = [effect.path for effect in self._effects.of(execution)]
            if path in paths or (is_listing and any(is_within(written, path) for written in paths)):
                return self._roll_back_unfinished()

    def _roll_back_unfinished(self) -> None:
        plan = RollbackPlan(self._job).add(self._unfinished)
        if plan.obstacles and not self._has_checked_files:
            return
        replaced = self._find_replaced_outputs()
        self._rolled_back += plan.execute()
        self._unfinished = []
        if replaced:
            announce(f"an unfinished task was writing {enumerate_files(replaced)}, which has changed since, and stays")

    def _find_replaced_outputs(self) -> set[str]:
        """Returns the files that unfinished tasks were writing, and that another program has replaced since."""
        replaced = set()
        for execution in self._unfinished:
            for effect in self._effects.of(execution):
                if effect.is_rolled_back or effect.is_append or self._effects.files[effect.path].is_shared:
                    continue
                is_other_file = stamps.of_output(effect.path) not in (stamps.MISSING, effect.before)
                if is_other_file and self._effects.status_of(effect) is EffectStatus.GONE:
                    replaced.add(effect.path)
        return replaced

    def _plan_start(self) -> RollbackPlan:
        """Plans the rollback of the unfinished tasks, and adds the obstacles that would stop a later submission."""
        job = self._job
        plan = RollbackPlan(job).add(self._unfinished)
        for path, history in list(self._effects.files.items()):
            cumulative = [effect for effect in history.effects if effect.is_cumulative]
            if any(self._effects.status_of(effect) is EffectStatus.ALTERED for effect in cumulative):
                plan.obstacles[path] = OTHER_WRITER
        if not job.script.may_skip_finished_tasks():
            obstacles = RollbackPlan(job).add(self._find_outdated()).obstacles
            # Only another writer counts here. The script may still recreate a lost input, so that must not stop the
            # job.
            for path, reason in obstacles.items():
                if reason == OTHER_WRITER:
                    plan.obstacles[path] = reason
        for path in list(plan.obstacles):
            # What looks like another writer may be the script, which may also create the file again later.
            is_of_script = job.script.replaces_between_tasks(path) or job.script.has_edited(path)
            if is_of_script or not self._expects_tasks_of(path):
                del plan.obstacles[path]
        return plan

    def _find_outdated(self) -> list[Execution]:
        """Returns the finished executions with a cumulative effect whose input has changed or whose output is gone."""
        effects = self._effects
        outdated = []
        for execution in self._job.contents.executions.values():
            own = [effect for effect in effects.of(execution) if not effect.is_rolled_back]
            if execution.is_finished and any(effect.is_cumulative for effect in own):
                inputs = [key for key in execution.inputs if key.startswith(stamps.CONTENTS)]
                has_inputs = all(effects.holds(key, execution.inputs[key], execution) for key in inputs)
                if not has_inputs or any(effects.status_of(effect) is EffectStatus.GONE for effect in own):
                    outdated.append(execution)
        return outdated

    def _expects_tasks_of(self, path: str) -> bool:
        """True if this run is likely to submit the tasks that wrote to the path again.

        That is not expected after an edit of the script, or with other arguments. If the run submits one of these tasks
        anyway, it stops at that point.
        """
        program = self._job.program
        effects = self._effects.files[path].effects if path in self._effects.files else []
        runs = (self._effects.runs[effect.execution.run] for effect in effects)
        return any(run.version == program.version for run in runs)

    def check_files(self, functions: Collection[str] = ()) -> None:
        """Called before anything is submitted or written. Raises `ResumeError` if a task would repeat an effect."""
        if not self._has_checked_files:
            self._plan_start().check()
        self.other_tasks.check(functions)

    # Submissions.

    def prepare(self, session: Session, lineages: Iterable[bytes], functions: Collection[str]) -> bool:
        """Rolls back the earlier executions of the tasks that a submission must run, which `lineages` names.

        `functions` are the user's functions in the submission. Returns true if files have changed, so that its other
        tasks must be judged again. Raises `ResumeError` if a task would repeat an effect.
        """
        effects = self._effects
        executions = effects.earlier_executions(lineages)
        self.other_tasks.recognize(executions | effects.planned)
        self.check_files(functions)
        if not self._job.options.resume_anyway:
            self.databases.compare_tables()
            for execution in effects.planned - executions:
                self.databases.check_skipping(execution)
        self._has_checked_files = True
        if self._unfinished:
            RollbackPlan(self._job).add(executions).check()
            self._roll_back_unfinished()
            return True
        if not executions:
            return False
        self._await_other_writers(session, executions)
        plan = RollbackPlan(self._job).add(executions)
        plan.check()
        self._rolled_back += plan.execute()
        # The files in a moved folder are planned only once it is back, and may have added obstacles.
        plan.check()
        self.warn_of_repetition(plan.obstacles)
        effects.repeated |= executions
        return True

    def _await_other_writers(self, session: Session, executions: Collection[Execution]) -> None:
        """Waits for the running tasks if they may write to a shared file that is about to be cut or restored."""
        shared: set[str] = set()
        if self._job.has_started_tasks:
            for execution in executions:
                for effect in self._effects.of(execution):
                    if effect.is_cumulative and self._effects.status_of(effect) is EffectStatus.PRESENT:
                        shared.add(effect.path)
        if shared:
            self._effects.refresh()
        shared = {path for path in shared if self._effects.files[path].is_shared} - self._repeated_paths
        if not shared:
            return
        started = time.monotonic()
        pending = list(session.listed().values())
        while pending := [task for task in pending if task.status == PENDING]:
            if time.monotonic() - started > _WAIT_SECONDS_MAX:
                raise repeated_effects(shared, "running tasks may be writing there")
            if time.monotonic() - started > _SILENT_WAIT_SECONDS and not self._has_announced_wait:
                self._has_announced_wait = True
                announce(f"waiting for the running tasks, to repeat one that has written to {enumerate_files(shared)}")
            with contextlib.suppress(TimeoutError):
                pending[-1].wait(_SILENT_WAIT_SECONDS)
        self._job.await_records()
        self._effects.refresh()

    def warn_of_repetition(self, paths: Collection[str]) -> None:
        if new := set(paths) - self._repeated_paths:
            self._repeated_paths |= new
            warn(
                f"a task that runs again may have already changed {enumerate_files(new)}, and that cannot be rolled "
                "back: check that it is not there twice"
            )

    # The end of the job.

    def finish(self) -> None:
        """Notes the outputs of the tasks that this run has not submitted, and warns if it has rolled any back."""
        self.databases.close()
        self._job.unused_outputs |= self.other_tasks.find_outputs()
        if missing := {effect.path for effect in self._rolled_back if self._is_missing(effect)}:
            warn(
                f"this run has not repeated the tasks whose part of {enumerate_files(missing)} it has rolled back: "
                f"copies are in {self._job.copies.folder.location}"
            )

    def _is_missing(self, effect: Effect) -> bool:
        """True if the effect was rolled back, and nothing has taken its place."""
        if effect.execution in self._effects.repeated or effect.change.operation is FileOperation.TEMPORARY:
            return False
        if effect.is_cumulative:
            return bool(effect.execution.tasks) and not self._job.has_changes()
        return not effect.is_move and not os.path.lexists(effect.path)
