"""Sends task keys to workers. The cluster itself identifies tasks only by number.

A submitted call has a *trailer*: a body, its length and a marker byte. Pickle ignores data after its STOP opcode, which
differs from all markers, and buffers that it does not need. So workers of any release load such a call. They decode
the trailer only on demand.

| marker | body |
|---|---|
| `s` | a key that is a string, in UTF-8 |
| `p` | the pickle of the key, and of the task's options if they restrict its workers |
| `t` | the same for a task with a time limit |
| `k` | while a plugin observes tasks: the pickle of the key, followed by one of the other trailers |

The pickle of `p` and `t` may be followed by the suffix of :class:`FlaggedOptions`. `crates/pyhost/src/trailer.rs` reads
that and the marker.
"""

from __future__ import annotations

import contextlib
import numbers
import pickle
import re
import struct
import zlib
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final

from starling._protocol import main_thread, wire
from starling._protocol.wire import Buffer, Received, Value

HIDDEN: Final = "starling.versions"
"""The key and label of internal tasks, which are hidden from plugins and the task stream."""
TEMPLATE_LABEL: Final = "starling.template"
"""The label of the hidden tasks whose outputs are the templates of a graph."""
NATIVE_SUFFIX: Final = " (native)"
"""Ends the label of a task whose calls are offered to native rules, unless it also runs a user's function."""
_END: Final = struct.Struct("<Ic")
_SUFFIX: Final = struct.Struct("<IB")
_COUNTS_STEPS: Final = 1
_IS_SPECULATIVE: Final = 2
_NO_COPIES: Final = 0xFFFF_FFFF
"""Replaces the checksum of a task with `speculative=False`. Every release ignores that without `_IS_SPECULATIVE`."""
_OBSERVED: Final = b"k"
_RECENT_MAX: Final = 8192
_RESTRICTIONS: Final = re.compile(rb'"(?:workers|resources|timeout_ms)":')
_APPENDED_BYTES_MAX: Final = 64 * 1024
"""Appending copies the buffer. A call that is larger, or has several buffers, gets another one for its trailer."""
_BUFFER_PREFIX: Final = b"starling.trailer"

calls_by_thread: Final[dict[int, list[Any]]] = {}
"""The call of each running task, followed by its key once that is decoded, which copies the call."""
steps_by_thread: Final[dict[int, Any]] = {}
"""The key of the current step of each running fused task."""
failed_steps: Final[dict[int, Any]] = {}
"""The key of the step that has raised in a fused task, or `None` if it has none, until the slot reports the error."""
report_step: Callable[[], None] | None = None
"""Set in a worker: tells the node that the task on this thread begins its next step."""


class FlaggedOptions(bytes):
    """Encoded options, with a suffix for the trailer: a checksum of the label, which identifies the task's siblings,
    and flags that never equal pickle's STOP."""

    suffix: bytes
    keeps_slot: bool
    """Whether the task keeps its slot. This option is encoded only in the trailer, where earlier releases ignore it."""

    def __new__(
        cls, encoded: bytes, label: str, counts_steps: bool, is_speculative: bool | None, keeps_slot: bool = False
    ) -> FlaggedOptions:
        """With `None` the task gets no copy, and with false neither do its requests."""
        options = super().__new__(cls, encoded)
        flags = counts_steps * _COUNTS_STEPS | bool(is_speculative) * _IS_SPECULATIVE
        checksum = _NO_COPIES if is_speculative is False else zlib.crc32(label.encode(errors="replace"))
        options.suffix = _SUFFIX.pack(checksum, flags)
        options.keeps_slot = keeps_slot
        return options


class TaskKeys:
    """A session's record of the keys of its submitted tasks."""

    are_sent = False
    """True if calls ask plugins to observe them. Set per instance by a client, and on the class in a worker process."""

    def __init__(self) -> None:
        self.recent: deque[tuple[int, Any]] = deque(maxlen=_RECENT_MAX)
        """The numbers and keys of the last tasks, for the task stream and for errors."""


def with_key(pieces: list[Buffer], key: Any, options: bytes, is_observed: bool) -> list[Buffer]:
    """Adds the trailer to the buffers of a call."""
    if type(options) is FlaggedOptions or _RESTRICTIONS.search(options):
        restrictions = bytes(options) if _RESTRICTIONS.search(options) else b""
        if type(options) is FlaggedOptions and options.keeps_slot:
            restrictions = b'{"keeps_slot":true' + (b"," + restrictions[1:] if restrictions else b"}")
        body = _dumps(key, restrictions) + getattr(options, "suffix", b"")
        marker = b"t" if b'"timeout_ms":' in options else b"p"
    elif type(key) is str and key.isascii():
        body, marker = key.encode(), b"s"
    else:
        body, marker = _dumps(key, b""), b"p"
    trailer = body + _END.pack(len(body), marker)
    if is_observed:
        body = pickle.dumps(None if key is HIDDEN else key, 5) + trailer
        return [b"".join((pieces[0], body, _END.pack(len(body), _OBSERVED))), *pieces[1:]]
    if len(pieces) == 1 and len(pieces[0]) <= _APPENDED_BYTES_MAX:
        return [b"".join((pieces[0], trailer))]
    return [*pieces, _BUFFER_PREFIX + trailer]


