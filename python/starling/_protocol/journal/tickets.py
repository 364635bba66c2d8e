"""A ticket asks a worker to save the result of a call. It is a trailer of the call's first buffer, before that with the
key, and a flag in the header announces it. Workers of protocol 10 ignore both."""

from __future__ import annotations

import enum
import struct
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol

from starling._protocol import call_bundles, call_format, serialization, task_keys, wire
from starling._protocol.journal.records import KEY_BYTES, digest
from starling._protocol.wire import Buffer, Received

_MARKER: Final = b"j"
_HEAD: Final = struct.Struct(f"<B{KEY_BYTES}sB?H")
"""The flags of the call, the key, the priority, whether the key is a prefix, and the length of the destination."""


class Priority(enum.IntEnum):
    """How much time a worker may spend on saving a result."""

    NEVER = 0
    INTERMEDIATE = 1
    WANTED = 2
    """The client has a future of it."""
    SHARED_DRAW = 3
    """Running it again might give another value, and so would invalidate the results of several tasks."""
    ALWAYS = 4


_ALWAYS: Final = int(Priority.ALWAYS)
_URGENT: Final = call_format.HAS_TICKET | call_format.HAS_URGENT_TICKET
"""A worker reads an urgent ticket before the task, and any other only if it saves the result."""


class Outputs(Protocol):
    """What a task writes. The object is pickled with the task's ticket."""

    def before(self) -> Any:
        """Called on the worker before the task."""

    def after(self, state: Any) -> Any:
        """Called after the task, with the result of `before`. Syncs the files, and returns their stamps as a value
        that JSON can hold. `None` or an exception leaves the task without a record."""

    def is_intact(self, stamps: Any) -> bool:
        """Called in the client of a later run. True if the files still have these stamps."""


class FileCheck(NamedTuple):
    """The files of a task, or of one step of a fused task."""

    key: bytes
    epoch: int
    paths: Mapping[str, bool]
    """Whether each possible path is an argument."""
    outputs: Sequence[Outputs]


class Ticket(NamedTuple):
    key: bytes
    priority: int
    destination: bytes
    checks: bytes
    """The pickle of a list with the fields of each :class:`FileCheck`, or empty."""


def encode(
    key: bytes, priority: int, destination: bytes, checks: Sequence[FileCheck] = (), is_prefix: bool = False
) -> bytes:
    """With `is_prefix`, the key is the hash of `key` and the pickle of the call's arguments."""
    flags = _URGENT if checks or priority == _ALWAYS else call_format.HAS_TICKET
    body = _HEAD.pack(flags, key, priority, is_prefix, len(destination)) + destination
    if checks:
        body += _pickle_checks(checks)
    return body + task_keys._END.pack(len(body), _MARKER)


def _pickle_checks(checks: Sequence[FileCheck]) -> bytes:
    pieces = serialization.dumps(items := list(map(tuple, checks)))
    return bytes(pieces[0]) if len(pieces) == 1 else serialization.dumps_by_value(items)


def announce(head: Buffer) -> bytes:
    """Sets the flag in the common head of calls that each end with an ordinary ticket."""
    return call_format.with_ticket(head, bytes([call_format.HAS_TICKET]))[:-1]


def read(call: Received) -> Ticket:
    """The ticket of a call that has the flag."""
    piece, trailer = wire.pieces_of(call)[0], task_keys._END
    end = len(piece)
    length, marker = trailer.unpack_from(piece, end - trailer.size)
    if marker != _MARKER:
        end -= trailer.size + length
        length, _ = trailer.unpack_from(piece, end - trailer.size)
    start = end - trailer.size - length
    body = bytes(piece[start : start + length])
    _, key, priority, is_prefix, size = _HEAD.unpack_from(body)
    if is_prefix:
        at = len(call_format.GUARD) if piece[call_bundles._FLAGS_AT] & call_format.GUARDED else 0
        key = digest(key + call_bundles.split_head(piece[at:start])[1])
    return Ticket(key, priority, body[_HEAD.size : _HEAD.size + size], body[_HEAD.size + size :])
