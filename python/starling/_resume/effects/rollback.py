"""`RollbackPlan`: works out how files must change so that tasks can run again without duplicating their effects.

Suppose that the tasks A, B and C have appended rows to one file, and that B has to run again. Its old rows must be
removed first::

    before the rollback     after the rollback      after B has run again

    rows of A               rows of A               rows of A
    rows of B               rows of C               rows of C
    rows of C                                       rows of B

The rollback depends on the kind of effect:

- Appended bytes are cut out. If they may include the file's header, all appends are cut out, and their tasks run again.
- A file that was updated in place is restored from the contents that the journal has saved. That also removes all later
  effects on the file, so their tasks run again too.
- A file that the task simply overwrites can stay. It is removed or restored only if the task would behave differently
  while the file is there.
- A move is reversed.
- A commit to a database cannot be rolled back.

An effect that cannot be rolled back becomes an *obstacle*, for which `check` stops the run. In some cases, where the
job is unedited and is the file's only writer, it becomes a *doubt* instead, which only causes a warning.

Planning is separate from execution, so that a run can stop before it has changed any file. No file changes before
`execute`.
"""

from __future__ import annotations

import collections
import functools
import itertools
import os
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from starling._resume.effects import actions
from starling._resume.effects.appends import AppendedBytes, Range
from starling._resume.effects.effect import Effect, EffectStatus
from starling._resume.effects.history import FileHistory, have_same_version
from starling._resume.effects.job_effects import databases_of
from starling._resume.effects.rewrites import BUFFER_BYTES
from starling._resume.journal.executions import LIBRARY_FUNCTION, Execution
from starling._resume.journal.relocation import is_within
from starling._resume.journal.runs import GRACE_SECONDS
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING
from starling._resume.summary import announce, enumerate_files, overwritten_inputs, repeated_effects
from starling.errors import ResumeError

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

OTHER_WRITER: Final = "something else has changed it since"
_NO_COPY: Final = "the journal has no copy of its earlier state"
_RELIED_ON: Final = "other tasks of this run already rely on it"
_OF_ORIGINAL: Final = "it may belong to the project of which this is a copy"
_LOST_INPUT: Final = "it is an overwritten input"


class _Step(NamedTuple):
    path: str
    effects: Sequence[Effect]
    """The effects that this step removes."""
    action: Callable[[], None] | None = None
    """`None` if the file stays as it is, and the journal only forgets the effects."""