def _dumps(key: Any, options: bytes) -> bytes:
    """A pickle that names no class. A worker may not have it, and the sampling thread must import nothing."""
    # A key may hold any object of the user, whose pickling may raise anything. It is then sent as its `repr`.
    with contextlib.suppress(Exception):
        if pickle.STACK_GLOBAL not in (body := pickle.dumps((key, options), 5)):
            return body
    return pickle.dumps((_builtin_key(key), options), 5)


def _builtin_key(key: Any) -> Any:
    """An equal key of built-in types, such as `("x", 1)` for one with an integer of NumPy; or else its `repr`."""
    if isinstance(key, tuple):
        return tuple(map(_builtin_key, key))
    if isinstance(key, str):
        return str.__str__(key)
    if key is None or type(key) in (bool, bytes):
        return key
    if isinstance(key, numbers.Integral):
        return int(key)
    return float(key) if isinstance(key, numbers.Real) else repr(key)


def key_text(key: Any) -> str:
    """A form of the key on which a client and its workers agree."""
    return repr(_builtin_key(key))


def with_keys(tails: Iterable[bytes], keys: list[str], options: bytes, is_observed: bool) -> list[Buffer]:
    """Like :func:`with_key` for the small calls of one `map`, whose keys differ only in their hash."""
    calls = zip(tails, keys, strict=True)
    if is_observed or type(options) is FlaggedOptions or _RESTRICTIONS.search(options) or not keys[0].isascii():
        return [with_key([tail], key, options, is_observed)[0] for tail, key in calls]
    end = _END.pack(len(keys[0]), b"s")
    return [tail + key.encode() + end for tail, key in calls]


def whole_call(call: Received, inputs: list[Received]) -> Received:
    """The value that holds a task's call. A large call comes as the last input."""
    return inputs[-1] if inputs and isinstance(call, Value) and call.is_empty else call


def observed_key(call: Received) -> Any:
    """The key of a call that plugins must observe, or `None`."""
    body, marker = _split_trailer(wire.pieces_of(call)[0])
    return pickle.loads(body) if marker == _OBSERVED else None


def key_and_options(call: Received) -> tuple[Any, bytes]:
    """The contents of a call's trailer. The key is `None` for calls of `Client.run`, and of earlier releases."""
    body, marker = _trailer_of(call)
    if marker == _OBSERVED:
        if body.endswith(pickle.STOP):
            return pickle.loads(body), b""
        body, marker = _split_trailer(body)
    if marker == b"s":
        return body.decode(), b""
    return pickle.loads(body) if marker in (b"p", b"t") else (None, b"")


def step_reporter() -> Callable[[], None] | None:
    """What the task on this thread calls before each step, if these have a timeout or retries."""
    if (entry := calls_by_thread.get(main_thread.task_thread())) is None:
        return None
    body, marker = _trailer_of(entry[0])
    return report_step if marker in (b"p", b"t") and body[-1] & ~_IS_SPECULATIVE == _COUNTS_STEPS else None


def speculation_of(call: Received) -> bool | None:
    """The `is_speculative` of the call's :class:`FlaggedOptions`."""
    body, marker = _trailer_of(call)
    if marker == _OBSERVED:
        body, marker = _split_trailer(body)
    if marker not in (b"p", b"t") or body.endswith(pickle.STOP):
        return None
    checksum, flags = _SUFFIX.unpack(body[-_SUFFIX.size :])
    if flags & _IS_SPECULATIVE:
        return True
    return False if checksum == _NO_COPIES else None


def _trailer_of(call: Received) -> tuple[bytes, bytes]:
    first, *others = wire.pieces_of(call)
    has_buffer = bool(others) and others[-1][: len(_BUFFER_PREFIX)] == _BUFFER_PREFIX
    return _split_trailer(others[-1] if has_buffer else first)


def _split_trailer(piece: Buffer) -> tuple[bytes, bytes]:
    if piece[-1:] == pickle.STOP:
        return b"", b""
    length, marker = _END.unpack(piece[-_END.size :])
    return bytes(piece[-_END.size - length : -_END.size]), marker


def running_keys(thread: int) -> tuple[Any, Any]:
    """The key of the task that runs on a thread, and that of its current step if it is fused. `None` if unknown."""
    entry = calls_by_thread.get(thread, [None, None])
    if len(entry) == 1:
        entry.append(key_and_options(entry[0])[0])
    key = entry[1]
    return key, steps_by_thread.get(thread, key)


def take_failed_key(thread: int) -> Any:
    """The key of the task or step that has just raised on a thread, in built-in types. `None` if it is unknown."""
    if thread in failed_steps:
        return _builtin_key(failed_steps.pop(thread))
    # The call may have failed because it cannot be read.
    with contextlib.suppress(Exception):
        return _builtin_key(running_keys(thread)[0])
    return None
