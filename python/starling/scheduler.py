"""What functions and plugins get in place of Dask's scheduler. The real one runs no Python."""

from __future__ import annotations

import functools
import inspect
import types
from collections.abc import Callable
from typing import Any

from starling import errors
from starling._client import event_loop


class Scheduler:
    """The argument `dask_scheduler` of :meth:`Client.run_on_scheduler`. Its process has one, and runs all functions,
    handlers and plugins on one event loop.

    Attributes
    ----------
    handlers
        The functions that `client.scheduler.<name>(**kwargs)` calls. A first parameter `comm` gets `None`.
    extensions
        A dict for the state of libraries.
    plugins
        The plugins by their names.
    """

    def __init__(self, *args: Any, **options: Any) -> None:

        from starling import get_client
        from starling._worker import slot

        if args or options or slot._slot is None:
            raise TypeError(
                "a scheduler is no Python object: use LocalCluster(n_workers=0), or `starling --role scheduler`"
            )
        self.handlers: dict[str, Callable[..., Any]] = {}
        self.extensions: dict[str, Any] = {}
        self.plugins: dict[str, Any] = {}
        self.loop = self.io_loop = event_loop.shared_loop()
        self._client = get_client()

    def identity(self) -> dict[str, Any]:
        """As :meth:`Client.scheduler_info`."""
        with event_loop.blocking():
            return self._client.scheduler_info()

    @property
    def address(self) -> str:
        """The address of the cluster's scheduler."""
        return str(self.identity()["address"])

    @property
    def workers(self) -> dict[str, Any]:
        """The workers by their addresses, with the entries of :meth:`identity` as attributes."""
        workers = self.identity()["workers"]
        return {address: types.SimpleNamespace(**{**its, "address": address}) for address, its in workers.items()}

    def __getattr__(self, name: str) -> Any:
        advice = "this object only stands in for Dask's scheduler, so ask the client about tasks and workers"
        raise AttributeError(f"there is no Scheduler.{name}: {advice}")

    # What clients call.

    async def _run(self, function: Callable[..., Any], args: Any, kwargs: Any, waits: bool) -> Any:
        if "dask_scheduler" in _parameters_of(function):
            kwargs = {**kwargs, "dask_scheduler": self}
        call = functools.partial(function, *args, **kwargs)
        return await _called(call) if waits else self.loop.add_callback(call)

    async def _handle(self, name: str, kwargs: Any) -> Any:
        if name not in self.handlers:
            raise no_handler(name)
        handler = self.handlers[name]
        connection = [None] if _parameters_of(handler)[:1] in (["comm"], ["stream"]) else []
        return await _called(handler, *connection, **kwargs)


def no_handler(name: str) -> Exception:
    """The error for a handler that is not there."""
    advice = "add it to `dask_scheduler.handlers` by run_on_scheduler, and again after a restart of that process"
    return errors.StarlingError(f"the scheduler has no handler {name!r}: {advice}")


async def _called(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    result = function(*args, **kwargs)
    return await result if inspect.isawaitable(result) else result


def _parameters_of(function: Callable[..., Any]) -> list[str]:
    try:
        return list(inspect.signature(function).parameters)
    except (TypeError, ValueError):
        return []
