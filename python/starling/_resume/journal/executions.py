"""The records of what tasks have read and written. `observing/stamps.py` defines the inputs and their stamps."""

from __future__ import annotations

import base64
import dataclasses
import enum
import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from starling._resume.journal.records import NO_KEY, encode_json


class Operation(str, enum.Enum):
    WRITE = "write"
    """Creates, replaces or removes a file or folder."""
    REWRITE = "rewrite"
    """The same for a file that the task has read."""
    UPDATE = "update"
    """Opens a file for reading and writing."""
    TEMPORARY = "temporary"
    """Creates a file or folder of `tempfile`."""
    APPEND = "append"
    MOVE = "move"
    """Renames something that the task has not created."""


class Change(NamedTuple):
    """What a task is about to do to a path. It is recorded first, so that it can be undone if the task dies."""

    operation: Operation
    path: str
    before: str
    """The stamp of the path."""
    time: float
    data: bytes | None = None
    """The bytes that are appended, or the contents of a small file before a write."""
    number: int = 0
    """Counts the appends of an execution. For other changes, the permissions of the file."""
    destination: str = ""

    def encode(self) -> bytes:
        return encode_json([*self[:4], None if self.data is None else base64.b64encode(self.data).decode(), *self[5:]])

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Change:
        operation, path, before, time, data, number, destination = fields
        data = None if data is None else base64.b64decode(data)
        return cls(Operation(operation), path, before, time, data, number, destination)


@dataclasses.dataclass(eq=False)
class Execution:
    """What one execution of a task has touched. The steps of a fused task share it."""

    state: bytes = NO_KEY
    """The id of the process's :class:`State` when the task ended."""
    inputs: Mapping[str, str] = dataclasses.field(default_factory=dict)
    outputs: Mapping[str, str] = dataclasses.field(default_factory=dict)
    """The stamp of each written, removed or moved path when the task ended."""
    writes: Mapping[str, list[Any]] = dataclasses.field(default_factory=dict)
    """What the `Outputs` of each step have returned, by its key in hexadecimal."""
    change_count: int = 0
    """An execution counts only if all records of its changes are there."""
    id: bytes = NO_KEY
    changes: list[Change] = dataclasses.field(default_factory=list)
    has_ended: bool = False
    is_reusable: bool = False
    """True if the task has succeeded, and all that it has touched is accounted for."""

    def encode(self, receipts: bytes) -> bytes:
        return encode_json(
            [receipts.hex(), self.state.hex(), self.inputs, self.outputs, self.writes, self.change_count]
        )

    def decode(self, fields: Sequence[Any]) -> bytes:
        """Adds the record of the execution's end, which follows those of its changes. Returns its receipts."""
        receipts, state, self.inputs, self.outputs, self.writes, self.change_count = fields
        self.state, self.has_ended = bytes.fromhex(state), True
        self.is_reusable = bool(receipts) and self.change_count == len(self.changes)
        return bytes.fromhex(receipts) if self.is_reusable else b""


class State(NamedTuple):
    """The inputs that a process may have kept in its memory since the state `parent`. Later tasks depend on them."""

    parent: bytes
    inputs: Sequence[tuple[str, str]]

    def encode(self) -> bytes:
        return encode_json([self.parent.hex(), self.inputs])

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> State:
        return cls(bytes.fromhex(fields[0]), fields[1])


def load(body: bytes, moved: tuple[str, str] | None) -> Any:
    """The fields of a record. `moved` has the working directory of its run and that of this run, if they differ."""
    text = body.decode()
    if moved is not None:
        old, new = (json.dumps(folder)[1:-1] for folder in moved)
        # A path is a whole string, or follows the kind of an input.
        for start in '":':
            text = text.replace(f"{start}{old}/", f"{start}{new}/").replace(f'{start}{old}"', f'{start}{new}"')
    return json.loads(text)
