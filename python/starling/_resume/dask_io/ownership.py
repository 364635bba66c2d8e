"""`Ownership`: tells the files of a data set that this job has written from those of anybody else."""

from __future__ import annotations

import collections
import os
import posixpath
from typing import TYPE_CHECKING, Final, NamedTuple

from starling._resume.dask_io.location import Location, Stamp
from starling._resume.dask_io.write_log import encode_stamp, stamps_in
from starling._resume.effects.effect import Status
from starling._resume.journal.runs import CLOCK_SKEW_SECONDS, GRACE_SECONDS, RunInfo
from starling._resume.observing.stamps import MISSING

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_UNOBSERVED_NOTE: Final = "run {} writes a data set without being observed"


class _InterruptedWrite(NamedTuple):
    run: RunInfo
    began: float


class Ownership:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self._stamps: dict[str, dict[str, int]] = collections.defaultdict(dict)
        """The recorded stamps of each file, with their runs."""
        self._interrupted: dict[str, list[_InterruptedWrite]] = collections.defaultdict(list)
        self._unobserved_runs: set[int] = set()
        """Those whose writers could not record their files: of Starling 0.2, or with Zarr in native code."""
        for number, run in job.contents.runs.items():
            if run.is_of_release_0_2 or job.read_note(_UNOBSERVED_NOTE.format(number)) is not None:
                self._unobserved_runs.add(number)
        self._read_write_log()
        self._read_finished_tasks()

    def _read_write_log(self) -> None:
        contents = self._job.contents
        for run, snapshot in sorted(contents.dataset_files, key=lambda each: (each[0], each[1].time)):
            interrupted = self._interrupted[snapshot.path]
            if not snapshot.is_final:
                interrupted.append(_InterruptedWrite(contents.runs[run], snapshot.time))
            elif snapshot.stamp == MISSING:
                # This write has changed nothing, so an earlier one may still be there.
                del interrupted[-1:]
            else:
                self._stamps[snapshot.path][snapshot.stamp] = run
                interrupted.clear()

    def _read_finished_tasks(self) -> None:
        for execution in self._job.contents.executions.values():
            for url, stamp in stamps_in(execution.writes).items():
                if url not in self._interrupted:
                    self._unobserved_runs.add(execution.run)
                has_folder = url.startswith("/") or "://" in url
                self._stamps[url if has_folder else posixpath.basename(url)][encode_stamp(stamp)] = execution.run

    def note_unobserved_writer(self) -> None:
        name = _UNOBSERVED_NOTE.format(self._job.run)
        if self._job.read_note(name) is None:
            self._job.write_note(name, b"")

    def add(self, url: str, stamp: Stamp | None) -> None:
        """For a file of the job that has got another stamp on its way back from the journal."""
        self._stamps[url][encode_stamp(stamp)] = self._job.run

    def has_written(self, file: Location) -> bool:
        """True if the job has begun or finished any version of the file."""
        return file.url in self._stamps or bool(self._interrupted.get(file.url))

    def has_finished(self, file: Location, stamp: Stamp) -> bool:
        """True if the file has a stamp that the job has recorded."""
        if any(encode_stamp(stamp) in self._stamps.get(name, ()) for name in (file.url, posixpath.basename(file.url))):
            return True
        history = self._job.effects.files.get(file.url)
        return history is not None and Status.PRESENT in history.statuses().values()

    def owns(self, file: Location, stamp: Stamp, is_expected: bool = True) -> bool:
        """Also true for a file that an interrupted task had opened, and that is no newer than its run.

        An unobserved run has no record of that. There, `is_expected` says that it has submitted a write of the file."""
        if self.has_finished(file, stamp):
            return True
        interrupted = self._interrupted.get(file.url, [])
        last_recorded = max(self._stamps.get(file.url, {}).values(), default=0)
        unobserved = [number for number in self._unobserved_runs if is_expected and number > last_recorded]
        if not (interrupted or unobserved):
            return False
        modified = file.modification_time()
        if modified is None:
            return False
        if any(began - CLOCK_SKEW_SECONDS <= modified and run.was_alive_at(modified) for run, began in interrupted):
            return True
        return any(_has_appeared_during(self._job.contents.runs[number], file, modified) for number in unobserved)


def _has_appeared_during(run: RunInfo, file: Location, modified: float) -> bool:
    if modified >= run.started - CLOCK_SKEW_SECONDS or not run.is_of_release_0_2:
        return run.was_alive_at(modified)
    # Such a run may have begun before its first recorded time. The inode tells if an old file was moved here later.
    return file.fs is not None or os.lstat(file.path).st_ctime <= run.ended + GRACE_SECONDS
