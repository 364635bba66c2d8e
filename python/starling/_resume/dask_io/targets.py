"""The calls of writers, by their target. A run compares its n-th call for a target with that of the earlier runs."""

from __future__ import annotations

import dataclasses
import enum
import hashlib
import json
import os
import posixpath
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from starling._resume import target_notes
from starling._resume.dask_io.leftovers import Leftovers
from starling._resume.dask_io.location import Location, Stamp
from starling._resume.summary import warn

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun


class WriteMode(str, enum.Enum):
    """What a call does to the data that its target already has."""

    REPLACE = "replace"
    APPEND = "append"
    UPDATE = "update"


@dataclasses.dataclass
class WriteCall:
    """What a later run must know about a call."""

    mode: WriteMode
    source: str | None = None
    """The fingerprint of the data, without the stamps of its input files. None if it has none, or is irrelevant."""
    details: dict[str, Any] = dataclasses.field(default_factory=dict)
    """The writer's own values, which JSON can hold."""

    def has_source(self, source: str | None) -> bool:
        return source is not None and source == self.source


class WriteTarget:
    """A folder, file or table, with its log of notes."""

    def __init__(self, job: JournalRun, location: Location) -> None:
        self.location, self.url = location, location.url
        self.label = self.url
        """Its name in messages."""
        self.earlier_calls: list[WriteCall] = []
        self.earlier_files: set[str] = set()
        """The files for which this or an earlier run has submitted writes to a Zarr array."""
        self.call_count = 0
        self.is_recreated = False
        """True once this run has replaced the target, which then no longer depends on its state before the job."""
        self.is_truncated = False
        """The same for a file or table whose writer has no calls to record."""
        self.is_protected = False
        """True if the call would never write over a file, so that a task which runs again must leave a copy."""
        self.is_in_call = False
        self.expiring: set[str] = set()
        """The leftovers that are removed unless the next graph that writes to the target claims them."""
        self.pending_call: Callable[[], None] | None = None
        """Records the current call. It runs before the first of the call's tasks is submitted."""
        self.flags: set[str] = set()
        self._running_call: int | None = None
        """The number of the call that a run has begun, and not seen return."""
        self._job, self._note_count, self._is_durable, self._has_warned = job, 0, True, False
        self._name = _find_log_name(job, self.url)
        self.leftovers = Leftovers(job, location, self._name)
        while (note := job.read_note(f"target-{self._name}-{self._note_count}")) is not None:
            self._apply(json.loads(zlib.decompress(note)))
            self._note_count += 1
        self.earlier_flags = frozenset(self.flags)

    def _apply(self, entry: dict[str, Any]) -> None:
        if "forget_from" in entry:
            del self.earlier_calls[entry["forget_from"] :]
        if "call" in entry:
            number, call = entry["number"], entry["call"]
            self.earlier_calls[number : number + 1] = [
                WriteCall(WriteMode(call["mode"]), call["source"], call["details"])
            ]
        self._running_call = entry.get("running", self._running_call)
        self.earlier_files.update(entry.get("files", ()))
        self.flags.update(entry.get("flags", ()))

    def _log(self, **entry: Any) -> None:
        note = zlib.compress(json.dumps(entry).encode())
        self._is_durable &= self._job.write_note(f"target-{self._name}-{self._note_count}", note)
        self._note_count += 1
        self._apply(entry)

    @property
    def remaining_calls(self) -> list[WriteCall]:
        """The calls of earlier runs that this run has not reached."""
        return self.earlier_calls[self.call_count :]

    @property
    def earlier_call(self) -> WriteCall | None:
        """The counterpart of this run's next call."""
        return next(iter(self.remaining_calls), None)

    @property
    def can_keep_files(self) -> bool:
        """True if the next call replaces the target, but all its files come from that call and those after it."""
        modes = [call.mode for call in self.earlier_calls]
        return self.call_count == 0 and modes[:1] == [WriteMode.REPLACE] and WriteMode.REPLACE not in modes[1:]

    @property
    def needs_ownership(self) -> bool:
        """False if a later run may write over any of its files, whoever has written them."""
        return bool(self.earlier_calls) and not self.leftovers.is_overwritten

    @property
    def may_be_of_original(self) -> bool:
        """True if this project is a copy, and the target lies outside of it, or is a link to such a place."""
        relocations = [run.relocation for run in self._job.contents.runs.values() if run.relocation.is_copy]
        if "://" in self.url:
            return bool(relocations)
        return any(relocation.may_be_of_original(os.path.realpath(self.url)) for relocation in relocations)

    def record_call(self, call: WriteCall) -> None:
        """Counts a call of this run, and makes it durable."""
        if not self.earlier_calls:
            self._job.write_note(f"target-{self._name}-url", target_notes.encode(target_notes.WRITTEN, self.url))
        if call != self.earlier_call:
            self._log(number=self.call_count, call=dataclasses.asdict(call), running=self.call_count)
            if call.mode is WriteMode.APPEND and not self.is_recreated:
                self.report_append()
        self.call_count += 1
        self.is_recreated |= call.mode is WriteMode.REPLACE

    def end_call(self) -> None:
        """Called when a writer has returned."""
        if self._running_call is not None and self._running_call < self.call_count:
            self._log(running=None)

    @property
    def has_unfinished_call(self) -> bool:
        """True if this run has not reached the call during which an earlier one has ended."""
        return self._running_call is not None and self._running_call >= self.call_count

    def report_append(self) -> None:
        """Makes sure that the user hears of an append whose record is lost, now or by starting over."""
        if "has appends" not in self.flags:
            self._job.write_note(f"target-{self._name}-append", target_notes.encode(target_notes.APPENDED, self.label))
            self.set_flags("has appends")
        if not self._is_durable and not self._has_warned:
            self._has_warned = True
            warn(f"the journal cannot record the append to {self.label}: remove its rows before running the job again")

    def amend_call(self, call: WriteCall) -> None:
        """Replaces the record of this run's last call."""
        self._log(number=self.call_count - 1, call=dataclasses.asdict(call))

    def record_pending_call(self) -> None:
        record, self.pending_call = self.pending_call, None
        if record is not None:
            record()

    def forget_remaining_calls(self) -> None:
        """For a call that deletes the target."""
        if self.remaining_calls:
            self._log(forget_from=self.call_count)

    def record_files(self, names: Iterable[str]) -> None:
        if new := set(names) - self.earlier_files:
            self._log(files=sorted(new))

    def find_foreign(self, files: Mapping[str, Stamp]) -> set[str]:
        """Those that are not as this job has left them, among files whose names it has meant to write."""
        owns = self._job.files.ownership.owns
        return {name for name in files if not owns(self.location.join(name), files[name])}

    def set_flags(self, *flags: str) -> None:
        if new := set(flags) - self.flags:
            self._log(flags=sorted(new))


def _find_log_name(job: JournalRun, url: str) -> str:
    """A target keeps its log if the project is copied or moved."""
    urls = dict.fromkeys([url, *(run.relocation.earlier_path(url) for run in job.contents.runs.values())])
    names = [hashlib.sha256(each.encode(errors="surrogatepass")).hexdigest()[:32] for each in urls]
    return next((name for name in names if job.read_note(f"target-{name}-0") is not None), names[0])


class WriteTargets(dict[str, WriteTarget]):
    """The targets that a run has opened, by their URLs."""

    def __init__(self, job: JournalRun) -> None:
        self._job = job

    def open(self, location: Location) -> WriteTarget:
        if location.url not in self:
            self[location.url] = WriteTarget(self._job, location)
        return self[location.url]

    def containing(self, url: str) -> Iterator[tuple[WriteTarget, str]]:
        """The open targets that contain a file or folder, each with its relative name there."""
        folder, parent = "", url if self else ""
        while parent != folder:
            if (folder := parent) in self:
                yield self[folder], url[len(folder) + 1 :]
            parent = posixpath.dirname(folder)
