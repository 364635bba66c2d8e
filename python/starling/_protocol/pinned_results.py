"""Results that cannot be pickled. Each stays in its process, and a reference takes its place as the task's output.

The node recognises a reference by its end, and runs the tasks that take it here: `crates/pyhost/src/state/results.rs`.
"""

from __future__ import annotations

import os
import pickle
from typing import Any, Final

from starling._protocol.wire import Buffer

_ID_BYTES: Final = 16
_SUFFIX: Final = b"pinned"
_REASON_MAX: Final = 1024

_results: dict[bytes, tuple[str, Any]] = {}
"""By id, each with the id of its node."""


class UnpicklableResultError(TypeError):
    """A result is asked for outside of the process that has it."""


class _Reference:
    def __init__(self, id: bytes, reason: str) -> None:
        self._arguments = id, reason

    def __reduce__(self) -> tuple[Any, ...]:
        return _resolve, self._arguments


def pin(result: Any, reason: str, node: str) -> bytes:
    """Keeps a result on the node with this id, and returns its reference. `reason` says why it has no pickle."""
    id = os.urandom(_ID_BYTES)
    _results[id] = node, result
    return pickle.dumps(_Reference(id, reason[:_REASON_MAX]), 5) + bytes.fromhex(node) + id + _SUFFIX


def unpin(ids: bytes) -> None:
    """Drops the results that an UNPIN names."""
    for at in range(0, len(ids), _ID_BYTES):
        _results.pop(ids[at : at + _ID_BYTES], None)


def unpin_all(node: str) -> None:
    """Drops the results of a node that has ended."""
    unpin(b"".join(id for id, (its, _) in list(_results.items()) if its == node))


def unpin_reference(piece: Buffer) -> None:
    """Drops the result that this first piece of a value refers to, if it is a reference."""
    if piece[-len(_SUFFIX) :] == _SUFFIX:
        unpin(bytes(piece[-len(_SUFFIX) - _ID_BYTES : -len(_SUFFIX)]))


def _resolve(id: bytes, reason: str) -> Any:
    """Called by pickles: the result itself."""
    if id not in _results:
        raise UnpicklableResultError(
            f"{reason}. Only tasks in its own process can use it: pass its future to a task that may run on its "
            "worker, and return such values from one task if another needs several of them"
        )
    return _results[id][1]
