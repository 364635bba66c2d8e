"""The file operations that carry out a `RollbackPlan`: restoring a file, and cutting appended bytes out of it.

These operations change the user's files. So whatever they remove is backed up first, and they refuse to change the
contents of a file that has been modified since the rollback was planned.
"""

from __future__ import annotations

import contextlib
import io
import itertools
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
    """Restores the path to its state before the effects. `found` is its stamp at the time of planning."""
    first = effects[0]
    path = first.path
    check_unchanged(path, found)
    if found == FOLDER:
        # A folder that is not empty has files of other tasks, or of the user.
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
        # Writing through the link would change its target.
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
    """Removes the bytes that these effects have appended, and keeps the bytes between and after them.

    The file is truncated at the first removed byte, and the kept bytes are appended again. The caller has checked that
    the job wrote everything from there on, so no other program's bytes move.
    """
    path = appended.path
    cuts = appended.ranges_of(effects)
    remaining = [Range(earlier.end, later.start) for earlier, later in itertools.pairwise(cuts)]
    remaining.append(Range(cuts[-1].end, appended.size))
    with open(path, "rb") as file, _extract(file, cuts) as removed, _extract(file, remaining) as rest:
        job.copies.add(path, removed)
        replace_end(job, describe_rollback(path, effects, cuts), appended.stamp, cuts[0].start, rest)
    has_earlier_contents = os.path.getsize(path) == stamps.size_in(effects[0].before) == cuts[0].start
    if has_earlier_contents:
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
    """Restores the modification time, so that the stamps that earlier tasks have recorded match again.

    Only the file's owner may set the time, so a `PermissionError` is ignored.
    """
    with contextlib.suppress(PermissionError):
        os.utime(effect.path, ns=(time.time_ns(), stamps.mtime_ns_in(effect.before)))