class RollbackPlan:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self._effects = job.effects
        self.obstacles: dict[str, str] = {}
        """For each path whose effects cannot be rolled back, the reason."""
        self._doubtful: set[str] = set()
        """The paths on which an effect may be duplicated. They cause a warning, but do not stop the run."""
        self._steps: list[_Step] = []
        self._moves: list[Effect] = []
        self._after_moves: list[Effect] = []
        """The effects on paths that tasks have moved away. Their rollback is planned after the moves are reversed."""
        self._new_folders: set[tuple[Execution, str]] = set()

    def add(self, executions: Collection[Execution]) -> RollbackPlan:
        chosen: list[Effect] = []
        for execution in executions:
            effects = [effect for effect in self._effects.of(execution) if not effect.is_rolled_back]
            sources = self._add_moves(effects)
            for effect in effects:
                if effect.is_move or effect.is_rewritten_by_task:
                    continue
                if any(is_within(effect.path, source) for source in sources):
                    self._after_moves.append(effect)
                else:
                    chosen.append(effect)
            self._add_databases(execution)
        return self._add_effects(chosen)

    def _add_databases(self, execution: Execution) -> None:
        """Adds a doubt or an obstacle for each database that the execution has changed, since commits are final."""
        databases = self._job.policy.databases
        if execution.function != LIBRARY_FUNCTION:
            for path in databases_of(execution):
                if databases.had_rows(path):
                    self._add_doubt(path, execution)
        if not execution.has_ended:
            # The interrupted task may have committed. But the change may also be another task's, so it only causes a
            # warning.
            for path, found in execution.opened_databases.items():
                if databases.has_changed(path, found):
                    self._doubtful.add(path)

    def _add_effects(self, effects: Collection[Effect]) -> RollbackPlan:
        by_path: dict[str, set[Effect]] = collections.defaultdict(set)
        for effect in effects:
            by_path[effect.path].add(effect)
            if effect.after == FOLDER and effect.obstructs_repetition:
                self._new_folders.add((effect.execution, effect.path))
        # Files come before their folders.
        for path in sorted(by_path, reverse=True):
            self._add_file(self._effects.files[path], by_path[path])
        return self

    def _add_moves(self, effects: Sequence[Effect]) -> list[str]:
        """Plans to reverse the moves among one execution's effects, last first. Returns their source paths."""
        sources: list[str] = []
        arrivals = [effect for effect in effects if effect.is_arrival]
        for arrival in reversed(arrivals):
            source = arrival.change.path
            if os.path.lexists(source):
                continue
            if self._may_be_of_original(arrival):
                self.obstacles[source] = _OF_ORIGINAL
            elif self._is_as_moved(arrival, effects) or arrival.path in sources:
                self._moves.append(arrival)
                sources.append(source)
            elif any(effect.is_cumulative for effect in effects):
                # The task would fail without its input, and only after its other effects have been rolled back.
                self.obstacles[arrival.path] = OTHER_WRITER
        return sources

    def _is_as_moved(self, arrival: Effect, effects: Sequence[Effect]) -> bool:
        """True if only the task itself has changed the destination since the move."""
        change = arrival.change
        if change.before != FOLDER or not os.path.isdir(arrival.path):
            return stamps.are_equal(stamps.of_output(arrival.path), change.before)
        if change.data is None:
            # Starling 0.2 did not record a stamp of the moved folder's contents.
            return not self._is_after_run(arrival, _latest_change_below(arrival.path))
        # The task may have written into the folder after the move, so compare with the state before these writes.
        before = {}
        for effect in reversed(effects):
            if effect is not arrival and self._effects.status_of(effect) is EffectStatus.PRESENT:
                before[effect.path] = stamps.project(stamps.STATUS, effect.before)
        return stamps.of_tree(arrival.path, before) == change.data.decode()

    def _add_file(self, history: FileHistory, chosen: set[Effect]) -> None:
        """Plans the rollback of the chosen effects on one path."""
        statuses = {effect: self._effects.status_of(effect) for effect in chosen}
        if EffectStatus.ALTERED in statuses.values():
            if self._job.script.has_edited(history.path):
                self._add_doubt(history.path, next(iter(chosen)).execution)
            else:
                self.obstacles[history.path] = OTHER_WRITER
            return
        known = history.statuses()
        present = [
            effect for effect in history.effects if known[effect] in (EffectStatus.PRESENT, EffectStatus.SUPERSEDED)
        ]
        first_chosen = next((index for index, effect in enumerate(present) if effect in chosen), len(present))
        if not all(effect.is_append for effect in present[first_chosen:]):
            self._add_write(history, present, first_chosen)
        elif writers := [effect for effect in chosen if not effect.obstructs_repetition]:
            later = [effect for effect in history.effects if effect.change.time > writers[0].change.time]
            self._forget_dependents(writers[0], later)
        elif any(effect.is_append for effect in chosen):
            self._add_cut(history.locate_appends(), chosen)
        gone = [effect for effect in chosen if statuses[effect] is EffectStatus.GONE]
        if any(effect.is_in_place for effect in gone):
            # The file is back in the state before the first lost update. If only that update were forgotten, no record
            # would match the file, and it would look as if another program had changed it. So all lost updates are
            # forgotten together.
            for effect, status in list(known.items()):
                is_earlier_update = effect.is_in_place and effect.execution.run < self._job.run
                if is_earlier_update and status is EffectStatus.GONE and effect not in chosen:
                    gone.append(effect)
        self._steps.append(_Step(history.path, gone))

    # Appends.

    def _add_cut(self, appended: AppendedBytes, chosen: set[Effect]) -> None:
        """Plans to cut the chosen appends out of the file, if it is certain which bytes belong to them."""
        path = appended.path
        effects = [effect for effect in appended.ranges if effect in chosen]
        others = [effect for effect in appended.ranges if effect not in chosen and appended.ranges[effect]]
        if not effects:
            return
        if any(effect.execution.is_finished for effect in effects):
            self._forget_lost_appends(appended)
        if others and _may_have_header(appended, effects, others):
            if any(self._effects.is_settled(effect.execution) for effect in others):
                self._add_doubt(path, effects[0].execution)
                return
            # The header must come first again, so all the tasks that have appended run again.
            effects = list(appended.ranges)
            others = []
        cuts = appended.ranges_of(effects)
        unrecorded = [effect.execution for effect in effects if _may_have_unrecorded_bytes(appended, effect)]
        if unrecorded and self._effects.runs[unrecorded[0].run].was_alive_at(stamps.mtime_ns_in(appended.stamp) / 1e9):
            # The modification time shows that the unknown bytes are the killed task's. Later appends will overwrite
            # that evidence, so its effects are forgotten now.
            self._steps.append(_Step(path, [effect for effect in effects if not effect.execution.has_ended]))
            self._add_doubt(path, unrecorded[0])
            return
        if unrecorded or (cuts and self._has_unknown_bytes(appended, cuts[0].start)):
            if self._may_lack_records(effects[0]):
                self._add_doubt(path, effects[0].execution)
            else:
                self.obstacles[path] = OTHER_WRITER
        elif _are_entangled(appended, effects, others):
            self._add_doubt(path, effects[0].execution)
        else:
            cut = functools.partial(actions.cut, self._job, appended, effects)
            self._add_step(_Step(path, effects, cut if cuts else None))
            if any(effect.before == MISSING for effect in effects) and not self._may_be_of_original(effects[0]):
                self._steps.append(_Step(path, (), functools.partial(actions.remove_if_empty, path)))

    def _has_unknown_bytes(self, appended: AppendedBytes, offset: int) -> bool:
        """True if anything after the offset is recorded neither by a task nor by the script."""
        for start, end in appended.gaps:
            if end <= offset:
                continue
            data = stamps.read_bytes(appended.path, start, end - start) if end - start <= BUFFER_BYTES else None
            if data is None or not self._job.script.has_appended(appended.path, data):
                return True
        return False

    def _may_lack_records(self, effect: Effect) -> bool:
        """True if the job itself may have appended unknown bytes after the effect."""
        script = self._job.script
        run = self._effects.runs[effect.execution.run]
        if (run.has_lost_records or run.is_of_release_0_2) and script.is_no_newer_than_job(effect.path):
            return True
        return script.may_have_appended(effect.path, effect.execution.is_finished)

    def _forget_lost_appends(self, appended: AppendedBytes) -> None:
        """Forgets all appends that the file has lost. Otherwise each of their tasks would search the file again."""
        lost = []
        for effect, status in appended.statuses.items():
            if status is EffectStatus.GONE and not appended.ranges[effect] and effect.execution.run < self._job.run:
                lost.append(effect)
        self._steps.append(_Step(appended.path, lost))

    # Other writes.

    def _add_write(self, history: FileHistory, present: Sequence[Effect], index: int) -> None:
        """Rolls back `present[index]`, and with it all later effects on the file."""
        effect = present[index]
        later = present[index + 1 :]
        if effect.is_cumulative or effect.consumes_input:
            self._add_update(history, present, index)
            return
        if self._needs_rollback(effect, history.stamp()) and effect.can_restore:
            is_replaced = any(not other.is_cumulative and other.execution.is_finished for other in later)
            if not is_replaced and self._find_obstacle(history, present[index:]) is None:
                self._add_restore(history, present[index:])
                return
            # The file stays, and so the task will only append to it.
            if not is_replaced and (appends := {other for other in later if other.own_write is effect}):
                self._add_cut(history.locate_appends(), appends)
                return
        self._forget_dependents(effect, later)

    def _forget_dependents(self, effect: Effect, later: Sequence[Effect]) -> None:
        """Plans to forget a write that will be repeated, and the later effects that have built on it.

        The repeated write replaces the file, so the tasks of those later effects must run again too.
        """
        if any(other.is_cumulative or other.after == MISSING for other in later):
            unsettled = [other for other in later if not self._effects.is_settled(other.execution)]
            self._steps.append(_Step(effect.path, [effect, *unsettled]))

    def _needs_rollback(self, effect: Effect, stamp: str) -> bool:
        """False if the file can stay until the task overwrites it."""
        execution = effect.execution
        # If other tasks have read the file as a cache, it is complete, and removing it would invalidate their results.
        readers = [reader for reader in self._effects.readers_of(effect, stamp) if reader.is_finished]
        if any(reader.function == execution.function or not execution.is_finished for reader in readers):
            return False
        # A folder that the task creates can be removed only if it is empty.
        folder = effect.path
        while (folder := os.path.dirname(folder)) != "/":
            if (execution, folder) in self._new_folders:
                return True
        return effect.obstructs_repetition

    def _add_update(self, history: FileHistory, present: Sequence[Effect], index: int) -> None:
        """Plans to restore the file to a saved state from before `present[index]`, which has built on the contents."""
        effect = present[index]
        path = history.path
        stamp = history.stamp()
        # A task that has waited for a lock has recorded the state before the update of the lock's holder.
        while index > 0 and (not present[index].can_restore or present[index].before == present[index - 1].before):
            index -= 1
        affected = present[index:]
        is_recorded = any(other.after is not None and have_same_version(other.after, stamp) for other in affected)
        if not affected[0].can_restore:
            if effect.is_in_place and len(present) > 1:
                self._add_doubt(path, effect.execution)
            else:
                self.obstacles[path] = _LOST_INPUT
        elif not is_recorded and any(other.is_in_place and not other.execution.has_ended for other in affected):
            self._add_doubt(path, effect.execution)
        elif (obstacle := self._find_obstacle(history, affected)) is not None:
            self.obstacles[path] = obstacle
        else:
            self._add_restore(history, affected)

    def _find_obstacle(self, history: FileHistory, effects: Sequence[Effect]) -> str | None:
        """Returns why the file cannot be restored to its state before its last effects, or `None` if it can."""
        if any(self._effects.is_settled(effect.execution) for effect in effects):
            return _RELIED_ON
        if _show_other_writer(effects):
            return OTHER_WRITER
        if effects[-1].is_append:
            appended = history.locate_appends()
            if (ranges := appended.ranges_of(appended.ranges)) and appended.has_gap_after(ranges[0].start):
                return OTHER_WRITER
        return None

    def _add_restore(self, history: FileHistory, effects: Sequence[Effect]) -> None:
        if history.stamp() == FOLDER and not self._effects.runs[effects[0].execution.run].relocation.has_moved:
            status = os.stat(history.path)
            # The user has changed the folder's mode or owner, which the task would not restore, so the folder stays.
            if status.st_ctime > status.st_mtime and self._is_after_run(effects[0], status.st_ctime):
                return
        restore = functools.partial(actions.restore, self._job, effects, history.stamp())
        is_set_aside = history.stamp_while_aside is not None
        self._add_step(_Step(history.path, effects, None if is_set_aside else restore))

    def _add_step(self, step: _Step) -> None:
        """Adds a step, unless it may change a file of the original project from which this project was copied."""
        if step.action is None or not self._may_be_of_original(step.effects[0]):
            self._steps.append(step)
        elif any(effect.is_cumulative for effect in step.effects):
            self.obstacles[step.path] = _OF_ORIGINAL

    def _is_after_run(self, effect: Effect, time: float) -> bool:
        return time > self._effects.runs[effect.execution.run].ended + GRACE_SECONDS

    def _may_be_of_original(self, effect: Effect) -> bool:
        relocation = self._effects.runs[effect.execution.run].relocation
        return relocation.may_be_of_original(effect.path) or relocation.may_be_of_original(effect.change.path)

    def _add_doubt(self, path: str, execution: Execution) -> None:
        """Records an effect that cannot be rolled back.

        It only causes a warning if the job is unedited and is the only writer. Otherwise it is an obstacle.
        """
        if self._job.policy.databases.has_other_writer(path):
            self.obstacles[path] = OTHER_WRITER
        elif execution.is_reusable and self._job.has_changes():
            self.obstacles[path] = _NO_COPY
        else:
            self._doubtful.add(path)

    # Executing the plan.

    def check(self) -> None:
        """Raises `ResumeError` if a task would repeat an effect."""
        if self.obstacles and not self._job.options.resume_anyway:
            reason = next(iter(self.obstacles.values()))
            paths = [path for path, obstacle in self.obstacles.items() if obstacle == reason]
            raise overwritten_inputs(paths) if reason == _LOST_INPUT else repeated_effects(paths, reason)

    def execute(self) -> list[Effect]:
        """Changes the files, and returns the effects that were removed. Effects with an obstacle stay."""
        gone: list[Effect] = []
        try:
            for arrival in sorted(self._moves, key=lambda move: -move.change.time):
                # First undo what the task has written into the folder after moving it.
                gone += self._run_steps(below=f"{arrival.path}/")
                gone += self._move_back(arrival)
            self._add_effects(self._after_moves)
            gone += self._run_steps(below="/")
        except OSError as error:
            raise ResumeError(
                f"what an earlier run has written cannot be rolled back ({error}): repair that, and try again"
            ) from error
        finally:
            self._job.copies.report()
        self._job.policy.warn_of_repetition(self._doubtful)
        return gone

    def _run_steps(self, below: str) -> list[Effect]:
        due = [step for step in self._steps if step.path.startswith(below)]
        self._steps = [step for step in self._steps if not step.path.startswith(below)]
        gone: list[Effect] = []
        for step in due:
            if step.action is not None:
                step.action()
                gone += step.effects
            self._effects.forget(step.path, step.effects)
        return gone

    def _move_back(self, arrival: Effect) -> list[Effect]:
        source = arrival.change.path
        os.makedirs(os.path.dirname(source), exist_ok=True)
        os.rename(arrival.path, source)
        announce(f"moved {enumerate_files([arrival.path])} back to {enumerate_files([source])}, to repeat its task")
        self._effects.forget(arrival.path, [arrival])
        return [arrival]


