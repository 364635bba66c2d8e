"""`Ownership`: tells the files of a data set that this job has written from those of anybody else."""

from __future__ import annotations

import collections
import os
import posixpath
from typing import TYPE_CHECKING, Final, NamedTuple

from starling._resume.dask_io.location import Location, Stamp
from starling._resume.dask_io.write_log import encode_stamp, stamps_in
from starling._resume.effects.effect import EffectStatus
from starling._resume.journal.executions import Snapshot
from starling._resume.journal.runs import CLOCK_SKEW_SECONDS, GRACE_SECONDS, RunInfo
from starling._resume.observing.stamps import MISSING

if TYPE_CHECKING:
    from starling._resume.journal_run import JournalRun

_UNOBSERVED_NOTE: Final = "run {} writes a data set without being observed"


class _InterruptedWrite(NamedTuple):
    run: RunInfo
    began: float

    def may_have_written_at(self, time: float) -> bool:
        return self.began - CLOCK_SKEW_SECONDS <= time and self.run.was_alive_at(time)


class Ownership:
    def __init__(self, job: JournalRun) -> None:
        self._job = job
        self._stamps: dict[str, dict[str, int]] = collections.defaultdict(dict)
        """For the URL of each file, its recorded stamps and the number of the run that has recorded each."""
        self._interrupted: dict[str, list[_InterruptedWrite]] = collections.defaultdict(list)
        """For the URL of each file in the write log, the writes that have begun since its last recorded stamp."""
        self._unobserved_runs: set[int] = set()
        """The runs whose writers could not record their files: those of Starling 0.2, or with Zarr in native code."""
        for number, run in job.contents.runs.items():
            if run.is_of_release_0_2 or job.read_note(_UNOBSERVED_NOTE.format(number)) is not None:
                self._unobserved_runs.add(number)
        self._read_write_log()
        self._read_finished_tasks()

    def _read_write_log(self) -> None:
        contents = self._job.contents
        for run, snapshot in sorted(contents.dataset_files, key=_run_and_time):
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
                    # A task has written this file, but the write log lacks it.
                    self._unobserved_runs.add(execution.run)
                # Starling 0.2 has not recorded the folders of Parquet files, so those are known by their base names.
                has_folder = url.startswith("/") or "://" in url
                key = url if has_folder else posixpath.basename(url)
                self._stamps[key][encode_stamp(stamp)] = execution.run

    def note_unobserved_writer(self) -> None:
        """Tells later runs that the write log of this run is incomplete."""
        name = _UNOBSERVED_NOTE.format(self._job.run)
        if self._job.read_note(name) is None:
            self._job.write_note(name, b"")

    def add(self, url: str, stamp: Stamp | None) -> None:
        """Adds the new stamp of one of the job's files, after Starling itself has moved or changed it."""
        self._stamps[url][encode_stamp(stamp)] = self._job.run

    def has_written(self, file: Location) -> bool:
        """True if the job has begun or finished any version of the file."""
        return self.has_finished_any_version(file) or bool(self._interrupted.get(file.url))

    def has_finished_any_version(self, file: Location) -> bool:
        """True if the job has recorded a stamp of the file, whether or not that is the present one."""
        return file.url in self._stamps

    def has_finished(self, file: Location, stamp: Stamp) -> bool:
        """True if the file has a stamp that the job has recorded."""
        encoded = encode_stamp(stamp)
        for key in (file.url, posixpath.basename(file.url)):
            if encoded in self._stamps.get(key, ()):
                return True
        # The user's own tasks may also write to a data set. Their writes are recorded as effects.
        history = self._job.effects.files.get(file.url)
        return history is not None and EffectStatus.PRESENT in history.statuses().values()

    def owns(self, file: Location, stamp: Stamp, is_expected: bool = True) -> bool:
        """True if the job has finished the file, or if an interrupted task had opened it and it is no newer than the
        run of that task.

        An unobserved run has no record of the files that it has opened. For such a run, `is_expected` says whether it
        has submitted a write of this file.
        """
        if self.has_finished(file, stamp):
            return True
        interrupted = self._interrupted.get(file.url, [])
        unobserved_runs = self._find_later_unobserved_runs(file) if is_expected else []
        if not (interrupted or unobserved_runs):
            return False
        modified = file.modification_time()
        if modified is None:
            return False
        if any(write.may_have_written_at(modified) for write in interrupted):
            return True
        runs = self._job.contents.runs
        return any(_has_appeared_during(runs[number], file, modified) for number in unobserved_runs)

    def _find_later_unobserved_runs(self, file: Location) -> list[int]:
        """Returns the unobserved runs that came after the last recorded stamp of a file."""
        run_by_stamp = self._stamps.get(file.url, {})
        last_recorded_run = max(run_by_stamp.values(), default=0)
        return [number for number in self._unobserved_runs if number > last_recorded_run]


def _run_and_time(record: tuple[int, Snapshot]) -> tuple[int, float]:
    run, snapshot = record
    return run, snapshot.time


def _has_appeared_during(run: RunInfo, file: Location, modified: float) -> bool:
    if modified >= run.started - CLOCK_SKEW_SECONDS or not run.is_of_release_0_2:
        return run.was_alive_at(modified)
    # A run of Starling 0.2 may have begun before its first recorded time. The inode's change time shows whether an old
    # file was moved here after the run.
    return file.fs is not None or os.lstat(file.path).st_ctime <= run.ended + GRACE_SECONDS
