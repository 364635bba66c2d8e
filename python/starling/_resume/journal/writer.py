"""Appends records to a journal. Each process writes only segments of its own: an index file and a data file."""

from __future__ import annotations

import contextlib
import errno
import itertools
import json
import os
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from starling._protocol.wire import Buffer, nbytes
from starling._resume.journal import records
from starling._resume.journal.folder import LocalFolder, open_folder
from starling._resume.journal.records import RecordKind, ValueInfo

SYNC_SECONDS: Final = 3.0
"""The interval at which background threads sync or upload the records."""
_BUFFERED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Beyond this, the thread that appends waits for the upload. In an outage, large values are dropped first."""
_OUTAGE_SECONDS: Final = 60.0
"""A longer outage is reported."""
OUTAGE: Final = "it has been unavailable for a minute"
_PERMANENT_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.ENOENT, errno.EACCES, errno.EROFS)
"""The errors of a file system that stop the saving. Any error of an object store counts as temporary."""
_RESERVE_BYTES_MAX: Final = 1024**3
_RESERVE_DIVISOR: Final = 20
"""Large values leave this fraction of the disk free, up to `_RESERVE_BYTES_MAX`, for the job's own outputs."""
_ALLOWANCE_DIVISOR: Final = 64
"""With a limit, a process measures the journal again once it has written this fraction of the remainder."""
_RECORD_OVERHEAD_BYTES: Final = 2 * records.KEY_BYTES
"""An upper bound on the size of a record's header, kind and key."""


class Destination(NamedTuple):
    """Where a run saves."""

    location: str
    """The folder of the job."""
    run: int
    limit_bytes: int | None

    def encode(self) -> bytes:
        return records.encode_json(self)

    @classmethod
    def decode(cls, encoded: bytes) -> Destination:
        location, run, limit_bytes, *_ = json.loads(encoded)
        return cls(location, run, limit_bytes)


class _Segment:
    """An index file and a data file, with the bytes that have yet to be written to them."""

    def __init__(self, run: int, number: int) -> None:
        stem = f"{run}-{number:016x}"
        self.index_name = f"{stem}.index"
        self.data_name = f"{stem}.data"
        self.checksum_seed = records.checksum_seed(self.index_name)
        self.unwritten_index = bytearray(records.header())
        self.unwritten_data: list[bytes] = []
        """Used only for an object store. On a file system, data is written at once."""
        self.index_offset = 0
        """Where `unwritten_index` belongs in the index file."""
        self.data_offset = 0
        """Where the next value belongs in the data file."""
        self.descriptors: dict[str, int] = {}
        """The open files, by name."""


def _draw_first_segment_number() -> int:
    """Returns 63 random bits, so that no two writers meet, and the following numbers still have 16 hex digits."""
    return int.from_bytes(os.urandom(8), "big") >> 1


