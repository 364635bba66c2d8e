"""A file or folder that tasks have written. The job's version is set aside, and comes back if a task is skipped."""

from __future__ import annotations

import contextlib
import errno
import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from starling._resume.journal.executions import Change, Execution, Operation
from starling._resume.journal.records import digest
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING

_CLOCK_SKEW_SECONDS: Final = 60.0
_SUFFIX: Final = ".starling-undone"


class Write(NamedTuple):
    run: int
    execution: Execution
    change: Change


class WrittenFile:
    def __init__(self, path: str, writes: Sequence[Write], aside_folder: str | None) -> None:
        self.path, self._aside_folder = path, aside_folder
        self.writes = writes = sorted(writes, key=lambda it: (it.run, it.change.time))
        versions = [it.execution.outputs[path] for it in writes if path in it.execution.outputs]
        self.original = writes[0].change
        """The change before which the path was as the job has found it."""
        for earlier, later in zip(writes, writes[1:], strict=False):  # noqa: RUF007
            is_later_run = earlier.run != later.run and earlier.execution.has_ended
            if is_later_run and not _is_among(later.change.before, versions):
                self.original = later.change
        self.found = stamps.of_output(path)
        """The stamp when this run began."""
        self.is_unfinished = not _is_among(self.found, versions) and self._may_be_unfinished()
        self.is_in_place = self.found != self.original.before and (
            self.is_unfinished or _is_among(self.found, versions)
        )
        """True while the path has a version of an earlier run that no task has claimed."""
        self._overwritten = {it.change.before[-32:]: it.change for it in writes if it.change.data is not None}
        """The small versions that later tasks have replaced, by the hash of their contents."""
        self.aside = next(filter(os.path.lexists, self._aside_paths()), None)
        """Where the version of an earlier run is, while no task has claimed it."""
        self._before_undo = stamps.of_output(self.aside) if self.aside else None

    def _may_be_unfinished(self) -> bool:
        """True if a task has died while it was writing. An older file is that of another machine."""
        began = [it.change.time for it in self.writes if it.run == self.writes[-1].run and not it.execution.has_ended]
        if not began or stamps.size_in(self.found) < 0:
            return bool(began)
        return stamps.mtime_ns_in(self.found) / 1e9 >= began[0] - _CLOCK_SKEW_SECONDS

    def _aside_paths(self) -> list[str]:
        """In the journal if that is on the same file system, and otherwise beside the file."""
        folder, name = os.path.split(self.path)
        hashed = digest(os.fsencode(self.path)).hex()
        beside = os.path.join(folder, f".{hashed if len(os.fsencode(name)) > 200 else name}{_SUFFIX}")
        return [os.path.join(self._aside_folder, hashed), beside] if self._aside_folder else [beside]

    @property
    def can_undo(self) -> bool:
        return self.original.before in (MISSING, FOLDER) or self.original.data is not None

    @property
    def is_updated(self) -> bool:
        return any(it.change.operation is Operation.UPDATE for it in self.writes)

    @property
    def is_temporary(self) -> bool:
        return self.original.operation is Operation.TEMPORARY

    @property
    def may_have_foreign_changes(self) -> bool:
        """True if a task has died while it updated an earlier file, which the user may have edited since."""
        return self.is_unfinished and self.original.data is not None and self.original.operation is not Operation.WRITE

    def is_left_in_place(self) -> bool:
        """True if nothing in this run has claimed or replaced the version of an earlier run."""
        is_file = stamps.size_in(self.found) >= 0
        now = stamps.status(self.path) if is_file else stamps.of_output(self.path)
        return self.is_in_place and now == stamps.project(stamps.STATUS, self.found)

    def undo(self) -> None:
        """Files come before their folders."""
        if not self.is_in_place or not self.can_undo:
            return
        if self.found == FOLDER:
            if os.listdir(self.path):
                return
            os.rmdir(self.path)
        elif self.found != MISSING:
            self._set_aside()
        self.is_in_place, self._before_undo = False, self.found
        if self.original.before == FOLDER:
            os.makedirs(self.path, exist_ok=True)
        elif self.original.before != MISSING:
            self._restore(self.original)

    def _set_aside(self) -> None:
        for aside in self._aside_paths():
            try:
                os.makedirs(os.path.dirname(aside), 0o700, exist_ok=True)
                os.replace(self.path, aside)
            except OSError as error:
                if error.errno != errno.EXDEV:
                    raise
            else:
                self.aside = aside
                return

    def _restore(self, change: Change) -> None:
        """Writes the small file that this change has replaced."""
        os.makedirs(os.path.dirname(self.path), exist_ok=True)
        Path(temporary := f"{self.path}{_SUFFIX}").write_bytes(change.data or b"")
        os.chmod(temporary, change.number)
        os.utime(temporary, ns=(time.time_ns(), stamps.mtime_ns_in(change.before)))
        os.replace(temporary, self.path)

    def can_become(self, stamp: str, before: str) -> bool:
        """True if a task that has turned the stamp `before` into `stamp` can be redone."""
        now = stamps.of_output(self.path)
        if stamps.are_equal(now, stamp):
            return True
        if stamp == MISSING:
            return stamps.are_equal(now, before) and now != FOLDER
        if stamp == FOLDER:
            return now == MISSING
        return now != FOLDER and (self._is_aside(stamp) or stamp[-32:] in self._overwritten)

    def _is_aside(self, stamp: str) -> bool:
        return self.aside is not None and stamps.are_equal(stamps.of_output(self.aside), stamp)

    def become(self, stamp: str) -> None:
        is_there = stamps.are_equal(stamps.of_output(self.path), stamp)
        if not is_there and self.is_left_in_place() and stamps.size_in(self.found) >= 0:
            # A later task may claim that version.
            self._set_aside()
        self.is_in_place, self._before_undo = False, None
        if stamp == FOLDER:
            os.makedirs(self.path, exist_ok=True)
        elif stamp == MISSING:
            with contextlib.suppress(FileNotFoundError):
                os.remove(self.path)
        elif self._is_aside(stamp):
            os.makedirs(os.path.dirname(self.path), exist_ok=True)
            os.replace(str(self.aside), self.path)
            self.aside = None
        elif not is_there and stamp[-32:] in self._overwritten:
            self._restore(self._overwritten[stamp[-32:]])

    def is_still_undone(self) -> bool:
        return self._before_undo is not None and stamps.are_equal(stamps.of_output(self.path), self.original.before)

    def put_back(self) -> None:
        """Reverts the undo, unless the path has changed since."""
        if self._before_undo is not None and self.is_still_undone() and self.original.before != FOLDER:
            self.become(self._before_undo)

    def discard(self) -> None:
        if self.aside is not None:
            with contextlib.suppress(FileNotFoundError):
                os.remove(self.aside)
            self.aside = None


def _is_among(stamp: str, versions: Sequence[str]) -> bool:
    return any(stamps.are_equal(stamp, version) for version in reversed(versions))
