"""Reads what earlier runs have left in a journal, and deletes it. Nothing here unpickles."""

from __future__ import annotations

import dataclasses
import json
import os
import struct
from typing import Any, Final, NamedTuple

from starling._resume.journal import records
from starling._resume.journal.executions import Change, Execution, Rollback, Snapshot, Span, State
from starling._resume.journal.folder import IS_FOLDER, Folder
from starling._resume.journal.records import Kind, SavedValue
from starling._resume.journal.relocation import Relocation
from starling._resume.journal.runs import RunInfo
from starling.errors import ResumeError

_REMOVAL_ATTEMPTS: Final = 3
"""Workers may still add files while a job's folder is being removed."""
_OF_EXECUTION: Final = frozenset(
    (Kind.BEGINNING, Kind.CHANGE, Kind.SPAN, Kind.SNAPSHOT, Kind.DATABASE, Kind.TABLES, Kind.FAILURE, Kind.EXECUTION)
)
_LINEAGE: Final = struct.Struct(f"{records.KEY_BYTES}s{records.KEY_BYTES}s")


class History(NamedTuple):
    """What is known of a task in its latest epoch: the run since which its inputs and outputs have not changed."""

    epoch: int
    run: int
    """The last run that has executed it, or 0 if it was absorbed."""
    executions: tuple[Execution, ...]
    """Those of that run."""


class FileRecord(NamedTuple):
    run: int
    execution: Execution
    entry: Change | Span | Snapshot


@dataclasses.dataclass
class Contents:
    """The intact records of a job. Of several with the same key, the latest counts."""

    last_run: int = 0
    manifest: dict[str, Any] | None = None
    has_unobserved_runs: bool = False
    """True if a run has written version 1."""
    values: dict[bytes, SavedValue] = dataclasses.field(default_factory=dict)
    histories: dict[bytes, History] = dataclasses.field(default_factory=dict)
    executions: dict[bytes, Execution] = dataclasses.field(default_factory=dict)
    """Those that have touched anything."""
    runs: dict[int, RunInfo] = dataclasses.field(default_factory=dict)
    """Those with an intact manifest."""
    file_records: list[FileRecord] = dataclasses.field(default_factory=list)
    rollbacks: list[tuple[int, Rollback]] = dataclasses.field(default_factory=list)
    """With their runs, as in the next."""
    dataset_files: list[tuple[int, Snapshot]] = dataclasses.field(default_factory=list)
    lineages: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    states: dict[bytes, State] = dataclasses.field(default_factory=dict)
    draws: dict[bytes, int] = dataclasses.field(default_factory=dict)
    """The last run that has submitted each impure task of a graph, unless that is the first."""
    volatile: dict[bytes, str] = dataclasses.field(default_factory=dict)
    notes: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    first_notes: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    """The first version of each note that has several."""
    sizes: dict[str, int] = dataclasses.field(default_factory=dict)
    damaged_files: set[str] = dataclasses.field(default_factory=set)

    def inputs(self) -> set[tuple[str, str]]:
        """All inputs of tasks and processes, with their stamps."""
        found = {(key, stamp) for state in self.states.values() for key, stamp in state.inputs}
        return found.union(*(it.inputs.items() for it in self.executions.values()))

    def known_writes(self) -> list[Any]:
        """What the `Outputs` of all tasks have returned."""
        return [it for execution in self.executions.values() for writes in execution.writes.values() for it in writes]


def job_folders(root: Folder) -> list[Folder]:
    sizes = root.sizes()
    return [root.child(it) for it in sorted(sizes) if sizes[it] == IS_FOLDER and records.JOB_FOLDER.fullmatch(it)]


