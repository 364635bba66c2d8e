"""The keys of tasks, which the cluster does not know: it names tasks by numbers.

While a plugin observes tasks, the first piece of each call ends with the pickled key, its length and a mark. Pickle
ignores what follows its own last byte, which is never that mark.
"""

from __future__ import annotations

import pickle
import struct
from collections import deque
from typing import Any, Final

from starling._protocol import wire
from starling._protocol.wire import Buffer, Received

HIDDEN: Final = "starling.versions"
"""The key and label of the client's own tasks, which plugins and the task stream leave out."""
_END: Final = struct.Struct("<Ic")
_MARK: Final = b"k"
_RECENT_MAX: Final = 8192


class TaskKeys:
    """What a client does with the keys of the tasks that it submits."""

    are_sent = False
    """True if calls bring their keys. A program sets this for its client, and a worker's process for the class."""

    def __init__(self) -> None:
        self.recent: deque[tuple[int, Any]] = deque(maxlen=_RECENT_MAX)
        """The numbers and keys of the last tasks, for the task stream."""


def with_key(piece: Buffer, key: Any) -> bytes:
    """The first piece of a call, with the key of its task."""
    pickled = pickle.dumps(None if key is HIDDEN else key, 5)
    return b"".join((piece, pickled, _END.pack(len(pickled), _MARK)))


def key_of(call: Received, inputs: list[Received]) -> Any:
    """The key that a call has brought, or `None`."""
    # A large call comes as the last input.
    piece = (wire.pieces_of(call) or wire.pieces_of(inputs[-1]))[0]
    length, mark = _END.unpack(piece[-_END.size :])
    return pickle.loads(piece[-_END.size - length : -_END.size]) if mark == _MARK else None
