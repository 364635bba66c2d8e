"""Notices a script that keeps track of its own progress, and so relies on the files of finished tasks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from starling._resume.journal.executions import Operation
from starling._resume.observing import stamps
from starling._resume.observing.callers import Caller, Origin

_PATHS_MAX: Final = 100_000
_WRITES: Final = ("write", "open_for_appending", "move")


class ScriptMemory:
    """A member of `observer.scripts`. It calls `on_found` once, with a description."""

    def __init__(self, on_found: Callable[[str], object]) -> None:
        self._on_found: Callable[[str], object] | None = on_found
        self._read: set[str] = set()
        self._written: set[str] = set()

    def __call__(self, caller: Caller, action: str, name: str, *details: object) -> None:
        if self._on_found is None or caller.function is None or caller.owner is Origin.STARLING:
            return
        if action == "read":
            kind, path = stamps.split(name)
            # Libraries probe a path before they write to it.
            is_read = kind == stamps.CONTENTS or (kind in stamps.PATH_KINDS and caller.owner is Origin.USER)
            if is_read and path not in self._written and len(self._read) < _PATHS_MAX:
                self._read.add(path)
        elif action == "open_database":
            self._report(f"uses the database {name}")
        elif action == "escape" and caller.owner is Origin.USER:
            self._report(f"uses {name}")
        elif action in _WRITES:
            path = str(details[0]) if action == "move" else name
            if path in self._read or (Operation.UPDATE in details and path not in self._written):
                self._report(f"reads and then writes {path}")
            elif len(self._written) < _PATHS_MAX:
                self._written.add(path)

    def _report(self, description: str) -> None:
        on_found, self._on_found = self._on_found, None
        if on_found is not None:
            on_found(description)
