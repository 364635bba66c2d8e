"""The bytes in which a task's exception travels through the cluster, which drops more than 17 KiB of them.

They have up to four parts:

1. The *chain*: a pickle of the exception, its traceback entries and the chain of its cause. Releases up to 0.3.0 write
   only this, and ignore what follows. That begins with the text of `public_tracebacks.py`, which
   `crates/core/src/failure.rs` reads for the dashboard, and with the worker's name, if it is known.
2. The records of `exception_records.py`, compressed with the chain as the dictionary, so that repeating it is cheap.
3. If those had to be cut to fit: the location of the uncut records, which the worker keeps in a file.
4. The pickle of the task's key, or of that of its failed step.

The text, the name and the last three parts end with their length and a marker.
"""

from __future__ import annotations

import contextlib
import functools
import json
import pickle
import struct
import traceback
import zlib
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from starling import errors
from starling._protocol import exception_pickles, exception_records, plain_pickles, public_tracebacks, tracebacks
from starling._protocol.exception_records import Limits, Record

_KIB: Final = 1024
_INLINE_BYTES_MAX: Final = 16 * _KIB
RECORDS_BYTES_MAX: Final = 1024 * _KIB
_LIMITS: Final = (
    Limits(exceptions=1000, first_bytes=256 * _KIB, other_bytes=256 * _KIB, entries=256),
    Limits(exceptions=1000, first_bytes=256 * _KIB, other_bytes=16 * _KIB, entries=64),
    Limits(exceptions=100, first_bytes=256 * _KIB, other_bytes=4 * _KIB, entries=16),
    Limits(exceptions=10, first_bytes=256 * _KIB, other_bytes=4 * _KIB, entries=16),
)
_CUT_RECORDS_BYTES_MAX: Final = 10 * _KIB
_CUT_LIMITS: Final = (
    Limits(exceptions=8, first_bytes=4 * _KIB, other_bytes=2 * _KIB, entries=32),
    Limits(exceptions=3, first_bytes=4 * _KIB, other_bytes=_KIB, entries=8),
    Limits(exceptions=1, first_bytes=4 * _KIB, other_bytes=0, entries=4),
)
"""For the records that stand in for a file."""
_CHAIN_BYTES_MAX: Final = 15 * _KIB
_CUT_CHAIN_BYTES_MAX: Final = 5 * _KIB
_CHAIN_FRAMING_BYTES: Final = 64
"""The pickle overhead of the tuple that holds an exception, its traceback entries and its cause."""
_CHAIN_ENTRIES_MAX: Final = 64
_COMPRESSION_STEP_BYTES: Final = 4 * _KIB
_TRAILER: Final = struct.Struct("<Ic")
_RECORDS_MARKER: Final = b"D"
_LOCATION_MARKER: Final = b"F"
_KEY_MARKER: Final = b"K"
_WORKER_MARKER: Final = b"W"
_TRACEBACK_MARKER: Final = b"T"
_TRACEBACK_BYTES: Final = (4 * _KIB, 512)
"""The limits that are tried for the dashboard's traceback. The last one fits beside a cut chain and cut records."""
_KEY_BYTES_MAX: Final = 512
CONTROL_ESCAPES: Final = {
    code: f"\\u{code:04x}" for code in [*range(0x20), *range(0x7F, 0xA0)] if chr(code) not in "\n\t"
}
"""Escapes for control characters. Errors quote user data and node names, which a terminal must not interpret."""

_BY_REASON: Final[dict[int, type[BaseException]]] = {
    errors.RAISED: errors.TaskError,
    errors.CANCELLED: errors.FutureCancelledError,
    errors.TIMED_OUT: errors.TaskTimeout,
    errors.WORKERS_LOST: errors.KilledWorker,
    errors.PROCESS_ENDED: errors.ProcessEnded,
    errors.CLUSTER_LOST: errors.ClusterLost,
    errors.OTHER: errors.StarlingError,
}


