"""`JobEffects`: the effects of all tasks of a job, and whether they allow a task to be skipped.

A task can be skipped if its outputs are still in place, and if its inputs are unchanged. Comparing stamps is not enough
for either, because the job's own later tasks may have overwritten, moved or appended to these files. This module uses
the history of each file to tell those changes from changes by other programs.

A skipped task *claims* its earlier execution. The run then relies on the effects of that execution, and they are not
rolled back.
"""

from __future__ import annotations

import collections
import contextlib
import math
import os
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from starling._resume.effects.effect import Effect, EffectStatus
from starling._resume.effects.history import FileHistory, have_same_version
from starling._resume.journal.contents import FileRecord, Follower
from starling._resume.journal.executions import Change, Execution, FileOperation, Rollback, Snapshot, Span
from starling._resume.journal.records import NO_KEY, RecordKind, encode_json, in_epoch
from starling._resume.journal.relocation import Relocation
from starling._resume.journal.runs import RunInfo
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING
from starling._resume.summary import enumerate_files, warn

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_ATTEMPTS: Final = 3
"""How often a status is determined again, since running tasks may change the file in the meantime."""


class JobEffects:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        contents = job.contents
        this_run = RunInfo(Relocation({}, "", None), None, None, job.started, math.inf)
        self.runs = {**contents.runs, job.run: this_run}
        self._follower = Follower(job.folder, job.run, this_run)
        self.files: dict[str, FileHistory] = {}
        self.claimed: set[Execution] = set()
        """The executions whose tasks this run has skipped."""
        self.planned: set[Execution] = set()
        """The executions that the current submission is going to claim."""
        self.repeated: set[Execution] = set()
        """The executions whose tasks this run has submitted to run again."""
        self._by_execution: dict[Execution, dict[tuple[str, FileOperation], Effect]] = {}
        self._by_folder: dict[str, list[FileHistory]] = collections.defaultdict(list)
        self._moved_folders: dict[str, Effect] = {}
        self._by_lineage: dict[bytes, list[Execution]] = collections.defaultdict(list)
        self._readers: dict[tuple[str, str], list[Execution]] = collections.defaultdict(list)
        """The executions that have read each path with each status."""
        self._accepted: set[str] = set()
        """The altered paths that do not prevent skipping. The user has been warned about each."""
        self._confirmed_altered: set[str] = set()
        """The altered paths whose change is still unexplained after waiting for this run's records."""
        self._replay(contents.file_records, contents.rollbacks)
        for execution in contents.executions.values():
            self._index(execution)

    # Records.

    def _replay(self, records: Sequence[FileRecord], rollbacks: Sequence[tuple[int, Rollback]]) -> None:
        """Applies records and rollbacks in chronological order, since a rollback shifts the earlier spans."""
        events: list[tuple[int, float, FileRecord | Rollback]] = []
        events += [(record.run, record.entry.time, record) for record in records]
        events += [(run, rollback.time, rollback) for run, rollback in rollbacks]
        for _, _, event in sorted(events, key=lambda event: event[:2]):
            if isinstance(event, FileRecord):
                self.add_record(event)
            elif event.path in self.files:
                self.files[event.path].apply(event)

    def add_record(self, record: FileRecord) -> None:
        run, execution, entry = record
        if isinstance(entry, Snapshot):
            for effect in self.on_path(execution, entry.path):
                effect.snapshot = entry
                self.files[entry.path].invalidate()
        elif isinstance(entry, Span):
            change = Change(FileOperation.APPEND, entry.path, entry.before, entry.time)
            effect = self._add_effect(execution, change, entry.path)
            self.files[entry.path].add_span(run, effect, entry)
        else:
            effect = self._add_effect(execution, entry, entry.path)
            if effect.is_append:
                self.files[entry.path].add_span(run, effect, _span_of(entry))
            if effect.is_move:
                self._add_effect(execution, entry, entry.destination)
            if effect.is_move and effect.before == FOLDER:
                self._moved_folders[entry.path] = effect

    def _add_effect(self, execution: Execution, change: Change, path: str) -> Effect:
        if path not in self.files:
            self.files[path] = FileHistory(path, self.runs)
            self._by_folder[os.path.dirname(path)].append(self.files[path])
        known = self._by_execution.setdefault(execution, {})
        if (effect := known.get((path, change.operation))) is None:
            writes = [other for other in self.on_path(execution, path) if not other.is_move]
            effect = known[path, change.operation] = Effect(execution, change, path)
            if effect.is_append and writes:
                effect.own_write = writes[0]
            self.files[path].add(effect)
        return effect

    def _index(self, execution: Execution) -> None:
        if execution in self._by_execution or databases_of(execution):
            for lineage in self._lineages_of(execution):
                self._by_lineage[lineage].append(execution)
        for key, stamp in execution.inputs.items():
            kind, path = stamps.split(key)
            if path in self.files and kind in (stamps.CONTENTS, stamps.NAMED, stamps.TREE):
                self._readers[path, stamps.project(stamps.STATUS, stamp)].append(execution)

    def _lineages_of(self, execution: Execution) -> list[bytes]:
        return [self._job.contents.lineages.get(key, key) for key in execution.tasks]

    def refresh(self) -> None:
        """Reads what the tasks of this run have done so far, so that they are not mistaken for another writer."""
        if not self._job.has_started_tasks:
            return
        # If the journal is unreachable, a later call reads the records.
        with contextlib.suppress(OSError):
            records, ended = self._follower.read()
            self._replay(records, ())
            for execution in ended:
                for path, _ in self._by_execution.get(execution, ()):
                    self.files[path].invalidate()

    def forget(self, path: str, effects: Iterable[Effect]) -> None:
        """Records that these effects are no longer there. Their tasks are never skipped."""
        self.record(describe_rollback(path, effects))

    def record(self, rollback: Rollback) -> None:
        if rollback.executions:
            self.files[rollback.path].apply(rollback)
            self._job.append(RecordKind.ROLLBACK, NO_KEY, encode_json(rollback))
            self._job.writer.flush()

    # Lookups.

    def of(self, execution: Execution) -> list[Effect]:
        return [effect for effect in self._by_execution.get(execution, {}).values() if not effect.is_void]

    def on_path(self, execution: Execution, path: str) -> list[Effect]:
        known = self._by_execution.get(execution, {})
        return [known[path, operation] for operation in FileOperation if (path, operation) in known]

    def readers_of(self, effect: Effect, stamp: str | None = None) -> list[Execution]:
        """The other executions that have read the version which this effect has left."""
        readers = self._readers.get((effect.path, stamps.project(stamps.STATUS, stamp or effect.after or "")), ())
        return [reader for reader in readers if reader is not effect.execution]

    def is_requested(self, execution: Execution) -> bool:
        """True if this run submits the execution's task, to be skipped or to run again."""
        return execution in self.claimed or execution in self.planned or execution in self.repeated

    def is_settled(self, execution: Execution) -> bool:
        """True if this run already relies on the execution's effects."""
        return execution in self.claimed or execution.run == self._job.run

    def earlier_executions(self, lineages: Iterable[bytes]) -> set[Execution]:
        """Returns the earlier executions of these tasks that this run has neither claimed nor repeated.

        A *lineage* identifies a task across runs: it is the key that the task would have had in the first run.
        """
        found: set[Execution] = set()
        if self._by_lineage:
            for lineage in lineages:
                found.update(self._by_lineage.get(lineage, ()))
        return {execution for execution in found if execution not in self.claimed and execution not in self.repeated}

    def attempts_of(self, execution: Execution) -> list[Execution]:
        """Returns the execution, and the other recorded attempts of its tasks in earlier runs."""
        attempts = [execution]
        for lineage in self._lineages_of(execution):
            attempts += self._by_lineage.get(lineage, ())
        return attempts

    def find_unfinished(self) -> list[Execution]:
        """The interrupted and failed executions, except for those whose task has succeeded in a retry."""
        unfinished = []
        for execution in self._job.contents.executions.values():
            if not any(other.is_finished and other.run >= execution.run for other in self.attempts_of(execution)):
                unfinished.append(execution)
        return unfinished

    # Outputs.

    def status_of(self, effect: Effect) -> EffectStatus:
        if effect.is_rolled_back:
            return EffectStatus.GONE
        history = self.files[effect.path]
        script = self._job.script
        if effect.is_cumulative and script.has_replaced(effect.path):
            self.forget(effect.path, [other for other in self._of_earlier_runs(history) if other.is_cumulative])
            return EffectStatus.GONE
        status = history.status_of(effect)
        if status in (EffectStatus.GONE, EffectStatus.ALTERED) and (effect.is_cumulative or history.is_shared):
            status = self._judge_with_this_run(effect, status)
        if status is EffectStatus.ALTERED and effect.is_rewritten_by_task:
            return EffectStatus.GONE
        if status is EffectStatus.ALTERED and self._may_be_region(effect) and script.may_have_recreated(effect.path):
            self.forget(effect.path, self._of_earlier_runs(history))
            return EffectStatus.GONE
        if status is EffectStatus.GONE and self._has_moved_with_folder(stamps.CONTENTS + effect.path, effect.after):
            return EffectStatus.PRESENT
        return status

    def _of_earlier_runs(self, history: FileHistory) -> list[Effect]:
        return [effect for effect in history.effects if effect.execution.run < self._job.run]

    def _may_be_region(self, effect: Effect) -> bool:
        """True if the effect may update one region of a binary file, such as an array that the script allocated."""
        is_text = effect.at_close is not None
        is_large = stamps.size_in(effect.before) > stamps.SMALL_BYTES_MAX
        return effect.is_in_place and not is_text and (is_large or self.files[effect.path].is_shared)

    def _judge_with_this_run(self, effect: Effect, status: EffectStatus) -> EffectStatus:
        """Determines the status again with the records of this run, whose tasks may have changed the file."""
        history = self.files[effect.path]
        # A task records a change before it makes it, so the records explain any stamp that was taken before them.
        for attempt in range(_ATTEMPTS if self._job.has_started_tasks else 0):
            stamp = history.stamp()
            self.refresh()
            status = history.statuses(stamp).get(effect, EffectStatus.GONE)
            if status is not EffectStatus.ALTERED or effect.path in self._confirmed_altered:
                return status
            if attempt == 0:
                self._job.await_records()
        if status is EffectStatus.ALTERED:
            self._confirmed_altered.add(effect.path)
        return status

    def find_lost_output(self, execution: Execution) -> str | None:
        """Returns the path of an output whose loss or change prevents skipping the task, or `None`."""
        for effect in self.of(execution):
            status = self.status_of(effect)
            if status is EffectStatus.SUPERSEDED:
                is_lost = self._is_version_needed(effect)
            elif status is EffectStatus.ALTERED:
                is_lost = not self.accepts_altered(effect.path)
            else:
                is_lost = status is EffectStatus.GONE
            if is_lost:
                return effect.path
        return None

    def accepts_altered(self, path: str) -> bool:
        """True if the effects of finished tasks count as present, although something else has changed the file."""
        if path not in self._accepted and (self._job.options.resume_anyway or self._job.script.has_edited(path)):
            self._accepted.add(path)
            warn(
                f"{enumerate_files([path])} has changed since finished tasks wrote to it, and they are skipped: "
                "if it has lost their part, remove it and run the program again"
            )
        return path in self._accepted

    def _is_version_needed(self, effect: Effect) -> bool:
        """True if this run may need the version of a file that a later task has replaced, as with a scratch file."""
        job = self._job
        history = self.files[effect.path]
        successor = history.successors[effect].execution
        readers = self.readers_of(effect)
        if job.script.has_read_version(effect.path, effect.after or ""):
            return True
        # A reader without a saved result runs again, and needs the version that it read before.
        if not all(self._has_result(reader) for reader in readers):
            return True
        is_same_function = successor.function == effect.execution.function
        if job.has_changes() and (readers or not is_same_function):
            return True
        if successor.run == effect.execution.run:
            return not (successor.is_finished or is_same_function)
        if history.successors[effect].is_cumulative:
            return False
        # If the effect was its run's only write to the file, a later version of the same task has replaced it.
        return sum(other.execution.run == effect.execution.run for other in history.effects) == 1

    def _has_result(self, execution: Execution) -> bool:
        keys = (in_epoch(key, epoch) for key, epoch in execution.tasks.items())
        if not (execution.is_reusable and any(key in self._job.contents.values for key in keys)):
            return False
        return all(self.status_of(effect) is not EffectStatus.GONE for effect in self.of(execution))

    def claim(self, execution: Execution) -> None:
        self.claimed.add(execution)
        self._job.files.claim(execution.outputs)
        for path, stamp in execution.outputs.items():
            # The task has found this folder, and would have created it otherwise.
            if stamp == FOLDER and path not in self.files:
                os.makedirs(path, exist_ok=True)

    # Inputs.

    def holds(self, key: str, stamp: str, reader: Execution | None = None) -> bool:
        """True if an input has this stamp, or if only the job's own later tasks have changed it."""
        kind, path = stamps.split(key)
        if reader is not None and self._is_checked_as_output(kind, path, reader):
            return True
        if stamps.are_equal(stamps.take(key, stamp), stamp) or self._has_moved_with_folder(key, stamp):
            return True
        if kind == stamps.LISTING:
            return path in self._by_folder and self._listing_before_later_tasks(path) == stamp
        if path not in self.files:
            return False
        # A file that tasks append to keeps growing, which does not invalidate tasks that only mention its path.
        if kind == stamps.NAMED and self.files[path].has_appends:
            return True
        earlier_stamps = self._earlier_stamps(self.files[path])
        return any(have_same_version(stamps.project(kind, earlier), stamp) for earlier in earlier_stamps)

    def _is_checked_as_output(self, kind: str, path: str, reader: Execution) -> bool:
        """True if the task has also changed this input, so that the status of that effect decides."""
        effects = [effect for effect in self.on_path(reader, path) if not effect.is_void]
        if kind == stamps.PREFIX:
            return any(effect.has_bytes for effect in effects) and not self.runs[reader.run].is_of_release_0_2
        return bool(effects)

    def _earlier_stamps(self, history: FileHistory) -> Iterator[str]:
        """The stamps that the path has had, newest first, back to the last effect that this run relies on."""
        statuses = history.statuses()
        for effect in reversed(history.effects):
            if statuses[effect] in (EffectStatus.PRESENT, EffectStatus.SUPERSEDED):
                if effect.after is not None:
                    yield effect.after
                if self.is_settled(effect.execution) or effect.execution in self.planned:
                    return
                yield effect.before

    def _listing_before_later_tasks(self, folder: str) -> str:
        """The stamp that the folder's listing would have without the tasks that this run has not reached."""
        added: set[str] = set()
        removed: set[str] = set()
        for history in self._by_folder[folder]:
            if earlier := list(self._earlier_stamps(history)):
                names = removed if earlier[-1] == MISSING else added
                names.add(os.path.basename(history.path))
        return stamps.of_listing(folder, added, removed)

    def _has_moved_with_folder(self, key: str, stamp: str | None) -> bool:
        """True if a task has moved a folder above the input, and the input has this stamp at its new path."""
        kind, path = stamps.split(key)
        folder = path
        while self._moved_folders and folder != "/":
            move = self._moved_folders.get(folder)
            if move is not None and not move.is_rolled_back and not os.path.lexists(folder):
                found = stamps.take(kind + move.change.destination + path[len(folder) :])
                return found != MISSING if stamp is None else stamps.are_equal(found, stamp)
            folder = os.path.dirname(folder)
        return False


def describe_rollback(path: str, effects: Iterable[Effect], cuts: Sequence[Sequence[int]] = ()) -> Rollback:
    executions = [effect.execution.id.hex() for effect in effects if not effect.is_rolled_back]
    return Rollback(path, executions, time.time(), cuts)


def databases_of(execution: Execution) -> list[str]:
    """Returns the paths of the SQLite databases that the execution has changed."""
    return [stamps.split(key)[1] for key in execution.inputs if key.startswith(stamps.DATABASE)]


def _span_of(append: Change) -> Span:
    data = append.data or b""
    offset = max(0, stamps.size_in(append.before))
    return Span(append.path, append.span_number, append.before, offset, len(data), append.time, data)
