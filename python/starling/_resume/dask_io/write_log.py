"""`WriteLog`: records each file of a data set before it is written, and its stamp afterwards."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from starling._resume.dask_io.location import Location, Stamp
from starling._resume.journal.executions import Snapshot
from starling._resume.journal.records import NO_KEY, Kind, encode_json
from starling._resume.journal.writer import Writer
from starling._resume.observing import observer
from starling._resume.observing.stamps import MISSING

PARTIAL_SUFFIX: Final = ".partial"
"""Zarr renames such a file when it is complete."""


class _Write(NamedTuple):
    file: Location
    before: Stamp | None
    """Only for a local file, where it costs no request."""
    time: float


class WriteLog:
    """That of one task, or of the client."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self.pending: dict[str, _Write] = {}
        """The writes that have begun, by their URLs."""

    def begin(self, file: Location, is_durable: bool) -> None:
        """A durable record survives the loss of this machine. That needs a caller within `observer.observing`."""
        if file.url in self.pending:
            return
        self._append(Snapshot(file.url, "", time.time(), is_final=False))
        if file.path.endswith(PARTIAL_SUFFIX):
            return
        self.pending[file.url] = _Write(file, file.stamp() if file.fs is None else None, time.time())
        if is_durable:
            observer.this_thread.before_access = self._writer.sync

    def end(self, url: str, stamp: Stamp | None = None) -> None:
        """Takes the stamp if the caller has it."""
        write = self.pending.pop(url, None)
        if write is None:
            return
        # The libraries of the clouds have exceptions of their own. The write then counts as interrupted.
        with contextlib.suppress(Exception):
            stamp = stamp or write.file.stamp()
            # A write that was refused must not adopt somebody else's file.
            self.record(url, None if stamp == write.before else stamp)

    def record(self, url: str, stamp: Stamp | None) -> None:
        self._append(Snapshot(url, encode_stamp(stamp), time.time(), is_final=True))

    def _append(self, snapshot: Snapshot) -> None:
        self._writer.append(Kind.DATASET_FILE, NO_KEY, encode_json(snapshot))
        self._writer.flush()


def encode_stamp(stamp: Stamp | None) -> str:
    return MISSING if stamp is None else f"{stamp[0]}:{stamp[1]}"


def stamps_in(writes: Mapping[str, list[Any]]) -> dict[str, Stamp]:
    """Takes `Execution.writes`, and returns the stamps by URL. Starling 0.2 lacks the folders of Parquet files."""
    found = {}
    for of_step in writes.values():
        for write in of_step:
            folder = write.get("array") or write.get("url")
            for name, stamp in write["files"].items():
                if stamp:
                    found[f"{folder}/{name}" if folder else name] = (stamp[0], stamp[1])
    return found
