"""A save request asks a worker to observe a call, and to save its result. It is a trailer of the call's first buffer,
before that with the key, and a flag in the header announces it. Workers of earlier releases ignore both."""

from __future__ import annotations

import enum
import pickle
import struct
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

from starling._protocol import call_bundles, call_format, serialization, task_keys, wire
from starling._protocol.wire import Buffer, Received
from starling._resume.journal.records import RECEIPT, digest, in_epoch

_MARKER: Final = b"j"
_HEAD: Final = struct.Struct("<BBBHH")
"""The flag of the call, the priority, the flags below, and the lengths of the receipts and of the destination."""
IS_PREFIX: Final = 1
"""The task's key is the hash of the key in the receipt and the pickle of the call's arguments."""
MAY_KEEP_STATE: Final = 2
"""The user's code may keep what it reads in memory, for later tasks."""
IS_KNOWN_WRITER: Final = 4
"""What libraries write is left to the wrappers of Dask's writers, unless the user's code calls them."""


class Priority(enum.IntEnum):
    """How much time a worker may spend on saving a result."""

    NEVER = 0
    INTERMEDIATE = 1
    WANTED = 2
    """The client has a future of it."""
    SHARED_DRAW = 3
    """Running it again might give another value, and so would invalidate the results of several tasks."""
    ALWAYS = 4


class Outputs(Protocol):
    """What a task of a known writer writes. The object is pickled with the task's save request."""

    are_new: bool
    syncs_start: bool

    @property
    def name(self) -> str:
        """One of the files, or their folder."""

    @property
    def folder_url(self) -> str: ...

    def before(self) -> Any:
        """Called on the worker before the task."""

    def after(self, state: Any) -> Any:
        """Called after the task, with the result of `before`. Syncs the files, and returns their stamps as a value
        that JSON can hold. `None` or an exception leaves the task without a record."""

    def is_intact(self, stamps: Any, set_aside: Mapping[str, Any]) -> bool:
        """Called in the client of a later run. True if the files still have these stamps. `set_aside` has those
        of the files that can come back, by their URLs."""


class KnownFiles(NamedTuple):
    """What the client knows of a task's files."""

    named: Mapping[str, bool] = {}
    """The strings in the task that may name files, and whether each is an argument."""
    outputs: Mapping[bytes, Sequence[Outputs]] = {}
    """By the key of the step."""
    guards: bytes = b""
    """The `stamps.guard_of` of each file that the task must neither append to nor update."""


NO_FILES: Final = KnownFiles()


class SaveRequest(NamedTuple):
    receipts: bytes
    """The key and the epoch of each step of the task, which the worker records once it has observed them."""
    priority: int
    flags: int
    destination: bytes
    pickled_files: bytes

    @property
    def value_key(self) -> bytes:
        """The key under which the result is saved."""
        return in_epoch(*RECEIPT.unpack(self.receipts[-RECEIPT.size :]))

    def load_files(self) -> KnownFiles:
        return KnownFiles(*pickle.loads(self.pickled_files)) if self.pickled_files else NO_FILES


def encode(receipts: bytes, priority: int, flags: int, destination: bytes, files: KnownFiles = NO_FILES) -> bytes:
    body = (
        _HEAD.pack(call_format.HAS_SAVE_REQUEST, priority, flags, len(receipts), len(destination))
        + receipts
        + destination
    )
    if any(files):
        pieces = serialization.dumps(tuple(files))
        body += bytes(pieces[0]) if len(pieces) == 1 else serialization.dumps_by_value(tuple(files))
    return body + task_keys._END.pack(len(body), _MARKER)


def announce(head: Buffer) -> bytes:
    """Sets the flag in the common head of calls that each end with a save request."""
    return call_format.with_save_request(head, bytes([call_format.HAS_SAVE_REQUEST]))[:-1]


def read(call: Received) -> SaveRequest:
    """The save request of a call that has the flag."""
    piece, trailer = wire.pieces_of(call)[0], task_keys._END
    end = len(piece)
    length, marker = trailer.unpack_from(piece, end - trailer.size)
    if marker != _MARKER:
        end -= trailer.size + length
        length, _ = trailer.unpack_from(piece, end - trailer.size)
    start = end - trailer.size - length
    body = bytes(piece[start : start + length])
    _, priority, flags, receipt_bytes, destination_bytes = _HEAD.unpack_from(body)
    middle = _HEAD.size + receipt_bytes
    receipts, end = body[_HEAD.size : middle], middle + destination_bytes
    if flags & IS_PREFIX:
        at = len(call_format.GUARD) if piece[call_bundles._FLAGS_AT] & call_format.GUARDED else 0
        prefix, epoch = RECEIPT.unpack(receipts)
        receipts = RECEIPT.pack(digest(prefix + call_bundles.split_head(piece[at:start])[1]), epoch)
    return SaveRequest(receipts, priority, flags, body[middle:end], body[end:])
