"""`Accesses`: what one execution of a task has touched so far."""

from __future__ import annotations

import contextlib
import os
import stat
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from starling._resume.journal.executions import LIBRARY_FUNCTION, Change, Execution, FileOperation, Snapshot, Span
from starling._resume.journal.records import KEY_BYTES, RecordKind, encode_json
from starling._resume.observing import stamps
from starling._resume.observing.appending import Appender
from starling._resume.observing.callers import Caller, CodeOrigin
from starling._resume.observing.stamps import FOLDER, KIND_LENGTH, MISSING
from starling._resume.summary import effects_of_other_tasks

SUBPROCESS: Final = "a subprocess"
CONNECTION: Final = "a connection"
_ENTRIES_MAX: Final = 100_000
"""A task that reads or writes more files than this runs again in each run."""
_SNAPSHOTS_MAX: Final = 1000
"""After this many snapshots, a task's files are stamped when they are closed, but no longer after each write."""
_BEING_WRITTEN: Final = ""
"""The stamp of a snapshot that says that the file is about to change, so that the previous one no longer holds."""


class Recorder(Protocol):
    def log(self, kind: RecordKind, execution: bytes, body: bytes, is_urgent: bool = False) -> None:
        """Writes a record. An urgent one survives a kill right after the access, also in an object store."""

    def begin_dataset_file(self, path: str) -> None:
        """Called before a known writer opens a local file."""


class _NamedFile(NamedTuple):
    """A path that is among a task's arguments, or among the variables of its function."""

    status_before: str
    is_argument: bool


class _OpenedDatabase(NamedTuple):
    caller: Caller
    stamps_before: dict[str, str]


