"""What a process keeps between its reads of a file: the layouts, and the chunks that several blocks share."""

from __future__ import annotations

import threading
import weakref
from collections import OrderedDict
from collections.abc import Hashable
from typing import Any, Final, Generic, TypeVar

from numpy.typing import NDArray

from starling._blocks.chunks.netcdf.layouts import Layout

CHUNK_BYTES_MAX: Final = 64 * 1024 * 1024
"""For all variables together. netCDF's own cache has 16 to 64 MiB for each."""
_LAYOUT_BYTES_MAX: Final = 16 * 1024 * 1024
_ENTRY_BYTES: Final = 2048
"""An estimate for the objects of an entry."""

_Value = TypeVar("_Value")


class Cache(Generic[_Value]):
    """Drops the least recently used values."""

    def __init__(self, nbytes_max: int) -> None:
        self._free_bytes = nbytes_max
        self._entries: OrderedDict[Hashable, tuple[_Value, int]] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, key: Hashable) -> _Value | None:
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            value, _ = self._entries[key]
            return value

    def add(self, key: Hashable, value: _Value, nbytes: int) -> None:
        with self._lock:
            if key in self._entries:
                return
            self._entries[key] = value, nbytes + _ENTRY_BYTES
            self._free_bytes -= nbytes + _ENTRY_BYTES
            while self._free_bytes < 0:
                _, (_, freed) = self._entries.popitem(last=False)
                self._free_bytes += freed


layouts: Final[Cache[Layout]] = Cache(_LAYOUT_BYTES_MAX)
_chunk_caches: Final[weakref.WeakKeyDictionary[object, Cache[NDArray[Any]]]] = weakref.WeakKeyDictionary()
_lock: Final = threading.Lock()


def decoded_chunks(owner: object) -> Cache[NDArray[Any]]:
    """All owners share one cache, which is freed with the last of them. So an idle process has none."""
    with _lock:
        cache = next(iter(_chunk_caches.values()), None) or Cache(CHUNK_BYTES_MAX)
        _chunk_caches[owner] = cache
        return cache