def read_job(folder: Folder, script: str | None = None) -> Contents:
    """The records of a run count only if its manifest is intact, since their environment is unknown otherwise."""
    contents = Contents()
    names: dict[str, list[tuple[int, str]]] = {"manifest": [], "index": [], "data": [], "intent": []}
    for name, size in folder.sizes().items():
        if (found := records.JOB_FILE.fullmatch(name)) and size != IS_FOLDER and not name.endswith(".tmp"):
            contents.sizes[name], contents.last_run = size, max(contents.last_run, int(found["run"]))
            names[found["suffix"]].append((int(found["run"]), name))
    reader = _Reader(contents, folder, script)
    for suffix in ("manifest", "index"):
        files = sorted(item for item in names[suffix] if suffix == "manifest" or item[0] in contents.runs)
        for (run, name), data in zip(files, folder.read_all([name for _, name in files]), strict=True):
            if data is None and suffix == "manifest" and folder.has(name):
                # The failure may be temporary, and a job without a manifest is discarded.
                raise ResumeError(
                    f"{folder.location}/{name} cannot be read: try again, or discard the job with --start-over"
                )
            intact, is_damaged = ([], True) if data is None else records.decode(name, data)
            if is_damaged or (suffix == "manifest" and not intact):
                contents.damaged_files.add(name)
            contents.has_unobserved_runs |= (data or b"").startswith(records.header(records.UNOBSERVED_VERSION))
            for kind, key, body in intact:
                reader.add(run, name, kind, key, body)
            if is_damaged and run in contents.runs:
                contents.runs[run].has_lost_records = True
    return contents


class Follower:
    """Reads the records that the workers of the present run have added since the last call."""

    def __init__(self, folder: Folder, run: int, info: RunInfo) -> None:
        self._folder, self._run = folder, run
        self._contents = Contents(runs={run: info})
        self._reader = _Reader(self._contents, folder, None)
        self._offsets: dict[str, int] = {}

    def read(self) -> tuple[list[FileRecord], list[Execution]]:
        """Also returns the executions that have changed files, and have ended since."""
        ended, known = [], self._contents.executions
        for name, size in self._folder.sizes().items():
            offset = self._offsets.get(name, len(records.header()))
            if not (name.startswith(f"{self._run}-") and name.endswith(".index") and size > offset):
                continue
            (data,) = self._folder.read_pieces(name, offset, [size - offset])
            # A record that is half written is read by the next call.
            for kind, key, body in records.decode(name, records.header() + data)[0]:
                offset += records.encoded_size(body)
                if kind in (Kind.BEGINNING, Kind.CHANGE) or key in known:
                    self._reader.add(self._run, name, kind, key, body)
                    if kind == Kind.EXECUTION:
                        ended.append(known[key])
            self._offsets[name] = offset
        found, self._contents.file_records = self._contents.file_records, []
        return found, ended


