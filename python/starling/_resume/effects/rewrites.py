"""Replaces the end of a file in place, in a way that the next run can complete if this run is killed.

Writing a new file and renaming it would be atomic, but would change the file's inode and owner. So the file is
truncated and appended to, and the change is first written ahead to the journal. That *intent* file has a line of JSON,
followed by the new end of the file. It exists only during the change.
"""

from __future__ import annotations

import io
import os
import shutil
import tempfile
from typing import IO, TYPE_CHECKING, Final

from starling._resume.effects.copies import Copies
from starling._resume.journal.contents import Contents
from starling._resume.journal.executions import Rollback
from starling._resume.journal.folder import Folder
from starling._resume.journal.records import NO_KEY, RecordKind, encode_json
from starling._resume.journal.writer import Destination, Writer
from starling._resume.observing import stamps
from starling._resume.summary import repeated_effects

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

BUFFER_BYTES: Final = 16 * 1024 * 1024
_INTENT: Final = "{}.intent"


def replace_end(job: JournalRun, rollback: Rollback, found: str, start: int, end: IO[bytes]) -> None:
    """Replaces the file's bytes from the offset `start` with `end`. It keeps its inode, mode and owner.

    Raises `ResumeError` if the file no longer has the stamp `found`.
    """
    name = _INTENT.format(job.run)
    with tempfile.SpooledTemporaryFile(BUFFER_BYTES) as intent:
        intent.write(encode_json([rollback, stamps.project(stamps.STATUS, found), start]) + b"\n")
        shutil.copyfileobj(end, intent)
        intent.seek(0)
        job.folder.upload(name, intent)
    end.seek(0)
    with open(os.open(rollback.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "ab") as file:
        check_unchanged(rollback.path, found)
        if found == stamps.MISSING and file.tell():
            raise repeated_effects([rollback.path], "something else has created it")
        file.truncate(start)
        _append_durably(end, file)
    job.effects.record(rollback)
    job.writer.sync()
    job.folder.remove([name])


def complete_interrupted(folder: Folder, contents: Contents, copies: Copies) -> None:
    """Completes a `replace_end` during which the last run was killed.

    If another program has written to the file since, the file is left unchanged, and its missing end is saved among the
    backups.
    """
    run = contents.last_run
    name = _INTENT.format(run)
    if run not in contents.runs or not folder.has(name):
        return
    (intent,) = folder.read_all([name])
    if intent is None:
        raise OSError(f"{name} cannot be read")
    header, has_header, end = intent.partition(b"\n")
    if has_header:
        relocation = contents.runs[run].relocation
        fields, found, start = relocation.load(header)
        rollback = Rollback(*fields)
        path = rollback.path
        has_begun = stamps.status(path) != found
        has_finished = (run, rollback) in contents.rollbacks
        if has_begun and not has_finished:
            if not relocation.may_be_of_original(path) and _complete(path, start, end):
                contents.rollbacks.append((run, rollback))
                writer = Writer(Destination(folder.location, run, None), lambda reason: None)
                writer.append(RecordKind.ROLLBACK, NO_KEY, encode_json(rollback))
                writer.end_segment()
            else:
                copies.add(path, io.BytesIO(end))
    folder.remove([name])


def _complete(path: str, start: int, end: bytes) -> bool:
    """Appends the rest of `end`, if the file has a prefix of `end` from `start` on. Returns whether that is so."""
    written = stamps.read_bytes(path, start, len(end) + 1)
    if written is None or os.path.getsize(path) < start or not end.startswith(written):
        return False
    with open(path, "ab") as file:
        _append_durably(io.BytesIO(end[len(written) :]), file)
    return True


def _append_durably(source: IO[bytes], file: IO[bytes]) -> None:
    shutil.copyfileobj(source, file, BUFFER_BYTES)
    file.flush()
    os.fsync(file.fileno())


def check_unchanged(path: str, stamp: str) -> None:
    if stamps.size_in(stamp) >= 0 and stamps.status(path) != stamps.project(stamps.STATUS, stamp):
        raise repeated_effects([path], "something else is writing there")
