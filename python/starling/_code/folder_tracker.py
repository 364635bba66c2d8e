"""In the client of a local cluster: follows the program's working directory, in which its tasks run."""

from __future__ import annotations

import contextvars
import os
from collections.abc import Callable
from typing import Any, Final, TypeVar

from starling._code.imported_sources import recorder
from starling._protocol.bundle_format import Folder

_Result = TypeVar("_Result")

_earlier: Final = contextvars.ContextVar[tuple["FolderTracker", Folder | None] | None]("earlier_folder", default=None)
"""Set while calls are sent that the program has submitted earlier."""


def working_directory() -> str:
    """Returns the working directory, or an empty string if it has been deleted."""
    try:
        return os.getcwd()
    except OSError:
        return ""


class FolderTracker:
    """The processes of the cluster begin in `first_path`."""

    def __init__(self, program_id: str, first_path: str) -> None:
        self._first_path = first_path
        self._folder = Folder(program_id, 0, first_path)
        self._imports_before = self._imports_seen = recorder.import_count
        self.has_set_ups = False
        """True once a call of `run` or a plugin may have moved the processes."""

    def has_moved(self) -> bool:
        """True if the directory has changed since the last call. Each submission pays for this check."""
        try:
            path = os.getcwd()
        except OSError:
            path = ""
        if path == self._folder.path:
            return False
        self._folder = self._folder._replace(serial=self._folder.serial + 1, path=path)
        return True

    def key_salt(self) -> bytes:
        """A call with a relative path has another result in another directory, and so needs another key."""
        return b"" if self._folder.path == self._first_path else os.fsencode(self._folder.path) + b"\0"

    def for_call(self) -> Folder | None:
        """What the next call carries. `None` if the processes are in that directory anyway."""
        if (earlier := _earlier.get()) is not None and earlier[0] is self:
            return earlier[1]
        if self._imports_seen != recorder.import_count:
            self._note_imports()
        folder = self._folder
        is_first = folder.serial == 0 or (folder.path == self._first_path and not self.has_set_ups)
        return None if is_first and not folder.imports else folder

    def _note_imports(self) -> None:
        self._imports_seen = recorder.import_count
        imports = []
        for name, (number, path) in recorder.import_folders.copy().items():
            if number > self._imports_before and path != self._first_path:
                imports.append((name, path))
        self._folder = self._folder._replace(imports=tuple(imports))

    def bind(self, submit: Callable[..., _Result]) -> Callable[..., _Result]:
        """Makes the calls that `submit` sends later run in the present directory."""
        folder = self.for_call()

        def submit_from_folder(*args: Any) -> _Result:
            token = _earlier.set((self, folder))
            try:
                return submit(*args)
            finally:
                _earlier.reset(token)

        return submit_from_folder
