"""`Accesses`: what one execution of a task has touched so far."""

from __future__ import annotations

import contextlib
import os
import stat
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, Protocol

from starling._resume.journal.executions import LIBRARY_FUNCTION, Change, Execution, Operation, Snapshot, Span
from starling._resume.journal.records import KEY_BYTES, Kind, encode_json
from starling._resume.observing import stamps
from starling._resume.observing.appending import Appender
from starling._resume.observing.callers import Caller, CodeOrigin
from starling._resume.observing.stamps import FOLDER, MISSING
from starling._resume.summary import effects_of_other_tasks

SUBPROCESS: Final = "a subprocess"
CONNECTION: Final = "a connection"
_ENTRIES_MAX: Final = 100_000
_SNAPSHOTS_MAX: Final = 1000
"""After so many, a task's single writes are no longer stamped."""


class Recorder(Protocol):
    def log(self, kind: Kind, execution: bytes, body: bytes, is_urgent: bool = False) -> None:
        """An urgent record survives a kill right after the access, also if the journal is in an object store."""

    def begin_dataset_file(self, path: str) -> None:
        """Called before a known writer opens a local file."""


class Accesses:
    """The methods that take a caller are the actions of `observer.report`, and are called before the access.
    Only `stamp` comes after it."""

    def __init__(
        self,
        recorder: Recorder,
        receipts: bytes,
        may_keep_state: bool,
        writer_folders: Sequence[str] | None,
    ) -> None:
        self.id = os.urandom(KEY_BYTES)
        self._recorder = recorder
        self._may_keep_state = may_keep_state
        self.lock = threading.RLock()
        self._receipts = receipts
        self.has_changes = False
        self.has_updates = False
        """True if a change depends on what the file had before, other than by appending."""
        self._writer_folders = None if writer_folders is None else tuple(writer_folders)
        self.obstacle: str | None = None
        """Why the task cannot be accounted for."""
        self.guards = b""
        """The files with effects that this task might repeat. Adding to one raises `ResumeError` in the task."""
        self._inputs: dict[str, str] = {}
        self._kept: set[str] = set()
        # The stamp of each written path before the task's first change.
        self.written: dict[str, str] = {}
        self._temporary: set[str] = set()
        self._moved: list[str] = []
        self._written_whole: set[str] = set()
        self._reopened: set[str] = set()
        self._open_for_update: set[str] = set()
        self._snapshots: dict[str, Snapshot] = {}
        self._appended: dict[str, Appender] = {}
        self._named: dict[str, tuple[str, bool]] = {}
        self._databases: dict[str, tuple[Caller, dict[str, str]]] = {}
        self._tables: dict[str, set[str]] = {}
        self._shared_databases: set[str] = set()
        self._change_count = self._snapshot_count = 0
        self._has_subprocess = False

    def name_files(self, named: Mapping[str, bool]) -> None:
        """Takes the paths in the task. Native code or a subprocess may read them, or they may be open already."""
        for name, is_argument in named.items():
            path = os.path.abspath(os.path.expanduser(name))
            self._named[path] = stamps.status(path), is_argument

    def is_known_writer(self, caller: Caller) -> bool:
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
            if self.is_known_writer(caller) and name.startswith(self._writer_folders or ()):
                return
        if key not in self._inputs:
            if len(self._inputs) >= _ENTRIES_MAX:
                return self.refuse(caller, f"reads more than {_ENTRIES_MAX:,} files")
            self._inputs[key] = self._take(key) if stamp is None else stamp
        if caller.top_level is not None or kind == stamps.CODE or (self._may_keep_state and caller.function):
            self._kept.add(key)

    def follow_link(self, caller: Caller, target: str, link: str) -> None:
        """The task writes through a symbolic link, so what it has read there is the target."""
        for kind in (stamps.CONTENTS, stamps.STATUS, stamps.EXISTENCE):
            if kind + link in self._inputs:
                self._inputs.setdefault(kind + target, self._inputs.pop(kind + link))

    def _take(self, key: str) -> str:
        kind, folder = stamps.split(key)
        if kind != stamps.LISTING or not self.written:
            return stamps.take(key)
        own = {os.path.basename(it): stamp for it, stamp in self.written.items() if os.path.dirname(it) == folder}
        created = {name for name, stamp in own.items() if stamp == MISSING}
        return stamps.of_listing(folder, own.keys() - created, created)

    def write(self, caller: Caller, path: str, operation: Operation = Operation.WRITE) -> None:
        if self.is_known_writer(caller):
            return self._recorder.begin_dataset_file(path)
        if path in self.written:
            return self._reopen(path)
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
        if operation in (Operation.UPDATE, Operation.REWRITE):
            self._check_guards(path)
            self.has_updates |= stamps.size_in(before) > 0
        else:
            self._written_whole.add(path)
        if operation is Operation.UPDATE:
            self._open_for_update.add(path)
        change = Change(operation, path, before, time.time())
        if before != MISSING:
            change = change._replace(mode=stat.S_IMODE(os.stat(path).st_mode))
        if 0 <= stamps.size_in(before) <= stamps.SMALL_BYTES_MAX:
            change = change._replace(data=stamps.read_bytes(path))
        self.written[path] = before
        self._begin(caller)
        self._record(change)

    def remove(self, caller: Caller, path: str) -> None:
        if not self.is_known_writer(caller):
            self.write(caller, path)
            self._note_removal(path)

    def _note_removal(self, path: str) -> None:
        """Otherwise the user may have removed the file, which must then not come back."""
        if self.written.get(path, MISSING) != MISSING:
            self._record_snapshot(path, MISSING, False)

    def _check_guards(self, path: str) -> None:
        if self.guards and stamps.guard_of(path, stamps.status(path)) in self.guards:
            raise effects_of_other_tasks([path])

    def stamp(self, caller: Caller, path: str, is_final: bool) -> None:
        """If the task dies, this tells its version of the file from somebody else's."""
        if path not in self.written or self._is_temporary(path):
            return
        if is_final:
            self._open_for_update.discard(path)
        else:
            self._snapshot_count += 1
        if is_final or self._snapshot_count <= _SNAPSHOTS_MAX:
            self._record_snapshot(path, stamps.of_output(path), is_final)
        else:
            self._record_snapshot(path, "", False)

    def _reopen(self, path: str) -> None:
        if path in self._appended:
            self._reopened.add(path)
        if path in self._snapshots:
            self._record_snapshot(path, "", False)

    def stamp_open_files(self) -> None:
        """For what native code has written so far."""
        with self.lock:
            for path in list(self._open_for_update)[:_SNAPSHOTS_MAX]:
                if (stamp := stamps.of_output(path)) != self.written[path]:
                    self._record_snapshot(path, stamp, False)
            for appender in self._appended.values():
                appender.record_native_writes()

    def _record_snapshot(self, path: str, stamp: str, is_final: bool) -> None:
        last = self._snapshots.get(path)
        if last is None or last.stamp != stamp or last.is_final != is_final:
            self._snapshots[path] = Snapshot(path, stamp, time.time(), is_final)
            self._recorder.log(Kind.SNAPSHOT, self.id, encode_json(self._snapshots[path]))

    def make_folder(self, caller: Caller, path: str, exist_ok: bool) -> None:
        if self.is_known_writer(caller) or path in self.written:
            return
        if (before := stamps.status(path)) == FOLDER:
            self.written[path] = FOLDER
        elif before == MISSING and stamps.status(os.path.dirname(path)) == FOLDER:
            self.written[path] = MISSING
            operation = Operation.TEMPORARY if self._is_temporary(path) else Operation.WRITE
            self._begin(caller)
            self._record(Change(operation, path, MISSING, time.time(), exist_ok=exist_ok))

    def make_temporary(self, caller: Caller, path: str) -> None:
        """No other task knows this file or folder, so all that appears in it is this task's."""
        self._temporary.add(path)

    def move(self, caller: Caller, source: str, destination: str) -> None:
        if self.is_known_writer(caller):
            return self._recorder.begin_dataset_file(destination)
        if (before := stamps.of_output(source)) == MISSING:
            return
        paths = [source]
        for parent, folders, files in os.walk(source):
            paths += [os.path.join(parent, name) for name in (*folders, *files)]
        if all(self._is_own(path) or path in self._written_whole for path in paths):
            for path in paths:
                self.write(caller, destination + path[len(source) :])
                self._reopen(path)
                self._note_removal(path)
        else:
            self.read(caller, stamps.TREE + source)
            self._moved.append(destination)
            self._begin(caller)
            tree = stamps.take(stamps.TREE + source).encode() if before == FOLDER else None
            self._record(Change(Operation.MOVE, source, before, time.time(), tree, destination=destination))

    def open_for_appending(self, caller: Caller, path: str) -> Appender | None:
        """`None` for a file that the task also writes in another way."""
        if self.is_known_writer(caller):
            self._recorder.begin_dataset_file(path)
            return None
        # Others may append to a file whose header this task has written and closed.
        is_closed = path in self._snapshots and self._snapshots[path].is_final and path not in self._reopened
        if (path in self.written or self._is_own(path)) and not is_closed:
            self._reopen(path)
            return None
        if path not in self._appended:
            if stamps.status(path) == stamps.SPECIAL:
                return None
            self._check_guards(path)
            self._begin(caller)
            self._appended[path] = Appender(path, self._record)
        return self._appended[path]

    def append(self, caller: Caller, path: str, data: bytes, descriptor: int) -> None:
        if data and (appender := self.open_for_appending(caller, path)):
            appender.write(data, descriptor)

    def append_natively(self, caller: Caller, path: str, descriptor: int | None) -> None:
        if appender := self.open_for_appending(caller, path):
            appender.expect_native_writes(descriptor)

    def end_native_appends(self, caller: Caller, path: str) -> None:
        if path in self._appended:
            self._appended[path].end_native_writes()

    def _begin(self, caller: Caller) -> None:
        if not self.has_changes:
            self.has_changes = True
            self._recorder.log(
                Kind.BEGINNING, self.id, encode_json([self._receipts.hex(), caller.function or LIBRARY_FUNCTION])
            )

    def _record(self, entry: Change | Span) -> None:
        if isinstance(entry, Span):
            return self._recorder.log(Kind.SPAN, self.id, entry.encode(), is_urgent=True)
        self._change_count += 1
        can_be_repeated = entry.operation in (Operation.WRITE, Operation.TEMPORARY)
        self._recorder.log(Kind.CHANGE, self.id, entry.encode(), is_urgent=not can_be_repeated)

    def open_database(self, caller: Caller, path: str) -> None:
        self._check_guards(path)
        if path not in self._databases:
            found = stamps.of_database(path)
            self._databases[path] = caller, found
            if caller.function is not None:
                self._recorder.log(Kind.DATABASE, self.id, encode_json([path, found]))

    def open_shared_database(self, caller: Caller, path: str) -> None:
        """This connection may change any table unobserved, so a record of the other connections' would be partial."""
        self._shared_databases.add(path)

    def change_table(self, caller: Caller, path: str, table: str, keeps_rows: bool) -> None:
        self._tables.setdefault(path, set()).add(table)

    def escape(self, caller: Caller, means: str) -> None:
        """The task uses a subprocess or a connection."""
        self._has_subprocess |= means == SUBPROCESS
        if caller.top_level is not CodeOrigin.LIBRARY:
            self._inputs[f"{stamps.UNSEEN}what {_name_of(caller)} does through {means}"] = ""

    def refuse(self, caller: Caller, action: str) -> None:
        if not self.is_known_writer(caller):
            self.obstacle = self.obstacle or f"{_name_of(caller)} {action}"

    # The end of the task.

    def finish(self, syncs: bool) -> tuple[Execution, list[tuple[str, str]]]:
        """Returns the record, and the inputs that the process may have kept."""
        self._close_files()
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

    def _close_files(self) -> None:
        with self.lock:
            self._open_for_update.clear()
            for appender in self._appended.values():
                appender.end_native_writes()

    def _add_unverified_files(self) -> None:
        for path, appender in self._appended.items():
            # A client of Starling 0.2 ignores spans.
            if appender.has_spans:
                self._inputs[stamps.PREFIX + path] = stamps.take(stamps.PREFIX + path)
        for path, (caller, found) in self._databases.items():
            if stamps.of_database(path) == found:
                self._inputs.update(found)
            else:
                self._inputs[stamps.DATABASE + path] = stamps.status(path)
                self._begin(caller)
                if path in self._tables and path not in self._shared_databases:
                    self._recorder.log(Kind.TABLES, self.id, encode_json([path, sorted(self._tables[path])]))
                self.has_updates = True
                self.escape(caller, f"the database {path}")
        for path, (before, is_argument) in self._named.items():
            is_observed = stamps.CONTENTS + path in self._inputs or path in self.written or path in self._appended
            if is_observed or path in self._databases or stamps.size_in(after := stamps.status(path)) < 0:
                continue
            # The variables of a script also name flags and logs.
            if is_argument or (after == before and stamps.size_in(after) > 0):
                self._inputs[stamps.NAMED + path] = after if self._has_subprocess or before == MISSING else before


def _name_of(caller: Caller) -> str:
    return f"`{caller.function}`" if caller.function else "a library function"


def _ancestors(paths: Iterable[str]) -> Iterator[str]:
    for path in paths:
        while (parent := os.path.dirname(path)) != path:
            yield (path := parent)
