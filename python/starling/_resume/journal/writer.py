"""Appends records to a journal. Each process writes only segments of its own: an index file and a data file."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from starling._protocol.wire import Buffer, nbytes
from starling._resume.journal import records
from starling._resume.journal.folder import LocalFolder, open_folder
from starling._resume.journal.records import Kind, ValueInfo

SYNC_SECONDS: Final = 3.0
_BUFFERED_BYTES_MAX: Final = 64 * 1024 * 1024
"""Beyond this, the thread that appends waits for the upload. In an outage, large values are dropped first."""
_OUTAGE_SECONDS: Final = 60.0
"""A longer outage is reported."""
OUTAGE: Final = "it has been unavailable for a minute"
_PERMANENT_ERRORS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.ENOENT, errno.EACCES, errno.EROFS)
"""Those of a file system. All errors of an object store may pass."""
_RESERVE_BYTES_MAX: Final = 1024**3
_RESERVE_DIVISOR: Final = 20
"""Large values leave this fraction of the disk free, for the job's own outputs."""
_ALLOWANCE_DIVISOR: Final = 64
"""With a limit, a process measures the journal again once it has written this fraction of the remainder."""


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
        return cls(*json.loads(encoded)[:3])


class _Segment:
    def __init__(self, run: int) -> None:
        stem = f"{run}-{os.urandom(8).hex()}"
        self.index_name, self.data_name = f"{stem}.index", f"{stem}.data"
        self.seed = records.checksum_seed(self.index_name)
        self.index = bytearray(records.header())
        """The part of the index that has not been written yet."""
        self.data: list[bytes] = []
        """The same for the data, in an object store."""
        self.data_bytes = 0
        self.index_bytes = 0
        self.descriptors: dict[str, int] = {}


