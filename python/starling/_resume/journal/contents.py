"""Reads what earlier runs have left in a journal, and deletes it. Nothing here unpickles."""

from __future__ import annotations

import dataclasses
import itertools
import json
import os
import struct
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from starling._resume.journal import records
from starling._resume.journal.executions import Change, Execution, ProcessState, Rollback, Snapshot, Span
from starling._resume.journal.folder import IS_FOLDER, Folder
from starling._resume.journal.records import RecordKind, SavedValue
from starling._resume.journal.relocation import Relocation
from starling._resume.journal.runs import RunInfo
from starling.errors import ResumeError

_REMOVAL_ATTEMPTS: Final = 3
"""Workers may still add files while a job's folder is being removed."""
_EXECUTION_KINDS: Final = frozenset(
    (
        RecordKind.BEGINNING,
        RecordKind.CHANGE,
        RecordKind.SPAN,
        RecordKind.SNAPSHOT,
        RecordKind.DATABASE,
        RecordKind.TABLES,
        RecordKind.FAILURE,
        RecordKind.EXECUTION,
    )
)
"""The kinds of records whose key is the id of an execution."""
_KEY_AND_LINEAGE: Final = struct.Struct(f"{records.KEY_BYTES}s{records.KEY_BYTES}s")


class History(NamedTuple):
    """What is known of a task in its latest epoch: the run since which its inputs and outputs have not changed."""

    epoch: int
    run: int
    """The last run that has executed the task, or 0 if the client has rewritten it."""
    executions: tuple[Execution, ...]
    """The task's executions in that run."""


class FileRecord(NamedTuple):
    """A record of what an execution has done to a path."""

    run: int
    execution: Execution
    entry: Change | Span | Snapshot


@dataclasses.dataclass
class Contents:
    """The intact records of a job. Of several with the same key, the latest counts."""

    last_run: int = 0
    manifest: dict[str, Any] | None = None
    """The latest intact manifest."""
    has_unobserved_runs: bool = False
    """True if a run has written version 1 of the format."""
    values: dict[bytes, SavedValue] = dataclasses.field(default_factory=dict)
    histories: dict[bytes, History] = dataclasses.field(default_factory=dict)
    executions: dict[bytes, Execution] = dataclasses.field(default_factory=dict)
    """The executions that have touched anything, by their ids."""
    runs: dict[int, RunInfo] = dataclasses.field(default_factory=dict)
    """The runs that have an intact manifest."""
    file_records: list[FileRecord] = dataclasses.field(default_factory=list)
    rollbacks: list[tuple[int, Rollback]] = dataclasses.field(default_factory=list)
    """Each rollback, with the number of its run."""
    dataset_files: list[tuple[int, Snapshot]] = dataclasses.field(default_factory=list)
    """Each snapshot of a known writer's file, with the number of its run."""
    lineages: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    """The lineage of each task, by its key, where the two differ."""
    states: dict[bytes, ProcessState] = dataclasses.field(default_factory=dict)
    draws: dict[bytes, int] = dataclasses.field(default_factory=dict)
    """The last run that has submitted each impure task of a graph, unless that is the first run."""
    volatile: dict[bytes, str] = dataclasses.field(default_factory=dict)
    """The reason for each task that, as its worker has found, must always run."""
    notes: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    first_notes: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    """The first version of each note that has several."""
    sizes: dict[str, int] = dataclasses.field(default_factory=dict)
    """The size of each of the job's files, by name."""
    damaged_files: set[str] = dataclasses.field(default_factory=set)

    def inputs(self) -> set[tuple[str, str]]:
        """Returns the key and the stamp of each input of a task or a process."""
        inputs = set()
        for state in self.states.values():
            # JSON has turned the pairs into lists.
            for key, stamp in state.inputs:
                inputs.add((key, stamp))
        for execution in self.executions.values():
            inputs.update(execution.inputs.items())
        return inputs

    def known_writes(self) -> list[Any]:
        """Returns what `Outputs.after` has returned in all executions."""
        writes = []
        for execution in self.executions.values():
            for step_writes in execution.writes.values():
                writes += step_writes
        return writes


