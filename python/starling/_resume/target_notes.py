"""The notes that name the targets of known writers, for a run that does not make the same calls."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from typing import Final

from starling._resume.effects import recovery
from starling._resume.effects.copies import Copies
from starling._resume.journal import contents
from starling._resume.journal.executions import Change, Operation, Span
from starling._resume.journal.folder import Folder
from starling._resume.summary import enumerate_files, warn
from starling.errors import ResumeError

APPENDED: Final = b"the job has appended to "
WRITTEN: Final = b"the job has written to "


def encode(prefix: bytes, target: str) -> bytes:
    return prefix + target.encode(errors="backslashreplace")


def find(prefix: bytes, notes: Iterable[bytes]) -> list[str]:
    return [note.removeprefix(prefix).decode(errors="replace") for note in notes if note.startswith(prefix)]


def prepare_discarding(folder: Folder, script: str | None, copies: Copies) -> None:
    """Puts back the files that a killed run has set aside, and warns of the rows that starting over would repeat."""
    # Starting over must also work for a journal that cannot be read.
    with contextlib.suppress(ResumeError, OSError, ValueError):
        job = contents.read_job(folder, script)
        recovery.recover_files(folder, job, copies)
        appended = set()
        for _, _, entry in job.file_records:
            if isinstance(entry, Span) or (isinstance(entry, Change) and entry.operation is Operation.APPEND):
                appended.add(entry.path)
        if names := [*find(APPENDED, job.notes.values()), *filter(os.path.exists, appended)]:
            targets = enumerate_files(names)
            warn(f"the discarded job has appended to {targets}: unless its rows were removed, this run repeats them")
