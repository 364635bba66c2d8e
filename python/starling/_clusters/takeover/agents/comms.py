"""Conversations with the scheduler's agent, and tunnels, over Dask's own connections.

A conversation begins with a request to a handler of Dask's scheduler, and then has the connection to itself. Dask may
log the request and no later message, so the request has nothing secret.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

from distributed.comm import connect

HANDLER: Final = "starling"
"""The name of the scheduler's handler, and of the plugins."""
PROTOCOL: Final = 1
POLL_SECONDS: Final = 2.0
"""The scheduler's agent answers a poll when the answer changes, or else after this time."""
ANSWER_SECONDS: Final = 30.0
"""A connection without an answer for this long is replaced."""
CONNECTION_ERRORS: Final = (OSError, asyncio.TimeoutError)
TUNNELS_MAX: Final = 64
"""For each listener, to which strangers can connect too."""
_CANCEL_AGAIN_SECONDS: Final = 0.1
_CHUNK_BYTES: Final = 1 << 20
_WINDOW_BYTES: Final = 8 << 20
"""The bound on unacknowledged data in each direction of a tunnel. Dask's connections buffer without one."""

logger: Final = logging.getLogger("distributed.starling")


class TakeoverError(Exception):
    """A failure other than a lost connection. The message is for the user."""


class NoTakeoverError(OSError):
    """Dask's scheduler answers, but it has no agent, or one that is ending."""


class Route:
    """The way to Dask's scheduler."""

    def __init__(self, address: str, connection_args: dict[str, Any], timeout: float = ANSWER_SECONDS) -> None:
        self.address, self._connection_args, self._timeout = address, connection_args, timeout
        self.tunnels: collections.Counter[str] = collections.Counter()
        """The number of open tunnels to each service."""

    async def connect(self) -> Any:
        return await connect(self.address, timeout=self._timeout, **self._connection_args)

    async def open(self, subject: str) -> Any:
        """Begins a conversation, and returns its connection."""
        comm = await self.connect()
        try:
            answer = await ask(comm, {"op": HANDLER, "subject": subject, "protocol": PROTOCOL})
            if not isinstance(answer, dict):
                raise NoTakeoverError("Starling does not run in this cluster")
            if problem := answer.get("problem") or answer.get("exception_text"):
                raise TakeoverError(problem)
        except BaseException:
            comm.abort()
            raise
        return comm

    async def forward(self, service: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Connects a local socket to the `scheduler` or the `dashboard` of the takeover, until either end closes."""
        self.tunnels[service] += 1
        try:
            with contextlib.closing(writer), contextlib.suppress(*CONNECTION_ERRORS, TakeoverError):
                if self.tunnels[service] <= TUNNELS_MAX:
                    await tunnel(await self.open(service), reader, writer)
        finally:
            self.tunnels[service] -= 1


async def ask(comm: Any, message: object, timeout: float | None = ANSWER_SECONDS) -> Any:
    """Sends a message, and returns the next one."""
    await comm.write(message)
    return await asyncio.wait_for(comm.read(), timeout)


async def tunnel(comm: Any, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copies between a socket and a connection of Dask, and closes both. A message is data, or the number of bytes
    that the other end has passed on."""
    unacknowledged, has_room = 0, asyncio.Event()

    async def send() -> None:
        nonlocal unacknowledged
        while data := await reader.read(_CHUNK_BYTES):
            unacknowledged += len(data)
            await comm.write(data)
            while unacknowledged >= _WINDOW_BYTES:
                has_room.clear()
                await has_room.wait()

    async def receive() -> None:
        nonlocal unacknowledged
        written = 0
        while True:
            if isinstance(message := await comm.read(), int):
                unacknowledged -= message
                has_room.set()
                continue
            writer.write(message)
            await writer.drain()
            if (written := written + len(message)) >= _CHUNK_BYTES:
                await comm.write(written)
                written = 0

    try:
        with contextlib.suppress(*CONNECTION_ERRORS):
            await first_of(send(), receive())
            await asyncio.wait_for(comm.close(), ANSWER_SECONDS)
    finally:
        comm.abort()
        writer.close()


async def first_of(*awaitables: Awaitable[Any]) -> Any:
    """Returns or raises as the first to finish does, after it has cancelled the others."""
    tasks = [asyncio.ensure_future(each) for each in awaitables]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()
    finally:
        for task in tasks:
            _cancel_until_done(task)
        await asyncio.gather(*tasks, return_exceptions=True)


def _cancel_until_done(task: asyncio.Future[Any]) -> None:
    # Before Python 3.12, `asyncio.wait_for` drops a cancellation that coincides with its result.
    if task.cancel():
        task.get_loop().call_later(_CANCEL_AGAIN_SECONDS, _cancel_until_done, task)


class Changes:
    """Lets coroutines wait for conditions on shared state."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def notify(self) -> None:
        self._event.set()
        self._event = asyncio.Event()

    async def until(self, condition: Callable[[], object], timeout: float | None = None) -> bool:
        """Waits until the condition holds after a change. False after the timeout."""

        async def wait() -> None:
            while not condition():
                await self._event.wait()

        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(wait(), timeout)
        return bool(condition())


_background: Final[set[asyncio.Future[Any]]] = set()


def spawn(coroutine: Coroutine[Any, Any, Any]) -> asyncio.Future[Any]:
    """Starts a task that needs no other reference, and logs its failure."""

    def finish(task: asyncio.Future[Any]) -> None:
        _background.discard(task)
        if not task.cancelled() and (error := task.exception()):
            logger.error("Starling's agent has failed", exc_info=error)

    task = asyncio.ensure_future(coroutine)
    _background.add(task)
    task.add_done_callback(finish)
    return task
