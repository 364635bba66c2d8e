"""An emulation of Dask's `Scheduler` object, for `run_on_scheduler` and plugins. The real scheduler runs no Python."""

from __future__ import annotations

import contextlib
import functools
import inspect
import logging
import types
import uuid
from collections.abc import Callable, Collection
from typing import Any, Final

from starling import errors
from starling._core import event_loop, open_clients, task_context, thread_context
from starling._diagnostics.observer import Observer
from starling._protocol import serialization
from starling.scheduler_plugin import hooks_of, name_of
from starling.shared import Variable

_POLL_SECONDS: Final = 0.1
_PLUGINS_VARIABLE: Final = "starling.scheduler.plugins"
_logger: Final = logging.getLogger("starling.scheduler")


class Scheduler:
    """The `dask_scheduler` argument of :meth:`Client.run_on_scheduler`. A single instance runs all functions, handlers
    and plugins on one event loop.

    Attributes
    ----------
    handlers
        The functions that `client.scheduler.<name>(**kwargs)` calls. A first parameter `comm` gets `None`.
    extensions
        A dict for the state of libraries.
    plugins
        The plugins by their names.

    Examples
    --------
    >>> def count_workers(dask_scheduler):
    ...     dask_scheduler.log_event("sizes", dask_scheduler.identity()["n_workers"])
    ...     return [size for time, size in dask_scheduler.get_events("sizes")]
    >>> client.run_on_scheduler(count_workers)
    [2]
    >>> client.run_on_scheduler(lambda dask_scheduler: dask_scheduler.add_plugin(SchedulerPlugin(), name="empty"))
    >>> client.run_on_scheduler(lambda dask_scheduler: dask_scheduler.remove_plugin("empty"))
    """

    def __init__(self, *args: Any, **options: Any) -> None:
        import asyncio

        if args or options or task_context.current_slot() is None:
            raise TypeError(
                "a scheduler is not a Python object: use LocalCluster(n_workers=0), or `starling --role scheduler`"
            )
        self.handlers: dict[str, Callable[..., Any]] = {}
        self.extensions: dict[str, Any] = {}
        self.plugins: dict[str, Any] = {}
        self.loop = self.io_loop = event_loop.shared_loop()
        self._client = open_clients.get()
        self._observer, self._observing = Observer(self._client._session), asyncio.Lock()
        # The pickles of the registered plugins, from which a restarted process restores them.
        self._registered: dict[str, bytes] = {}
        self._stored = Variable(_PLUGINS_VARIABLE, self._client)
        with contextlib.suppress(TimeoutError):
            self._registered = self._stored.get(0)
        event_loop.run_on(self.loop, self._restore_plugins)
        self._is_closed = False
        self.loop.add_callback(self._poll)
        thread_context.at_exit(functools.partial(event_loop.run_on, self.loop, self._close))

    def identity(self) -> dict[str, Any]:
        """Like :meth:`Client.scheduler_info`."""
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
        return {address: types.SimpleNamespace(**{**info, "address": address}) for address, info in workers.items()}

    def log_event(self, topic: str | Collection[str], msg: Any) -> None:
        """Adds an event to a topic.

        Parameters
        ----------
        topic, msg
            As for :meth:`Client.log_event`.
        """
        with event_loop.blocking():
            self._client.log_event(topic, msg)

    def get_events(self, topic: str | None = None) -> Any:
        """The last events of a topic.

        Parameters
        ----------
        topic
            As for :meth:`Client.get_events`.
        """
        with event_loop.blocking():
            return self._client.get_events(topic)

    def add_plugin(self, plugin: Any, *, idempotent: bool = False, name: str | None = None) -> None:
        """Adds a plugin to this process, without calling its `start`.

        Parameters
        ----------
        plugin
            A :class:`SchedulerPlugin`.
        idempotent
            True to keep a plugin of the same name, and false to replace it.
        name
            The default is `plugin.name`, or a new one.
        """
        name = name or name_of(plugin)
        if not (idempotent and name in self.plugins):
            self.plugins[name] = plugin
            self._update_observer()

    def remove_plugin(self, name: str) -> None:
        """Removes a plugin. Raises `ValueError` if there is none of this name.

        Parameters
        ----------
        name
            Its key in `plugins`.
        """
        if name not in self.plugins and name not in self._registered:
            raise no_plugin(name)
        self._store({other_name: pickled for other_name, pickled in self._registered.items() if other_name != name})
        self.plugins.pop(name, None)
        self._update_observer()

    def __getattr__(self, name: str) -> Any:
        advice = "this object only emulates Dask's scheduler, so use the client to inspect tasks and workers"
        raise AttributeError(f"there is no Scheduler.{name}: {advice}")

    # Methods that clients call by name, so they cannot be renamed.

    async def _run(self, function: Callable[..., Any], args: Any, kwargs: Any, waits: bool) -> Any:
        # The function may read plugin state that should reflect the client's latest tasks.
        await self._notify_plugins()
        if "dask_scheduler" in _parameters_of(function):
            kwargs = {**kwargs, "dask_scheduler": self}
        call = functools.partial(function, *args, **kwargs)
        return await _call_maybe_async(call) if waits else self.loop.add_callback(call)

    async def _handle(self, name: str, kwargs: Any) -> Any:
        if name not in self.handlers:
            raise no_handler(name)
        handler = self.handlers[name]
        connection = [None] if _parameters_of(handler)[:1] in (["comm"], ["stream"]) else []
        return await _call_maybe_async(handler, *connection, **kwargs)

    async def _register(self, pickled: bytes, name: str, is_idempotent: bool) -> None:
        if is_idempotent and name in self.plugins:
            return
        await self._notify_plugins()
        plugin = await self._start_plugin(pickled)
        self._store({**self._registered, name: pickled})
        self.add_plugin(plugin, name=name)

    async def _unregister(self, name: str) -> None:
        await self._notify_plugins()
        self.remove_plugin(name)

    # Plugins.

    def _store(self, registered: dict[str, bytes]) -> None:
        with event_loop.blocking():
            self._stored.set(registered)
        self._registered = registered

    def _update_observer(self) -> None:
        self._observer.follow({hook for plugin in self.plugins.values() for hook in hooks_of(plugin)})

    async def _start_plugin(self, pickled: bytes) -> Any:
        plugin = serialization.loads([pickled])
        if "start" in hooks_of(plugin):
            await _call_maybe_async(plugin.start, self)
        return plugin

    async def _restore_plugins(self) -> None:
        for name, pickled in self._registered.items():
            try:
                self.add_plugin(await self._start_plugin(pickled), name=name)
            except Exception:
                _logger.exception("the scheduler plugin %r cannot be started again", name)

    async def _poll(self) -> None:
        import asyncio

        while not self._is_closed:
            await asyncio.sleep(_POLL_SECONDS)
            # The cluster has no leader at the moment, or is ending.
            with contextlib.suppress(errors.StarlingError):
                await self._notify_plugins()

    async def _notify_plugins(self) -> None:
        if not self.plugins:
            return
        async with self._observing:
            changes = await event_loop.in_thread(self._observer.read)
            stimulus = f"poll-{uuid.uuid4().hex}"
            for worker in changes.added_workers:
                await self._call_hooks("add_worker", scheduler=self, worker=worker)
            for task in changes.tasks:
                finish = "memory" if task["status"] == "OK" else "erred"
                await self._call_hooks(
                    "transition", task.pop("key"), "processing", finish, stimulus_id=stimulus, **task
                )
            for topic, message in changes.events:
                await self._call_hooks("log_event", topic, message)
            for worker in changes.removed_workers:
                await self._call_hooks("remove_worker", scheduler=self, worker=worker, stimulus_id=stimulus)

    async def _close(self) -> None:
        self._is_closed = True
        await self._call_hooks("before_close")
        await self._call_hooks("close")

    async def _call_hooks(self, hook: str, /, *args: Any, **kwargs: Any) -> None:
        for name, plugin in list(self.plugins.items()):
            try:
                if method := getattr(plugin, hook, None):
                    await _call_maybe_async(method, *args, **kwargs)
            except Exception:
                _logger.exception("%s of the scheduler plugin %r has failed", hook, name)


def no_handler(name: str) -> Exception:
    """The error for a handler that is not there."""
    advice = "add it to `dask_scheduler.handlers` by run_on_scheduler, and again after a restart of that process"
    return errors.StarlingError(f"the scheduler has no handler {name!r}: {advice}")


def no_plugin(name: str) -> Exception:
    """The error for a plugin that is not there."""
    return ValueError(f"there is no scheduler plugin {name!r}: `dask_scheduler.plugins` has their names")


async def _call_maybe_async(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    result = function(*args, **kwargs)
    return await result if inspect.isawaitable(result) else result


def _parameters_of(function: Callable[..., Any]) -> list[str]:
    try:
        return list(inspect.signature(function).parameters)
    except (TypeError, ValueError):
        return []
