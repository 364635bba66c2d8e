"""The client of `Client(asynchronous=True)`: whatever waits for the cluster is awaited, and does not hold up the event
loop."""

from __future__ import annotations

import functools
from collections.abc import Callable, Generator
from typing import Any, Final

from starling._client import gathering
from starling.client import Client

_AWAITED: Final = (
    "cancel",
    "close",
    "get",
    "get_dataset",
    "get_versions",
    "list_datasets",
    "nthreads",
    "ncores",
    "publish_dataset",
    "rebalance",
    "register_worker_callbacks",
    "replicate",
    "restart",
    "retire_workers",
    "retry",
    "run",
    "run_once",
    "scatter",
    "shutdown",
    "unpublish_dataset",
    "wait_for_workers",
    "who_has",
)
"""The methods that wait for the cluster. `scheduler_info` does, too, but Dask's is a plain function."""


class AsyncClient(Client):
    """A client whose methods and futures are awaited. It connects when it is awaited itself, or by `async with`."""

    asynchronous = True

    def __init__(self, *args: Any, asynchronous: bool = True, **options: Any) -> None:
        self._connect: Callable[[], None] | None = functools.partial(super().__init__, *args, **options)

    def __await__(self) -> Generator[Any, None, AsyncClient]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> AsyncClient:
        connect, self._connect = self._connect, None
        if connect is not None:
            await _in_thread(connect)
        return self

    async def __aexit__(self, *error: object) -> None:
        await _in_thread(Client.close, self)

    async def gather(self, futures: Any, errors: str = "raise", *args: Any, **options: Any) -> Any:
        """As :meth:`Client.gather`."""
        # Long waits would take all threads of the loop.
        await gathering.until_ended(futures, skips=errors == "skip")
        return await _in_thread(super().gather, futures, errors, *args, **options)

    def __enter__(self) -> Client:
        raise TypeError("this client is asynchronous: write `async with`")

    def __getattr__(self, name: str) -> Any:
        if name == "_session":
            raise RuntimeError("this client has no cluster yet: write `client = await Client(asynchronous=True)`")
        return super().__getattr__(name)

    def __repr__(self) -> str:
        return "<Client: not connected>" if self._connect is not None else super().__repr__()


async def _in_thread(function: Callable[..., Any], /, *args: Any, **options: Any) -> Any:
    # Importing asyncio would slow the start of every worker process.
    import asyncio

    return await asyncio.to_thread(function, *args, **options)


def _awaited(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    async def call(self: AsyncClient, *args: Any, **options: Any) -> Any:
        return await _in_thread(method, self, *args, **options)

    return call


for _name in _AWAITED:
    setattr(AsyncClient, _name, _awaited(getattr(Client, _name)))