class UncutRecordsFile(NamedTuple):
    """The file with the uncut records of an error."""

    worker: str
    """The address."""
    name: str
    nbytes: int


def pack(
    error: BaseException, store: Callable[[bytes], UncutRecordsFile | None] | None = None, worker: str = ""
) -> tuple[str, bytes]:
    """Returns an exception's formatted message, and its bytes. `store` gets the records if they do not fit."""
    text = "".join(traceback.format_exception_only(type(error), error)).strip()
    records = exception_records.dumps(error, _LIMITS, RECORDS_BYTES_MAX)
    chain = _pack_chain(error, _CHAIN_BYTES_MAX if len(records) <= _CHAIN_BYTES_MAX else _CUT_CHAIN_BYTES_MAX)
    shown = public_tracebacks.format_traceback(error).encode(errors="backslashreplace")
    if packed := _join_parts(chain, shown, worker, records):
        return text, packed
    if len(chain) > _CUT_CHAIN_BYTES_MAX:
        chain = _pack_chain(error, _CUT_CHAIN_BYTES_MAX)
    cut_records = exception_records.dumps(error, _CUT_LIMITS, _CUT_RECORDS_BYTES_MAX)
    packed = _join_parts(chain, shown, worker, cut_records) or _with_worker(chain, worker)
    if records and store is not None and (location := store(records)) is not None:
        packed += _trailer(json.dumps(location).encode(), _LOCATION_MARKER)
    return text, packed


def location_of(packed: bytes) -> UncutRecordsFile | None:
    """Where the uncut records are, if those in `packed` are cut."""
    if encoded := _split_trailer(_without_key(packed), _LOCATION_MARKER)[1]:
        with contextlib.suppress(TypeError, ValueError):
            worker, name, nbytes = json.loads(encoded)[:3]
            if isinstance(nbytes, int) and 0 < nbytes <= RECORDS_BYTES_MAX:
                return UncutRecordsFile(str(worker), str(name), nbytes)
    return None


def with_key(packed: bytes, key: object) -> bytes:
    """Appends a key of built-in types, unless it is too long."""
    pickled = pickle.dumps(key, 5)
    return packed + _trailer(pickled, _KEY_MARKER) if len(pickled) <= _KEY_BYTES_MAX else packed


def key_of(packed: bytes) -> Any:
    """The key of :func:`with_key`, or `None`."""
    if pickled := _split_trailer(packed, _KEY_MARKER)[1]:
        with contextlib.suppress(plain_pickles.NotPlainError):
            return plain_pickles.loads(pickled)
    return None


def _join_parts(chain: bytes, shown: bytes, worker: str, records: bytes) -> bytes | None:
    """The first two parts, with as much of the `shown` traceback as fits. `None` if the records do not fit."""
    for max_bytes in sorted({min(limit, len(shown)) for limit in _TRACEBACK_BYTES}, reverse=True):
        # The cut may be within a character.
        body = exception_pickles.cut_middle(shown, max_bytes).decode(errors="ignore").encode()
        with_traceback = chain and chain + _trailer(body, _TRACEBACK_MARKER)
        if packed := _append_records(_with_worker(with_traceback, worker), records):
            return packed
    return None


def _with_worker(chain: bytes, worker: str) -> bytes:
    return chain + _trailer(worker.encode(errors="replace"), _WORKER_MARKER) if chain and worker else chain


def worker_of(packed: bytes) -> str:
    """The name of the worker on which the exception was raised. It is empty if that is not known."""
    name = _split_trailer(_split_records(packed)[0], _WORKER_MARKER)[1]
    return name.decode(errors="replace").translate(CONTROL_ESCAPES)


def _split_records(packed: bytes) -> tuple[bytes, bytes]:
    """The chain with the worker's name, and the compressed records."""
    return _split_trailer(_split_trailer(_without_key(packed), _LOCATION_MARKER)[0], _RECORDS_MARKER)


def _without_key(packed: bytes) -> bytes:
    return _split_trailer(packed, _KEY_MARKER)[0]


