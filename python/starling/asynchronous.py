"""The asyncio client returned by `Client(asynchronous=True)`, whose methods do not block the event loop."""

from __future__ import annotations

import functools
from collections.abc import Callable, Generator
from typing import Any

from starling._core import event_loop
from starling._core.assignable import assignable_property
from starling._dask_compat.private_members import running_asyncio_loop
from starling.client import Client


class AsyncClient(Client):
    """A client whose methods and futures are awaitable. It connects on `await client` or `async with`.

    Parameters
    ----------
    *args, **options
        As for :class:`Client`.
    asynchronous
        Has no effect: `Client(asynchronous=True)` returns this class.

    Examples
    --------
    >>> import asyncio
    >>> async def main():
    ...     async with Client(cluster, asynchronous=True) as client:
    ...         return await client.gather(client.map(abs, [-1, -2]))
    >>> asyncio.run(main())
    [1, 2]
    """

    _is_async = True

    def __init__(self, *args: Any, asynchronous: bool = True, **options: Any) -> None:
        self._connect: Callable[[], None] | None = functools.partial(super().__init__, *args, **options)
        self._loop: Any = None

    @assignable_property
    def loop(self) -> Any:
        """The event loop in which this client was awaited."""
        return self._loop or event_loop.running_loop()

    def _is_beside_loop(self) -> bool:
        # If the loop is stopped, the caller is about to run it, as in `loop.run_until_complete(future.result())`.
        return running_asyncio_loop() is None and self._loop is not None and self._loop.asyncio_loop.is_running()

    @property
    def status(self) -> str:
        """`newly-created` until the client is awaited, and then `running` or `closed`."""
        if "_session" in vars(self):
            return super().status
        return "closed" if self._connect is None else "newly-created"

    def __await__(self) -> Generator[Any, None, AsyncClient]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> AsyncClient:
        connect, self._connect = self._connect, None
        if connect is not None:
            self._loop = event_loop.running_loop()
            await event_loop.in_thread(connect)
        return self

    async def __aexit__(self, *error: object) -> None:
        import asyncio

        # `close` waits for the statements in another thread, which neither Ctrl-C nor a cancellation reaches.
        interrupts = (asyncio.CancelledError, KeyboardInterrupt)
        if any(isinstance(part, interrupts) for part in error):
            self._statements.cancel_all()
        try:
            await event_loop.in_thread(self.close)
        except interrupts:
            self._statements.cancel_all()
            raise

    def __enter__(self) -> Client:
        raise TypeError("this client is asynchronous: write `async with`")

    def __getattr__(self, name: str) -> Any:
        if name == "_session":
            raise RuntimeError("this client has no cluster yet: write `client = await Client(asynchronous=True)`")
        return super().__getattr__(name)

    def _repr_html_(self) -> str:
        return "Client: not connected" if self._connect is not None else super()._repr_html_()

    def __repr__(self) -> str:
        return "<Client: not connected>" if self._connect is not None else super().__repr__()


Client._async_class = AsyncClient
