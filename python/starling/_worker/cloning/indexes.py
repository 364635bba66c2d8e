"""Lets the copies of a pandas index use the hash table of the original, which no task can reach."""

from __future__ import annotations

import sys
import threading
from typing import Any, Final

from starling._dask_compat import private_members

_LENGTH_MIN: Final = 10_000
"""A shorter index builds its hash table about as fast as it is copied."""
_TABLE_BYTES_PER_LABEL: Final = 48


def is_large_index(value: Any) -> bool:
    pandas = sys.modules.get("pandas")
    if pandas is None or not isinstance(value, pandas.Index):
        return False
    # Ranges and intervals are searched without a hash table.
    return len(value) >= _LENGTH_MIN and not isinstance(value, (pandas.RangeIndex, pandas.IntervalIndex))


def object_labels(index: Any) -> list[list[Any]]:
    """The labels of each level that holds objects. The hash table of the original may not find copies of them."""
    return [level.tolist() for level in getattr(index, "levels", [index]) if level.dtype == object]


class SharedHashTable:
    """The hash table of one index. It is built once a task has searched its copy of the index."""

    def __init__(self, index: Any) -> None:
        self._index = index
        self._lock = threading.Lock()
        self._entries: dict[str, Any] = {}
        self._last_cache: dict[str, Any] = {}
        # The table of an index that is not a NumPy array holds the labels as objects.
        is_numpy = isinstance(index.dtype, sys.modules["numpy"].dtype)
        self.nbytes = len(index) * _TABLE_BYTES_PER_LABEL * (1 if is_numpy else 2)

    @property
    def is_used(self) -> bool:
        return bool(self._entries)

    def attach(self, clone: Any) -> None:
        cache = private_members.index_cache(clone)
        with self._lock:
            if not self._entries and private_members.has_index_engine(self._last_cache):
                self._last_cache = {}
                self._entries = private_members.complete_index_engine(self._index)
            if self._entries:
                cache.update(self._entries)
            else:
                self._last_cache = cache
