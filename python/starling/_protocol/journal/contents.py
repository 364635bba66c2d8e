"""Reads what earlier runs have left in a journal, and deletes it. Nothing here unpickles."""

from __future__ import annotations

import dataclasses
import json
from typing import Any, Final, TypeAlias

from starling._protocol.journal import records
from starling._protocol.journal.folder import IS_FOLDER, Folder
from starling._protocol.journal.records import Kind, SavedValue
from starling.errors import ResumeError

_REMOVAL_ATTEMPTS: Final = 3
"""Workers may still add files while a job's folder is being removed."""
Prefix: TypeAlias = tuple[int, int | None]
"""The size of a file that a task has made longer, and its `prefix_checksum`."""


@dataclasses.dataclass
class StampHistory:
    """The stamps of a task's files in its latest epoch: the run since which they have not changed."""

    epoch: int
    inputs: set[tuple[str, str]] = dataclasses.field(default_factory=set)
    """The paths and stamps. A file has several if it changed between executions of the task."""
    outputs: dict[str, str] = dataclasses.field(default_factory=dict)
    logs: set[str] = dataclasses.field(default_factory=set)
    prefixes: dict[str, Prefix] = dataclasses.field(default_factory=dict)
    writes: list[Any] = dataclasses.field(default_factory=list)
    """What the task's `Outputs` have returned."""


@dataclasses.dataclass
class Contents:
    """The intact records of a job. Of several with the same key, the latest counts."""

    last_run: int = 0
    manifest: dict[str, Any] | None = None
    values: dict[bytes, SavedValue] = dataclasses.field(default_factory=dict)
    stamps: dict[bytes, StampHistory] = dataclasses.field(default_factory=dict)
    draws: dict[bytes, int] = dataclasses.field(default_factory=dict)
    """The last run that has submitted each impure task of a graph, unless that is the first."""
    volatile: dict[bytes, str] = dataclasses.field(default_factory=dict)
    notes: dict[bytes, bytes] = dataclasses.field(default_factory=dict)
    changes: dict[str, list[Prefix | None]] = dataclasses.field(default_factory=dict)
    """For each file, an item for each task that has changed it, which is `None` unless the file has grown."""
    sizes: dict[str, int] = dataclasses.field(default_factory=dict)
    damaged_files: set[str] = dataclasses.field(default_factory=set)


def job_folders(root: Folder) -> list[Folder]:
    sizes = root.sizes()
    return [root.child(it) for it in sorted(sizes) if sizes[it] == IS_FOLDER and records.JOB_FOLDER.fullmatch(it)]


def read_job(folder: Folder) -> Contents:
    """The records of a run count only if its manifest is intact, since their environment is unknown otherwise."""
    contents = Contents()
    names: dict[str, list[tuple[int, str]]] = {"manifest": [], "index": [], "data": []}
    for name, size in folder.sizes().items():
        if (found := records.JOB_FILE.fullmatch(name)) and size != IS_FOLDER and not name.endswith(".tmp"):
            contents.sizes[name], contents.last_run = size, max(contents.last_run, int(found["run"]))
            names[found["suffix"]].append((int(found["run"]), name))
    runs = set()
    for suffix in ("manifest", "index"):
        files = sorted(item for item in names[suffix] if suffix == "manifest" or item[0] in runs)
        for (run, name), data in zip(files, folder.read_all([name for _, name in files]), strict=True):
            if data is None and suffix == "manifest" and folder.has(name):
                # The failure may be temporary, and a job without a manifest is discarded.
                raise ResumeError(
                    f"{folder.location}/{name} cannot be read: try again, or discard the job with --start-over"
                )
            intact, is_damaged = ([], True) if data is None else records.decode(name, data)
            if is_damaged or (suffix == "manifest" and not intact):
                contents.damaged_files.add(name)
            for kind, key, body in intact:
                runs.add(run)
                _add_record(contents, run, name, kind, key, body)
    for history in contents.stamps.values():
        for path in (*history.outputs, *history.logs):
            contents.changes.setdefault(path, []).append(history.prefixes.get(path))
    return contents


def _add_record(contents: Contents, run: int, name: str, kind: int, key: bytes, body: bytes) -> None:
    if kind == Kind.VALUE:
        contents.values[key] = SavedValue(run, name, body)
    elif kind == Kind.STAMPS:
        stamps = json.loads(body)
        if (history := contents.stamps.get(key)) is None or history.epoch < stamps["epoch"]:
            history = contents.stamps[key] = StampHistory(stamps["epoch"])
        if history.epoch == stamps["epoch"]:
            history.inputs.update(stamps["inputs"].items())
            history.outputs.update(stamps["outputs"])
            history.logs.update(stamps["logs"])
            history.prefixes.update((path, (size, crc)) for path, (size, crc) in stamps["prefixes"].items())
            history.writes = stamps["writes"]
    elif kind == Kind.DRAWS:
        size = records.KEY_BYTES
        contents.draws.update((body[at : at + size], run) for at in range(0, len(body), size))
    elif kind == Kind.VOLATILE:
        contents.volatile[key] = body.decode(errors="replace")
    elif kind == Kind.NOTE:
        contents.notes[key] = body
    elif kind == Kind.MANIFEST:
        contents.manifest = json.loads(body)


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