class Writer:
    """Thread-safe. It keeps records through an outage, and calls `on_failure` with :data:`OUTAGE` if that lasts. After
    a permanent failure it calls that with the reason, once, and discards all further records."""

    def __init__(self, destination: Destination, on_failure: Callable[[str], None]) -> None:
        self._destination, self._on_failure = destination, on_failure
        self._folder = open_folder(destination.location)
        self.is_local = isinstance(self._folder, LocalFolder)
        self._lock, self._syncing = threading.RLock(), threading.RLock()
        self._segment: _Segment | None = None
        self._unsent: list[_Segment] = []
        self._receipts, self._receipts_state = bytearray(), records.NO_KEY
        self._needs_sync = False
        self._allowance_bytes, self._allowance_ends = 0, 0.0
        self._outage_began: float | None = None
        self._has_reported_outage = self._is_full = self.has_stopped = False

    def append(self, kind: Kind, key: bytes, body: bytes) -> None:
        """Buffers a record."""
        with self._lock:
            # Only these few bytes tell the job's files from those of others, so the limit does not hold for them.
            if self._admits(len(body)) or (kind is Kind.DATASET_FILE and not self.has_stopped):
                segment = self._current_segment()
                segment.index += records.encode(segment.seed, kind, key, body)

    def append_receipts(self, state: bytes, receipts: bytes) -> None:
        """Those of many tasks share a record."""
        with self._lock:
            if state != self._receipts_state:
                self._close_receipts()
                self._receipts_state = state
            self._receipts += receipts

    def _close_receipts(self) -> None:
        if self._receipts:
            receipts, self._receipts = self._receipts, bytearray()
            self.append(Kind.RECEIPTS, self._receipts_state, bytes(receipts))

    def append_value(self, key: bytes, info: ValueInfo, pieces: Sequence[Buffer]) -> None:
        """Adds the record of a value. The pieces are not used after this returns."""
        if (size := nbytes(pieces)) <= records.INLINE_BYTES_MAX:
            return self.append(Kind.VALUE, key, records.encode_value(info, pieces))
        checksum = records.checksum_of(pieces)
        with self._lock:
            if not self._admits(size):
                return
            segment = self._current_segment()
            try:
                self._add_data(segment, pieces, size)
            except OSError as error:
                return self._handle_error(error)
            body = records.encode_value(info, pieces, segment.data_bytes, checksum)
            segment.index += records.encode(segment.seed, Kind.VALUE, key, body)
            segment.data_bytes += size
        if segment.data and segment.data_bytes > _BUFFERED_BYTES_MAX:
            self.sync()

    def flush(self) -> None:
        """On a file system, makes the records survive the end of this process. It does not wait for the disk."""
        with self._lock:
            self._close_receipts()
            if self.is_local and (segment := self._segment) is not None and segment.index and not self.has_stopped:
                try:
                    self._write(segment, segment.index_name, [bytes(segment.index)], segment.index_bytes)
                except OSError as error:
                    return self._handle_error(error)
                segment.index_bytes += len(segment.index)
                segment.index.clear()

    def sync(self) -> bool:
        """Makes the records survive the loss of this machine. False if that has failed."""
        with self._syncing:
            with self._lock:
                self.flush()
                segment, needs_sync, self._needs_sync = self._segment, self._needs_sync, False
                if self.has_stopped or not needs_sync:
                    return not self.has_stopped
                descriptors = list(segment.descriptors.values()) if segment else []
                if self.is_local and segment is not None and segment.index:
                    self._needs_sync = True
                    return False
                if not self.is_local and segment is not None:
                    # An object cannot grow.
                    self._segment = None
                    self._unsent.append(segment)
            try:
                for descriptor in descriptors:
                    os.fsync(descriptor)
                self._upload()
            except OSError as error:
                self._handle_error(error)
                return False
            self._outage_began = None
            return not self.has_stopped

    def end_segment(self) -> None:
        """Syncs and closes the files. Later records begin a new segment."""
        with self._syncing, self._lock:
            is_written = self.sync()
            self._close_files()
            if is_written:
                self._segment = None

    def _close_files(self) -> None:
        while self._segment is not None and self._segment.descriptors:
            with contextlib.suppress(OSError):
                os.close(self._segment.descriptors.popitem()[1])

    def _current_segment(self) -> _Segment:
        self._segment, self._needs_sync = self._segment or _Segment(self._destination.run), True
        return self._segment

    def _add_data(self, segment: _Segment, pieces: Sequence[Buffer], size: int) -> None:
        if not self.is_local:
            return segment.data.append(b"".join(pieces))
        disk = os.statvfs(self._folder.location)
        reserve = min(_RESERVE_BYTES_MAX, disk.f_blocks * disk.f_frsize // _RESERVE_DIVISOR)
        # Some file systems report no size.
        if disk.f_blocks and disk.f_bavail * disk.f_frsize - size < reserve:
            raise OSError(errno.ENOSPC, "its disk is almost full")
        self._write(segment, segment.data_name, pieces, segment.data_bytes)

    def _write(self, segment: _Segment, name: str, pieces: Sequence[Buffer], offset: int) -> None:
        """A write that has failed halfway can be repeated."""
        if name not in segment.descriptors:
            # The folder is never created here: it is missing once the job has finished.
            path = os.path.join(self._folder.location, name)
            segment.descriptors[name] = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        for piece in pieces:
            rest = memoryview(piece)
            while rest:
                count = os.pwrite(segment.descriptors[name], rest, offset)
                rest, offset = rest[count:], offset + count

    def _upload(self) -> None:
        while self._unsent:
            segment = self._unsent[0]
            if segment.data:
                self._folder.write(segment.data_name, b"".join(segment.data))
            self._folder.write(segment.index_name, bytes(segment.index))
            if not self._folder.has(f"{self._destination.run}.manifest"):
                self._folder.remove([segment.index_name, segment.data_name])
                return self._fail("its manifest is missing")
            del self._unsent[0]

    def _handle_error(self, error: OSError) -> None:
        if self.is_local and error.errno in _PERMANENT_ERRORS:
            return self._fail(error)
        with self._lock:
            self._needs_sync = True
            if error.errno == errno.ESTALE and self._syncing.acquire(blocking=False):
                self._close_files()
                self._syncing.release()
            buffered = [*self._unsent, *filter(None, [self._segment])]
            for segment in self._unsent:
                if sum(nbytes(it.data) for it in buffered) > _BUFFERED_BYTES_MAX:
                    segment.data = []
            if sum(len(it.index) for it in buffered) > _BUFFERED_BYTES_MAX:
                return self._fail(error)
        self._outage_began = self._outage_began or time.monotonic()
        if time.monotonic() - self._outage_began > _OUTAGE_SECONDS and not self._has_reported_outage:
            self._has_reported_outage = True
            self._on_failure(f"{OUTAGE} ({error})")

    def _admits(self, size: int) -> bool:
        """Accounts for a record, unless the saving has stopped, or stops now."""
        if self.has_stopped or self._is_full:
            return False
        if (limit := self._destination.limit_bytes) is None:
            return True
        size += 2 * records.KEY_BYTES
        if size > self._allowance_bytes or time.monotonic() > self._allowance_ends:
            try:
                used = sum(self._folder.sizes().values())
            except OSError:
                # It is measured again after the outage.
                used = 0
            if (segment := self._segment) is not None:
                used += len(segment.index) + nbytes(segment.data)
            if used + size > limit:
                self._is_full = True
                self._on_failure(f"it has reached its limit of {limit:,} bytes")
                return False
            self._allowance_bytes = (limit - used) // _ALLOWANCE_DIVISOR
            self._allowance_ends = time.monotonic() + SYNC_SECONDS
        self._allowance_bytes -= size
        return True

    def _fail(self, reason: OSError | str) -> None:
        with self._lock:
            has_stopped, self.has_stopped = self.has_stopped, True
        if not has_stopped:
            self._on_failure(getattr(reason, "strerror", None) or str(reason))