class _Reader:
    def __init__(self, contents: Contents, folder: Folder, script: str | None) -> None:
        self._contents, self._script = contents, script
        self._journal = folder.location.rpartition("/")[0]
        self._plain: dict[bytes, Execution] = {}

    def add(self, run: int, name: str, kind: int, key: bytes, body: bytes) -> None:
        contents = self._contents
        if kind == Kind.VALUE:
            contents.values[key] = SavedValue(run, name, body)
        elif kind == Kind.RECEIPTS:
            self._add_receipts(body, run, self._plain.setdefault(key, Execution(key, is_reusable=True)))
        elif kind == Kind.ABSORBED:
            self._add_receipts(body, 0, Execution(is_reusable=True))
        elif kind == Kind.STATE:
            contents.states[key] = State.decode(self._load(run, body))
        elif kind in _OF_EXECUTION:
            self._add_to_execution(run, kind, key, self._load(run, body))
        elif kind == Kind.ROLLBACK:
            contents.rollbacks.append((run, Rollback(*self._load(run, body))))
        elif kind == Kind.DATASET_FILE:
            contents.dataset_files.append((run, snapshot := Snapshot(*self._load(run, body))))
            self._note_alive(run, snapshot.time)
        elif kind == Kind.LINEAGES:
            contents.lineages.update(_LINEAGE.iter_unpack(body))
        elif kind == Kind.END_OF_RUN:
            contents.runs[run].add_end(*json.loads(body))
        elif kind == Kind.STAMPS:
            self._add_stamps(run, key, json.loads(body))
        elif kind == Kind.DRAWS:
            size = records.KEY_BYTES
            contents.draws.update((body[at : at + size], run) for at in range(0, len(body), size))
        elif kind == Kind.VOLATILE:
            contents.volatile[key] = body.decode(errors="replace")
        elif kind == Kind.NOTE:
            if key in contents.notes:
                contents.first_notes.setdefault(key, contents.notes[key])
            contents.notes[key] = body
        elif kind == Kind.MANIFEST:
            contents.manifest = manifest = json.loads(body)
            contents.runs[run] = RunInfo(
                Relocation(manifest, self._journal, self._script),
                version=manifest.get("version"),
                text=manifest.get("text"),
                started=manifest.get("started", manifest.get("time", 0.0)),
                ended=manifest.get("time", 0.0),
            )

    def _load(self, run: int, body: bytes) -> Any:
        return self._contents.runs[run].relocation.load(body)

    def _note_alive(self, run: int, time: float) -> None:
        info = self._contents.runs[run]
        info.started = min(info.started, time)
        info.ended = max(info.ended, time)

    def _add_to_execution(self, run: int, kind: int, key: bytes, fields: Any) -> None:
        if (execution := self._contents.executions.get(key)) is None:
            execution = self._contents.executions[key] = Execution(id=key, run=run)
        if kind == Kind.BEGINNING:
            receipts, execution.function = fields
            execution.add_tasks(receipts)
        elif kind == Kind.DATABASE:
            path, found = fields
            execution.opened_databases[path] = found
        elif kind == Kind.TABLES:
            path, tables = fields
            execution.changed_tables[path] = tables
        elif kind == Kind.FAILURE:
            execution.has_failed = True
        elif kind == Kind.EXECUTION:
            self._add_receipts(execution.decode(fields), run, execution)
            # Starling 0.2 does not tell a failed task from one that always runs.
            execution.has_failed |= not (execution.tasks or execution.function)
        elif kind == Kind.CHANGE:
            self._add_file_record(FileRecord(run, execution, change := Change.decode(fields)))
            if not execution.has_ended:
                execution.changes.append(change)
        else:
            entry = Span.decode(fields) if kind == Kind.SPAN else Snapshot(*fields)
            self._add_file_record(FileRecord(run, execution, entry))

    def _add_file_record(self, record: FileRecord) -> None:
        self._contents.file_records.append(record)
        self._note_alive(record.run, record.entry.time)

    def _add_receipts(self, receipts: bytes, run: int, execution: Execution) -> None:
        histories, new = self._contents.histories, History(1, run, (execution,))
        for key, epoch in records.RECEIPT.iter_unpack(receipts):
            new = new if new.epoch == epoch else History(epoch, run, (execution,))
            if (old := histories.get(key)) is None or old[:2] < new[:2]:
                histories[key] = new
            elif old[:2] == new[:2] and execution not in old.executions:
                histories[key] = History(epoch, run, (*old.executions, execution))

    def _add_stamps(self, run: int, key: bytes, fields: dict[str, Any]) -> None:
        """A record of version 1 has the status of each file that the task names."""
        named = {**fields["inputs"], **fields["outputs"]}.items()
        inputs = {f"s:{os.path.abspath(os.path.expanduser(it))}": stamp.removeprefix("filled ") for it, stamp in named}
        execution = Execution(inputs=inputs, writes={key.hex(): fields["writes"]}, has_ended=True, is_reusable=True)
        execution.run = run
        self._contents.executions[os.urandom(records.KEY_BYTES)] = execution
        self._add_receipts(records.RECEIPT.pack(key, fields["epoch"]), run, execution)


def remove_job(folder: Folder) -> None:
    """Deletes the files that have a journal's names. The manifests go first, which invalidates all the others."""
    for _ in range(_REMOVAL_ATTEMPTS):
        names = [
            name for name, size in folder.sizes().items() if size != IS_FOLDER and records.JOB_FILE.fullmatch(name)
        ]
        folder.remove(name for name in names if name.endswith(".manifest"))
        folder.remove(name for name in names if not name.endswith(".manifest"))
        folder.remove_if_empty()
        if not names:
            return
