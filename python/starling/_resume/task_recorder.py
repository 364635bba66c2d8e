"""`TaskRecorder`: writes the records that one execution of a task needs before it changes a file.

A file's *stamp* is its size with its modification time or ETag. A later run compares stamps to detect changes.
"""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from typing import Any

from starling._resume.dask_io.location import Location
from starling._resume.dask_io.write_log import WriteLog, stamps_in
from starling._resume.journal import contents
from starling._resume.journal.folder import open_folder
from starling._resume.journal.records import RecordKind
from starling._resume.journal.relocation import is_within
from starling._resume.journal.save_requests import IS_KNOWN_WRITER, Outputs, SaveRequest
from starling._resume.journal.writer import Destination, Writer
from starling._resume.observing import observer
from starling.errors import ResumeError


class TaskRecorder:
    """Implements the protocols `accesses.Recorder` and `write_hooks.Listener` for one task."""

    def __init__(self, writer: Writer, request: SaveRequest, outputs: Sequence[Outputs]) -> None:
        self._writer = writer
        self._request = request
        self._outputs = outputs
        self._write_log = WriteLog(writer)
        self._is_durable = not outputs or any(output.syncs_start for output in outputs)
        """True if the journal must be synced after it records the start of a write, and before the file changes."""

    def log(self, kind: RecordKind, execution: bytes, body: bytes, is_urgent: bool = False) -> None:
        self._writer.append(kind, execution, body)
        self._writer.flush()
        if is_urgent and not self._writer.is_local:
            # A flush does not reach an object store. The observer uploads the record once it holds no lock.
            observer.this_thread.before_access = self._writer.sync

    def begin_dataset_file(self, path: str) -> None:
        self._write_log.begin(Location(path), self._is_durable)

    def before_open(self, file: Location) -> None:
        if not self._request.flags & IS_KNOWN_WRITER or file.url in self._write_log.pending:
            return
        must_be_new = any(output.are_new and is_within(file.url, output.folder_url) for output in self._outputs)
        # An append rewrites files such as `_metadata`, so these may exist.
        is_metadata = posixpath.basename(file.path).startswith("_")
        if must_be_new and not is_metadata and file.stamp() is not None:
            self._refuse_foreign_file(file.url)
        self._write_log.begin(file, self._is_durable)

    def before_upload(self, file: Location) -> None:
        self._write_log.begin(file, self._is_durable)

    def after_upload(self, file: Location) -> None:
        # If the task's outputs are known in advance, `end_dataset_files` records their stamps when the task ends.
        if not self._outputs:
            self._write_log.end(file.url)

    def end_dataset_files(self, writes: Mapping[str, list[Any]]) -> None:
        """Records the final stamp of each file that the task has begun. It reuses the stamps in `writes`."""
        known_stamps = stamps_in(writes)
        for url in list(self._write_log.pending):
            self._write_log.end(url, known_stamps.get(url))

    def _refuse_foreign_file(self, url: str) -> None:
        """Raises `ResumeError` if this existing file was written by something other than this run.

        The file belongs to this run if the journal shows that the run started to write it, for example in an earlier
        attempt of this task.
        """
        destination = Destination.decode(self._request.destination)
        saved = contents.read_job(open_folder(destination.location))
        info = saved.runs.get(destination.run)
        if info is None or info.has_recorded_end:
            return
        begun = {snapshot.path for run, snapshot in saved.dataset_files if run == destination.run}
        # If the worker's working directory differs from the client's, `read_job` translates the journal's paths as if
        # the project had moved. The URL needs the same translation.
        if info.relocation.present_path(url) not in begun:
            raise ResumeError(
                f"something else has just written {url}: run the program again, which chooses another name"
            )
