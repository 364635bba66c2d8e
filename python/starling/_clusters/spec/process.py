"""`ProcessInterface`: the base class of the schedulers and workers that a resource manager runs."""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from typing import Any, TypeVar

from starling._distributed.utils import Status

_Process = TypeVar("_Process", bound="ProcessInterface")


class ProcessInterface:
    """A scheduler or worker of a `SpecCluster`. Subclasses extend `start` and `close`, and a scheduler sets `address`.

    The arguments are for subclasses, which get the scheduler's address and the name of their entry.
    """

    address: str | None = None
    external_address: str | None = None
    """The address by which this program reaches a scheduler, if it is not that of the workers."""

    def __init__(self, scheduler: str | None = None, name: object = None) -> None:
        self.lock, self._event_finished = asyncio.Lock(), asyncio.Event()
        self.status = Status.created

    async def start(self) -> None:
        """Submits the process. A worker need not be running afterwards."""
        self.status = Status.running

    async def close(self) -> None:
        """Stops the process. Its workers have been retired, unless the whole cluster closes."""
        self.status = Status.closed
        self._event_finished.set()

    async def finished(self) -> None:
        """Waits for :meth:`close`."""
        await self._event_finished.wait()

    def __await__(self: _Process) -> Generator[Any, None, _Process]:
        return self._start_once().__await__()

    async def _start_once(self: _Process) -> _Process:
        async with self.lock:
            if self.status == Status.created:
                await self.start()
        return self

    async def __aenter__(self: _Process) -> _Process:
        return await self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__qualname__}: status={self.status.name}>"
