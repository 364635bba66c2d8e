"""The notes that list the targets of known writers, such as `to_parquet`.

They let a later run find these targets even if it does not call the same writers.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from typing import Final

from starling._resume.effects import recovery
from starling._resume.effects.copies import Copies
from starling._resume.journal import contents
from starling._resume.journal.executions import Change, FileOperation, Span
from starling._resume.journal.folder import Folder
from starling._resume.summary import enumerate_files, warn
from starling.errors import ResumeError

# The body of a note is one of these prefixes, followed by the target's path or URL.
APPENDED: Final = b"the job has appended to "
WRITTEN: Final = b"the job has written to "


def encode(prefix: bytes, target: str) -> bytes:
    """Returns the body of the note for a target."""
    return prefix + target.encode(errors="backslashreplace")


def find(prefix: bytes, notes: Iterable[bytes]) -> list[str]:
    """Returns the targets of the notes that have this prefix."""
    return [note.removeprefix(prefix).decode(errors="replace") for note in notes if note.startswith(prefix)]


def prepare_discarding(folder: Folder, script: str | None, copies: Copies) -> None:
    """Puts back the files that a killed run has set aside, and warns of the rows that starting over would repeat."""
    # Starting over must also work for a journal that cannot be read.
    with contextlib.suppress(ResumeError, OSError, ValueError):
        saved = contents.read_job(folder, script)
        recovery.recover_files(folder, saved, copies)
        names = find(APPENDED, saved.notes.values()) + _find_appended_files(saved)
        if names:
            targets = enumerate_files(names)
            warn(f"the discarded job has appended to {targets}: unless its rows were removed, this run repeats them")


def _find_appended_files(saved: contents.Contents) -> list[str]:
    """The local files that tasks have appended to, and that still exist."""
    paths = set()
    for record in saved.file_records:
        entry = record.entry
        if isinstance(entry, Span) or (isinstance(entry, Change) and entry.operation is FileOperation.APPEND):
            paths.add(entry.path)
    return [path for path in paths if os.path.exists(path)]
