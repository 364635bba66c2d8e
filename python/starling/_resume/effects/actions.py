"""The changes by which effects are rolled back. Each keeps a copy first, and then looks at the file once more."""

from __future__ import annotations

import contextlib
import io
import os
import tempfile
import time
from collections.abc import Iterable, Sequence
from typing import IO, TYPE_CHECKING

from starling._resume.effects.appends import AppendedBytes, Range
from starling._resume.effects.effect import Effect
from starling._resume.effects.job_effects import describe_rollback
from starling._resume.effects.rewrites import BUFFER_BYTES, check_unchanged, replace_end
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun


def restore(job: JournalRun, effects: Sequence[Effect], found: str) -> None:
    """Gives the path, which has the stamp `found`, its state before the effects."""
    first = effects[0]
    path = first.path
    check_unchanged(path, found)
    if found == FOLDER:
        if first.before == MISSING and not os.listdir(path):
            os.rmdir(path)
    elif first.before in (MISSING, FOLDER):
        if found != MISSING:
            job.copies.take(path)
        if first.before == FOLDER:
            os.makedirs(path, first.change.mode or 0o777)
    else:
        _restore_contents(job, effects, found)


def _restore_contents(job: JournalRun, effects: Sequence[Effect], found: str) -> None:
    first = effects[0]
    path = first.path
    if os.path.islink(path):
        job.copies.take(path)
    elif found != MISSING:
        with open(path, "rb") as present:
            job.copies.add(path, present)
    is_new = not os.path.lexists(path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    replace_end(job, describe_rollback(path, effects), found, 0, io.BytesIO(first.change.data or b""))
    if is_new:
        os.chmod(path, first.change.mode)
    _restore_time(first)


def cut(job: JournalRun, appended: AppendedBytes, effects: Sequence[Effect]) -> None:
    """Rolls back the file's end, all of which is the job's, and appends again what is not of these effects."""
    path = appended.path
    cuts = appended.ranges_of(effects)
    ends = [*(each.start for each in cuts[1:]), appended.size]
    remaining = [Range(each.end, end) for each, end in zip(cuts, ends, strict=True)]
    with open(path, "rb") as file, _extract(file, cuts) as removed, _extract(file, remaining) as rest:
        job.copies.add(path, removed)
        replace_end(job, describe_rollback(path, effects, cuts), appended.stamp, cuts[0].start, rest)
    if os.path.getsize(path) == stamps.size_in(effects[0].before) == cuts[0].start:
        _restore_time(effects[0])


def remove_if_empty(path: str) -> None:
    if stamps.size_in(stamps.status(path)) == 0:
        os.remove(path)


def _extract(file: IO[bytes], ranges: Iterable[Range]) -> IO[bytes]:
    extract = tempfile.SpooledTemporaryFile(BUFFER_BYTES)  # noqa: SIM115
    for start, end in ranges:
        file.seek(start)
        for offset in range(start, end, BUFFER_BYTES):
            extract.write(file.read(min(BUFFER_BYTES, end - offset)))
    extract.seek(0)
    return extract


def _restore_time(effect: Effect) -> None:
    """The records of earlier tasks have that time. Only a file's owner may set it."""
    with contextlib.suppress(PermissionError):
        os.utime(effect.path, ns=(time.time_ns(), stamps.mtime_ns_in(effect.before)))