class Accesses:
    """The public methods that take a `Caller` are the *actions*, which `observer.report` calls by name.

    Each action is called before its access, except `stamp`, which is called after a write.
    """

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
        """The folders of the outputs, if this is a task of a known writer."""
        self.obstacle: str | None = None
        """Why the task must run again in each run."""
        self.guards = b""
        """The hashes of the files with effects that this task might repeat. Adding to one raises `ResumeError`."""
        self._inputs: dict[str, str] = {}
        """The stamp of each input, by key."""
        self._kept: set[str] = set()
        """The keys of the inputs that the process may keep after the task, as in a module or a cache."""
        self.written: dict[str, str] = {}
        """The stamp of each written path before the task's first change."""
        self._temporary: set[str] = set()
        self._move_destinations: list[str] = []
        self._written_whole: set[str] = set()
        """The written paths whose new contents do not depend on their old ones."""
        self._reopened: set[str] = set()
        """The files that the task has appended to, and has then written in another way."""
        self._open_for_update: set[str] = set()
        self._snapshots: dict[str, Snapshot] = {}
        """The last recorded snapshot of each file."""
        self._appenders: dict[str, Appender] = {}
        self._named: dict[str, _NamedFile] = {}
        self._databases: dict[str, _OpenedDatabase] = {}
        self._changed_tables: dict[str, set[str]] = {}
        self._shared_databases: set[str] = set()
        self._change_count = 0
        self._snapshot_count = 0
        self._has_subprocess = False

    def name_files(self, named: Mapping[str, bool]) -> None:
        """Stamps the paths in a task before it runs. `named` says for each whether it is an argument.

        Native code or a subprocess may read these files unobserved, or they may be open already.
        """
        for name, is_argument in named.items():
            path = os.path.abspath(os.path.expanduser(name))
            self._named[path] = _NamedFile(stamps.status(path), is_argument)

    def is_known_writer(self, caller: Caller) -> bool:
        """True for an access by a known writer itself, and not by code of the user in the same task."""
        return self._writer_folders is not None and caller.function is None

    def _has_created(self, path: str) -> bool:
        return self.written.get(path) == MISSING or self._is_temporary(path)

    def _is_temporary(self, path: str) -> bool:
        if not self._temporary:
            return False
        return path in self._temporary or not self._temporary.isdisjoint(_ancestors([path]))

    # Reads.

    def read(self, caller: Caller, key: str, stamp: str | None = None) -> None:
        kind, name = stamps.split(key)
        if kind in stamps.PATH_KINDS:
            # What the task has written itself is not an input. A folder that existed before still is.
            is_written = name in self.written and self.written[name] != FOLDER
            if is_written or self._has_created(name):
                return
            if self.is_known_writer(caller) and name.startswith(self._writer_folders or ()):
                return
        if key not in self._inputs:
            if len(self._inputs) >= _ENTRIES_MAX:
                self.refuse(caller, f"reads more than {_ENTRIES_MAX:,} files")
                return
            self._inputs[key] = self._stamp_input(key) if stamp is None else stamp
        is_in_import = caller.top_level is not None
        if is_in_import or kind == stamps.CODE or (self._may_keep_state and caller.function):
            self._kept.add(key)

    def follow_link(self, caller: Caller, target: str, link: str) -> None:
        """The task writes through a symbolic link, so what it has read at `link` becomes an input at `target`."""
        for kind in (stamps.CONTENTS, stamps.STATUS, stamps.EXISTENCE):
            if kind + link in self._inputs:
                stamp = self._inputs.pop(kind + link)
                self._inputs.setdefault(kind + target, stamp)

    def _stamp_input(self, key: str) -> str:
        """Returns the stamp of an input. A listing is stamped as it would be without the task's own changes."""
        kind, folder = stamps.split(key)
        if kind != stamps.LISTING or not self.written:
            return stamps.take(key)
        created = set()
        existed = set()
        for path, before in self.written.items():
            if os.path.dirname(path) != folder:
                continue
            if before == MISSING:
                created.add(os.path.basename(path))
            else:
                existed.add(os.path.basename(path))
        return stamps.of_listing(folder, added=existed, removed=created)

    # Writes.

    def write(self, caller: Caller, path: str, operation: FileOperation = FileOperation.WRITE) -> None:
        if self.is_known_writer(caller):
            self._recorder.begin_dataset_file(path)
            return
        if path in self.written:
            self._reopen(path)
            return
        if len(self.written) >= _ENTRIES_MAX:
            self.refuse(caller, f"writes more than {_ENTRIES_MAX:,} files")
            return
        if self._is_temporary(path):
            operation = FileOperation.TEMPORARY
        elif operation is FileOperation.UPDATE:
            self.read(caller, stamps.CONTENTS + path)
        elif stamps.CONTENTS + path in self._inputs:
            operation = FileOperation.REWRITE
        before = MISSING if self._has_created(path) else stamps.of_output(path)
        size = stamps.size_in(before)
        if size < 0 and before not in (MISSING, FOLDER):
            # This is a symbolic link or a special file.
            return
        if operation in (FileOperation.UPDATE, FileOperation.REWRITE):
            self._check_guards(path)
            if size > 0:
                self.has_updates = True
        else:
            self._written_whole.add(path)
        if operation is FileOperation.UPDATE:
            self._open_for_update.add(path)
        # A rollback restores the mode, and the contents of a small file.
        change = Change(operation, path, before, time.time())
        if before != MISSING:
            change = change._replace(mode=stat.S_IMODE(os.stat(path).st_mode))
        if 0 <= size <= stamps.SMALL_BYTES_MAX:
            change = change._replace(data=stamps.read_bytes(path))
        self.written[path] = before
        self._record_beginning(caller)
        self._record(change)

    def remove(self, caller: Caller, path: str) -> None:
        if not self.is_known_writer(caller):
            self.write(caller, path)
            self._record_removal(path)

    def _record_removal(self, path: str) -> None:
        """Without this record, the user might have removed the file, so a rollback would not bring it back."""
        has_existed = self.written.get(path, MISSING) != MISSING
        if has_existed:
            self._record_snapshot(path, MISSING, is_final=False)

    def _check_guards(self, path: str) -> None:
        if self.guards and stamps.guard_of(path, stamps.status(path)) in self.guards:
            raise effects_of_other_tasks([path])

    def stamp(self, caller: Caller, path: str, is_final: bool) -> None:
        """Records a file's stamp after a write. If the task dies, that tells its version from somebody else's."""
        if path not in self.written or self._is_temporary(path):
            return
        if is_final:
            self._open_for_update.discard(path)
        else:
            self._snapshot_count += 1
        if is_final or self._snapshot_count <= _SNAPSHOTS_MAX:
            self._record_snapshot(path, stamps.of_output(path), is_final)
        else:
            self._record_snapshot(path, _BEING_WRITTEN, is_final=False)

    def _reopen(self, path: str) -> None:
        if path in self._appenders:
            self._reopened.add(path)
        if path in self._snapshots:
            self._record_snapshot(path, _BEING_WRITTEN, is_final=False)

    def stamp_open_files(self) -> None:
        """Records what native code has written so far to the files that are open for updates or appends."""
        with self.lock:
            for path in list(self._open_for_update)[:_SNAPSHOTS_MAX]:
                stamp = stamps.of_output(path)
                if stamp != self.written[path]:
                    self._record_snapshot(path, stamp, is_final=False)
            for appender in self._appenders.values():
                appender.record_native_writes()

    def _record_snapshot(self, path: str, stamp: str, is_final: bool) -> None:
        last = self._snapshots.get(path)
        if last is None or last.stamp != stamp or last.is_final != is_final:
            snapshot = Snapshot(path, stamp, time.time(), is_final)
            self._snapshots[path] = snapshot
            self._recorder.log(RecordKind.SNAPSHOT, self.id, encode_json(snapshot))

    def make_folder(self, caller: Caller, path: str, exist_ok: bool) -> None:
        if self.is_known_writer(caller) or path in self.written:
            return
        before = stamps.status(path)
        if before == FOLDER:
            self.written[path] = FOLDER
        elif before == MISSING and stamps.status(os.path.dirname(path)) == FOLDER:
            self.written[path] = MISSING
            operation = FileOperation.TEMPORARY if self._is_temporary(path) else FileOperation.WRITE
            self._record_beginning(caller)
            self._record(Change(operation, path, MISSING, time.time(), exist_ok=exist_ok))

    def make_temporary(self, caller: Caller, path: str) -> None:
        """No other task knows a file or folder of `tempfile`, so all that appears in it is this task's."""
        self._temporary.add(path)

    def move(self, caller: Caller, source: str, destination: str) -> None:
        if self.is_known_writer(caller):
            self._recorder.begin_dataset_file(destination)
            return
        before = stamps.of_output(source)
        if before == MISSING:
            return
        paths = [source]
        for parent, folders, files in os.walk(source):
            paths += [os.path.join(parent, name) for name in (*folders, *files)]
        if all(self._has_created(path) or path in self._written_whole for path in paths):
            # The task moves only what it has written itself, which is like writing the destination.
            for path in paths:
                self.write(caller, destination + path.removeprefix(source))
                self._reopen(path)
                self._record_removal(path)
            return
        self.read(caller, stamps.TREE + source)
        self._move_destinations.append(destination)
        self._record_beginning(caller)
        tree_stamp = stamps.take(stamps.TREE + source).encode() if before == FOLDER else None
        self._record(Change(FileOperation.MOVE, source, before, time.time(), tree_stamp, destination=destination))

    # Appends.

    def open_for_appending(self, caller: Caller, path: str) -> Appender | None:
        """Returns None if the appends need no records of their own, as for a file that the task writes as a whole."""
        if self.is_known_writer(caller):
            self._recorder.begin_dataset_file(path)
            return None
        # Others may append to a file whose header this task has written and closed.
        is_closed = path in self._snapshots and self._snapshots[path].is_final and path not in self._reopened
        if (path in self.written or self._has_created(path)) and not is_closed:
            self._reopen(path)
            return None
        if path not in self._appenders:
            if stamps.status(path) == stamps.SPECIAL:
                return None
            self._check_guards(path)
            self._record_beginning(caller)
            self._appenders[path] = Appender(path, self._record)
        return self._appenders[path]

    def append(self, caller: Caller, path: str, data: bytes, descriptor: int) -> None:
        if data and (appender := self.open_for_appending(caller, path)):
            appender.write(data, descriptor)

    def append_natively(self, caller: Caller, path: str, descriptor: int | None) -> None:
        """From now on, the task may append to the file without being observed."""
        if appender := self.open_for_appending(caller, path):
            appender.expect_native_writes(descriptor)

    def end_native_appends(self, caller: Caller, path: str) -> None:
        if path in self._appenders:
            self._appenders[path].end_native_writes()

    # Records.

    def _record_beginning(self, caller: Caller) -> None:
        """Records which task and function this execution belongs to, before its first change."""
        if not self.has_changes:
            self.has_changes = True
            body = encode_json([self._receipts.hex(), caller.function or LIBRARY_FUNCTION])
            self._recorder.log(RecordKind.BEGINNING, self.id, body)

    def _record(self, entry: Change | Span) -> None:
        if isinstance(entry, Span):
            self._recorder.log(RecordKind.SPAN, self.id, entry.encode(), is_urgent=True)
            return
        self._change_count += 1
        can_be_repeated = entry.operation in (FileOperation.WRITE, FileOperation.TEMPORARY)
        self._recorder.log(RecordKind.CHANGE, self.id, entry.encode(), is_urgent=not can_be_repeated)

    # Databases of SQLite.

    def open_database(self, caller: Caller, path: str) -> None:
        self._check_guards(path)
        if path not in self._databases:
            stamps_before = stamps.of_database(path)
            self._databases[path] = _OpenedDatabase(caller, stamps_before)
            if caller.function is not None:
                self._recorder.log(RecordKind.DATABASE, self.id, encode_json([path, stamps_before]))

    def open_shared_database(self, caller: Caller, path: str) -> None:
        """This connection may change any table unobserved, so a record of the changed tables would be incomplete."""
        self._shared_databases.add(path)

    def change_table(self, caller: Caller, path: str, table: str, keeps_rows: bool) -> None:
        self._changed_tables.setdefault(path, set()).add(table)

    # What cannot be observed.

    def escape(self, caller: Caller, means: str) -> None:
        """The task uses a subprocess, a connection or a database. A resumed run lists that as not checked."""
        if means == SUBPROCESS:
            self._has_subprocess = True
        if caller.top_level is not CodeOrigin.LIBRARY:
            self._inputs[f"{stamps.UNSEEN}what {_name_of(caller)} does through {means}"] = ""

    def refuse(self, caller: Caller, action: str) -> None:
        """Makes the task run again in each run. `action` is the reason, as a sentence without its subject."""
        if not self.is_known_writer(caller):
            self.obstacle = self.obstacle or f"{_name_of(caller)} {action}"

    # The end of the task.

    def finish(self, syncs: bool) -> tuple[Execution, list[tuple[str, str]]]:
        """Returns the task's record, and the key and stamp of each input that the process may have kept.

        With `syncs`, the outputs are first flushed to disk.
        """
        self._close_files()
        outputs = self._stamp_outputs()
        if syncs:
            for path in outputs:
                with contextlib.suppress(OSError):
                    stamps.sync_file(path)
        self._add_prefix_inputs()
        self._add_database_inputs()
        self._add_named_inputs()
        inputs = self._select_inputs(outputs)
        changed = {*self.written, *self._appenders}
        kept = []
        for key in self._kept:
            if key in inputs and key[KIND_LENGTH:] not in changed:
                kept.append((key, inputs[key]))
        return Execution(inputs=inputs, outputs=outputs, change_count=self._change_count), kept

    def _close_files(self) -> None:
        with self.lock:
            self._open_for_update.clear()
            for appender in self._appenders.values():
                appender.end_native_writes()

    def _stamp_outputs(self) -> dict[str, str]:
        """Returns the present stamps of the written paths. A file that is as it was before is left out."""
        outputs = {path: stamps.of_output(path) for path in (*self.written, *self._move_destinations)}
        for path, before in self.written.items():
            if before != FOLDER and outputs[path] == before:
                del outputs[path]
        return outputs

    def _select_inputs(self, outputs: Mapping[str, str]) -> dict[str, str]:
        """Returns the inputs without the tests for the folders of outputs, and without redundant statuses."""
        # Whichever task comes first creates these folders, so their existence must not invalidate a task.
        output_folders = set(_ancestors([*outputs, *self._appenders]))
        output_folders.update(path for path, stamp in outputs.items() if stamp == FOLDER)
        inputs = {}
        for key, stamp in self._inputs.items():
            if key.startswith((stamps.EXISTENCE, stamps.STATUS)):
                path = key[KIND_LENGTH:]
                if path in output_folders:
                    continue
                if key.startswith(stamps.STATUS) and stamps.CONTENTS + path in self._inputs:
                    continue
            inputs[key] = stamp
        return inputs

    def _add_prefix_inputs(self) -> None:
        """A client of Starling 0.2 ignores spans, so it checks the start of such a file instead."""
        for path, appender in self._appenders.items():
            if appender.has_spans:
                self._inputs[stamps.PREFIX + path] = stamps.take(stamps.PREFIX + path)

    def _add_database_inputs(self) -> None:
        """A database that has not changed is an ordinary input. Any other counts as updated by this task."""
        for path, (caller, stamps_before) in self._databases.items():
            if stamps.of_database(path) == stamps_before:
                self._inputs.update(stamps_before)
                continue
            self._inputs[stamps.DATABASE + path] = stamps.status(path)
            self._record_beginning(caller)
            if path in self._changed_tables and path not in self._shared_databases:
                tables = sorted(self._changed_tables[path])
                self._recorder.log(RecordKind.TABLES, self.id, encode_json([path, tables]))
            self.has_updates = True
            self.escape(caller, f"the database {path}")

    def _add_named_inputs(self) -> None:
        """Adds the regular files that the task names, but was not seen to open."""
        for path, (before, is_argument) in self._named.items():
            is_observed = stamps.CONTENTS + path in self._inputs or path in self.written or path in self._appenders
            if is_observed or path in self._databases:
                continue
            after = stamps.status(path)
            size = stamps.size_in(after)
            if size < 0:
                continue
            # The variables of a script also name flag files and logs, which are empty or keep changing.
            if is_argument or (after == before and size > 0):
                may_be_output = self._has_subprocess or before == MISSING
                self._inputs[stamps.NAMED + path] = after if may_be_output else before


def _name_of(caller: Caller) -> str:
    return f"`{caller.function}`" if caller.function else "a library function"


def _ancestors(paths: Iterable[str]) -> Iterator[str]:
    """Yields all folders above each of the paths."""
    for path in paths:
        while (parent := os.path.dirname(path)) != path:
            yield parent
            path = parent
