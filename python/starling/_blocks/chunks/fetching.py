"""Fetches chunks from a Zarr store. Those of object stores are requested ahead, while earlier ones are computed."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final

from starling._blocks.chunks.hedging import hedged

_AHEAD_MAX: Final = 16
_AHEAD_BYTES_MAX: Final = 128 * 1024 * 1024
"""The requests in flight, and their unread responses, are at most so many and so large when decoded."""


class Fetcher:
    """The requests of one task, which reads chunks in the order in which it has announced them."""

    def __init__(self) -> None:
        self._expected: deque[tuple[Any, str, int]] = deque()
        self._requests: dict[tuple[int, str], tuple[Any, asyncio.Task[Any], int]] = {}
        self._known: set[tuple[int, str]] = set()

    def expect(self, store: Any, keys: Iterable[str], nbytes: int) -> None:
        for key in keys:
            if (id(store), key) not in self._known:
                self._known.add((id(store), key))
                self._expected.append((store, key, nbytes))

    def get(self, store: Any, key: str, nbytes: int) -> Any:
        """The bytes of a chunk, or `None` if the store has none."""
        from zarr.core.sync import sync

        buffer = sync(self._get(store, key, nbytes))
        return None if buffer is None else buffer.as_numpy_array()

    async def _get(self, store: Any, key: str, nbytes: int) -> Any:
        self._request_ahead()
        if (request := self._requests.pop((id(store), key), None)) is None:
            self._expected = deque(it for it in self._expected if it[0] is not store or it[1] != key)
        self._request_ahead()
        return await (_fetch(store, key, nbytes) if request is None else request[1])

    def _request_ahead(self) -> None:
        nbytes = sum(it[2] for it in self._requests.values())
        while self._expected and len(self._requests) < _AHEAD_MAX and nbytes + self._expected[0][2] <= _AHEAD_BYTES_MAX:
            store, key, size = self._expected.popleft()
            self._requests[id(store), key] = store, asyncio.ensure_future(_fetch(store, key, size)), size
            nbytes += size

    def cancel(self) -> None:
        for _, task, _ in self._requests.values():
            # Nobody awaits the task, whose exception would then be logged.
            task.get_loop().call_soon_threadsafe(lambda it: it.cancel() or it.cancelled() or it.exception(), task)


async def _fetch(store: Any, key: str, nbytes: int) -> Any:
    return await hedged(lambda: _request(store, key), (type(store).__name__, nbytes))


async def _request(store: Any, key: str) -> Any:
    from zarr.core.buffer.cpu import buffer_prototype

    return await store.get(key, prototype=buffer_prototype)


_current: Final[contextvars.ContextVar[Fetcher | None]] = contextvars.ContextVar("fetcher", default=None)


@contextlib.contextmanager
def task_fetcher() -> Iterator[Fetcher]:
    """The fetcher of the enclosing use, or else a new one."""
    if (fetcher := _current.get()) is not None:
        yield fetcher
        return
    token = _current.set(fetcher := Fetcher())
    try:
        yield fetcher
    finally:
        _current.reset(token)
        fetcher.cancel()
