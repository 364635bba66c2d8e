"""The format of a save request, which asks a worker to observe a call and to save its result.

The request is a trailer of the call's first buffer, and comes before the trailer that has the task's key. A flag in the
call's header announces it. Workers of earlier releases ignore both the flag and the trailer.
"""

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
"""The last byte of a save request, which tells it from other trailers."""
_HEAD: Final = struct.Struct("<BBBHH")
"""The flag of the call, the priority, the flags below, and the lengths of the receipts and of the destination."""

# The flags of a request.
IS_PREFIX: Final = 1
"""The receipt has only a prefix. The task's key is the hash of that prefix and the pickle of the call's arguments."""
MAY_KEEP_STATE: Final = 2
"""The user's code may keep what it reads in memory, for later tasks."""
IS_KNOWN_WRITER: Final = 4
"""What libraries write is left to the wrappers of Dask's writers, unless the user's code calls them."""


class Priority(enum.IntEnum):
    """How much time a worker may spend on saving a result."""

    NEVER = 0
    INTERMEDIATE = 1
    WANTED = 2
    """The client has a future of the result."""
    SHARED_DRAW = 3
    """Running the task again might give another value, and so would invalidate the results of several tasks."""
    ALWAYS = 4


class Outputs(Protocol):
    """What a task of a known writer writes. The object is pickled with the task's save request."""

    are_new: bool
    """True if the task must not overwrite a file that another job has added to the data set."""
    syncs_start: bool
    """True if the record that a file is begun must be synced before the file is written."""

    @property
    def name(self) -> str:
        """A name for messages: one of the files, or their folder."""

    @property
    def folder_url(self) -> str: ...

    def before(self) -> Any:
        """Called on the worker before the task."""

    def after(self, state: Any) -> Any:
        """Called after the task, with the result of `before`. Syncs the files, and returns their stamps as a value
        that JSON can hold. `None` or an exception leaves the task without a record."""

    def is_intact(self, stamps: Any, set_aside: Mapping[str, Any]) -> bool:
        """Called in the client of a later run. True if the files still have these stamps.

        `set_aside` has the stamps of the files that were moved away and can be put back, by their URLs.
        """


class KnownFiles(NamedTuple):
    """What the client knows of a task's files."""

    named: Mapping[str, bool] = {}
    """The strings in the task that may name files, and whether each is an argument."""
    outputs: Mapping[bytes, Sequence[Outputs]] = {}
    """The outputs of known writers, by the key of the step that writes them."""
    guards: bytes = b""
    """The `stamps.guard_of` of each file that the task must neither append to nor update."""


NO_FILES: Final = KnownFiles()


class SaveRequest(NamedTuple):
    """A decoded save request."""

    receipts: bytes
    """The key and the epoch of each step of the task, which the worker records once it has observed them."""
    priority: int
    flags: int
    destination: bytes
    """An encoded `writer.Destination`."""
    pickled_files: bytes
    """The pickled fields of `KnownFiles`, or nothing if all are empty."""

    @property
    def value_key(self) -> bytes:
        """The key under which the result is saved: that of the last step, in its epoch."""
        key, epoch = RECEIPT.unpack(self.receipts[-RECEIPT.size :])
        return in_epoch(key, epoch)

    def load_files(self) -> KnownFiles:
        if not self.pickled_files:
            return NO_FILES
        return KnownFiles(*pickle.loads(self.pickled_files))


def encode(receipts: bytes, priority: int, flags: int, destination: bytes, files: KnownFiles = NO_FILES) -> bytes:
    """Returns a save request, as a trailer for the first buffer of a call."""
    head = _HEAD.pack(call_format.HAS_SAVE_REQUEST, priority, flags, len(receipts), len(destination))
    body = head + receipts + destination
    if any(files):
        body += _pickle_files(files)
    return body + task_keys._END.pack(len(body), _MARKER)


def _pickle_files(files: KnownFiles) -> bytes:
    fields = tuple(files)
    pieces = serialization.dumps(fields)
    if len(pieces) == 1:
        return bytes(pieces[0])
    # A trailer cannot have out-of-band buffers.
    return serialization.dumps_by_value(fields)


def set_flag_in_head(head: Buffer) -> bytes:
    """Sets `HAS_SAVE_REQUEST` in the common head of calls that each end with a save request."""
    # `with_save_request` takes the flag from the first byte of a request, and appends the request. That is cut off.
    flag_only = bytes([call_format.HAS_SAVE_REQUEST])
    return call_format.with_save_request(head, flag_only)[: -len(flag_only)]


def read(call: Received) -> SaveRequest:
    """Decodes the save request of a call that has the flag `HAS_SAVE_REQUEST`."""
    buffer = wire.pieces_of(call)[0]
    # Each trailer ends with a footer, which has the length of its body and a marker.
    footer = task_keys._END
    footer_start = len(buffer) - footer.size
    length, marker = footer.unpack_from(buffer, footer_start)
    if marker != _MARKER:
        # The last trailer has the task's key.
        footer_start -= length + footer.size
        length, _ = footer.unpack_from(buffer, footer_start)
    request_start = footer_start - length
    body = bytes(buffer[request_start:footer_start])

    _, priority, flags, receipt_bytes, destination_bytes = _HEAD.unpack_from(body)
    destination_start = _HEAD.size + receipt_bytes
    files_start = destination_start + destination_bytes
    receipts = body[_HEAD.size : destination_start]
    if flags & IS_PREFIX:
        is_guarded = buffer[call_bundles._FLAGS_AT] & call_format.GUARDED
        call_start = len(call_format.GUARD) if is_guarded else 0
        _, pickled_arguments = call_bundles.split_head(buffer[call_start:request_start])
        prefix, epoch = RECEIPT.unpack(receipts)
        receipts = RECEIPT.pack(digest(prefix + pickled_arguments), epoch)
    return SaveRequest(receipts, priority, flags, body[destination_start:files_start], body[files_start:])