def _show_other_writer(effects: Sequence[Effect]) -> bool:
    """True if the stamps of these consecutive effects on a file show that something else has written in between."""
    own = {stamps.project(stamps.STATUS, effect.at_close or effect.after or effect.before) for effect in effects}
    # If the file changed between a task's closing it and that task's end, another of the tasks must have left it in
    # that state.
    if not effects[-1].is_append:
        for effect in effects:
            if effect.is_cumulative and effect.after and stamps.project(stamps.STATUS, effect.after) not in own:
                return True
    own.add(stamps.project(stamps.STATUS, effects[0].before))
    own.update(stamps.project(stamps.STATUS, effect.snapshot.stamp) for effect in effects if effect.snapshot)
    # Each effect must begin with a state that one of them has left. An append leaves no stamp, so its size counts.
    size = max(0, stamps.size_in(effects[0].before))
    for earlier, later in itertools.pairwise(effects):
        if earlier.is_append:
            size += sum(span.length for span in earlier.spans.values())
            if not later.is_append and stamps.size_in(later.before) != size:
                return True
        else:
            size = max(0, stamps.size_in(later.before))
        if earlier.after is None or stamps.are_equal(earlier.after, later.before):
            continue
        if stamps.project(stamps.STATUS, later.before) not in own:
            return True
    return False


