"""The changes by which effects are taken back. Each keeps a copy first, and then looks at the file once more."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
import time
from collections.abc import Iterable, Sequence
from typing import IO, Final

from starling._resume.effects.appends import AppendedBytes, Range
from starling._resume.effects.copies import Copies
from starling._resume.effects.effect import Effect
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FOLDER, MISSING
from starling._resume.summary import repeated_effects

_BUFFER_BYTES: Final = 16 * 1024 * 1024


def restore(effect: Effect, found: str, copies: Copies) -> None:
    """Gives the path, which has the stamp `found`, its state before the effect."""
    path = effect.path
    _check_unchanged(path, found)
    if found == FOLDER:
        if effect.before == MISSING and not os.listdir(path):
            os.rmdir(path)
    elif effect.before in (MISSING, FOLDER):
        if found != MISSING:
            copies.take(path)
        if effect.before == FOLDER:
            os.makedirs(path, effect.change.number or 0o777)
    else:
        _restore_contents(effect, found, copies)


def _restore_contents(effect: Effect, found: str, copies: Copies) -> None:
    """It writes in place, so the file keeps its inode, its mode and its owner."""
    path = effect.path
    if os.path.islink(path):
        copies.take(path)
    elif found != MISSING:
        with open(path, "rb") as present:
            copies.add(path, present)
        _check_unchanged(path, found)
    is_new = not os.path.lexists(path)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
        file.write(effect.change.data or b"")
        file.truncate()
    if is_new:
        os.chmod(path, effect.change.number)
    _restore_time(effect)


def cut(appended: AppendedBytes, cuts: Sequence[Range], first: Effect, copies: Copies) -> None:
    """Truncates the file at the first cut, and appends the bytes of the job's other tasks again."""
    path, start = appended.path, cuts[0].start
    ends = [*(each.start for each in cuts[1:]), appended.size]
    remaining = [Range(each.end, end) for each, end in zip(cuts, ends, strict=True)]
    with open(path, "a+b") as file, _extract(file, cuts) as removed, _extract(file, remaining) as rest:
        copies.add(path, removed)
        _check_unchanged(path, appended.stamp)
        file.truncate(start)
        shutil.copyfileobj(rest, file, _BUFFER_BYTES)
    if os.path.getsize(path) == stamps.size_in(first.before) == start:
        _restore_time(first)


def remove_if_empty(path: str) -> None:
    if stamps.size_in(stamps.status(path)) == 0:
        os.remove(path)


def _extract(file: IO[bytes], ranges: Iterable[Range]) -> IO[bytes]:
    extract = tempfile.SpooledTemporaryFile(_BUFFER_BYTES)  # noqa: SIM115
    for start, end in ranges:
        file.seek(start)
        for offset in range(start, end, _BUFFER_BYTES):
            extract.write(file.read(min(_BUFFER_BYTES, end - offset)))
    extract.seek(0)
    return extract


def _restore_time(effect: Effect) -> None:
    """The records of earlier tasks have that time. Only a file's owner may set it."""
    with contextlib.suppress(PermissionError):
        os.utime(effect.path, ns=(time.time_ns(), stamps.mtime_ns_in(effect.before)))


def _check_unchanged(path: str, stamp: str) -> None:
    if stamps.size_in(stamp) >= 0 and stamps.status(path) != stamps.project(stamps.STATUS, stamp):
        raise repeated_effects([path], "something else is writing there")
