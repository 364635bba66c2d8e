"""`Copies`: backups of everything that a rollback removes from the user's files.

A rollback rests on the journal's evidence, which may be incomplete, so the user must be able to undo it by hand. The
folder of the backups is reported to the user, and is kept after the job has ended.
"""

from __future__ import annotations

import collections
import errno
import io
import os
import shutil
import time
from typing import IO, Final

from starling._resume.journal.folder import Folder, LocalFolder
from starling._resume.observing import stamps
from starling._resume.summary import announce, enumerate_files

_REPORT_INTERVAL_SECONDS: Final = 60.0


class Copies:
    """The backups of one run.

    A backup is stored under the file's full path, below the folder. Further backups of a path get a numbered suffix.
    """

    def __init__(self, journal: Folder) -> None:
        self.folder = journal.child(f"starling-kept-{time.strftime('%Y%m%d-%H%M%S')}-{os.urandom(2).hex()}")
        self._counts: collections.Counter[str] = collections.Counter()
        self._unreported: set[str] = set()
        self._next_report = 0.0

    def add(self, path: str, contents: IO[bytes]) -> None:
        self.folder.upload(self._reserve(path), contents)

    def take(self, path: str, source: str | None = None) -> None:
        """Moves a local file into the backups. `source` is the file's current location, if that is not `path`."""
        source = source or path
        if isinstance(self.folder, LocalFolder):
            return move_file(source, self.folder.path(self._reserve(path)))
        with io.BytesIO(os.fsencode(os.readlink(source))) if os.path.islink(source) else open(source, "rb") as file:
            self.add(path, file)
        os.remove(source)

    def _reserve(self, path: str) -> str:
        if not self._counts:
            self.folder.create()
        self._counts[path] += 1
        self._unreported.add(path)
        name = path.replace("://", "/").lstrip("/")
        return name if self._counts[path] == 1 else f"{name}.~{self._counts[path]}~"

    def report(self, is_last: bool = False) -> None:
        if self._unreported and (is_last or time.monotonic() >= self._next_report):
            paths = self._unreported
            self._unreported = set()
            self._next_report = time.monotonic() + _REPORT_INTERVAL_SECONDS
            announce(
                f"rolled back what an earlier run had written to {enumerate_files(paths)}: "
                f"copies are in {self.folder.location}"
            )


def move_file(source: str, destination: str) -> None:
    """Moves a file, and keeps its mode and modification time, even across file systems."""
    os.makedirs(os.path.dirname(destination), exist_ok=True)
    try:
        os.rename(source, destination)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        shutil.copy2(source, destination, follow_symlinks=False)
        if not os.path.islink(destination):
            stamps.sync_file(destination)
        os.remove(source)