def job_folders(root: Folder) -> list[Folder]:
    """Returns the folders of the jobs in a journal."""
    sizes = root.sizes()
    names = [name for name in sorted(sizes) if sizes[name] == IS_FOLDER and records.JOB_FOLDER.fullmatch(name)]
    return [root.child(name) for name in names]


class _JobFile(NamedTuple):
    """A file in a job's folder. Sorting puts earlier runs first, and the segments of each writer in their order."""

    run: int
    name: str
    suffix: str
    size: int


def _list_job_files(folder: Folder) -> list[_JobFile]:
    """Lists the files that have a journal's names, including temporary ones."""
    files = []
    for name, size in folder.sizes().items():
        match = records.JOB_FILE.fullmatch(name)
        if match and size != IS_FOLDER:
            files.append(_JobFile(int(match["run"]), name, match["suffix"], size))
    return files


def read_job(folder: Folder, script: str | None = None) -> Contents:
    """Reads the manifests and the index files of a job. `script` is the present path of the program's file."""
    files = [file for file in _list_job_files(folder) if not file.name.endswith(".tmp")]
    contents = Contents(
        last_run=max((file.run for file in files), default=0),
        sizes={file.name: file.size for file in files},
    )
    reader = _RecordReader(contents, folder, script)
    manifests = sorted(file for file in files if file.suffix == "manifest")
    reader.read_files(manifests)
    # The records of a run count only if its manifest is intact, since their environment is unknown otherwise.
    indexes = sorted(file for file in files if file.suffix == "index" and file.run in contents.runs)
    for _, indexes_of_run in itertools.groupby(indexes, lambda file: file.run):
        reader.read_files(list(indexes_of_run))
    return contents


class Follower:
    """Follows the index files of the present run, to which its workers are still adding records."""

    def __init__(self, folder: Folder, run: int, info: RunInfo) -> None:
        self._folder = folder
        self._run = run
        self._contents = Contents(runs={run: info})
        self._reader = _RecordReader(self._contents, folder, script=None)
        self._offsets: dict[str, int] = {}
        """How far each index file has been read."""

    def read(self) -> tuple[list[FileRecord], list[Execution]]:
        """Returns the new file records, and the executions with changes that have ended since the last call."""
        ended = []
        for name, size in sorted(self._folder.sizes().items()):
            if name.startswith(f"{self._run}-") and name.endswith(".index"):
                ended += self._read_new_records(name, size)
        file_records = self._contents.file_records
        self._contents.file_records = []
        return file_records, ended

    def _read_new_records(self, name: str, size: int) -> list[Execution]:
        """Reads an index file from where the last call stopped. Returns the executions that end there."""
        offset = self._offsets.get(name, len(records.header()))
        if size <= offset:
            return []
        (data,) = self._folder.read_pieces(name, offset, [size - offset])
        # A half-written record at the end is not intact, so the next call reads it again.
        intact, _ = records.decode(name, records.header() + data)
        executions = self._contents.executions
        ended = []
        for kind, key, body in intact:
            offset += records.encoded_size(body)
            # Only the executions that change files are of interest, and their first record is of one of these kinds.
            if kind in (RecordKind.BEGINNING, RecordKind.CHANGE) or key in executions:
                self._reader.add_record(self._run, name, kind, key, body)
                if kind == RecordKind.EXECUTION:
                    ended.append(executions[key])
        self._offsets[name] = offset
        return ended


class _ExecutionEnd(NamedTuple):
    """A record of the kind `EXECUTION` that has yet to be decoded."""

    file: _JobFile
    execution_id: bytes
    body: bytes


