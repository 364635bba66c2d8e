"""`ScriptFiles`: what the script's own code does with local files. Starling never rolls any of that back.

What later runs need to know is stored in notes, whose names are sentences such as "the script writes out.csv". The
verbs of these sentences are part of the journal's format.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import sys
import time
import traceback
from typing import TYPE_CHECKING, Final

from starling._resume.hooks import launcher
from starling._resume.journal.executions import FileOperation
from starling._resume.journal.records import digest
from starling._resume.journal.runs import CLOCK_SKEW_SECONDS
from starling._resume.observing import stamps
from starling._resume.observing.callers import Caller, CodeOrigin
from starling._resume.summary import enumerate_files, warn

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_PATHS_MAX: Final = 100_000
_LINES_MAX: Final = 20_000
"""A run records a hash of each line that the script appends, up to this many lines."""

# The verbs of notes.
_WRITES: Final = "writes"
_STARTS_FROM: Final = "starts from"
_EDITS_BETWEEN_TASKS: Final = "edits between tasks"
_REPLACES_BETWEEN_TASKS: Final = "replaces between tasks"
_APPENDS_UNKNOWN_BYTES: Final = "appends unknown bytes to"
_HAS_RESET_TABLES: Final = "has reset tables of"


class ScriptFiles:
    """A member of `observer.scripts`, and so is called before each access of the script."""

    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self.has_other_settings = False
        """True if a file that the script reads before its first task has changed since the job began."""
        self._probed: dict[str, int] = {}
        """For each path, how many tasks the script had submitted when it first looked at it."""
        self._listed: set[str] = set()
        self._read: set[str] = set()
        self._edited: set[str] = set()
        """The files that the script has updated in place, or has written after reading them."""
        self._replaced: dict[str, str] = {}
        """The status of each file before the script has truncated or removed it."""
        self._appended: set[str] = set()
        self._line_count = 0
        self._is_no_newer_than_job: dict[str, bool] = {}
        self._unwarned_appends: set[str] = set()
        self._renamed_from: dict[str, str] = {}
        """The source of each rename, by its destination."""
        self.reset_tables: dict[str, set[str]] = {}
        """The tables that this run has dropped, updated or deleted from, by the real path of their database."""

    def __call__(self, caller: Caller, action: str, name: str, *details: object) -> None:
        """Takes the name and the arguments of an action of `Accesses`."""
        if self._job.has_client:
            self._job.files.note_script_access(caller, action, name, details)
        if caller.function is None or caller.owner is CodeOrigin.STARLING:
            return
        if action == "read":
            kind, path = stamps.split(name)
            self._note_read(caller, kind, path)
        elif action == "open_for_appending":
            self._note_append(name)
        elif action == "write":
            self._note_write(name, is_edit=name in self._read or FileOperation.UPDATE in details)
        elif action == "remove":
            self._note_write(name, is_edit=False)
        elif action == "move":
            self._note_move(name, destination=str(details[0]))
        elif action in ("append", "append_natively") and name in self._appended:
            self._note_lines(name, details[0])
        elif action == "change_table":
            table, keeps_rows = details
            if not keeps_rows:
                self.reset_tables.setdefault(os.path.realpath(name), set()).add(str(table))
        elif action == "open_shared_database":
            self._job.policy.databases.copy_tables(os.path.realpath(name))

    def _note_read(self, caller: Caller, kind: str, path: str) -> None:
        reads_contents = kind in (stamps.CONTENTS, stamps.TREE)
        # Libraries probe a path before they write to it, so only the probes of the user's own code count.
        is_probe_by_user = kind in stamps.PATH_KINDS and caller.owner is CodeOrigin.USER
        if not (reads_contents or is_probe_by_user) or len(self._probed) >= _PATHS_MAX:
            return
        self._job.policy.prepare_script_access(path, is_listing=kind in (stamps.LISTING, stamps.TREE))
        self._probed.setdefault(path, self._job.summary.tasks)
        if kind == stamps.LISTING:
            self._listed.add(path)
        elif kind == stamps.CONTENTS:
            self._note_contents_read(path)

    def _note_contents_read(self, path: str) -> None:
        # Making a backup does not tell the script what the file holds.
        if not _is_in_shutil():
            self._read.add(path)
        # `fileinput` edits a file by renaming it, and then reading it under the new name.
        source = self._renamed_from.get(path)
        if source is not None:
            self._read.add(source)
            self._replaced.pop(source, None)
        if self._job.summary.tasks:
            self._remember(_verb_for_version(stamps.status(path)), path)
        elif path not in self._job.effects.files and not self.writes(path):
            # A file that the script reads before its first task, and that the job does not write, may hold settings.
            stamp = stamps.of_file(path)
            first_stamp = self._remember(_STARTS_FROM, path, stamp)
            if not stamps.are_equal(first_stamp, stamp):
                self.has_other_settings = True

    def _note_write(self, path: str, is_edit: bool) -> None:
        if len(self._edited) + len(self._replaced) >= _PATHS_MAX:
            return
        self._remember(_WRITES, path)
        if self._job.summary.tasks:
            self._remember(_EDITS_BETWEEN_TASKS if is_edit else _REPLACES_BETWEEN_TASKS, path)
        if is_edit:
            self._edited.add(path)
        else:
            self._replaced.setdefault(path, stamps.status(path))

    def _note_move(self, source: str, destination: str) -> None:
        self._note_write(source, is_edit=False)
        if len(self._renamed_from) < _PATHS_MAX:
            self._renamed_from[destination] = source
            self._note_write(destination, is_edit=destination in self._read)

    def _note_append(self, path: str) -> None:
        if path in self._appended or len(self._appended) >= _PATHS_MAX:
            return
        self._job.policy.prepare_script_access(path, is_listing=False)
        self._appended.add(path)
        self._remember(_WRITES, path)
        if self._job.is_resuming and path not in self._replaced and stamps.size_in(stamps.status(path)) > 0:
            self._unwarned_appends.add(path)
            self.warn_of_appends()

    def _note_lines(self, path: str, data: object) -> None:
        """Records the lines that the script appends. For an append by native code, `data` is not bytes.

        Tasks may append to the same file, and then these lines must not count as those of another writer.
        """
        if isinstance(data, bytes) and data.endswith(b"\n") and self._line_count + data.count(b"\n") <= _LINES_MAX:
            for line in data.splitlines():
                self._line_count += 1
                self._remember(_verb_for_line(line), path)
        else:
            self._remember(_APPENDS_UNKNOWN_BYTES, path)

    def note_reset_tables(self, path: str, tables: set[str]) -> None:
        """Adds the reset tables that a comparison of rows has found.

        They are also recorded for later runs, in which the same reset may change no row.
        """
        known = set(json.loads(self._recall(_HAS_RESET_TABLES, path) or b"[]"))
        if not tables <= known:
            note = json.dumps(sorted(known | tables)).encode()
            self._job.write_note(_note_name(_HAS_RESET_TABLES, path), note)
        self.reset_tables.setdefault(path, set()).update(known, tables)

    def warn_of_appends(self) -> None:
        """Warns of the script's appends once a task has been skipped. The script gets its result as if it had run."""
        if self._unwarned_appends and self._job.summary.resumed:
            paths = self._unwarned_appends
            self._unwarned_appends = set()
            warn(
                f"the script itself appends to {enumerate_files(paths)}, so rows that it adds for skipped tasks are "
                'there twice: open the file with "w" at the start of the script, or let the tasks append'
            )

    def _remember(self, verb: str, path: str, value: str = "") -> str:
        """Writes a note for later runs, unless it exists already. Returns the value that the note then has."""
        known = self._recall(verb, path)
        if known is not None:
            return known.decode()
        self._job.write_note(_note_name(verb, path), value.encode(), is_durable=False)
        return value

    def _recall(self, verb: str, path: str) -> bytes | None:
        return self._job.read_note(_note_name(verb, path))

    # What the script has done in any run of the job.

    def writes(self, path: str) -> bool:
        return self._recall(_WRITES, path) is not None

    def replaces_between_tasks(self, path: str) -> bool:
        return self._recall(_REPLACES_BETWEEN_TASKS, path) is not None

    def has_edited(self, path: str) -> bool:
        """True if the script has changed the file on the basis of its contents, and nobody has changed it since."""
        if path in self._edited:
            return True
        return self._recall(_EDITS_BETWEEN_TASKS, path) is not None and self.is_no_newer_than_job(path)

    def has_appended(self, path: str, data: bytes) -> bool:
        """True if all these lines are recorded as the script's."""
        return all(self._recall(_verb_for_line(line), path) is not None for line in data.splitlines())

    def may_have_appended(self, path: str, is_after_finished_task: bool) -> bool:
        """True if the unknown bytes after those of a task are likely to be the script's."""
        if _is_log(path):
            return True
        # An object store gets the script's records only every few seconds.
        may_have_lost_records = self.writes(path) and not self._job.writer.is_local
        appends_unknown_bytes = self._recall(_APPENDS_UNKNOWN_BYTES, path) is not None
        if may_have_lost_records or appends_unknown_bytes:
            if self.is_no_newer_than_job(path):
                return True
            if is_after_finished_task and path in self._appended:
                return True
        # Without the launcher, the start of the script is not observed.
        is_new_process = all(run.ended < launcher.imported_at for run in self._job.contents.runs.values())
        return is_new_process and not self._job.options.is_from_start and self.may_have_recreated(path)

    def is_no_newer_than_job(self, path: str) -> bool:
        """True if the file was last modified during an earlier run.

        The first answer is kept, since this run goes on to write to the file.
        """
        if path not in self._is_no_newer_than_job:
            modified = _modification_time(path)
            runs = self._job.contents.runs.values()
            self._is_no_newer_than_job[path] = modified is not None and any(run.was_alive_at(modified) for run in runs)
        return self._is_no_newer_than_job[path]

    def has_read_version(self, path: str, stamp: str) -> bool:
        status = stamps.project(stamps.STATUS, stamp)
        return self._recall(_verb_for_version(status), path) is not None

    # What the script has done in this run.

    def has_replaced(self, path: str) -> bool:
        """True if the script has truncated or removed the file. A changed status shows that the call has succeeded."""
        return path in self._replaced and self._replaced[path] != stamps.status(path)

    def may_have_recreated(self, path: str) -> bool:
        """True if the file was modified after the script started.

        The script may have created it unobserved: in native code, or before it opened the journal.
        """
        modified = _modification_time(path)
        started = self._job.started if self._job.options.is_from_start else launcher.imported_at
        return modified is not None and started <= modified <= time.time() + CLOCK_SKEW_SECONDS

    def has_probed(self, path: str) -> bool:
        return path in self._probed

    def count_tasks_before_probe(self, path: str) -> int | None:
        return self._probed.get(path)

    def has_looked_for(self, path: str) -> bool:
        """True if the script has read or tested for a file or folder, or has listed its parent."""
        return path in self._probed or os.path.dirname(path) in self._listed

    def may_skip_finished_tasks(self) -> bool:
        """True if the script has looked at a file that its tasks write, or has read one that it writes itself."""
        if any(self.has_looked_for(path) for path in list(self._job.effects.files)):
            return True
        return any(self.writes(path) for path in list(self._read))


def _modification_time(path: str) -> float | None:
    """Returns None unless this is a regular file."""
    stamp = stamps.FileStamp.parse(stamps.status(path))
    return None if stamp is None else stamp.mtime_ns / 1e9


def _verb_for_version(status: str) -> str:
    return f"has read {status}"


def _verb_for_line(line: bytes) -> str:
    return f"has appended {digest(line).hex()} to"


def _is_in_shutil() -> bool:
    return any(frame.f_globals.get("__name__") == "shutil" for frame, _ in traceback.walk_stack(sys._getframe()))


def _is_log(path: str) -> bool:
    """True if stdout, stderr or a handler of `logging` writes to this file. Those writes are not observed."""
    with contextlib.suppress(OSError):
        for descriptor in (1, 2):
            if os.path.samestat(os.fstat(descriptor), os.stat(path)):
                return True
    for logger in [logging.root, *logging.root.manager.loggerDict.values()]:
        for handler in getattr(logger, "handlers", ()):
            if getattr(handler, "baseFilename", None) == path:
                return True
    return False


def _note_name(verb: str, path: str) -> str:
    """The path is relative, so that the project can move."""
    return f"the script {verb} {os.path.relpath(path)}"
