"""Sends task keys to workers for plugins. The cluster itself identifies tasks only by number.

While a plugin observes tasks, the first buffer of each call has a trailer: the pickled key, its length and a marker
byte. Pickle ignores data after its STOP opcode, which differs from the marker.
"""

from __future__ import annotations

import pickle
import struct
from collections import deque
from typing import Any, Final

from starling._protocol import wire
from starling._protocol.wire import Buffer, Received

HIDDEN: Final = "starling.versions"
"""The key and label of internal tasks, which are hidden from plugins and the task stream."""
_END: Final = struct.Struct("<Ic")
_MARK: Final = b"k"
_RECENT_MAX: Final = 8192


class TaskKeys:
    """A session's record of the keys of its submitted tasks."""

    are_sent = False
    """True if calls include their keys. Set per instance by a client, and on the class in a worker process."""

    def __init__(self) -> None:
        self.recent: deque[tuple[int, Any]] = deque(maxlen=_RECENT_MAX)
        """The numbers and keys of the last tasks, for the task stream."""


def with_key(piece: Buffer, key: Any) -> bytes:
    """Appends the task's key to the first buffer of a call."""
    pickled = pickle.dumps(None if key is HIDDEN else key, 5)
    return b"".join((piece, pickled, _END.pack(len(pickled), _MARK)))


def key_of(call: Received, inputs: list[Received]) -> Any:
    """The key appended to a call, or `None`."""
    # A large call comes as the last input.
    piece = (wire.pieces_of(call) or wire.pieces_of(inputs[-1]))[0]
    length, mark = _END.unpack(piece[-_END.size :])
    return pickle.loads(piece[-_END.size - length : -_END.size]) if mark == _MARK else None
