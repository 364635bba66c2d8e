"""`client.scheduler`: emulates the RPC handle through which libraries call Dask's scheduler directly."""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, Final

from starling._client.scheduler_process import start_handler
from starling._core.event_loop import in_thread
from starling.future import Future

if TYPE_CHECKING:
    from starling.client import Client

_CLIENT_METHODS: Final = {
    "get_metadata": "get_metadata",
    "has_what": "has_what",
    "identity": "scheduler_info",
    "nbytes": "nbytes",
    "ncores": "nthreads",
    "processing": "processing",
    "publish_list": "list_datasets",
    "retire_workers": "retire_workers",
}
"""Maps handlers of Dask's scheduler to the `Client` methods with the same parameters and result."""


class SchedulerProxy:
    """The scheduler's `address`, and a coroutine function for each handler. `client.run_on_scheduler` adds handlers."""

    def __init__(self, client: Client) -> None:
        self._client = client

    @property
    def address(self) -> str:
        """`tcp://HOST:PORT` of the current leader."""
        return self._client._describe_scheduler()["address"]  # type: ignore[no-any-return]

    addr = address

    async def who_has(self, keys: Iterable[Any] | None = None) -> dict[Any, list[str]]:
        """Maps the keys of this client's futures to the addresses of the workers that hold their results."""
        client, wanted = self._client, list(self._client.futures if keys is None else keys)
        futures = [Future(task, client, key) for key, task in client._session.find_all(wanted).items()]
        holders = await in_thread(client.who_has, futures)
        return {key: list(holders.get(key, ())) for key in wanted}

    async def set_metadata(self, keys: list[str], value: Any) -> None:
        """See :meth:`Client.set_metadata`."""
        await in_thread(self._client.set_metadata, keys, value)

    async def terminate(self) -> None:
        """Shuts down the cluster as :meth:`Client.shutdown` does, without closing the client."""
        if not self._client._session.is_over:
            await in_thread(self._client._request_shutdown)

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        if name in _CLIENT_METHODS:
            return functools.partial(in_thread, getattr(self._client, _CLIENT_METHODS[name]))
        if name.startswith("_"):
            raise AttributeError(name)
        return functools.partial(self._call_handler, name)

    async def _call_handler(self, name: str, /, **kwargs: Any) -> Any:
        # The first call waits for the cluster to find the process.
        return await (await in_thread(start_handler, self._client, name, **kwargs))

    def __repr__(self) -> str:
        return f"<Scheduler of {self._client.id}>"
