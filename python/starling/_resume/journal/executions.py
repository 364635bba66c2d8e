"""The records of what tasks have read and written. `observing/stamps.py` defines the inputs and their stamps."""

from __future__ import annotations

import base64
import dataclasses
import enum
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from starling._resume.journal.records import NO_KEY, RECEIPT, encode_json

LIBRARY_FUNCTION: Final = "a library function"
"""The function of an execution whose first change is not made by the user's code."""
_MISSING: Final = "missing"
"""The stored stamp of a path that does not exist. `observing/` writes it, and is a layer above this one."""


class FileOperation(str, enum.Enum):
    """What a change does to its path."""

    WRITE = "write"
    """Creates, replaces or removes a file or folder."""
    REWRITE = "rewrite"
    """Replaces or removes a file that the task has read."""
    UPDATE = "update"
    """Opens a file for reading and writing."""
    TEMPORARY = "temporary"
    """Creates a file or folder of `tempfile`."""
    APPEND = "append"
    MOVE = "move"
    """Renames something that the task has not created."""


class Change(NamedTuple):
    """What a task is about to do to a path. It is recorded first, so that it can be rolled back if the task dies."""

    operation: FileOperation
    path: str
    before: str
    """The stamp of the path before the change."""
    time: float
    data: bytes | None = None
    """The bytes that are appended, the contents of a small file before a write, or the stamp of a moved tree."""
    span_number: int = 0
    """For an append: how many appends of the execution to this path have come before."""
    mode: int = 0
    """For a write, update or removal of something that exists: its permission bits."""
    exist_ok: bool = False
    """For a new folder: true if the task would also have accepted an existing one."""
    destination: str = ""
    """For a move: the new path."""

    def encode(self) -> bytes:
        data = None if self.data is None else base64.b64encode(self.data).decode()
        # A change has at most one of these three, so they share a field of the record.
        number = self.span_number or self.mode or int(self.exist_ok)
        return encode_json([self.operation, self.path, self.before, self.time, data, number, self.destination])

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Change:
        operation, path, before, time, data, number, destination = fields
        data = None if data is None else base64.b64decode(data)
        operation = FileOperation(operation)
        if operation is FileOperation.APPEND:
            return cls(operation, path, before, time, data, span_number=number)
        if before == _MISSING:
            return cls(operation, path, before, time, data, exist_ok=number == 1)
        return cls(operation, path, before, time, data, mode=number, destination=destination)


class Span(NamedTuple):
    """Bytes that a task appends. A later record with the same number replaces this one."""

    path: str
    number: int
    before: str
    """The stamp of the file before the append."""
    offset: int
    """The size of the file just before the append. The bytes may come later, if another process has appended first."""
    length: int
    time: float
    head: bytes
    """All the appended bytes, or the first ones."""
    tail: bytes = b""
    is_measured: bool = False
    """True if the bytes were taken from the file afterwards, and so may include those of a concurrent writer."""
    may_grow: bool = False
    is_by_size: bool = False
    """True if the descriptor was unknown, so that these are just the bytes by which the file has grown."""

    def encode(self) -> bytes:
        # JSON cannot hold the bytes of `head` and `tail`.
        fields = [field.hex() if isinstance(field, bytes) else field for field in self]
        return encode_json(fields)

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Span:
        path, number, before, offset, length, time, head, tail, *flags = fields
        return cls(path, number, before, offset, length, time, bytes.fromhex(head), bytes.fromhex(tail), *flags)


class Snapshot(NamedTuple):
    """The state of a file that is being written."""

    path: str
    stamp: str
    """Empty if the write is about to begin."""
    time: float
    is_final: bool
    """True if the file was closed, so that any other stamp is that of another writer."""


class Rollback(NamedTuple):
    """The record that the effects of some executions on a path have been removed."""

    path: str
    executions: Sequence[str]
    """The ids of the executions, in hexadecimal."""
    time: float
    cuts: Sequence[Sequence[int]] = ()
    """The start and the end of each range of bytes that was cut out of the file, in order."""


@dataclasses.dataclass(eq=False)
class Execution:
    """What one execution of a task has touched. The steps of a fused task share it."""

    state: bytes = NO_KEY
    """The id of the process's :class:`ProcessState` when the task ended."""
    inputs: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The stamp of each input, by its key."""
    outputs: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The stamp of each written, removed or moved path when the task ended."""
    writes: Mapping[str, list[Any]] = dataclasses.field(default_factory=dict)
    """What `Outputs.after` has returned for each output of a step, by the step's key in hexadecimal."""
    change_count: int = 0
    """The number of changes that the worker has recorded. If any of them is lost, the execution is not reusable."""
    id: bytes = NO_KEY
    changes: list[Change] = dataclasses.field(default_factory=list)
    has_ended: bool = False
    is_reusable: bool = False
    """True if the task has succeeded, and all that it has touched is accounted for."""
    run: int = 0
    has_failed: bool = False
    tasks: dict[bytes, int] = dataclasses.field(default_factory=dict)
    """The key and the epoch of each of its steps. Starling 0.2 has recorded them only for a reusable execution."""
    function: str = ""
    """The name of the user's outermost function, if that is known."""
    opened_databases: dict[str, dict[str, str]] = dataclasses.field(default_factory=dict)
    """The result of `stamps.of_database` for each database, from when the task opened it."""
    changed_tables: dict[str, list[str]] = dataclasses.field(default_factory=dict)
    """The lower-case names of the changed tables, by database, where they are known. Starling 0.3 has recorded none."""

    @property
    def is_finished(self) -> bool:
        return self.has_ended and not self.has_failed

    def add_tasks(self, receipts: str) -> None:
        """Takes receipts in hexadecimal, as records store them."""
        self.tasks.update(RECEIPT.iter_unpack(bytes.fromhex(receipts)))

    def encode(self, receipts: bytes) -> bytes:
        """Returns the body of the record of the execution's end."""
        fields = [receipts.hex(), self.state.hex(), self.inputs, self.outputs, self.writes, self.change_count]
        return encode_json(fields)

    def decode(self, fields: Sequence[Any]) -> bytes:
        """Adds the record of the execution's end, which follows the records of its changes.

        Returns its receipts, or none if it is not reusable.
        """
        receipts, state, self.inputs, self.outputs, self.writes, self.change_count = fields
        self.state = bytes.fromhex(state)
        self.has_ended = True
        self.add_tasks(receipts)
        self.is_reusable = bool(receipts) and self.change_count == len(self.changes)
        return bytes.fromhex(receipts) if self.is_reusable else b""


class ProcessState(NamedTuple):
    """The inputs that a process may have kept in its memory since the state `parent`. Later tasks depend on them."""

    parent: bytes
    inputs: Sequence[tuple[str, str]]
    """The key and the stamp of each input."""

    def encode(self) -> bytes:
        return encode_json([self.parent.hex(), self.inputs])

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> ProcessState:
        parent, inputs, *_ = fields
        return cls(bytes.fromhex(parent), inputs)
