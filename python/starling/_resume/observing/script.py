"""`ScriptFiles`: what the script's own code does with local files. Starling never rolls any of that back."""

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
from starling._resume.journal.executions import Operation
from starling._resume.journal.records import digest
from starling._resume.journal.runs import CLOCK_SKEW_SECONDS
from starling._resume.observing import stamps
from starling._resume.observing.callers import Caller, CodeOrigin
from starling._resume.summary import enumerate_files, warn

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_PATHS_MAX: Final = 100_000
_LINES_MAX: Final = 20_000
"""Of so many lines that the script appends, a run records a hash."""


class ScriptFiles:
    """A member of `observer.scripts`, which is called before each access."""

    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self.has_other_settings = False
        """True if a file that it reads before its first task has changed since the job began."""
        self._probed: dict[str, int] = {}
        """How many tasks it had submitted when it first looked at each path."""
        self._listed: set[str] = set()
        self._read: set[str] = set()
        self._edited: set[str] = set()
        self._replaced: dict[str, str] = {}
        """The status of each file before the script has truncated or removed it."""
        self._appended: set[str] = set()
        self._line_count = 0
        self._is_old: dict[str, bool] = {}
        self._unwarned: set[str] = set()
        self._renamed_from: dict[str, str] = {}
        self.reset_tables: dict[str, set[str]] = {}
        """The tables that this run has dropped, updated or deleted from, by the real path of their database."""

    def __call__(self, caller: Caller, action: str, name: str, *details: object) -> None:
        if self._job.has_client:
            self._job.files.note_script_access(caller, action, name, details)
        if caller.function is None or caller.owner is CodeOrigin.STARLING:
            return
        if action == "read":
            self._note_read(caller, *stamps.split(name))
        elif action == "open_for_appending":
            self._note_append(name)
        elif action in ("write", "remove", "move"):
            self._note_write(name, is_edit=action == "write" and (name in self._read or Operation.UPDATE in details))
        elif action in ("append", "append_natively") and name in self._appended:
            self._note_lines(name, details[0])
        elif action == "change_table":
            table, keeps_rows = details
            if not keeps_rows:
                self.reset_tables.setdefault(os.path.realpath(name), set()).add(str(table))
        elif action == "open_shared_database":
            self._job.policy.databases.copy_tables(os.path.realpath(name))
        if action == "move" and len(self._renamed_from) < _PATHS_MAX:
            self._renamed_from[str(details[0])] = name
            self._note_write(str(details[0]), is_edit=details[0] in self._read)

    def _note_read(self, caller: Caller, kind: str, path: str) -> None:
        # Libraries probe a path before they write to it.
        is_read = kind in (stamps.CONTENTS, stamps.TREE) or (
            kind in stamps.PATH_KINDS and caller.owner is CodeOrigin.USER
        )
        if not is_read or len(self._probed) >= _PATHS_MAX:
            return
        self._job.policy.prepare_script_access(path, is_listing=kind in (stamps.LISTING, stamps.TREE))
        self._probed.setdefault(path, self._job.summary.tasks)
        if kind == stamps.LISTING:
            self._listed.add(path)
        if kind != stamps.CONTENTS:
            return
        if not _is_copying():
            self._read.add(path)
        # `fileinput` edits a file by renaming it, and then reading that.
        if (source := self._renamed_from.get(path)) is not None:
            self._read.add(source)
            self._replaced.pop(source, None)
        if self._job.summary.tasks:
            self._remember(f"has read {stamps.status(path)}", path)
        elif path not in self._job.effects.files and not self.writes(path):
            stamp = stamps.of_file(path)
            self.has_other_settings |= not stamps.are_equal(self._remember("starts from", path, stamp), stamp)

    def _note_write(self, path: str, is_edit: bool) -> None:
        if len(self._edited) + len(self._replaced) >= _PATHS_MAX:
            return
        self._remember("writes", path)
        if self._job.summary.tasks:
            self._remember("edits between tasks" if is_edit else "replaces between tasks", path)
        if is_edit:
            self._edited.add(path)
        else:
            self._replaced.setdefault(path, stamps.status(path))

    def _note_append(self, path: str) -> None:
        if path in self._appended or len(self._appended) >= _PATHS_MAX:
            return
        self._job.policy.prepare_script_access(path, is_listing=False)
        self._appended.add(path)
        self._remember("writes", path)
        if self._job.is_resuming and path not in self._replaced and stamps.size_in(stamps.status(path)) > 0:
            self._unwarned.add(path)
            self.warn_of_appends()

    def _note_lines(self, path: str, data: object) -> None:
        """Tasks may append to the same file, and then these lines must not count as those of another writer."""
        if isinstance(data, bytes) and data.endswith(b"\n") and self._line_count + data.count(b"\n") <= _LINES_MAX:
            for line in data.splitlines():
                self._line_count += 1
                self._remember(_verb_for_line(line), path)
        else:
            self._remember("appends unknown bytes to", path)

    def note_reset_tables(self, path: str, tables: set[str]) -> None:
        """For those that a comparison has found. Later runs get them too, where the same reset may change no row."""
        known = set(json.loads(self._recall("has reset tables of", path) or b"[]"))
        if not tables <= known:
            self._job.write_note(_note_name("has reset tables of", path), json.dumps(sorted(known | tables)).encode())
        self.reset_tables.setdefault(path, set()).update(known, tables)

    def warn_of_appends(self) -> None:
        """A skipped task returns its result again, and the script cannot tell."""
        if self._unwarned and self._job.summary.resumed:
            paths, self._unwarned = self._unwarned, set()
            warn(
                f"the script itself appends to {enumerate_files(paths)}, so rows that it adds for skipped tasks are "
                'there twice: open the file with "w" at the start of the script, or let the tasks append'
            )

    def _remember(self, verb: str, path: str, value: str = "") -> str:
        """Notes a value for later runs, unless there is one. Returns the one that counts."""
        if (known := self._recall(verb, path)) is not None:
            return known.decode()
        self._job.write_note(_note_name(verb, path), value.encode(), is_durable=False)
        return value

    def _recall(self, verb: str, path: str) -> bytes | None:
        return self._job.read_note(_note_name(verb, path))

    # Questions about any run of the job.

    def writes(self, path: str) -> bool:
        return self._recall("writes", path) is not None

    def replaces_between_tasks(self, path: str) -> bool:
        return self._recall("replaces between tasks", path) is not None

    def has_edited(self, path: str) -> bool:
        """True if it has changed the file on the basis of its contents, and nobody has done so since that run."""
        if path in self._edited:
            return True
        return self._recall("edits between tasks", path) is not None and self.is_no_newer_than_job(path)

    def has_appended(self, path: str, data: bytes) -> bool:
        """True if all these lines are recorded as the script's."""
        return all(self._recall(_verb_for_line(line), path) is not None for line in data.splitlines())

    def may_have_appended(self, path: str, is_after_finished_task: bool) -> bool:
        """True if the unknown bytes after those of a task are likely to be the script's."""
        if _is_log(path):
            return True
        # An object store gets the script's records only every few seconds.
        is_unrecorded = self.writes(path) and not self._job.writer.is_local
        is_unrecorded |= self._recall("appends unknown bytes to", path) is not None
        if is_unrecorded and (self.is_no_newer_than_job(path) or (is_after_finished_task and path in self._appended)):
            return True
        # Without the launcher, the start of the script is not observed.
        is_new_process = all(run.ended < launcher.imported_at for run in self._job.contents.runs.values())
        return is_new_process and not self._job.options.is_from_start and self.may_have_recreated(path)

    def is_no_newer_than_job(self, path: str) -> bool:
        """It keeps its first answer, since this run goes on to write to the file."""
        if path not in self._is_old:
            file, runs = stamps.FileStamp.parse(stamps.status(path)), self._job.contents.runs.values()
            self._is_old[path] = file is not None and any(run.was_alive_at(file.mtime_ns / 1e9) for run in runs)
        return self._is_old[path]

    def has_read_version(self, path: str, stamp: str) -> bool:
        return self._recall(f"has read {stamps.project(stamps.STATUS, stamp)}", path) is not None

    # Questions about this run.

    def has_replaced(self, path: str) -> bool:
        """True if it has truncated or removed the file. The status tells whether that has succeeded."""
        return path in self._replaced and self._replaced[path] != stamps.status(path)

    def may_have_recreated(self, path: str) -> bool:
        """True if the file is newer than the script, which may have allocated it in native code, or before it has
        opened the journal."""
        file = stamps.FileStamp.parse(stamps.status(path))
        started = self._job.started if self._job.options.is_from_start else launcher.imported_at
        return file is not None and started <= file.mtime_ns / 1e9 <= time.time() + CLOCK_SKEW_SECONDS

    def has_probed(self, path: str) -> bool:
        return path in self._probed

    def count_tasks_before_probe(self, path: str) -> int | None:
        return self._probed.get(path)

    def has_looked_for(self, path: str) -> bool:
        """True if it has read or tested for a file or folder, or has listed its parent."""
        return path in self._probed or os.path.dirname(path) in self._listed

    def may_skip_finished_tasks(self) -> bool:
        """True if it has looked at a file that the job writes."""
        return any(map(self.has_looked_for, list(self._job.effects.files))) or any(map(self.writes, list(self._read)))


def _verb_for_line(line: bytes) -> str:
    return f"has appended {digest(line).hex()} to"


def _is_copying() -> bool:
    """A backup does not tell the script what the file holds."""
    return any(frame.f_globals.get("__name__") == "shutil" for frame, _ in traceback.walk_stack(sys._getframe()))


def _is_log(path: str) -> bool:
    """What `logging` and the standard streams write is not observed."""
    with contextlib.suppress(OSError):
        if any(os.path.samestat(os.fstat(descriptor), os.stat(path)) for descriptor in (1, 2)):
            return True
    for logger in [logging.root, *logging.root.manager.loggerDict.values()]:
        if any(getattr(handler, "baseFilename", None) == path for handler in getattr(logger, "handlers", ())):
            return True
    return False


def _note_name(verb: str, path: str) -> str:
    """The path is relative, so that the project can move."""
    return f"the script {verb} {os.path.relpath(path)}"
