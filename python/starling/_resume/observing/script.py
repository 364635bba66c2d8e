"""Notices a script that keeps track of its own progress, and so relies on the files of finished tasks."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from starling._resume.journal.executions import Operation
from starling._resume.observing import stamps
from starling._resume.observing.callers import Caller, Origin

_PATHS_MAX: Final = 100_000
_WRITES: Final = ("write", "open_for_appending", "move")


class ScriptMemory:
    """A member of `observer.scripts`. It calls `on_found` with a description, and whether the script records its
    progress between tasks or only may do so. It reports each of the two once."""

    def __init__(self, on_found: Callable[[str, bool], object], has_tasks: Callable[[], bool]) -> None:
        self._on_found, self._has_tasks = on_found, has_tasks
        self._reported: set[bool] = set()
        self._read: set[str] = set()
        self._listed: set[str] = set()
        self._written: set[str] = set()

    def __call__(self, caller: Caller, action: str, name: str, *details: object) -> None:
        if caller.function is None or caller.owner is Origin.STARLING:
            return
        if action == "read":
            self._note_read(caller, *stamps.split(name))
        elif action == "open_database":
            self._report(f"uses the database {name}", False)
        elif action == "escape" and caller.owner is Origin.USER:
            self._report(f"uses {name}", False)
        elif action in ("remove", "move") and self._is_consumed(caller, name):
            self._report(f"{action}s {name}", True)
        elif action in _WRITES or action == "make_folder":
            self._note_write(str(details[0]) if action == "move" else name, action, Operation.UPDATE in details)

    def has_looked_for(self, path: str) -> bool:
        """True if the script has tested for a file or folder, or has listed it or its parent."""
        return path in self._read or not self._listed.isdisjoint((path, os.path.dirname(path)))

    def _note_read(self, caller: Caller, kind: str, path: str) -> None:
        # Libraries probe a path before they write to it.
        is_read = kind == stamps.CONTENTS or (kind in stamps.PATH_KINDS and caller.owner is Origin.USER)
        paths = self._listed if kind == stamps.LISTING else self._read
        if is_read and path not in self._written and len(paths) < _PATHS_MAX:
            paths.add(path)

    def _is_consumed(self, caller: Caller, path: str) -> bool:
        """Before its first task, a script only cleans up."""
        return caller.owner is Origin.USER and path not in self._written and self._has_tasks()

    def _note_write(self, path: str, action: str, is_update: bool) -> None:
        if path in self._written:
            return
        if action != "make_folder" and (path in self._read or is_update):
            self._report(f"reads and then writes {path}", self._has_tasks())
        elif (folder := os.path.dirname(path)) in self._listed and self._has_tasks():
            self._report(f"lists {folder}, and then writes to it", True)
        elif action != "make_folder" and len(self._written) < _PATHS_MAX:
            self._written.add(path)

    def _report(self, description: str, is_progress: bool) -> None:
        if self._reported.isdisjoint((is_progress, True)):
            self._reported.add(is_progress)
            self._on_found(description, is_progress)