class _RecordReader:
    """Decodes records into a `Contents`."""

    def __init__(self, contents: Contents, folder: Folder, script: str | None) -> None:
        self._contents = contents
        self._folder = folder
        self._script = script
        self._journal_location = folder.location.rpartition("/")[0]
        self._empty_executions: dict[bytes, Execution] = {}
        """The tasks that have touched nothing share one execution for each state of a process."""
        self._ends: list[_ExecutionEnd] = []

    def read_files(self, files: Sequence[_JobFile]) -> None:
        """Adds the records of these files. The ends of executions come last, since they count the other records.

        Segments that were written before Starling 0.5 have random names, so an end may be in an earlier file.
        """
        names = [file.name for file in files]
        for file, data in zip(files, self._folder.read_all(names), strict=True):
            if data is None:
                self._add_unreadable_file(file)
            else:
                self._add_file(file, data)
        for end in self._ends:
            self.add_record(end.file.run, end.file.name, RecordKind.EXECUTION, end.execution_id, end.body)
        self._ends.clear()

    def _add_unreadable_file(self, file: _JobFile) -> None:
        if file.suffix == "manifest" and self._folder.has(file.name):
            # The failure may be temporary, and a job without a manifest is discarded.
            raise ResumeError(
                f"{self._folder.location}/{file.name} cannot be read: try again, or discard the job with --start-over"
            )
        self._note_damage(file)

    def _add_file(self, file: _JobFile, data: bytes) -> None:
        intact, is_damaged = records.decode(file.name, data)
        if data.startswith(records.header(records.UNOBSERVED_VERSION)):
            self._contents.has_unobserved_runs = True
        for kind, key, body in intact:
            if kind == RecordKind.EXECUTION:
                self._ends.append(_ExecutionEnd(file, key, body))
            else:
                self.add_record(file.run, file.name, kind, key, body)
        if is_damaged:
            self._note_damage(file)
        elif file.suffix == "manifest" and not intact:
            self._contents.damaged_files.add(file.name)

    def _note_damage(self, file: _JobFile) -> None:
        self._contents.damaged_files.add(file.name)
        if file.run in self._contents.runs:
            self._contents.runs[file.run].has_lost_records = True

    def add_record(self, run: int, file_name: str, kind: int, key: bytes, body: bytes) -> None:
        contents = self._contents
        if kind == RecordKind.VALUE:
            contents.values[key] = SavedValue(run, file_name, body)
        elif kind == RecordKind.RECEIPTS:
            execution = self._empty_executions.setdefault(key, Execution(state=key, is_reusable=True))
            self._add_receipts(body, run, execution)
        elif kind == RecordKind.ABSORBED:
            # These count as run 0, so that any real execution in the same epoch takes precedence.
            self._add_receipts(body, 0, Execution(is_reusable=True))
        elif kind == RecordKind.STATE:
            contents.states[key] = ProcessState.decode(self._load_fields(run, body))
        elif kind in _EXECUTION_KINDS:
            self._add_to_execution(run, kind, key, self._load_fields(run, body))
        elif kind == RecordKind.ROLLBACK:
            rollback = Rollback(*self._load_fields(run, body))
            contents.rollbacks.append((run, rollback))
        elif kind == RecordKind.DATASET_FILE:
            snapshot = Snapshot(*self._load_fields(run, body))
            contents.dataset_files.append((run, snapshot))
            self._note_alive(run, snapshot.time)
        elif kind == RecordKind.LINEAGES:
            contents.lineages.update(_KEY_AND_LINEAGE.iter_unpack(body))
        elif kind == RecordKind.END_OF_RUN:
            ended, is_complete = json.loads(body)
            contents.runs[run].add_end(ended, is_complete)
        elif kind == RecordKind.STAMPS:
            self._add_version_1_stamps(run, key, json.loads(body))
        elif kind == RecordKind.DRAWS:
            for start in range(0, len(body), records.KEY_BYTES):
                contents.draws[body[start : start + records.KEY_BYTES]] = run
        elif kind == RecordKind.VOLATILE:
            contents.volatile[key] = body.decode(errors="replace")
        elif kind == RecordKind.NOTE:
            if key in contents.notes:
                contents.first_notes.setdefault(key, contents.notes[key])
            contents.notes[key] = body
        elif kind == RecordKind.MANIFEST:
            self._add_manifest(run, json.loads(body))

    def _add_manifest(self, run: int, manifest: dict[str, Any]) -> None:
        self._contents.manifest = manifest
        saved_at = manifest.get("time", 0.0)
        self._contents.runs[run] = RunInfo(
            Relocation(manifest, self._journal_location, self._script),
            version=manifest.get("version"),
            text=manifest.get("text"),
            started=manifest.get("started", saved_at),
            ended=saved_at,
        )

    def _load_fields(self, run: int, body: bytes) -> Any:
        """Parses a JSON body, and translates its paths if the project has moved since that run."""
        return self._contents.runs[run].relocation.load(body)

    def _note_alive(self, run: int, time: float) -> None:
        info = self._contents.runs[run]
        info.started = min(info.started, time)
        info.ended = max(info.ended, time)

    def _add_to_execution(self, run: int, kind: int, execution_id: bytes, fields: Any) -> None:
        execution = self._contents.executions.get(execution_id)
        if execution is None:
            execution = Execution(id=execution_id, run=run)
            self._contents.executions[execution_id] = execution
        if kind == RecordKind.BEGINNING:
            receipts, execution.function = fields
            execution.add_tasks(receipts)
        elif kind == RecordKind.DATABASE:
            path, database_stamps = fields
            execution.opened_databases[path] = database_stamps
        elif kind == RecordKind.TABLES:
            path, tables = fields
            execution.changed_tables[path] = tables
        elif kind == RecordKind.FAILURE:
            execution.has_failed = True
        elif kind == RecordKind.EXECUTION:
            self._add_receipts(execution.decode(fields), run, execution)
            # Starling 0.2 does not tell a failed task from one that always runs. It records neither field for both.
            if not execution.tasks and not execution.function:
                execution.has_failed = True
        elif kind == RecordKind.CHANGE:
            change = Change.decode(fields)
            self._add_file_record(FileRecord(run, execution, change))
            if not execution.has_ended:
                execution.changes.append(change)
        elif kind == RecordKind.SPAN:
            self._add_file_record(FileRecord(run, execution, Span.decode(fields)))
        elif kind == RecordKind.SNAPSHOT:
            self._add_file_record(FileRecord(run, execution, Snapshot(*fields)))

    def _add_file_record(self, record: FileRecord) -> None:
        self._contents.file_records.append(record)
        self._note_alive(record.run, record.entry.time)

    def _add_receipts(self, receipts: bytes, run: int, execution: Execution) -> None:
        """Adds the execution to the history of each task, unless that has a later epoch, or a later run in it."""
        histories = self._contents.histories
        # One record may have thousands of receipts. Consecutive ones with the same epoch share one `History`.
        new = History(1, run, (execution,))
        for key, epoch in records.RECEIPT.iter_unpack(receipts):
            if epoch != new.epoch:
                new = History(epoch, run, (execution,))
            old = histories.get(key)
            if old is None or (old.epoch, old.run) < (epoch, run):
                histories[key] = new
            elif (old.epoch, old.run) == (epoch, run) and execution not in old.executions:
                histories[key] = History(epoch, run, (*old.executions, execution))

    def _add_version_1_stamps(self, run: int, key: bytes, fields: dict[str, Any]) -> None:
        """Converts a record of version 1, which has the status of each file that a task names, to an execution."""
        named_files = {**fields["inputs"], **fields["outputs"]}
        inputs = {}
        for path, stamp in named_files.items():
            absolute_path = os.path.abspath(os.path.expanduser(path))
            # The prefix is `stamps.STATUS`, which this layer cannot import.
            inputs[f"s:{absolute_path}"] = stamp.removeprefix("filled ")
        writes = {key.hex(): fields["writes"]}
        execution = Execution(inputs=inputs, writes=writes, has_ended=True, is_reusable=True, run=run)
        self._contents.executions[os.urandom(records.KEY_BYTES)] = execution
        self._add_receipts(records.RECEIPT.pack(key, fields["epoch"]), run, execution)


def remove_job(folder: Folder) -> None:
    """Deletes the files that have a journal's names. The manifests go first, which invalidates all the others."""
    for _ in range(_REMOVAL_ATTEMPTS):
        names = [file.name for file in _list_job_files(folder)]
        folder.remove(name for name in names if name.endswith(".manifest"))
        folder.remove(name for name in names if not name.endswith(".manifest"))
        folder.remove_if_empty()
        if not names:
            return
