"""`OtherTasks`: the finished tasks of earlier runs that the current run does not submit again.

After the script is edited, a new task may be a corrected version of an old task, or it may do additional work, such as
processing another year. Starling cannot tell which, so it never rolls back the effects of the old tasks.

But if the old tasks have appended to or updated a file, new tasks could duplicate their rows. So if this run recognizes
no task of the old function, the file gets a *guard*: a hash of its path and stamp that is sent with each task. A worker
raises `ResumeError` before a task adds to a guarded file.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from starling._resume.effects.effect import Effect, EffectStatus
from starling._resume.effects.job_effects import databases_of
from starling._resume.journal.executions import LIBRARY_FUNCTION, Execution, FileOperation
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING
from starling._resume.summary import effects_of_other_tasks, enumerate_files, warn

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_GUARDS_MAX: Final = 4096
"""The limit keeps tasks small, since each save request carries all guards."""


@dataclasses.dataclass
class _Group:
    """The finished executions of one function in one version of the program."""

    function: str
    run: int
    executions: list[Execution] = dataclasses.field(default_factory=list)
    is_checked: bool = False


class OtherTasks:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self._effects = job.effects
        self._groups: dict[tuple[str, str | None], _Group] = {}
        """The groups from which this run has not submitted any task yet."""
        self._guards: dict[Execution, dict[str, bytes]] | None = None
        self._encoded_guards: bytes | None = None
        for execution in job.contents.executions.values():
            if execution.is_finished and (self._effects.of(execution) or databases_of(execution)):
                group = self._groups.setdefault(self._key_of(execution), _Group(execution.function, execution.run))
                group.executions.append(execution)

    def _key_of(self, execution: Execution) -> tuple[str, str | None]:
        return execution.function, self._effects.runs[execution.run].version

    def recognize(self, executions: Collection[Execution]) -> None:
        """Notes that this run submits the tasks of these executions, skipped or not. Their groups need no guards."""
        for execution in executions:
            if self._groups.pop(self._key_of(execution), None) is not None:
                self._guards = self._encoded_guards = None
            elif self._guards and self._guards.pop(execution, None):
                self._encoded_guards = None

    def may_stop(self) -> bool:
        return any(self._find_guarded(group) for group in self._groups.values())

    def check(self, functions: Collection[str]) -> None:
        """Raises `ResumeError` if the user's functions in a submission are bound to hit a guard."""
        for group in self._groups.values():
            if group.is_checked or not functions or group.function not in ("", *functions):
                continue
            guarded = self._find_guarded(group)
            may_skip = self._job.script.may_skip_finished_tasks()
            # If the script itself skips finished work, the new tasks need not touch a file that only one old task
            # wrote.
            if paths := [path for path, executions in guarded.items() if len(executions) > 1 or not may_skip]:
                if group.function:
                    raise effects_of_other_tasks(paths)
            elif not may_skip and (paths := [effect.path for effect in self._cumulative_effects(group.executions)]):
                warn(
                    f"`{group.function}` has other arguments or variables than in an earlier run, whose part of "
                    f"{enumerate_files(set(paths))} stays: remove that if this run does the same work again"
                )
            group.is_checked = True

    def _cumulative_effects(self, executions: Collection[Execution]) -> list[Effect]:
        """Returns the executions' appends and updates that the files may still contain."""
        found = []
        for execution in executions:
            for effect in self._effects.of(execution):
                if not effect.is_cumulative or effect.is_rewritten_by_task:
                    continue
                if self._effects.status_of(effect) in (EffectStatus.PRESENT, EffectStatus.ALTERED):
                    found.append(effect)
        return found

    def _find_guarded(self, group: _Group) -> dict[str, list[Execution]]:
        """Returns the paths that new tasks must not add to, each with the group's executions that have added to it."""
        job = self._job
        run = self._effects.runs[group.run]
        has_other_version = run.version != job.program.version
        has_other_code = job.script.has_other_settings or (has_other_version and run.text != job.program.text)
        if run.relocation.has_moved and not job.script.may_skip_finished_tasks():
            # After the project has moved, tasks that contain absolute paths have different fingerprints.
            has_other_code = True
        guarded: dict[str, list[Execution]] = collections.defaultdict(list)
        if job.has_accepted_version or not (has_other_version or has_other_code):
            return guarded
        for effect in self._cumulative_effects(group.executions):
            # Other arguments usually mean other rows, but a second update of a file would still build on the first.
            if has_other_code or not effect.is_append:
                guarded[effect.path].append(effect.execution)
        if has_other_code and group.function != LIBRARY_FUNCTION:
            for execution in group.executions:
                for path in databases_of(execution):
                    if job.policy.databases.had_rows(path):
                        guarded[path].append(execution)
        return guarded

    def guards(self) -> bytes:
        """Returns the encoded guards for a task's save request.

        A guard no longer applies once its file has a different stamp, as when the script recreates the file.
        """
        if self._guards is None:
            self._guards = self._find_guards()
        if self._encoded_guards is None:
            guards: list[bytes] = []
            for by_path in self._guards.values():
                guards += by_path.values()
            distinct = list(dict.fromkeys(guards + self._guards_of_original))
            self._encoded_guards = b"".join(distinct[:_GUARDS_MAX])
        return self._encoded_guards

    @functools.cached_property
    def _guards_of_original(self) -> list[bytes]:
        """The guards for the files of the original project, which a copy's tasks may still name by absolute paths."""
        paths = set()
        for execution in self._job.contents.executions.values():
            relocation = self._effects.runs[execution.run].relocation
            if relocation.is_copy:
                for effect in self._effects.of(execution):
                    if effect.is_cumulative and (original := relocation.earlier_path(effect.path)) != effect.path:
                        paths.add(original)
        return [] if self._job.has_accepted_version else [stamps.guard_of(path, stamps.status(path)) for path in paths]

    def _find_guards(self) -> dict[Execution, dict[str, bytes]]:
        guarded = {}
        for group in self._groups.values():
            for path, executions in self._find_guarded(group).items():
                guarded[path] = executions[0]
        # A second change of a large input could not be repaired, so even an unedited job must not risk it.
        if not self._job.has_accepted_version:
            guarded.update(self._find_overwritten_inputs())
        guards: dict[Execution, dict[str, bytes]] = collections.defaultdict(dict)
        for path, execution in guarded.items():
            guards[execution][path] = stamps.guard_of(path, stamps.status(path))
        return guards

    def _find_overwritten_inputs(self) -> dict[str, Execution]:
        """Returns the files that a single task has updated without a backup, unless this run submits that task."""
        overwritten = {}
        for path, history in self._effects.files.items():
            if history.is_shared:
                continue
            for effect in history.effects:
                execution = effect.execution
                is_lost_input = effect.is_cumulative and not effect.is_append and not effect.can_restore
                is_unrequested = execution.run < self._job.run and not self._effects.is_requested(execution)
                if is_lost_input and is_unrequested and self._effects.status_of(effect) is EffectStatus.PRESENT:
                    overwritten[path] = execution
        return overwritten

    # The end of the job.

    def find_outputs(self) -> set[str]:
        """Returns the files that still contain output of a task that this run has never submitted."""
        paths = set()
        for execution in self._job.contents.executions.values():
            if any(self._effects.is_settled(attempt) for attempt in self._effects.attempts_of(execution)):
                continue
            for effect in self._effects.of(execution):
                history = self._effects.files[effect.path]
                if effect.after in (MISSING, FOLDER) or effect.change.operation is FileOperation.TEMPORARY:
                    continue
                if effect.is_cumulative:
                    is_left = (
                        execution not in self._effects.repeated and history.status_of(effect) is EffectStatus.PRESENT
                    )
                else:
                    # A task of this run may have written the same bytes.
                    is_left = history.stamp() == effect.after
                if is_left and not effect.is_rolled_back:
                    paths.add(effect.path)
        return paths
