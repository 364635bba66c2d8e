"""Remembers the sources on which queries have failed, so that later computations do not start twice as well."""

from __future__ import annotations

import threading
from collections.abc import Hashable, Iterable
from typing import Final

from starling._frames.convert import Field

_LENGTH_MAX: Final = 1024
"""Beyond it, the oldest failure is forgotten, which only costs time."""
_failures: Final[dict[Hashable, None]] = {}
_lock: Final = threading.Lock()


def record_refused_files(paths: Iterable[str]) -> bool:
    """Records that the engine cannot read some of these files. Returns false if that was known."""
    return _record(hash(tuple(paths)))


def has_refused_files(paths: Iterable[str]) -> bool:
    return bool(_failures) and hash(tuple(paths)) in _failures


def record_mismatch(source: str, fields: Iterable[Field]) -> None:
    """Records that these fields of the expression with this name may contradict its `meta`."""
    _record((source, _keys(fields)))


def has_mismatch(source: str, fields: Iterable[Field]) -> bool:
    """True if the fields include all those of a recorded mismatch."""
    with _lock:
        recorded = [item[1] for item in _failures if isinstance(item, tuple) and item[0] == source]
    return any(keys <= _keys(fields) for keys in recorded)


def record_many_values(step: str) -> None:
    """Records that the operand of the expression with this name has too many distinct values for a lookup."""
    _record(step)


def has_many_values(step: str) -> bool:
    return step in _failures


def record_disagreement(column: str, agreement: int) -> None:
    """Records that the unknown categories of a column do not reach this `categories.Agreement`."""
    _record(f"agreement {int(agreement)} of {column}")


def has_disagreement(column: str, agreement: int) -> bool:
    return f"agreement {int(agreement)} of {column}" in _failures


def _keys(fields: Iterable[Field]) -> frozenset[str]:
    return frozenset(repr(field.key) for field in fields if field.source != "position")


def _record(key: Hashable) -> bool:
    with _lock:
        is_new, _failures[key] = key not in _failures, None
        if len(_failures) > _LENGTH_MAX:
            del _failures[next(iter(_failures))]
    return is_new
