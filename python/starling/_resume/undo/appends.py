"""The bytes that tasks have appended to a file. They are cut out of it, and appended again if a task is skipped."""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from starling._resume.journal.executions import Change
from starling._resume.observing import stamps

_TAIL_BYTES_MAX: Final = 256 * 1024 * 1024
"""A file that has grown by more than this is left alone."""


class Append(NamedTuple):
    run: int
    execution: bytes
    change: Change

    @property
    def key(self) -> tuple[bytes, int]:
        """The same for an append and its replays."""
        return self.execution, self.change.number

    @property
    def offset(self) -> int:
        """The size of the file just before. Another process may have been faster."""
        return max(0, stamps.size_in(self.change.before))

    @property
    def data(self) -> bytes:
        return self.change.data or b""


class AppendedFile:
    def __init__(self, path: str, appends: Sequence[Append], log: Callable[[bytes, Change], None]) -> None:
        self.path, self._log = path, log
        self._start = min(it.offset for it in appends)
        self.present: dict[tuple[bytes, int], Append] = {}
        """The appends of earlier runs that the file still has, and that no task has claimed, with exact offsets."""
        self.removed: dict[tuple[bytes, int], Append] = {}
        """The same for those that were cut."""
        self._uncut: tuple[bytes, str, str] | None = None
        self._found = stamps.status(path)
        self._is_rearranged = self._locate(appends, self._read_tail())
        self.creator = next((it.execution for it in reversed(appends) if it.change.before == stamps.MISSING), None)
        """The execution that has created the file."""

    def is_rearranged(self) -> bool:
        """True while the file has rows of earlier runs in other places than where they were appended."""
        return self._is_rearranged and stamps.status(self.path) == self._found

    def _read_tail(self) -> bytes:
        is_small = stamps.size_in(stamps.status(self.path)) - self._start <= _TAIL_BYTES_MAX
        return (is_small and stamps.read_bytes(self.path, self._start)) or b""

    def _locate(self, appends: Sequence[Append], tail: bytes) -> bool:
        """An append counts only at its offset, or right after others of its run that began there. Returns whether
        the remaining bytes have lines of the others."""
        is_taken = bytearray(len(tail))
        for run in sorted({it.run for it in appends}, reverse=True):
            pending = sorted((it for it in appends if it.run == run and it.data), key=lambda it: it.offset)
            ends: dict[int, int] = {}
            for at, append in enumerate(pending):
                start = append.offset - self._start
                while start in ends:
                    start = ends[start]
                # Those that were overtaken get another turn after each success.
                candidates = [append, *(it for it in pending[max(0, at - 64) : at] if it.key not in self.present)]
                while found := next((it for it in candidates if self._fits(it, tail, is_taken, start)), None):
                    ends[start] = end = start + len(found.data)
                    is_taken[start:end] = b"\1" * len(found.data)
                    self.present[found.key] = _at_offset(found, self._start + start)
                    start = end
        lost = {line for it in appends if it.key not in self.present for line in it.data.splitlines() if line}
        if not lost:
            return False
        rest = b"".join(tail[it.start() : it.end()] for it in re.finditer(b"\0+", is_taken))
        return not lost.isdisjoint(rest.splitlines())

    def _fits(self, append: Append, tail: bytes, is_taken: bytearray, start: int) -> bool:
        is_free = append.key not in self.present and is_taken.find(1, start, start + len(append.data)) < 0
        # All bytes between its offset and here must be those of other appends.
        return (
            is_free and tail.startswith(append.data, start) and is_taken.find(0, append.offset - self._start, start) < 0
        )

    def cut(self, executions: Collection[bytes]) -> None:
        """Removes the bytes of these executions in place, since the file may be open. No task may be running."""
        if self._is_rearranged:
            return
        before, tail = stamps.status(self.path), self._read_tail()
        if not any(it.execution in executions for it in self.present.values()) and (tail or self.creator is None):
            return
        appends, rest, at = sorted(self.present.values(), key=lambda it: it.offset), bytearray(), 0
        for append in appends:
            rest += tail[at : append.offset - self._start]
            at = append.offset - self._start + len(append.data)
            if append.execution in executions:
                self.removed[append.key] = self.present.pop(append.key)
            else:
                self.present[append.key] = moved = _at_offset(append, self._start + len(rest))
                self._log(moved.execution, moved.change)
                rest += append.data
        rest += tail[at:]
        if self.creator is not None and not rest and stamps.size_in(before) == len(tail):
            os.remove(self.path)
        elif appends:
            is_restored = not rest and stamps.size_in(appends[0].change.before) >= 0
            self._write_tail(bytes(rest), appends[0].change.before if is_restored else None)
        self._uncut = tail, before, stamps.status(self.path)

    def _write_tail(self, tail: bytes, stamp: str | None) -> None:
        with open(os.open(self.path, os.O_WRONLY | os.O_CREAT, 0o666), "wb") as file:
            file.seek(self._start)
            file.write(tail)
            file.truncate()
        if stamp is not None:
            with contextlib.suppress(OSError):
                os.utime(self.path, ns=(time.time_ns(), stamps.mtime_ns_in(stamp)))

    def claim(self, execution: bytes, change: Change) -> None:
        """For a task that is skipped: makes sure that the file has these bytes."""
        data, key = change.data or b"", (execution, change.number)
        self.removed.pop(key, None)
        if (found := self.present.pop(key, None)) and stamps.read_bytes(self.path, found.offset, len(data)) == data:
            return
        before = stamps.status(self.path)
        if found is not None:
            # The script has truncated the file, and what is appended now might pass for other tasks' bytes.
            self.present = {key: it for key, it in self.present.items() if it.offset < stamps.size_in(before)}
        self._log(execution, change._replace(before=before, time=time.time()))
        os.makedirs(os.path.dirname(self.path), exist_ok=True)
        with open(self.path, "ab", buffering=0) as file:
            file.write(data)

    def has_unclaimed_bytes(self) -> bool:
        return any(stamps.read_bytes(self.path, it.offset, len(it.data)) == it.data for it in self.present.values())

    def put_back(self) -> None:
        """Reverts the cut, unless the file has changed since."""
        if self._uncut is not None and stamps.status(self.path) == self._uncut[2]:
            os.makedirs(os.path.dirname(self.path), exist_ok=True)
            self._write_tail(*self._uncut[:2])
            self._uncut, self.removed = None, {}


def _at_offset(append: Append, offset: int) -> Append:
    is_file = stamps.size_in(append.change.before) >= 0
    before = f"{offset}:{stamps.mtime_ns_in(append.change.before) if is_file else 0}"
    return append if offset == append.offset else append._replace(change=append.change._replace(before=before))
