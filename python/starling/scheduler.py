"""Dask's `Scheduler` object, for plugins and `run_on_scheduler`. The real scheduler is a node, and runs no Python."""

from __future__ import annotations

import contextlib
import functools
import inspect
import logging
import os
import types
import uuid
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._core import addresses, event_loop, open_clients, task_context, thread_context
from starling._diagnostics.observer import Observer
from starling._distributed.refused import no_attribute
from starling._protocol import serialization
from starling._server import Server
from starling.scheduler_plugin import hooks_of, name_of
from starling.shared import Variable

if TYPE_CHECKING:
    from starling.client import Client

_POLL_SECONDS: Final = 0.1
_PLUGINS_VARIABLE: Final = "starling.scheduler.plugins"
_logger: Final = logging.getLogger("starling.scheduler")


class Scheduler(Server):
    """A scheduler that starts when it is awaited, and stops with `client.shutdown()` or with this program.

    The `dask_scheduler` argument of :meth:`Client.run_on_scheduler` is another instance, on a worker. It runs all
    functions, handlers and plugins of clients on one event loop.

    Parameters
    ----------
    **options
        `host` or `interface`, and `port`; by default all interfaces and a free port. `dashboard` and
        `dashboard_address`; by default there is none. `scheduler_file`, `secret_file` and `contact_address`.
        `allowed_failures` and `idle_timeout`. `plugins`, `preload` and `preload_argv`, which run in this
        program. Dask's other options warn if they would matter.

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

    contact_address: str | None = None
    """The address that a :class:`SpecCluster` gives to its workers, if it is not :attr:`address`."""
    _address: str | None = None
    """Set if this program has started the scheduler."""
    _stored: Variable | None = None
    """Set only in the instance that serves clients."""

    def __init__(self, **options: Any) -> None:
        self.handlers: dict[str, Callable[..., Any]] = {}
        self.extensions: dict[str, Any] = {}
        self.plugins: dict[str, Any] = {}
        # The pickles of the registered plugins, from which a restarted process restores them.
        self._registered: dict[str, bytes] = {}
        self._is_closed = self._is_polling = False
        if options or task_context.current_slot() is None:
            self._initial_plugins = list(options.pop("plugins", None) or ())
            self.contact_address = options.pop("contact_address", None)
            self._create_node("scheduler:SchedulerNode", options)
            return
        self._attach(open_clients.get(), event_loop.shared_loop())
        self._stored = Variable(_PLUGINS_VARIABLE, self._client)
        with contextlib.suppress(TimeoutError):
            self._registered = self._stored.get(0)
        event_loop.run_on(self.loop, self._restore_plugins)
        thread_context.at_exit(functools.partial(event_loop.run_on, self.loop, self._close))

    def _attach(self, client: Client, loop: Any) -> None:
        import asyncio

        self.loop = self.io_loop = loop
        self._client = client
        self._observer, self._observing = Observer(client._session), asyncio.Lock()

    async def _after_start(self) -> None:
        while self._initial_plugins:
            self.add_plugin(await self._start_plugin(self._initial_plugins.pop(0)))

    async def _before_close(self) -> None:
        if not self._is_closed:
            with contextlib.suppress(errors.StarlingError):
                await self._notify_plugins()
            await self._close()

    def identity(self, n_workers: int = -1) -> dict[str, Any]:
        """Describes the scheduler and its workers.

        Parameters
        ----------
        n_workers
            As for :meth:`Client.scheduler_info`.
        """
        with event_loop.blocking():
            return self._client.scheduler_info(n_workers)

    @property
    def address(self) -> str:
        """The address of the cluster's scheduler."""
        return self._address or str(self.identity()["address"])

    listen_address = address

    @property
    def ip(self) -> str:
        """The host in :attr:`address`."""
        return addresses.get_address_host(self.address)

    @property
    def port(self) -> int:
        """The port in :attr:`address`."""
        return addresses.get_address_host_port(self.address)[1]

    @property
    def id(self) -> str:
        """The id of the scheduler's node."""
        return str(self.identity()["id"])

    @property
    def local_directory(self) -> str:
        """A directory with the uploaded files. On a worker it is the worker's. A scheduler that this program has
        started gets those of this program's `upload_file`."""
        if self._stored is not None:
            return str(task_context.get_worker().local_directory)
        if self._node is None:
            raise no_attribute("Scheduler", "local_directory", self)
        folder: str = self._node.folder  # type: ignore[attr-defined]
        os.makedirs(folder, mode=0o700, exist_ok=True)
        return folder

    @property
    def total_nthreads(self) -> int:
        """The number of threads of all workers."""
        return sum(worker.nthreads for worker in self.workers.values())

    @property
    def workers(self) -> dict[str, Any]:
        """The workers by their addresses, with the entries of :meth:`identity` as attributes."""
        workers = self.identity()["workers"] if hasattr(self, "loop") and not self._client._session.is_over else {}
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

    async def retire_workers(self, workers: Collection[str] | None = None, **options: Any) -> dict[str, Any]:
        """Shuts down workers after moving their results, and returns their entries of :meth:`identity`.

        Parameters
        ----------
        workers
            As for :meth:`Client.retire_workers`.
        **options
            `names`, for the workers by their names. `close_workers` and `remove` are ignored: retired workers exit.

        Examples
        --------
        >>> async def retire_none(dask_scheduler):
        ...     return await dask_scheduler.retire_workers([])
        >>> client.run_on_scheduler(retire_none)
        {}
        """
        if unknown := sorted(options.keys() - {"close_workers", "names", "remove", "stimulus_id"}):
            raise TypeError(f"retire_workers has no option {', '.join(unknown)}: name the workers")
        workers = workers if options.get("names") is None else list(map(str, options["names"]))
        retired: dict[str, Any] = await event_loop.in_thread(self._client.retire_workers, workers)
        return retired

    def __repr__(self) -> str:
        return f"<Scheduler {self._address}>" if self._address else super().__repr__()

    def __getattr__(self, name: str) -> Any:
        if name in ("_client", "_observer"):
            raise RuntimeError("this Scheduler has not been started: await it")
        raise no_attribute("Scheduler", name, self)

    # Methods that clients call by name, so they cannot be renamed.

    async def _run(self, function: Callable[..., Any], args: Any, kwargs: Any, waits: bool) -> Any:
        # The function may read plugin state that should reflect the client's latest tasks.
        await self._notify_plugins()
        if "dask_scheduler" in _parameters_of(function):
            kwargs = {**kwargs, "dask_scheduler": self}
        call = functools.partial(function, *args, **kwargs)
        return await event_loop.settle(call()) if waits else self.loop.add_callback(call)

    async def _handle(self, name: str, kwargs: Any) -> Any:
        if name not in self.handlers:
            raise no_handler(name)
        handler = self.handlers[name]
        connection = [None] if _parameters_of(handler)[:1] in (["comm"], ["stream"]) else []
        return await event_loop.settle(handler(*connection, **kwargs))

    async def _register(self, pickled: bytes, name: str, is_idempotent: bool) -> None:
        if is_idempotent and name in self.plugins:
            return
        await self._notify_plugins()
        plugin = await self._start_plugin(serialization.loads([pickled]))
        self._store({**self._registered, name: pickled})
        self.add_plugin(plugin, name=name)

    async def _unregister(self, name: str) -> None:
        await self._notify_plugins()
        self.remove_plugin(name)

    # Plugins.

    def _store(self, registered: dict[str, bytes]) -> None:
        if self._stored is not None:
            with event_loop.blocking():
                self._stored.set(registered)
        self._registered = registered

    def _update_observer(self) -> None:
        self._observer.follow({hook for plugin in self.plugins.values() for hook in hooks_of(plugin)})
        if not self._is_polling:
            self._is_polling = True
            self.loop.add_callback(self._poll)

    async def _start_plugin(self, plugin: Any) -> Any:
        if "start" in hooks_of(plugin):
            await event_loop.settle(plugin.start(self))
        return plugin

    async def _restore_plugins(self) -> None:
        for name, pickled in self._registered.items():
            try:
                self.add_plugin(await self._start_plugin(serialization.loads([pickled])), name=name)
            except Exception:
                _logger.exception("the scheduler plugin %r cannot be started again", name)

    async def _poll(self) -> None:
        import asyncio

        while not (self._is_closed or self._client._session.is_over):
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
                    await event_loop.settle(method(*args, **kwargs))
            except Exception:
                _logger.exception("%s of the scheduler plugin %r has failed", hook, name)


def no_handler(name: str) -> Exception:
    """The error for a handler that is not there."""
    advice = "add it to `dask_scheduler.handlers` by run_on_scheduler, and again after a restart of that process"
    return errors.StarlingError(f"the scheduler has no handler {name!r}: {advice}")


def no_plugin(name: str) -> Exception:
    """The error for a plugin that is not there."""
    return ValueError(f"there is no scheduler plugin {name!r}: `dask_scheduler.plugins` has their names")


def _parameters_of(function: Callable[..., Any]) -> list[str]:
    try:
        return list(inspect.signature(function).parameters)
    except (TypeError, ValueError):
        return []
