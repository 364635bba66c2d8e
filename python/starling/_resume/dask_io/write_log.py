"""`WriteLog`: records each file of a data set before it is written, and its stamp afterwards."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from starling._resume.dask_io.location import Location, Stamp
from starling._resume.journal.executions import Snapshot
from starling._resume.journal.records import NO_KEY, RecordKind, encode_json
from starling._resume.journal.writer import Writer
from starling._resume.observing import observer
from starling._resume.observing.stamps import MISSING

PARTIAL_SUFFIX: Final = ".partial"
"""Zarr writes to a file with this suffix, and renames it when it is complete."""


class _PendingWrite(NamedTuple):
    file: Location
    stamp_before: Stamp | None
    """Always None for a remote file, whose stamp would cost a request."""
    began: float


class WriteLog:
    """The log of one task, or of the client. `Ownership` reads its records in later runs."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.pending: dict[str, _PendingWrite] = {}
        """The writes that have begun and not ended, by URL."""

    def begin(self, file: Location, is_durable: bool) -> None:
        """Records that a file is about to be written.

        A durable record is synced before the write, so it survives the loss of this machine. `observer.observing`
        does that, so the caller must run within it.
        """
        if file.url in self.pending:
            return
        self._append(Snapshot(file.url, "", time.time(), is_final=False))
        if file.path.endswith(PARTIAL_SUFFIX):
            return
        stamp_before = file.stamp() if file.fs is None else None
        self.pending[file.url] = _PendingWrite(file, stamp_before, time.time())
        if is_durable:
            observer.this_thread.before_access = self._writer.sync

    def end(self, url: str, stamp: Stamp | None = None) -> None:
        """Records the stamp of a file that has been written. It is looked up unless the caller passes it."""
        write = self.pending.pop(url, None)
        if write is None:
            return
        # Each object store's library has exceptions of its own. Without its record, the write counts as interrupted.
        with contextlib.suppress(Exception):
            stamp = stamp or write.file.stamp()
            if stamp == write.stamp_before:
                # The write has changed nothing, as when it was refused. The file must not become the job's.
                stamp = None
            self.record(url, stamp)

    def record(self, url: str, stamp: Stamp | None) -> None:
        self._append(Snapshot(url, encode_stamp(stamp), time.time(), is_final=True))

    def _append(self, snapshot: Snapshot) -> None:
        self._writer.append(RecordKind.DATASET_FILE, NO_KEY, encode_json(snapshot))
        self._writer.flush()


def encode_stamp(stamp: Stamp | None) -> str:
    if stamp is None:
        return MISSING
    size, version = stamp
    return f"{size}:{version}"


def stamps_in(writes: Mapping[str, list[Any]]) -> dict[str, Stamp]:
    """Returns the stamps in `Execution.writes` by URL.

    Starling 0.2 has not recorded the folders of Parquet files, so their keys are only names.
    """
    stamps = {}
    for writes_of_step in writes.values():
        for write in writes_of_step:
            folder = write.get("array") or write.get("url")
            for name, stamp in write["files"].items():
                if stamp:
                    url = f"{folder}/{name}" if folder else name
                    stamps[url] = (stamp[0], stamp[1])
    return stamps
