"""The format of a journal's files: a header with the version, and then records with checksums."""

from __future__ import annotations

import enum
import hashlib
import io
import json
import re
import struct
import zlib
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from starling._protocol.wire import Buffer
from starling.errors import ResumeError

VERSION: Final = 2
UNOBSERVED_VERSION: Final = 1
"""The version of the format whose records do not say what tasks have touched."""
KEY_BYTES: Final = 16
NO_KEY: Final = bytes(KEY_BYTES)
RECEIPT: Final = struct.Struct(f"<{KEY_BYTES}sI")
"""A receipt: the key and the epoch of a task that has finished."""
INLINE_BYTES_MAX: Final = 4096
"""A value of up to this size is in its record. A larger one is in the segment's data file."""
JOB_FOLDER: Final = re.compile(r"starling-job-[0-9a-f]{16}")
JOB_FILE: Final = re.compile(
    r"(?P<run>[1-9][0-9]{0,8})(-[0-9a-f]{16})?\.(?P<suffix>manifest|index|data|intent)(\.tmp)?"
)

_MAGIC: Final = b"STARLJNL"
_FILE_HEADER: Final = struct.Struct("<8sII")
"""The magic bytes, the version, and the checksum of the version."""
_MARKER: Final = b"\xf5REC"
_RECORD_HEADER: Final = struct.Struct("<4sII")
"""The marker, and the length and the checksum of the record's content: its kind, key and body."""
_VALUE_HEADER: Final = struct.Struct("<fQIIIB")
"""The start of a value's body: the task's seconds, the offset in the data file, the checksum of the data, the number
of pieces, the length of the module names, and the length of the label."""
_INLINE_OFFSET: Final = 2**64 - 1
"""The offset of a value that is in its record."""
_LABEL_BYTES_MAX: Final = 255
"""The length of a label is stored in one byte."""


class RecordKind(enum.IntEnum):
    """The kinds of records. A reader ignores those that it does not know."""

    VALUE = 1
    """The saved result of a task."""
    STAMPS = 2
    """Only in version 1: the stamps of the files that a task names."""
    DRAWS = 3
    """The keys of the impure tasks that the run has submitted."""
    VOLATILE = 4
    """The task must always run, for the reason in the body."""
    NOTE = 5
    """A few bytes that the client stores for later runs."""
    MANIFEST = 6
    RECEIPTS = 7
    """The receipts of tasks that have touched nothing. The key is the id of their process's state."""
    STATE = 8
    EXECUTION = 9
    CHANGE = 10
    """What a task is about to do to a path. The key is the id of the execution."""
    ABSORBED = 11
    """The receipts of tasks that have not run as such, since the client has rewritten them."""
    BEGINNING = 12
    """The tasks and the function of an execution, before its first change."""
    FAILURE = 13
    """The task of this execution has raised an exception."""
    SNAPSHOT = 14
    """The stamp of a file while an execution writes it."""
    SPAN = 15
    """The bytes that an execution appends to a file."""
    ROLLBACK = 16
    DATASET_FILE = 17
    """A snapshot of a file that a known writer writes."""
    LINEAGES = 18
    """Pairs of a task's key, and the key that it would have had in the first run."""
    END_OF_RUN = 19
    DATABASE = 20
    """An execution opens a database of SQLite, to which it may commit before it is killed."""
    TABLES = 21
    """The tables that an execution has changed in such a database."""


def digest(data: bytes) -> bytes:
    """Returns the hash from which keys and fingerprints are made."""
    return hashlib.blake2b(data).digest()[:KEY_BYTES]


def in_epoch(fingerprint: bytes, epoch: int) -> bytes:
    """Mixes an epoch or a draw into a fingerprint, so that the results of earlier ones no longer match."""
    if epoch == 1:
        return fingerprint
    return digest(b"%b epoch %d" % (fingerprint, epoch))


def header(version: int = VERSION) -> bytes:
    """Returns the first bytes of a manifest or an index file."""
    checksum = zlib.crc32(struct.pack("<I", version))
    return _FILE_HEADER.pack(_MAGIC, version, checksum)


def checksum_seed(name: str) -> int:
    """Checksums depend on the file's name, so a record is valid only in the file that it was written to."""
    return zlib.crc32(name.encode())


def encode(seed: int, kind: RecordKind, key: bytes, body: bytes) -> bytes:
    """Returns a record for the file that has this `checksum_seed`."""
    content = b"%c%b%b" % (kind, key, body)
    return _RECORD_HEADER.pack(_MARKER, len(content), zlib.crc32(content, seed)) + content


