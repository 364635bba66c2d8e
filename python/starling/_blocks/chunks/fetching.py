"""Fetches chunks from a Zarr store. Those of object stores are requested ahead, while earlier ones are computed."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from starling._blocks.decline import StoreFailed
from starling._worker.stalled_requests.hedging import hedged
from starling._worker.stalled_requests.limits import concurrency_limit

_AHEAD_MAX: Final = 16
_AHEAD_BYTES_MAX: Final = 128 * 1024 * 1024
"""The requests in flight, and their unread responses, are at most so many and so large when decoded."""


class _Chunk(NamedTuple):
    store: Any
    key: str
    nbytes: int
    """Its size when it is decoded."""

    @property
    def identity(self) -> tuple[int, str]:
        return id(self.store), self.key


class _Request(NamedTuple):
    chunk: _Chunk
    task: asyncio.Task[Any]


class Fetcher:
    """The requests of one task, which reads chunks in the order in which it has announced them."""

    def __init__(self) -> None:
        self._expected: deque[_Chunk] = deque()
        self._requests: dict[tuple[int, str], _Request] = {}
        self._known: set[tuple[int, str]] = set()
        # By their limit, so that the stores of several variables share one.
        self._semaphores: dict[int, asyncio.Semaphore] = {}

    def expect(self, store: object, keys: Iterable[str], nbytes: int) -> None:
        for key in keys:
            chunk = _Chunk(store, key, nbytes)
            if chunk.identity not in self._known:
                self._known.add(chunk.identity)
                self._expected.append(chunk)

    def get(self, store: object, key: str, nbytes: int) -> Any:
        """The bytes of a chunk, or `None` if the store has none."""
        from zarr.core.sync import sync

        buffer = sync(self._get(_Chunk(store, key, nbytes)))
        return None if buffer is None else buffer.as_numpy_array()

    async def _get(self, chunk: _Chunk) -> Any:
        self._request_ahead()
        request = self._requests.pop(chunk.identity, None)
        if request is None:
            self._expected = deque(other for other in self._expected if other.identity != chunk.identity)
        self._request_ahead()
        try:
            return await (self._fetch(chunk) if request is None else request.task)
        except Exception as error:
            raise StoreFailed(error) from error

    def _request_ahead(self) -> None:
        nbytes = sum(request.chunk.nbytes for request in self._requests.values())
        while self._expected and len(self._requests) < _AHEAD_MAX:
            nbytes += self._expected[0].nbytes
            if nbytes > _AHEAD_BYTES_MAX:
                return
            chunk = self._expected.popleft()
            self._requests[chunk.identity] = _Request(chunk, asyncio.ensure_future(self._fetch(chunk)))

    async def _fetch(self, chunk: _Chunk) -> Any:
        limit = concurrency_limit(chunk.store)
        async with self._semaphores.setdefault(limit, asyncio.Semaphore(limit)):
            kind = type(chunk.store).__name__, chunk.nbytes
            return await hedged(lambda: _request(chunk.store, chunk.key), chunk.store, kind)

    def wait_for_requests(self) -> None:
        """Precedes a read by zarr-python, whose limit does not count the requests that were sent ahead."""
        if self._requests:
            from zarr.core.sync import sync

            sync(asyncio.wait([request.task for request in self._requests.values()]))

    def cancel(self) -> None:
        for request in self._requests.values():
            request.task.get_loop().call_soon_threadsafe(_abandon, request.task)


def _abandon(task: asyncio.Task[Any]) -> None:
    if not task.cancel() and not task.cancelled():
        # Nobody awaits the task, whose exception would then be logged.
        task.exception()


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
