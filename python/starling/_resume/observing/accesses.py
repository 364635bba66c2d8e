"""`Accesses`: what one execution of a task has touched so far."""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from starling._resume.journal.executions import Change, Execution, Operation
from starling._resume.journal.records import KEY_BYTES
from starling._resume.observing import stamps
from starling._resume.observing.callers import Caller, Origin
from starling._resume.observing.stamps import FOLDER, MISSING
from starling._resume.summary import overwritten_inputs

SUBPROCESS: Final = "a subprocess"
CONNECTION: Final = "a connection"
_ENTRIES_MAX: Final = 100_000
_APPENDED_BYTES_MAX: Final = 1024 * 1024
"""What a task appends beyond this is not copied to the journal, and so is not undone."""
_APPENDS_MAX: Final = 1000


class Accesses:
    """The methods that take a caller are the actions of `observer.report`, and are called before the access."""

    def __init__(
        self, log: Callable[[bytes, Change], None], may_keep_state: bool, writer_folders: Sequence[str] | None
    ) -> None:
        self.id, self._log, self._may_keep_state = os.urandom(KEY_BYTES), log, may_keep_state
        self._writer_folders = None if writer_folders is None else tuple(writer_folders)
        self.obstacle: str | None = None
        """Why the task cannot be accounted for."""
        self.guards = b""
        """The inputs that an earlier run has overwritten. Changing one raises `ResumeError` in the task."""
        self._inputs: dict[str, str] = {}
        self._kept: set[str] = set()
        # The stamp of each written path before the task's first change.
        self.written: dict[str, str] = {}
        self._temporary: set[str] = set()
        self._moved: list[str] = []
        # Whether all bytes that the task has appended to each file are in the journal.
        self._appended: dict[str, bool] = {}
        self._named: dict[str, tuple[str, bool]] = {}
        self._databases: dict[str, tuple[Caller, dict[str, str]]] = {}
        self._change_count = self._appended_bytes = self._append_count = 0
        self._has_subprocess = False

    @property
    def has_changes(self) -> bool:
        return self._change_count > 0

    def name_files(self, named: Mapping[str, bool]) -> None:
        """Takes the paths in the task. Native code or a subprocess may read them, or they may be open already."""
        for name, is_argument in named.items():
            path = os.path.abspath(os.path.expanduser(name))
            self._named[path] = stamps.status(path), is_argument

    def _is_known_writer(self, caller: Caller) -> bool:
        return self._writer_folders is not None and caller.function is None

    def _is_own(self, path: str) -> bool:
        return self.written.get(path) == MISSING or self._is_temporary(path)

    def _is_temporary(self, path: str) -> bool:
        return bool(self._temporary) and not self._temporary.isdisjoint((path, *_ancestors([path])))

    def read(self, caller: Caller, key: str, stamp: str | None = None) -> None:
        kind, name = stamps.split(key)
        if kind in stamps.PATH_KINDS:
            if self.written.get(name, FOLDER) != FOLDER or self._is_own(name):
                return
            if self._is_known_writer(caller) and name.startswith(self._writer_folders or ()):
                return
        if key not in self._inputs:
            if len(self._inputs) >= _ENTRIES_MAX:
                return self.refuse(caller, f"reads more than {_ENTRIES_MAX:,} files")
            self._inputs[key] = self._take(key) if stamp is None else stamp
        if caller.top_level is not None or kind == stamps.CODE or (self._may_keep_state and caller.function):
            self._kept.add(key)

    def _take(self, key: str) -> str:
        kind, folder = stamps.split(key)
        if kind != stamps.LISTING or not self.written:
            return stamps.take(key)
        own = {os.path.basename(it): stamp for it, stamp in self.written.items() if os.path.dirname(it) == folder}
        created = {name for name, stamp in own.items() if stamp == MISSING}
        return stamps.of_listing(folder, own.keys() - created, created)

    def write(self, caller: Caller, path: str, operation: Operation = Operation.WRITE) -> None:
        if path in self.written or self._is_known_writer(caller):
            return
        if len(self.written) >= _ENTRIES_MAX:
            return self.refuse(caller, f"writes more than {_ENTRIES_MAX:,} files")
        if self._is_temporary(path):
            operation = Operation.TEMPORARY
        elif operation is Operation.UPDATE:
            self.read(caller, stamps.CONTENTS + path)
        elif stamps.CONTENTS + path in self._inputs:
            operation = Operation.REWRITE
        before = MISSING if self._is_own(path) else stamps.of_output(path)
        if stamps.size_in(before) < 0 and before not in (MISSING, FOLDER):
            return
        if self.guards and before != MISSING and stamps.guard_of(path, before) in self.guards:
            raise overwritten_inputs([path])
        change = Change(operation, path, before, time.time())
        if 0 <= stamps.size_in(before) <= stamps.SMALL_BYTES_MAX:
            change = change._replace(data=stamps.read_bytes(path), number=stat.S_IMODE(os.stat(path).st_mode))
        self.written[path] = before
        self._record(change)

    remove = write

    def make_folder(self, caller: Caller, path: str) -> None:
        if self._is_known_writer(caller):
            return
        if stamps.status(path) == FOLDER:
            self.written.setdefault(path, FOLDER)
        elif stamps.status(os.path.dirname(path)) == FOLDER:
            self.write(caller, path)

    def make_temporary(self, caller: Caller, path: str) -> None:
        """No other task knows this file or folder, so all that appears in it is this task's."""
        self._temporary.add(path)

    def move(self, caller: Caller, source: str, destination: str) -> None:
        if self._is_known_writer(caller) or (before := stamps.of_output(source)) == MISSING:
            return
        below = [os.path.join(it, name) for it, folders, files in os.walk(source) for name in (*folders, *files)]
        if all(map(self._is_own, (source, *below))):
            for path in (source, *below):
                self.write(caller, destination + path[len(source) :])
        else:
            self.read(caller, stamps.TREE + source)
            self._moved.append(destination)
            self._record(Change(Operation.MOVE, source, before, time.time(), destination=destination))

    def open_for_appending(self, caller: Caller, path: str) -> None:
        if path in self.written or self._is_own(path) or self._is_known_writer(caller):
            return
        if path not in self._appended and stamps.status(path) == MISSING:
            self._record_append(path, b"")
        self._appended[path] = False

    def append(self, caller: Caller, path: str, data: bytes | None) -> None:
        """Without `data`, this says that the writes to the file that was just opened will be reported."""
        if path in self.written or self._is_own(path) or self._is_known_writer(caller):
            return
        self._appended_bytes += len(data or b"")
        self._appended[path] = self._appended_bytes <= _APPENDED_BYTES_MAX and self._append_count < _APPENDS_MAX
        if data and self._appended[path]:
            self._record_append(path, data)

    def _record_append(self, path: str, data: bytes) -> None:
        self._record(Change(Operation.APPEND, path, stamps.status(path), time.time(), data, self._append_count))
        self._append_count += 1

    def _record(self, change: Change) -> None:
        self._change_count += 1
        self._log(self.id, change)

    def open_database(self, caller: Caller, path: str) -> None:
        self._databases.setdefault(path, (caller, _stamp_database(path)))

    def escape(self, caller: Caller, means: str) -> None:
        """The task uses a subprocess or a connection."""
        self._has_subprocess |= means == SUBPROCESS
        if caller.top_level is not Origin.LIBRARY:
            self._inputs[f"{stamps.UNSEEN}what {_name_of(caller)} does through {means}"] = ""

    def refuse(self, caller: Caller, action: str) -> None:
        if not self._is_known_writer(caller):
            self.obstacle = self.obstacle or f"{_name_of(caller)} {action}"

    # The end of the task.

    def finish(self, syncs: bool) -> tuple[Execution, list[tuple[str, str]]]:
        """Returns the record, and the inputs that the process may have kept."""
        outputs = {path: stamps.of_output(path) for path in (*self.written, *self._moved)}
        for path, before in self.written.items():
            if outputs[path] == before != FOLDER:
                del outputs[path]
        for path in outputs if syncs else ():
            with contextlib.suppress(OSError):
                stamps.sync_file(path)
        self._add_unverified_files()
        # Whichever task comes first creates these folders.
        folders = {*_ancestors([*outputs, *self._appended]), *(it for it in outputs if outputs[it] == FOLDER)}
        inputs = {
            key: stamp
            for key, stamp in self._inputs.items()
            if not (key.startswith((stamps.EXISTENCE, stamps.STATUS)) and key[2:] in folders)
            and not (key.startswith(stamps.STATUS) and stamps.CONTENTS + key[2:] in self._inputs)
        }
        changed = {*self.written, *self._appended}
        kept = [(key, inputs[key]) for key in self._kept if key in inputs and key[2:] not in changed]
        return Execution(inputs=inputs, outputs=outputs, change_count=self._change_count), kept

    def _add_unverified_files(self) -> None:
        for path in (path for path, is_copied in self._appended.items() if not is_copied):
            self._inputs[stamps.PREFIX + path] = stamps.take(stamps.PREFIX + path)
            self._inputs[f"{stamps.UNSEEN}whether a task appends to {path} twice"] = ""
        for path, (caller, found) in self._databases.items():
            if _stamp_database(path) == found:
                self._inputs.update(found)
            else:
                self._inputs[stamps.DATABASE + path] = stamps.status(path)
                self.escape(caller, f"the database {path}")
        for path, (before, is_argument) in self._named.items():
            is_observed = stamps.CONTENTS + path in self._inputs or path in self.written or path in self._appended
            if is_observed or path in self._databases or stamps.size_in(after := stamps.status(path)) < 0:
                continue
            # The variables of a script also name flags and logs.
            if is_argument or (after == before and stamps.size_in(after) > 0):
                self._inputs[stamps.NAMED + path] = after if self._has_subprocess or before == MISSING else before


def _stamp_database(path: str) -> dict[str, str]:
    """While another connection is open, a commit may change only the write-ahead log."""
    log = stamps.status(f"{path}-wal")
    return {stamps.STATUS + path: stamps.status(path)} | (
        {f"{stamps.STATUS}{path}-wal": log} if stamps.size_in(log) > 0 else {}
    )


def _name_of(caller: Caller) -> str:
    return f"`{caller.function}`" if caller.function else "a library function"


def _ancestors(paths: Iterable[str]) -> Iterator[str]:
    for path in paths:
        while (parent := os.path.dirname(path)) != path:
            yield (path := parent)
