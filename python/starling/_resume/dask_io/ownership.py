"""`Ownership`: tells the files of a data set that this job has written from those of anybody else."""

from __future__ import annotations

import collections
import posixpath
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from starling._resume.dask_io.location import Location, Stamp
from starling._resume.effects.effect import Status
from starling._resume.journal.executions import Snapshot
from starling._resume.journal.records import NO_KEY, Kind, encode_json
from starling._resume.journal.runs import GRACE_SECONDS, Coverage
from starling._resume.observing import stamps
from starling._resume.observing.stamps import FileStamp

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun


class Ownership:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self._stamps: dict[str, dict[Stamp, int]] = collections.defaultdict(dict)
        """The recorded stamps of each file, with their runs. Starling 0.2 has only the last part of some names."""
        self._interrupted: dict[str, int] = {}
        """The run in which a write to each file has begun, and not ended."""
        self._unobserved_runs: set[int] = set()
        self._client_writes: dict[str, float] = {}
        self._read_snapshots()
        observed = set(self._stamps)
        for execution in job.contents.executions.values():
            for writes in execution.writes.values():
                for write in writes:
                    self._read_finished_write(execution.run, write, observed)

    def _read_snapshots(self) -> None:
        for run, snapshot in sorted(self._job.contents.dataset_files, key=lambda each: (each[0], each[1].time)):
            if not snapshot.stamp:
                self._interrupted[snapshot.path] = run
            elif file := FileStamp.parse(snapshot.stamp):
                self._stamps[snapshot.path][file.size, file.mtime_ns] = run
                self._interrupted.pop(snapshot.path, None)

    def _read_finished_write(self, run: int, write: Mapping[str, Any], observed: set[str]) -> None:
        folder = write.get("array") or write.get("url")
        for name, stamp in write["files"].items():
            url = f"{folder}/{name}" if folder else posixpath.basename(name)
            if stamp:
                self._stamps[url][stamp[0], stamp[1]] = run
                if url not in observed and "://" not in url:
                    self._unobserved_runs.add(run)

    def has_written(self, file: Location) -> bool:
        """True if the job has begun or finished any version of the file."""
        return file.url in self._stamps or file.url in self._interrupted

    def has_finished(self, file: Location, stamp: Stamp) -> bool:
        """True if the file has a stamp that the job has recorded."""
        if any(stamp in self._stamps.get(name, ()) for name in (file.url, posixpath.basename(file.url))):
            return True
        history = self._job.effects.files.get(file.url)
        return history is not None and Status.PRESENT in history.statuses().values()

    def owns(
        self, file: Location, stamp: Stamp, is_expected: bool = True, coverage: Coverage | None = Coverage.ALL
    ) -> bool:
        """Also true for a file that an interrupted task was writing, and that is no newer than its run.

        Workers record the start of a write only for a local file that they open in Python, and that record may be
        lost. Then `is_expected` must say that the run has submitted a write with this name. `coverage` says which
        records would include that one, if any."""
        if self.has_finished(file, stamp):
            return True
        if not (is_expected or file.url in self._interrupted) or (modified := file.modification_time()) is None:
            return False
        last_recorded = max(self._stamps.get(file.url, {}).values(), default=0)
        for number, run in self._job.contents.runs.items():
            if not run.was_alive_at(modified):
                continue
            if self._interrupted.get(file.url) == number:
                return True
            if is_expected and number > last_recorded:
                if coverage is None or file.fs is not None or run.is_of_release_0_2 or number in self._unobserved_runs:
                    return True
                # A lost machine takes only its last records with it.
                is_recent = modified >= run.ended - GRACE_SECONDS
                if not run.has_records(coverage if is_recent else Coverage.SYNCED):
                    return True
        return False

    # The client itself writes the metadata and the coordinates of a Zarr store.

    def begin_client_write(self, path: str) -> None:
        self._client_writes[path] = time.time()
        self.record(path, "")

    def end_client_writes(self) -> None:
        while self._client_writes:
            path, began = self._client_writes.popitem()
            file = FileStamp.parse(stamp := stamps.status(path))
            if file is not None and file.mtime_ns / 1e9 <= began + GRACE_SECONDS:
                self.record(path, stamp)

    def record(self, path: str, stamp: str) -> None:
        self._job.append(Kind.DATASET_FILE, NO_KEY, encode_json(Snapshot(path, stamp, time.time(), bool(stamp))))
        self._job.writer.flush()