def _latest_change_below(folder: str) -> float:
    latest = 0.0
    for parent, _, names in os.walk(folder):
        for name in (os.curdir, *names):
            latest = max(latest, os.lstat(os.path.join(parent, name)).st_mtime)
    return latest


def _may_have_header(appended: AppendedBytes, effects: Sequence[Effect], others: Sequence[Effect]) -> bool:
    """True if the effects may include the file's header.

    The task that finds the file empty often writes a header, and would not write it again below other tasks' rows.
    """
    first = _find_first_in_file(appended, effects)
    if first is None:
        return False
    # Tasks that check for the file, or for its size, probably do so to decide about a header.
    probes = {stamps.EXISTENCE + appended.path, stamps.STATUS + appended.path}
    if any(not probes.isdisjoint(other.execution.inputs) for other in others):
        return True
    # A check by `tell` is not observed, so an extra line also counts as a header.
    return _count_lines(first) > min(_count_lines(other) for other in others)


def _find_first_in_file(appended: AppendedBytes, effects: Sequence[Effect]) -> Effect | None:
    for effect in effects:
        if any(place.start == 0 for place in appended.ranges[effect].values()):
            return effect
    return None


def _count_lines(effect: Effect) -> int:
    """Counts the lines in the recorded bytes of the effect. Binary data has none."""
    return sum(span.head.count(b"\n") for span in effect.spans.values() if b"\0" not in span.head)


def _may_have_unrecorded_bytes(appended: AppendedBytes, effect: Effect) -> bool:
    """True if the task died while native code had the file open, and unknown bytes follow the task's bytes."""
    growing = (span for span in effect.spans.values() if span.may_grow and not effect.is_truncated)
    return any(appended.has_gap_after(span.offset + span.length) for span in growing)


def _are_entangled(appended: AppendedBytes, effects: Sequence[Effect], others: Sequence[Effect]) -> bool:
    """True if the bytes to cut may include bytes of another task, or of another program that appends to the file.

    That can happen when an append by native code was only measured, from the file's size or position.
    """
    cuts = appended.ranges_of(effects)
    kept = appended.ranges_of(others)
    both = appended.ranges_of([*effects, *others])
    have_overlap = _count_bytes(both) < _count_bytes(cuts) + _count_bytes(kept)
    if have_overlap:
        return True
    for effect in effects:
        for span in effect.spans.values():
            if span.length and (span.is_by_size or (span.is_measured and len(both) > 1)):
                return True
    return False


def _count_bytes(ranges: Sequence[Range]) -> int:
    return sum(end - start for start, end in ranges)
