"""A cache for fsspec's files that suits HDF5, whose small reads jump back and forth. A process shares its pages."""

from __future__ import annotations

import threading
import weakref
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Final

_PAGE_BYTES: Final = 256 * 1024
_PAGES_MAX: Final = 192
_AHEAD_PAGES_MAX: Final = 64
_AHEAD_GROWTH: Final = 4

_lock: Final = threading.Lock()
_pages: Final[OrderedDict[tuple[Hashable, int], bytes]] = OrderedDict()
"""By the version of their file and their number. The one that was used last comes last."""
_download_locks: Final[weakref.WeakValueDictionary[Hashable, threading.Lock]] = weakref.WeakValueDictionary()


class PageCache:
    def __init__(self, name: str, version: Hashable, size: int, download: Callable[[int, int], bytes]) -> None:
        self.name = name
        """The name of the cache that this one replaces, which is needed to pickle the file."""
        self._version = version
        self._size = size
        self._download = download
        self._next_page = -1
        self._ahead_pages = 1
        with _lock:
            self._download_lock = _download_locks.setdefault(version, threading.Lock())

    def lookup(self, start: int, stop: int) -> bytes | None:
        data = self._cached_prefix(start, stop)
        return data if len(data) == stop - start else None

    def read(self, start: int, stop: int) -> bytes:
        # The tasks that read one file all begin with the same page.
        with self._download_lock:
            data = self._cached_prefix(start, stop)
            return data if start + len(data) >= stop else data + self._load(start + len(data), stop)

    def _fetch(self, start: int | None, stop: int | None) -> bytes:
        """fsspec calls this and `_log_stats`."""
        return self.read(start or 0, self._size if stop is None else min(stop, self._size))

    def _log_stats(self) -> str:
        return ""

    def _cached_prefix(self, start: int, stop: int) -> bytes:
        pieces = []
        with _lock:
            while start < stop:
                number, offset = divmod(start, _PAGE_BYTES)
                page = _pages.get((self._version, number))
                if page is None:
                    break
                _pages.move_to_end((self._version, number))
                pieces.append(memoryview(page)[offset : offset + stop - start])
                start += _PAGE_BYTES - offset
        return b"".join(pieces)

    def _load(self, start: int, stop: int) -> bytes:
        first_page = start // _PAGE_BYTES
        is_sequential = first_page == self._next_page
        needed_pages = (stop - 1) // _PAGE_BYTES + 1 - first_page
        page_count = max(needed_pages, self._ahead_pages if is_sequential else 1)
        self._ahead_pages = min(_AHEAD_GROWTH * page_count, _AHEAD_PAGES_MAX)
        self._next_page = first_page + page_count
        offset = first_page * _PAGE_BYTES
        end = min(self._next_page * _PAGE_BYTES, self._size)
        data = self._download(offset, end)
        if len(data) != end - offset:
            raise OSError("a remote file has changed its size since it was opened: open the dataset again")
        # A larger read would only push out what is used again.
        if page_count <= _AHEAD_PAGES_MAX:
            with _lock:
                for index in range(page_count):
                    _pages[self._version, first_page + index] = data[index * _PAGE_BYTES : (index + 1) * _PAGE_BYTES]
                while len(_pages) > _PAGES_MAX:
                    _pages.popitem(last=False)
        return data[start - offset : stop - offset]