def decode(name: str, data: bytes) -> tuple[list[tuple[int, bytes, bytes]], bool]:
    """Returns the kind, key and body of each intact record, and whether the file is damaged.

    Raises `ResumeError` for a file of a later version.
    """
    if not data.startswith((header(), header(UNOBSERVED_VERSION))):
        _refuse_later_version(data)
        return [], bool(data)
    seed = checksum_seed(name)
    intact = []
    is_damaged = False
    position = _FILE_HEADER.size
    while position + _RECORD_HEADER.size <= len(data):
        marker, length, checksum = _RECORD_HEADER.unpack_from(data, position)
        start = position + _RECORD_HEADER.size
        end = start + length
        is_whole = marker == _MARKER and length > KEY_BYTES and end <= len(data)
        if is_whole and zlib.crc32(data[start:end], seed) == checksum:
            body_start = start + 1 + KEY_BYTES
            intact.append((data[start], data[start + 1 : body_start], data[body_start:end]))
            position = end
            continue
        # The length of a damaged record cannot be trusted, so the next record is found by its marker.
        is_damaged = True
        position = data.find(_MARKER, position + 1)
        if position == -1:
            break
    return intact, is_damaged or position != len(data)


def _refuse_later_version(data: bytes) -> None:
    if len(data) < _FILE_HEADER.size:
        return
    _, version, _ = _FILE_HEADER.unpack_from(data)
    # The comparison with the whole header tells a later version from a damaged one.
    if version > VERSION and data.startswith(header(version)):
        raise ResumeError(f"the journal has format {version}, and this release reads {VERSION}: upgrade Starling")


def encoded_size(body: bytes) -> int:
    """The size of the record that has this body. Its kind takes one byte."""
    return _RECORD_HEADER.size + 1 + KEY_BYTES + len(body)


def encode_json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


class ValueInfo(NamedTuple):
    """The metadata in the record of a value."""

    label: str
    """The name in the task's key."""
    seconds: float
    """How long the task has run."""
    modules: Sequence[str] = ()
    """The user's modules that the client had sent with the task, and that loading the value may need."""


class Extent(NamedTuple):
    """The position of a value in a data file. The pickles of loading tasks name this class."""

    file: str
    offset: int
    lengths: Sequence[int]
    """The length of each piece. The pieces follow each other without gaps."""
    checksum: int


class SavedValue(NamedTuple):
    """A record of the kind `VALUE`. Most are never used, so the body is decoded on demand."""

    run: int
    index_file: str
    body: bytes

    def decode(self) -> tuple[ValueInfo, list[bytes] | Extent]:
        """Returns the metadata, and either the pieces of a small value or the extent of a large one."""
        seconds, offset, checksum, piece_count, module_bytes, label_bytes = _VALUE_HEADER.unpack_from(self.body)
        rest = io.BytesIO(self.body[_VALUE_HEADER.size :])
        lengths = struct.unpack(f"<{piece_count}Q", rest.read(8 * piece_count))
        modules = rest.read(module_bytes).decode().split()
        label = rest.read(label_bytes).decode(errors="replace")
        info = ValueInfo(label, seconds, modules)
        if offset == _INLINE_OFFSET:
            return info, list(map(rest.read, lengths))
        data_file = self.index_file.removesuffix("index") + "data"
        return info, Extent(data_file, offset, lengths, checksum)


def encode_value(info: ValueInfo, pieces: Sequence[Buffer], offset: int | None = None, checksum: int = 0) -> bytes:
    """Returns the body of a value's record. It contains the pieces, unless they have an offset in the data file."""
    modules = " ".join(info.modules).encode()
    label = info.label.encode(errors="replace")[:_LABEL_BYTES_MAX]
    inline_pieces: Sequence[Buffer] = ()
    if offset is None:
        offset = _INLINE_OFFSET
        inline_pieces = pieces
    head = _VALUE_HEADER.pack(info.seconds, offset, checksum, len(pieces), len(modules), len(label))
    lengths = struct.pack(f"<{len(pieces)}Q", *map(len, pieces))
    return b"".join((head, lengths, modules, label, *inline_pieces))


def checksum_of(pieces: Sequence[Buffer]) -> int:
    """Returns the CRC-32 of the concatenated pieces."""
    checksum = 0
    for piece in pieces:
        checksum = zlib.crc32(piece, checksum)
    return checksum
