"""`OtherTasks`: the finished tasks of earlier runs that a run does not submit again.

After an edit, nothing tells a corrected task from one for another year. So their effects are never rolled back. If they
have added to a file, and this run recognizes no task of their function, new tasks must not add to it again.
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
        """Those of which this run has submitted no task yet."""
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
            # If the script skips the old tasks, the new ones need not touch the files that only one of those has.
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
        """Their appends and updates that the files may still have."""
        found = []
        for execution in executions:
            for effect in self._effects.of(execution):
                if not effect.is_cumulative or effect.is_rewritten_by_task:
                    continue
                if self._effects.status_of(effect) in (EffectStatus.PRESENT, EffectStatus.ALTERED):
                    found.append(effect)
        return found

    def _find_guarded(self, group: _Group) -> dict[str, list[Execution]]:
        """The paths that new tasks must not add to, each with the group's executions that have."""
        job = self._job
        run = self._effects.runs[group.run]
        has_other_version = run.version != job.program.version
        has_other_code = job.script.has_other_settings or (has_other_version and run.text != job.program.text)
        if run.relocation.has_moved and not job.script.may_skip_finished_tasks():
            # Tasks that have absolute paths are other tasks now.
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
        """For a save request. A guard is void once its file has another stamp, as when the script recreates it."""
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
        """The tasks of a copied project may name the original's files by their absolute paths."""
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
        """The files without a copy that one task has updated, which this run has not submitted yet."""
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
        """The files that still have something from a task that this run has never submitted."""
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
