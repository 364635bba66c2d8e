"""Replaces the methods and handlers of Dask's servers for the time of a takeover."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any, Final

_ABSENT: Final = object()


@contextlib.contextmanager
def replaced(mapping: dict[str, Any], name: str, wrapper: object) -> Iterator[None]:
    """Sets an item, and restores it afterwards unless somebody else has replaced it again."""
    previous = mapping.get(name, _ABSENT)
    mapping[name] = wrapper
    try:
        yield
    finally:
        if mapping.get(name) is wrapper:
            if previous is _ABSENT:
                del mapping[name]
            else:
                mapping[name] = previous