def _unpickle(pickled: bytes, text: str) -> BaseException:
    try:
        error: BaseException = pickle.loads(pickled)
    except Exception as failure:
        return errors.TaskError(f"{text} (the exception itself cannot be loaded here: {failure})")
    return error


def unpack(
    reason: int,
    text: str,
    pickled: bytes,
    load: Callable[[bytes, str], BaseException] = _unpickle,
    uncut_records: bytes | None = None,
) -> BaseException:
    """Rebuilds a task's exception. `load` creates it, and each linked one, from a pickle and a message."""
    if not pickled:
        return _BY_REASON.get(reason, errors.StarlingError)(text.translate(CONTROL_ESCAPES))
    records = exception_records.loads(uncut_records) if uncut_records else _records_in(pickled)
    return exception_records.rebuild(records, functools.partial(_load_one, load, text))


def _load_one(
    load: Callable[[bytes, str], BaseException], first_text: str, pickled: bytes, text: str | None
) -> BaseException:
    text = (first_text if text is None else text).translate(CONTROL_ESCAPES)
    return load(pickled, text) if pickled else errors.TaskError(text)


def _append_records(chain: bytes, records: bytes) -> bytes | None:
    """`None` if there are no records, or they do not fit."""
    # Little memory makes the compressor write early, so that it gives up early.
    compressor = zlib.compressobj(level=3, memLevel=5, zdict=chain)
    room = _INLINE_BYTES_MAX - len(chain)
    compressed = b""
    for start in range(0, len(records), _COMPRESSION_STEP_BYTES):
        compressed += compressor.compress(records[start : start + _COMPRESSION_STEP_BYTES])
        if len(compressed) > room:
            return None
    compressed += compressor.flush()
    return chain + _trailer(compressed, _RECORDS_MARKER) if records and len(compressed) <= room else None


def _records_in(packed: bytes) -> list[Record]:
    chain, compressed = _split_records(packed)
    if not compressed:
        return _records_of_chain(_split_trailer(chain, _WORKER_MARKER)[0])
    return exception_records.loads(zlib.decompressobj(zdict=chain).decompress(compressed, RECORDS_BYTES_MAX))


def _trailer(body: bytes, marker: bytes) -> bytes:
    return body + _TRAILER.pack(len(body), marker)


def _split_trailer(packed: bytes, marker: bytes) -> tuple[bytes, bytes]:
    """What precedes the trailer, and its body. That is empty if there is none: a pickle ends with a full stop."""
    end = len(packed) - _TRAILER.size
    if end < 0 or not packed.endswith(marker):
        return packed, b""
    start = max(end - _TRAILER.unpack_from(packed, end)[0], 0)
    return packed[:start], packed[start:end]


def _pack_chain(error: BaseException, max_bytes: int, later: tuple[int, ...] = ()) -> bytes:
    """`later` has the ids of the exceptions that this one has caused."""
    entries = [entry[:3] for entry in tracebacks.entries_of(error.__traceback__)[-_CHAIN_ENTRIES_MAX:]]
    while entries and len(pickle.dumps(entries, 5)) > max_bytes // 2:
        del entries[: (len(entries) + 1) // 2]
    max_bytes -= len(pickle.dumps(entries, 5)) + _CHAIN_FRAMING_BYTES
    if max_bytes < 0:
        return b""
    pickled = exception_pickles.dumps(error, max_bytes).data
    cause = error.__cause__ if error.__suppress_context__ else error.__context__
    later += (id(error),)
    rest = b"" if cause is None or id(cause) in later else _pack_chain(cause, max_bytes - len(pickled), later)
    return pickle.dumps((pickled, entries, rest), 5)


def _records_of_chain(chain: bytes) -> list[Record]:
    records: list[Record] = []
    while chain:
        pickled, entries, chain = plain_pickles.loads(chain)
        text = "an earlier exception" if records else None
        cause = len(records) + 1 if chain else None
        records.append(Record(pickled, entries, text, cause=cause, suppresses_context=bool(chain)))
    return records
