"""`Effects`: what the tasks of earlier runs have done to local files, and what this run makes of it.

A run begins by undoing these effects, so that the script and its tasks find the files that an unbroken run would find.
A task that is skipped *claims* its effects, which are then redone. Nothing is deleted before the job has finished.
"""

from __future__ import annotations

import collections
import contextlib
import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from starling._resume.journal.contents import Contents
from starling._resume.journal.executions import Change, Execution, Operation
from starling._resume.journal.folder import Folder, LocalFolder
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING
from starling._resume.undo.appends import Append, AppendedFile
from starling._resume.undo.files import Write, WrittenFile

_ASIDE_FOLDER: Final = "undone"


class Effects:
    def __init__(self, folder: Folder, contents: Contents, log: Callable[[bytes, Change], None]) -> None:
        self._aside_folder = folder.path(_ASIDE_FOLDER) if isinstance(folder, LocalFolder) else None
        self._executions = [it for it in contents.executions.values() if it.changes or it.outputs]
        writes: dict[str, list[Write]] = collections.defaultdict(list)
        appends: dict[str, list[Append]] = collections.defaultdict(list)
        self._moves: list[tuple[Execution, Change]] = []
        for run, execution, change in contents.changes:
            if change.operation is Operation.APPEND:
                appends[change.path].append(Append(run, execution.id, change))
            elif change.operation is Operation.MOVE:
                self._moves.append((execution, change))
            else:
                writes[change.path].append(Write(run, execution, change))
        self.appended = {path: AppendedFile(path, found, log) for path, found in appends.items()}
        self.written = {path: WrittenFile(path, found, self._aside_folder) for path, found in writes.items()}
        self._by_folder: dict[str, list[str]] = collections.defaultdict(list)
        for path in self.written:
            self._by_folder[os.path.dirname(path)].append(path)
        read = {it for each in contents.executions.values() for it in each.inputs.items()} if writes else set()
        self.lost_inputs = {path: file for path, file in self.written.items() if _is_lost_input(file, read)}
        """The large inputs that the job has overwritten or removed."""
        self._moved_back: dict[Change, None] = {}
        self.claimed: set[Execution] = set()
        self.expected: set[str] = set()
        """The files to which a task of the present submission is going to append the first rows again."""
        self.planned: dict[str, str] = {}
        """The outputs of those tasks of the present submission that are to be skipped."""

    def undo(self, includes_finished: bool) -> None:
        """What a task has made of a lost input is never undone."""
        pinned = {it.execution for file in self.lost_inputs.values() for it in file.writes}
        chosen = {it for it in self._executions if (includes_finished or not it.is_reusable) and it not in pinned}
        ids = {it.id for it in chosen}
        for appended in self.appended.values():
            appended.cut(ids)
        for execution, move in sorted(self._moves, key=lambda it: -it[1].time):
            if execution in chosen and _rename(move.destination, move.path, execution.outputs.get(move.destination)):
                self._moved_back[move] = None
        for path in self.written.keys() & {*self.appended, *(it.path for it in self._moved_back)}:
            self.written[path] = WrittenFile(path, self.written[path].writes, self._aside_folder)
        for _, file in sorted(self.written.items(), reverse=True):
            is_chosen = includes_finished or file.is_unfinished or not file.writes[-1].execution.is_reusable
            if is_chosen and pinned.isdisjoint(it.execution for it in file.writes):
                file.undo()

    # Inputs.

    def holds(self, key: str, stamp: str, accepts_aside: bool = False) -> bool:
        """True if an unbroken run would find this stamp of a file or folder now."""
        kind, path = stamps.split(key)
        if kind == stamps.LISTING:
            return any(listing == stamp for listing in self._listings(path))
        if path in self.planned and kind != stamps.PREFIX:
            return stamps.are_equal(stamps.project(kind, self.planned[path]), stamp)
        if stamps.are_equal(stamps.take(key, stamp), stamp):
            return True
        if path in self.appended:
            # Such a file grows while tasks run that only name it.
            return kind == stamps.NAMED or (kind == stamps.EXISTENCE and stamp != MISSING and path in self.expected)
        if (file := self.written.get(path)) is None:
            return False
        if file.is_left_in_place():
            return stamps.are_equal(stamps.project(kind, file.original.before), stamp)
        if accepts_aside and file.aside is not None and file.is_still_undone():
            return stamps.are_equal(stamps.project(kind, stamps.of_output(file.aside)), stamp)
        return False

    def _listings(self, folder: str) -> Iterator[str]:
        """The folder as it will be, and as it would be without the files that were not undone."""
        files = [self.written[path] for path in self._by_folder.get(folder, ())]
        states = {it.path: self.planned[it.path] for it in files if it.path in self.planned}
        for _ in range(2):
            missing = {os.path.basename(path) for path, stamp in states.items() if stamp == MISSING}
            yield stamps.of_listing(folder, set(map(os.path.basename, states)) - missing, missing)
            states = {it.path: it.original.before for it in files if it.is_left_in_place()} | states

    # Outputs.

    def find_lost_output(self, execution: Execution) -> str | None:
        """A path for which the execution cannot be redone."""
        changes = {it.destination or it.path: it for it in execution.changes if it.operation is not Operation.APPEND}
        for path, stamp in execution.outputs.items():
            if (change := changes.get(path)) is None:
                is_available = stamps.status(path) in (FOLDER, MISSING)
            elif change.operation is Operation.MOVE:
                is_available = any(stamps.are_equal(stamps.of_output(it), stamp) for it in (change.path, path))
            else:
                is_available = self.written[path].can_become(stamp, change.before)
            if not is_available:
                return path
        return None

    def claim(self, execution: Execution) -> None:
        """Redoes the effects of a task that is skipped."""
        if execution in self.claimed:
            return
        self.claimed.add(execution)
        for change in execution.changes:
            if change.operation is Operation.MOVE:
                _rename(change.path, change.destination, None)
                self._moved_back.pop(change, None)
        moved = {it.destination for it in execution.changes}
        for path, stamp in sorted(execution.outputs.items()):
            if path in self.written and path not in moved:
                self.written[path].become(stamp)
                self.lost_inputs.pop(path, None)
            elif stamp == FOLDER:
                os.makedirs(path, exist_ok=True)
        for change in execution.changes:
            if change.operation is Operation.APPEND:
                self.appended[change.path].claim(execution.id, change)

    # The end of the run.

    def find_left_in_place(self) -> list[str]:
        """The files that still have what only an earlier run has written."""
        files = [path for path, file in self.written.items() if file.found != FOLDER and file.is_left_in_place()]
        return files + [path for path, file in self.appended.items() if file.has_unclaimed_bytes()]

    def find_unclaimed(self) -> list[str]:
        """The files that were undone, and that this run has not written."""
        files = (it for it in self.written.values() if it.aside is not None and not it.is_temporary)
        return [file.path for file in files if file.is_still_undone()]

    def find_unclaimed_executions(self, includes_rows: bool) -> list[Execution]:
        """The finished tasks whose effects were undone, and of which this run has repeated none."""
        paths = set(self.find_unclaimed())
        ids = {it.execution for rows in self._find_removed_rows().values() for it in rows} if includes_rows else set()
        unclaimed = (it for it in self._executions if it.is_reusable and it not in self.claimed)
        return [it for it in unclaimed if it.id in ids or not paths.isdisjoint(it.outputs)]

    def _find_removed_rows(self) -> dict[str, list[Append]]:
        """Except for those that tasks have appended again."""
        found = {}
        for path, file in self.appended.items():
            lines = set((stamps.read_bytes(path) or b"").splitlines()) if file.removed else set()
            if rows := [it for it in file.removed.values() if not lines.issuperset(it.data.splitlines())]:
                found[path] = rows
        return found

    def put_back(self) -> None:
        """For a run that ends before the job does."""
        for step in self._steps_back():
            with contextlib.suppress(OSError):
                step()

    def _steps_back(self) -> Iterable[Callable[[], object]]:
        yield from (self.written[path].put_back for path in sorted(self.written))
        while self._moved_back:
            move = self._moved_back.popitem()[0]
            yield lambda move=move: _rename(move.path, move.destination, None)  # type: ignore[misc]
        yield from (file.put_back for file in self.appended.values())

    def discard(self, keep_in: str | None) -> list[str]:
        """Removes what was undone, and returns the paths for which this run has nothing in its place. That is moved
        below the folder `keep_in`, if there is one."""
        doubtful = (it.path for it in self.written.values() if it.aside is not None and it.may_have_foreign_changes)
        unclaimed = {*self.find_unclaimed(), *doubtful}
        rows = {path: b"".join(it.data for it in found) for path, found in self._find_removed_rows().items()}
        for path in (*unclaimed, *rows) if keep_in else ():
            os.makedirs(os.path.dirname(kept := f"{keep_in}{path}"), 0o700, exist_ok=True)
            if path in unclaimed:
                shutil.move(str(self.written[path].aside), kept)
            else:
                with open(kept, "ab") as file:
                    file.write(rows[path])
        for written in self.written.values():
            written.discard()
        with contextlib.suppress(OSError):
            os.rmdir(self._aside_folder or "")
        return sorted({*unclaimed, *rows})


def _is_lost_input(file: WrittenFile, inputs: set[tuple[str, str]]) -> bool:
    if file.can_undo or not file.is_in_place:
        return False
    was_read = any((kind + file.path, file.original.before) in inputs for kind in (stamps.CONTENTS, stamps.NAMED))
    return was_read or file.found == MISSING or any(it.change.operation is not Operation.WRITE for it in file.writes)


def _rename(source: str, destination: str, stamp: str | None) -> bool:
    """Does nothing if the destination exists, or the source lacks the stamp."""
    if os.path.lexists(destination) or (found := stamps.of_output(source)) == MISSING:
        return False
    if stamp is not None and not stamps.are_equal(found, stamp):
        return False
    os.makedirs(os.path.dirname(destination), exist_ok=True)
    os.rename(source, destination)
    return True
