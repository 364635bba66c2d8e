"""Serialization of a task's exception, with its traceback and its chain of causes."""

from __future__ import annotations

import pickle
import traceback
from collections.abc import Callable
from typing import Final

from starling import errors
from starling._protocol import exception_pickles, plain_pickles, tracebacks

_PICKLE_MAX: Final = 16 * 1024
_FRAMING_BYTES: Final = 64
"""The pickle overhead of the tuple that holds an exception, its traceback entries and its cause."""
_FRAMES_MAX: Final = 64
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


def pack(error: BaseException) -> tuple[str, bytes]:
    """Returns an exception's formatted message, and a pickle of it with its traceback and cause. Anything over the size
    limit is omitted."""
    text = "".join(traceback.format_exception_only(type(error), error)).strip()
    return text, _pack(error, _PICKLE_MAX)


def _pack(error: BaseException, max_bytes: int) -> bytes:
    entries = [entry[:3] for entry in tracebacks.entries_of(error.__traceback__)[-_FRAMES_MAX:]]
    max_bytes -= len(pickle.dumps(entries, 5)) + _FRAMING_BYTES
    if max_bytes < 0:
        return b""
    pickled = exception_pickles.dumps(error, max_bytes)
    cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return pickle.dumps((pickled, entries, _pack(cause, max_bytes - len(pickled)) if cause is not None else b""), 5)


def _unpickle(pickled: bytes, text: str) -> BaseException:
    try:
        error: BaseException = pickle.loads(pickled)
    except Exception as failure:
        return errors.TaskError(f"{text} (the exception itself cannot be loaded here: {failure})")
    return error


def unpack(
    reason: int, text: str, pickled: bytes, load: Callable[[bytes, str], BaseException] = _unpickle
) -> BaseException:
    """Rebuilds a task's exception. `load` creates it, and each of its causes, from a pickle and a message."""
    text = text.translate(CONTROL_ESCAPES)
    if not pickled:
        return _BY_REASON.get(reason, errors.StarlingError)(text)
    pickled_error, entries, cause = plain_pickles.loads(pickled)
    error = load(pickled_error, text) if pickled_error else errors.TaskError(text)
    if cause:
        # The class may be frozen.
        object.__setattr__(error, "__cause__", unpack(reason, "an earlier exception", cause, load))
    return error.with_traceback(tracebacks.build([tracebacks.Entry(*entry) for entry in entries]))
