"""Unpicklable results. Each stays pinned in its process, and a reference replaces it as the task's output.

The node recognizes a reference by its suffix, and schedules dependents in this process:
`crates/pyhost/src/state/results.rs`.
"""

from __future__ import annotations

import os
import pickle
from typing import Any, Final

from starling._protocol.reducers import LoadsAs
from starling._protocol.wire import Buffer

_ID_BYTES: Final = 16
_SUFFIX: Final = b"pinned"
_REASON_MAX: Final = 1024

_results: dict[bytes, tuple[str, Any]] = {}
"""Maps each result's id to its node's id and the result."""


class UnpicklableResultError(TypeError):
    """An unpicklable result was requested outside the process that holds it."""


def pin(result: Any, reason: str, node: str) -> bytes:
    """Pins a result for the given node, and returns its reference. `reason` says why it cannot be pickled."""
    id = os.urandom(_ID_BYTES)
    _results[id] = node, result
    return pickle.dumps(LoadsAs(_resolve, id, reason[:_REASON_MAX]), 5) + bytes.fromhex(node) + id + _SUFFIX


def has_any() -> bool:
    return bool(_results)


def unpin(ids: bytes) -> None:
    """Drops the results that an UNPIN names."""
    for at in range(0, len(ids) if _results else 0, _ID_BYTES):
        _results.pop(ids[at : at + _ID_BYTES], None)


def unpin_all(node: str) -> None:
    """Drops the results of a node that has stopped."""
    unpin(b"".join(id for id, (owner, _) in list(_results.items()) if owner == node))


def is_reference(piece: Buffer) -> bool:
    """True if a serialized value that ends with this buffer is a reference."""
    return piece[-len(_SUFFIX) :] == _SUFFIX


def unpin_reference(piece: Buffer) -> None:
    """Unpins a result, if this first buffer of a serialized value is a reference to one."""
    if is_reference(piece):
        unpin(bytes(piece[-len(_SUFFIX) - _ID_BYTES : -len(_SUFFIX)]))


def _resolve(id: bytes, reason: str) -> Any:
    """Referenced by pickles: the result itself."""
    if id not in _results:
        raise UnpicklableResultError(
            f"{reason}. Only tasks in its own process can use it: pass its future to a task that may run on its "
            "worker, and return such values from one task if another needs several of them"
        )
    return _results[id][1]
