"""Exceptions, and how those of tasks come back to the client with their traceback."""

from __future__ import annotations

import concurrent.futures
import os
import pickle
import sys
import traceback
import types
from collections.abc import Callable
from typing import Final

from starling._protocol import exception_pickles, plain_pickles

_PICKLE_MAX: Final = 16 * 1024
_FRAMING_BYTES: Final = 64
"""What the pickle of an exception, its places and its cause has besides these."""
_FRAMES_MAX: Final = 64
_OURS: Final = os.path.dirname(__file__) + os.sep
"""The folder of this package, whose places in tracebacks say nothing to users."""
_CONTROL_ESCAPES: Final = {
    code: f"\\u{code:04x}" for code in [*range(0x20), *range(0x7F, 0xA0)] if chr(code) not in "\n\t"
}
"""Errors quote data and the names of nodes, and a terminal would obey the control characters in a traceback."""


class StarlingError(Exception):
    """An error of Starling itself, and not of a task's function."""


class ClusterLost(StarlingError, ConnectionError):
    """The cluster or the process that connects to it is gone. Make a new `Client`."""


class FutureCancelledError(concurrent.futures.CancelledError):
    """The task was cancelled, or one that it needs."""


class KilledWorker(StarlingError):
    """Every worker that ran the task was lost."""


class TaskTimeout(StarlingError, TimeoutError):
    """The task ran longer than its time limit."""


class TaskError(StarlingError):
    """The task failed, and its exception could not be sent: the text is that of the exception."""


class VersionMismatch(StarlingError):
    """The client and a worker run different versions of Python, `Client.get_versions` has found other packages, or the
    installed Dask or xarray lacks something that the operation needs."""


class VersionMismatchWarning(Warning):
    """A worker has other versions than the client, with which tasks may fail or give other results. Or the installed
    Dask or xarray lacks something that Starling needs."""


class StallWarning(RuntimeWarning):
    """A task or a wait cannot or may not end until somebody changes the cluster. The message says why. It goes on."""


class ProcessEnded(KilledWorker):
    """Every process that ran the task ended, as by `os._exit`, a crash in compiled code, or lack of memory."""


RAISED: Final = 1
CANCELLED: Final = 2
TIMED_OUT: Final = 3
WORKERS_LOST: Final = 4
PROCESS_ENDED: Final = 5
CLUSTER_LOST: Final = 6
OTHER: Final = 7

_BY_REASON: Final[dict[int, type[BaseException]]] = {
    RAISED: TaskError,
    CANCELLED: FutureCancelledError,
    TIMED_OUT: TaskTimeout,
    WORKERS_LOST: KilledWorker,
    PROCESS_ENDED: ProcessEnded,
    CLUSTER_LOST: ClusterLost,
    OTHER: StarlingError,
}


def pack(error: BaseException) -> tuple[str, bytes]:
    """The text of a task's exception, and a pickle of the exception with its traceback and its cause. What does not fit
    is left out."""
    text = "".join(traceback.format_exception_only(type(error), error)).strip()
    return text, _pack(error, _PICKLE_MAX)


def _pack(error: BaseException, room: int) -> bytes:
    places = [(place.filename, place.lineno or 0, place.name) for place in traceback.extract_tb(error.__traceback__)]
    places = [place for place in places if not place[0].startswith(_OURS)][-_FRAMES_MAX:]
    room -= len(pickle.dumps(places, 5)) + _FRAMING_BYTES
    if room < 0:
        return b""
    pickled = exception_pickles.dumps(error, room)
    cause = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    return pickle.dumps((pickled, places, _pack(cause, room - len(pickled)) if cause is not None else b""), 5)


def _unpickle(pickled: bytes, text: str) -> BaseException:
    try:
        error: BaseException = pickle.loads(pickled)
    except Exception as failure:
        return TaskError(f"{text} (the exception itself cannot be loaded here: {failure})")
    return error


def unpack(
    reason: int, text: str, pickled: bytes, load: Callable[[bytes, str], BaseException] = _unpickle
) -> BaseException:
    """The exception, as it was raised in the task. `load` makes it and each of its causes from a pickle and a text."""
    text = text.translate(_CONTROL_ESCAPES)
    if not pickled:
        return _BY_REASON.get(reason, StarlingError)(text)
    own, places, cause = plain_pickles.loads(pickled)
    error = load(own, text) if own else TaskError(text)
    if cause:
        # The class may be frozen.
        object.__setattr__(error, "__cause__", unpack(reason, "an earlier exception", cause, load))
    return error.with_traceback(_traceback(places))


def _traceback(places: list[tuple[str, int, str]]) -> types.TracebackType | None:
    """A traceback that shows these places."""
    following = None
    for filename, line, name in reversed(places):
        code = compile("frame = _getframe()", filename, "exec").replace(co_name=name)
        if sys.version_info >= (3, 11):
            code = code.replace(co_qualname=name)
        namespace = {"_getframe": sys._getframe, "__name__": name}
        exec(code, namespace)
        frame = namespace["frame"]
        assert isinstance(frame, types.FrameType)
        following = types.TracebackType(following, frame, -1, line)
    return following


class NativeError(StarlingError):
    """With Dask's setting `starling.native` at `require`, a frame did not run on the engine. At `compare`, the engine's
    result differs from that of Python's tasks."""


class NativeWarning(RuntimeWarning):
    """Python tasks run a data frame computation that would have run on the SQL engine, because the engine is not
    available, does not know an expression of the installed Dask, or has failed. The result is the same."""
