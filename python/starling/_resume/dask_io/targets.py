"""`JournaledTarget`: the output of a writer such as `to_parquet`, with a log of the calls that have written to it.

A run compares its n-th call for a target with the n-th call of the earlier runs.
"""

from __future__ import annotations

import dataclasses
import enum
import hashlib
import json
import os
import posixpath
import zlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from starling._resume import target_notes
from starling._resume.dask_io.leftovers import Leftovers
from starling._resume.dask_io.location import Location, Stamp
from starling._resume.summary import warn

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_HAS_APPENDS: Final = "has appends"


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
    """Further values, whose meaning depends on the writer. They are stored as JSON."""

    def has_source(self, source: str | None) -> bool:
        return source is not None and source == self.source


class JournaledTarget:
    """A folder, file or table. Its log is a series of numbered notes in the journal, each with one JSON entry."""

    def __init__(self, job: JournalRun, location: Location) -> None:
        self.location = location
        self.url = location.url
        self.label = self.url
        """The target's name in messages."""
        self.earlier_calls: list[WriteCall] = []
        """The recorded calls. Each call of this run replaces the one with its number, or is appended."""
        self.earlier_files: set[str] = set()
        """The chunks of Zarr arrays for which this or an earlier run has submitted writes."""
        self.call_count = 0
        """The number of calls that this run has made."""
        self.is_recreated = False
        """True once this run has replaced the target, which then no longer depends on its state before the job."""
        self.is_truncated = False
        """Like `is_recreated`, for the files and tables of `appenders.py`, which records no call for that."""
        self.is_protected = False
        """True if the call would never overwrite a file. The old file of a task that runs again is then backed up."""
        self.is_in_call = False
        """True while the writer runs. Its own reads must not set any files aside."""
        self.expiring: set[str] = set()
        """The leftovers that are removed unless the next graph that writes to the target claims them."""
        self.pending_call: Callable[[], None] | None = None
        """Records the current call, if that had to wait. It runs before the first of the call's tasks is submitted."""
        self.flags: set[str] = set()
        """The facts that this or an earlier run has recorded about the target. Their texts are part of the format."""
        self._running_call: int | None = None
        """The number of the call that has begun and not returned, in this or an earlier run."""
        self._job = job
        self._note_count = 0
        self._is_durable = True
        """False once the journal has failed to store an entry of the log."""
        self._has_warned = False
        self._log_name = _find_log_name(job, self.url)
        self.leftovers = Leftovers(job, location, self._log_name)
        self._read_log()
        self.earlier_flags = frozenset(self.flags)

    def _note_name(self, suffix: int | str) -> str:
        return f"target-{self._log_name}-{suffix}"

    def _read_log(self) -> None:
        while (note := self._job.read_note(self._note_name(self._note_count))) is not None:
            entry = json.loads(zlib.decompress(note))
            self._apply(entry)
            self._note_count += 1

    def _apply(self, entry: dict[str, Any]) -> None:
        if "forget_from" in entry:
            del self.earlier_calls[entry["forget_from"] :]
        if "call" in entry:
            number = entry["number"]
            fields = entry["call"]
            call = WriteCall(WriteMode(fields["mode"]), fields["source"], fields["details"])
            # This replaces the call with that number, or appends a new one.
            self.earlier_calls[number : number + 1] = [call]
        self._running_call = entry.get("running", self._running_call)
        self.earlier_files.update(entry.get("files", ()))
        self.flags.update(entry.get("flags", ()))

    def _log(self, **entry: Any) -> None:
        note = zlib.compress(json.dumps(entry).encode())
        self._is_durable &= self._job.write_note(self._note_name(self._note_count), note)
        self._note_count += 1
        self._apply(entry)

    @property
    def remaining_calls(self) -> list[WriteCall]:
        """The calls of earlier runs that this run has not reached."""
        return self.earlier_calls[self.call_count :]

    @property
    def earlier_call(self) -> WriteCall | None:
        """The call of the earlier runs that has the same number as this run's next call."""
        remaining = self.remaining_calls
        return remaining[0] if remaining else None

    @property
    def is_before_first_repeat(self) -> bool:
        """True if an earlier run has recorded a call for this target, and this run has not."""
        return self.call_count == 0 and bool(self.earlier_calls)

    @property
    def is_remote(self) -> bool:
        return "://" in self.url

    @property
    def can_keep_files(self) -> bool:
        """True if the next call need not delete the job's files, although it replaces the target.

        That holds for the first call, if it has replaced the target in the earlier runs too, and no later call has.
        """
        if not self.is_before_first_repeat:
            return False
        first, *later = self.earlier_calls
        return first.mode is WriteMode.REPLACE and all(call.mode is not WriteMode.REPLACE for call in later)

    @property
    def needs_ownership(self) -> bool:
        """True if a later run must tell the job's files from others, since it may not simply overwrite them all."""
        return bool(self.earlier_calls) and not self.leftovers.is_overwritten

    @property
    def may_be_of_original(self) -> bool:
        """True if this project is a copy, and the target lies outside of it, or is a link to such a place."""
        relocations = [run.relocation for run in self._job.contents.runs.values() if run.relocation.is_copy]
        if self.is_remote:
            return bool(relocations)
        return any(relocation.may_be_of_original(os.path.realpath(self.url)) for relocation in relocations)

    def record_call(self, call: WriteCall) -> None:
        """Counts a call of this run, and makes it durable."""
        if not self.earlier_calls:
            self._job.write_note(self._note_name("url"), target_notes.encode(target_notes.WRITTEN, self.url))
        if call != self.earlier_call:
            self._log(number=self.call_count, call=dataclasses.asdict(call), running=self.call_count)
            if call.mode is WriteMode.APPEND and not self.is_recreated:
                self.report_append()
        self.call_count += 1
        if call.mode is WriteMode.REPLACE:
            self.is_recreated = True

    def end_call(self) -> None:
        """Called when a writer has returned."""
        if self._running_call is not None and self._running_call < self.call_count:
            self._log(running=None)

    @property
    def has_unfinished_call(self) -> bool:
        """True if an earlier run has ended during a call that this run has not reached."""
        return self._running_call is not None and self._running_call >= self.call_count

    def report_append(self) -> None:
        """Warns if the journal could not record an append. A note makes `--start-over` warn of the append too."""
        if _HAS_APPENDS not in self.flags:
            self._job.write_note(self._note_name("append"), target_notes.encode(target_notes.APPENDED, self.label))
            self.set_flags(_HAS_APPENDS)
        if not self._is_durable and not self._has_warned:
            self._has_warned = True
            warn(f"the journal cannot record the append to {self.label}: remove its rows before running the job again")

    def amend_call(self, call: WriteCall) -> None:
        """Replaces the record of this run's last call."""
        self._log(number=self.call_count - 1, call=dataclasses.asdict(call))

    def record_pending_call(self) -> None:
        record = self.pending_call
        self.pending_call = None
        if record is not None:
            record()

    def forget_remaining_calls(self) -> None:
        """Drops the calls that this run has not reached, when the target no longer has what they have written."""
        if self.remaining_calls:
            self._log(forget_from=self.call_count)

    def record_files(self, names: Iterable[str]) -> None:
        if new := set(names) - self.earlier_files:
            self._log(files=sorted(new))

    def find_foreign(self, files: Mapping[str, Stamp]) -> set[str]:
        """Returns the files that are not as this job has left them. The job must have meant to write all of `files`."""
        ownership = self._job.files.ownership
        return {name for name, stamp in files.items() if not ownership.owns(self.location.join(name), stamp)}

    def set_flags(self, *flags: str) -> None:
        if new := set(flags) - self.flags:
            self._log(flags=sorted(new))


