"""Encodes the names of locks, events, queues, variables and datasets.

Dask also accepts numbers, paths and tuples as names, but the cluster stores only strings.
"""

from __future__ import annotations

import os
from typing import Any, Final

PREFIX: Final = "starling.name/"
"""Precedes the `repr` of a name that is not a string."""


def encode(name: Any) -> str:
    """The string under which the cluster stores this name. Raises `TypeError` if there is none."""
    name = os.fsdecode(name) if isinstance(name, os.PathLike) else name
    return name if isinstance(name, str) else PREFIX + repr(_normalize(name))


def _normalize(name: Any) -> Any:
    if isinstance(name, os.PathLike):
        return os.fsdecode(name)
    if isinstance(name, (tuple, list)):
        return tuple(map(_normalize, name))
    if name is None or type(name) in (bool, bytes, float, int, str):
        return name
    raise TypeError(f"a {type(name).__qualname__} cannot be a name: give a string, path or number, or a tuple of these")


def decode(text: str) -> Any:
    """The inverse of :func:`encode`."""
    if not text.startswith(PREFIX):
        return text
    import ast

    try:
        return ast.literal_eval(text.removeprefix(PREFIX))
    except (MemoryError, RecursionError, SyntaxError, TypeError, ValueError):
        return text
