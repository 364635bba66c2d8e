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
"""Its records do not say what tasks have touched."""
KEY_BYTES: Final = 16
NO_KEY: Final = bytes(KEY_BYTES)
RECEIPT: Final = struct.Struct(f"<{KEY_BYTES}sI")
"""The key and the epoch of a task."""
INLINE_BYTES_MAX: Final = 4096
"""A value of up to this size is in its record. A larger one is in the segment's data file."""
JOB_FOLDER: Final = re.compile(r"starling-job-[0-9a-f]{16}")
JOB_FILE: Final = re.compile(
    r"(?P<run>[1-9][0-9]{0,8})(-[0-9a-f]{16})?\.(?P<suffix>manifest|index|data|intent)(\.tmp)?"
)

_MAGIC: Final = b"STARLJNL"
_HEADER: Final = struct.Struct("<8sII")
_MARKER: Final = b"\xf5REC"
_RECORD: Final = struct.Struct("<4sII")
"""The marker, and the length and the checksum of the rest: the kind, the key and the body."""
_VALUE: Final = struct.Struct("<fQIIIB")
"""The task's seconds; the offset in the data file, and the checksum there; the numbers of pieces, and of bytes in the
names of the modules, and in the label."""
_IS_INLINE: Final = 2**64 - 1


class Kind(enum.IntEnum):
    """The kinds of records. A reader ignores those that it does not know."""

    VALUE = 1
    STAMPS = 2
    """In version 1: the files that a task names."""
    DRAWS = 3
    """The keys of the impure tasks that the run has submitted."""
    VOLATILE = 4
    """The task must always run, for the reason in the body."""
    NOTE = 5
    MANIFEST = 6
    RECEIPTS = 7
    """Tasks that have touched nothing. The key is the state of their process."""
    STATE = 8
    EXECUTION = 9
    CHANGE = 10
    """The key is that of the execution."""
    ABSORBED = 11
    """The receipts of tasks that have not run as such, since the client has rewritten them."""
    BEGINNING = 12
    """The tasks and the function of an execution, before its first change."""
    FAILURE = 13
    """The task of this execution has raised an exception."""
    SNAPSHOT = 14
    """The stamp of a file while an execution writes it."""
    SPAN = 15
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
    """The hash from which keys are made."""
    return hashlib.blake2b(data).digest()[:KEY_BYTES]


def in_epoch(fingerprint: bytes, epoch: int) -> bytes:
    """Makes a fingerprint differ from that of the same task before its inputs changed, or before it was drawn again."""
    return fingerprint if epoch == 1 else digest(b"%b epoch %d" % (fingerprint, epoch))


def header(version: int = VERSION) -> bytes:
    return _HEADER.pack(_MAGIC, version, zlib.crc32(struct.pack("<I", version)))


def checksum_seed(name: str) -> int:
    """Checksums depend on the file's name, so a record is valid only in the file that it was written to."""
    return zlib.crc32(name.encode())


def encode(seed: int, kind: Kind, key: bytes, body: bytes) -> bytes:
    content = b"%c%b%b" % (kind, key, body)
    return _RECORD.pack(_MARKER, len(content), zlib.crc32(content, seed)) + content


def decode(name: str, data: bytes) -> tuple[list[tuple[int, bytes, bytes]], bool]:
    """Returns the kind, key and body of each intact record, and whether the file is damaged.

    Raises `ResumeError` for a file of a later version.
    """
    if not data.startswith((header(), header(UNOBSERVED_VERSION))):
        version = _HEADER.unpack_from(data)[1] if len(data) >= _HEADER.size else 0
        if version > VERSION and data[: _HEADER.size] == header(version):
            raise ResumeError(f"the journal has format {version}, and this release reads {VERSION}: upgrade Starling")
        return [], bool(data)
    found, is_damaged, seed, at = [], False, checksum_seed(name), _HEADER.size
    while 0 <= at <= len(data) - _RECORD.size:
        marker, length, checksum = _RECORD.unpack_from(data, at)
        start = at + _RECORD.size
        content = data[start : start + length] if marker == _MARKER and start + length <= len(data) else b""
        if len(content) > KEY_BYTES and zlib.crc32(content, seed) == checksum:
            found.append((content[0], content[1 : 1 + KEY_BYTES], content[1 + KEY_BYTES :]))
            at = start + length
        else:
            is_damaged, at = True, data.find(_MARKER, at + 1)
    return found, is_damaged or at != len(data)


def encoded_size(body: bytes) -> int:
    return _RECORD.size + 1 + KEY_BYTES + len(body)


def encode_json(value: Any) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


class ValueInfo(NamedTuple):
    """What the record of a value says besides its bytes."""

    label: str
    seconds: float
    modules: Sequence[str] = ()
    """The user's modules that the client had sent with the task, and that loading the value may need."""


class Extent(NamedTuple):
    """The place of a value in a data file."""

    file: str
    offset: int
    lengths: Sequence[int]
    checksum: int


class SavedValue(NamedTuple):
    """A record of the kind `VALUE`. Most are never used, so the body is decoded on demand."""

    run: int
    index_file: str
    body: bytes

    def decode(self) -> tuple[ValueInfo, list[bytes] | Extent]:
        """The second item is the pieces of the value, or their place."""
        seconds, offset, checksum, count, module_bytes, label_bytes = _VALUE.unpack_from(self.body)
        rest = io.BytesIO(self.body[_VALUE.size :])
        lengths = struct.unpack(f"<{count}Q", rest.read(8 * count))
        modules, label = rest.read(module_bytes), rest.read(label_bytes)
        info = ValueInfo(label.decode(errors="replace"), seconds, modules.decode().split())
        if offset == _IS_INLINE:
            return info, list(map(rest.read, lengths))
        return info, Extent(self.index_file.removesuffix("index") + "data", offset, lengths, checksum)


def encode_value(info: ValueInfo, pieces: Sequence[Buffer], offset: int | None = None, checksum: int = 0) -> bytes:
    """The body of a value's record. It contains the pieces, unless they have an offset in the data file."""
    modules, label = " ".join(info.modules).encode(), info.label.encode(errors="replace")[:255]
    place = _IS_INLINE if offset is None else offset
    head = _VALUE.pack(info.seconds, place, checksum, len(pieces), len(modules), len(label))
    lengths = struct.pack(f"<{len(pieces)}Q", *map(len, pieces))
    return b"".join((head, lengths, modules, label, *(pieces if offset is None else ())))


def checksum_of(pieces: Sequence[Buffer]) -> int:
    checksum = 0
    for piece in pieces:
        checksum = zlib.crc32(piece, checksum)
    return checksum