def _find_log_name(job: JournalRun, url: str) -> str:
    """Returns the hash that names a target's log. After a copy or move of the project, it is that of the old URL."""
    earlier_urls = [run.relocation.earlier_path(url) for run in job.contents.runs.values()]
    for candidate in dict.fromkeys([url, *earlier_urls]):
        name = _hash_url(candidate)
        if job.read_note(f"target-{name}-0") is not None:
            return name
    return _hash_url(url)


def _hash_url(url: str) -> str:
    return hashlib.sha256(url.encode(errors="surrogatepass")).hexdigest()[:32]


class TargetMember(NamedTuple):
    """A file or folder within a target."""

    target: JournaledTarget
    name: str
    """The path relative to the target, which is empty for the target itself."""


class WriteTargets(dict[str, JournaledTarget]):
    """The targets that a run has opened, by their URLs."""

    def __init__(self, job: JournalRun) -> None:
        self._job = job

    def open(self, location: Location) -> JournaledTarget:
        if location.url not in self:
            self[location.url] = JournaledTarget(self._job, location)
        return self[location.url]

    def containing(self, url: str) -> Iterator[TargetMember]:
        """Yields the open targets that contain a file or folder, the innermost first."""
        if not self or not url:
            return
        folder = url
        while True:
            if folder in self:
                yield TargetMember(self[folder], url[len(folder) + 1 :])
            parent = posixpath.dirname(folder)
            if parent == folder:
                return
            folder = parent