class Writer:
    """Buffers and writes the records of one process for one run. It is thread-safe.

    It keeps records through an outage, and calls `on_failure` with :data:`OUTAGE` if that lasts. After a permanent
    failure it calls `on_failure` once with the reason, and discards all further records.
    """

    def __init__(self, destination: Destination, on_failure: Callable[[str], None]) -> None:
        self._destination = destination
        self._on_failure = on_failure
        self._folder = open_folder(destination.location)
        self.is_local = isinstance(self._folder, LocalFolder)
        self._allowance_bytes = 0
        """With a limit: how much may be written, until `_allowance_deadline`, without measuring the journal again."""
        self._allowance_deadline = 0.0
        self._outage_began: float | None = None
        self._has_reported_outage = False
        self._is_full = False
        """True once the journal has reached its limit."""
        self.has_stopped = False
        """True after a permanent failure."""
        self._begin_in_this_process()
        _writers.add(self)

    def _begin_in_this_process(self) -> None:
        """Sets what a forked child must not share with its parent, whose segments it would otherwise overwrite."""
        self._lock = threading.RLock()
        """Guards the buffers. `sync` waits for the disk or the store without it, unless its caller holds it."""
        self._sync_lock = threading.RLock()
        """Held throughout a sync, and taken before `_lock`."""
        self._segment_numbers = itertools.count(_draw_first_segment_number())
        """Readers sort segments by name, so these keep the order of records. An object store has one for each sync."""
        self._segment: _Segment | None = None
        self._unsent: list[_Segment] = []
        """The closed segments that wait for their upload to an object store."""
        self._receipts = bytearray()
        """The receipts that are not in a record yet. All belong to the process state `_receipts_state`."""
        self._receipts_state = records.NO_KEY
        self._needs_sync = False

    def append(self, kind: RecordKind, key: bytes, body: bytes) -> None:
        """Buffers a record."""
        with self._lock:
            # Only the small records of data set files tell the job's files from others, so they may exceed the limit.
            if self._reserve(len(body)) or (kind is RecordKind.DATASET_FILE and not self.has_stopped):
                segment = self._get_segment_for_writing()
                segment.unwritten_index += records.encode(segment.checksum_seed, kind, key, body)

    def append_receipts(self, state: bytes, receipts: bytes) -> None:
        """Buffers the receipts of a task that has touched nothing. Tasks with the same process state share a record."""
        with self._lock:
            if state != self._receipts_state:
                self._close_receipts_record()
                self._receipts_state = state
            self._receipts += receipts

    def _close_receipts_record(self) -> None:
        if self._receipts:
            body = bytes(self._receipts)
            self._receipts.clear()
            self.append(RecordKind.RECEIPTS, self._receipts_state, body)

    def append_value(self, key: bytes, info: ValueInfo, pieces: Sequence[Buffer]) -> None:
        """Adds the record of a value. The pieces are not used after this returns."""
        size = nbytes(pieces)
        if size <= records.INLINE_BYTES_MAX:
            self.append(RecordKind.VALUE, key, records.encode_value(info, pieces))
            return
        checksum = records.checksum_of(pieces)
        with self._lock:
            if not self._reserve(size):
                return
            segment = self._get_segment_for_writing()
            try:
                self._add_data(segment, pieces, size)
            except OSError as error:
                self._handle_error(error)
                return
            body = records.encode_value(info, pieces, segment.data_offset, checksum)
            segment.unwritten_index += records.encode(segment.checksum_seed, RecordKind.VALUE, key, body)
            segment.data_offset += size
        if segment.unwritten_data and segment.data_offset > _BUFFERED_BYTES_MAX:
            self.sync()

    def flush(self) -> None:
        """On a file system, makes the records survive the end of this process. It does not wait for the disk."""
        with self._lock:
            self._close_receipts_record()
            segment = self._segment
            if not self.is_local or self.has_stopped or segment is None or not segment.unwritten_index:
                return
            try:
                self._write_file(segment, segment.index_name, [bytes(segment.unwritten_index)], segment.index_offset)
            except OSError as error:
                self._handle_error(error)
                return
            segment.index_offset += len(segment.unwritten_index)
            segment.unwritten_index.clear()

    def sync(self) -> bool:
        """Makes the records survive the loss of this machine. Returns false if that has failed."""
        with self._sync_lock:
            with self._lock:
                self.flush()
                needs_sync = self._needs_sync
                self._needs_sync = False
                if self.has_stopped:
                    return False
                if not needs_sync:
                    return True
                descriptors = []
                if (segment := self._segment) is not None:
                    descriptors = list(segment.descriptors.values())
                    if not self.is_local:
                        # An object cannot grow, so later records go into a new segment.
                        self._segment = None
                        self._unsent.append(segment)
                    elif segment.unwritten_index:
                        # The flush has failed.
                        self._needs_sync = True
                        return False
            try:
                for descriptor in descriptors:
                    os.fsync(descriptor)
                self._upload_unsent()
            except OSError as error:
                self._handle_error(error)
                return False
            self._outage_began = None
            return not self.has_stopped

    def end_segment(self) -> None:
        """Syncs and closes the files. If that succeeds, later records begin a new segment."""
        with self._sync_lock, self._lock:
            is_written = self.sync()
            self._close_files()
            if is_written:
                self._segment = None

    def _close_files(self) -> None:
        while self._segment is not None and self._segment.descriptors:
            _, descriptor = self._segment.descriptors.popitem()
            with contextlib.suppress(OSError):
                os.close(descriptor)

    def _get_segment_for_writing(self) -> _Segment:
        if self._segment is None:
            self._segment = _Segment(self._destination.run, next(self._segment_numbers))
        self._needs_sync = True
        return self._segment

    def _add_data(self, segment: _Segment, pieces: Sequence[Buffer], size: int) -> None:
        if not self.is_local:
            segment.unwritten_data.append(b"".join(pieces))
            return
        disk = os.statvfs(self._folder.location)
        total_bytes = disk.f_blocks * disk.f_frsize
        free_bytes = disk.f_bavail * disk.f_frsize
        reserve = min(_RESERVE_BYTES_MAX, total_bytes // _RESERVE_DIVISOR)
        # Some file systems report no size.
        if disk.f_blocks and free_bytes - size < reserve:
            raise OSError(errno.ENOSPC, "its disk is almost full")
        self._write_file(segment, segment.data_name, pieces, segment.data_offset)

    def _write_file(self, segment: _Segment, name: str, pieces: Sequence[Buffer], offset: int) -> None:
        """Writes at an explicit offset, so that a write that has failed halfway can be repeated."""
        if name not in segment.descriptors:
            # The folder is never created here, so that a late worker cannot revive a finished job.
            path = os.path.join(self._folder.location, name)
            segment.descriptors[name] = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        for piece in pieces:
            rest = memoryview(piece)
            while rest:
                written = os.pwrite(segment.descriptors[name], rest, offset)
                rest = rest[written:]
                offset += written

    def _upload_unsent(self) -> None:
        while self._unsent:
            segment = self._unsent[0]
            if segment.unwritten_data:
                self._folder.write(segment.data_name, b"".join(segment.unwritten_data))
            self._folder.write(segment.index_name, bytes(segment.unwritten_index))
            # An upload succeeds even if the job was deleted meanwhile. It must then leave nothing behind.
            if not self._folder.has(f"{self._destination.run}.manifest"):
                self._folder.remove([segment.index_name, segment.data_name])
                self._fail("its manifest is missing")
                return
            del self._unsent[0]

    def _handle_error(self, error: OSError) -> None:
        """Stops after a permanent error. After any other, it keeps the records for the next sync, as memory allows."""
        if self.is_local and error.errno in _PERMANENT_ERRORS:
            self._fail(error)
            return
        with self._lock:
            self._needs_sync = True
            # The next write reopens a file whose NFS handle is stale. Another thread's sync may still be using it.
            if error.errno == errno.ESTALE and self._sync_lock.acquire(blocking=False):
                self._close_files()
                self._sync_lock.release()
            if not self._shrink_buffers():
                self._fail(error)
                return
        if self._outage_began is None:
            self._outage_began = time.monotonic()
        if time.monotonic() - self._outage_began > _OUTAGE_SECONDS and not self._has_reported_outage:
            self._has_reported_outage = True
            self._on_failure(f"{OUTAGE} ({error})")

    def _shrink_buffers(self) -> bool:
        """Drops the oldest large values while they exceed the bound. Returns false if the records alone exceed it."""
        buffered = list(self._unsent)
        if self._segment is not None:
            buffered.append(self._segment)
        for oldest in self._unsent:
            data_bytes = sum(nbytes(segment.unwritten_data) for segment in buffered)
            if data_bytes > _BUFFERED_BYTES_MAX:
                oldest.unwritten_data = []
        index_bytes = sum(len(segment.unwritten_index) for segment in buffered)
        return index_bytes <= _BUFFERED_BYTES_MAX

    def _reserve(self, size: int) -> bool:
        """Counts a record towards the journal's limit. Returns false if the saving has stopped, or stops now."""
        if self.has_stopped or self._is_full:
            return False
        limit = self._destination.limit_bytes
        if limit is None:
            return True
        size += _RECORD_OVERHEAD_BYTES
        if size > self._allowance_bytes or time.monotonic() > self._allowance_deadline:
            used = self._measure_journal()
            if used + size > limit:
                self._is_full = True
                self._on_failure(f"it has reached its limit of {limit:,} bytes")
                return False
            self._allowance_bytes = (limit - used) // _ALLOWANCE_DIVISOR
            self._allowance_deadline = time.monotonic() + SYNC_SECONDS
        self._allowance_bytes -= size
        return True

    def _measure_journal(self) -> int:
        """Returns the size of the job's files, plus the bytes that the current segment has yet to write."""
        try:
            used = sum(self._folder.sizes().values())
        except OSError:
            # The journal is measured again after the outage.
            used = 0
        if (segment := self._segment) is not None:
            used += len(segment.unwritten_index) + nbytes(segment.unwritten_data)
        return used

    def _fail(self, reason: OSError | str) -> None:
        """Stops the saving for good, and reports the first reason."""
        with self._lock:
            if self.has_stopped:
                return
            self.has_stopped = True
        if isinstance(reason, OSError):
            reason = reason.strerror or str(reason)
        self._on_failure(reason)


_writers: Final[weakref.WeakSet[Writer]] = weakref.WeakSet()


def _reset_after_fork() -> None:
    for writer in _writers:
        writer._begin_in_this_process()


os.register_at_fork(after_in_child=_reset_after_fork)
