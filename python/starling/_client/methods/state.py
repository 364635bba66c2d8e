"""`Client` methods for state that outlives the client: named actors, and the process that emulates Dask's scheduler."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, cast

from starling import scheduler_plugin
from starling._client import named_actors
from starling._core.client_base import ClientBase
from starling._core.event_loop import awaitable
from starling._core.task_options import _options
from starling._protocol import call_format, serialization
from starling.actor import Actor

if TYPE_CHECKING:
    from starling.client import Client


class StateMethods(ClientBase):
    """A mixin of :class:`starling.Client`."""

    _scheduler_process: Actor | None = None

    @awaitable
    def start_actor(
        self,
        name: str,
        cls: Callable[..., Any],
        /,
        *args: Any,
        workers: str | Iterable[str] | None = None,
        resources: Mapping[str, float] | None = None,
        allow_other_workers: bool = False,
        **kwargs: Any,
    ) -> Actor:
        """Starts a named actor that outlives this client, and returns its handle once it is constructed.

        Parameters
        ----------
        name
            The cluster-wide name, for :meth:`get_actor` and :meth:`stop_actor`.
        cls, *args, **kwargs
            The class and its constructor arguments. A restart calls the constructor again.
        workers, resources, allow_other_workers
            As for :meth:`submit`.

        Raises
        ------
        KeyError
            The name is taken.
        Exception
            Whatever the constructor raised. The name stays available.

        Examples
        --------
        >>> stack = client.start_actor("stack", list, [1, 2])
        >>> stack.pop().result()
        2
        """
        options = _options(workers, resources, None, 0, allow_other_workers, call_format.name_of(cls))
        if actor := named_actors.start(cast("Client", self), name, cls, args, kwargs, options):
            return actor
        raise KeyError(f"the actor {name!r} exists already: use get_actor, or stop_actor first")

    @awaitable
    def get_actor(self, name: str) -> Actor:
        """Returns the handle of a named actor, once it is running. Raises `KeyError` if there is none.

        Parameters
        ----------
        name
            The name that :meth:`start_actor` was given.

        Examples
        --------
        >>> _ = client.start_actor("settings", dict, rate=0.1)
        >>> client.get_actor("settings").get("rate").result()  # in any client or task
        0.1
        """
        if actor := named_actors.find(cast("Client", self), name):
            return actor
        raise _no_actor(name)

    @awaitable
    def stop_actor(self, name: str) -> None:
        """Stops a named actor, without waiting for its calls. Raises `KeyError` if there is none.

        Parameters
        ----------
        name
            The name that :meth:`start_actor` was given.

        Examples
        --------
        >>> _ = client.start_actor("seen", set)
        >>> client.stop_actor("seen")
        """
        if not named_actors.stop(cast("Client", self), name):
            raise _no_actor(name)

    @awaitable
    def run_on_scheduler(self, function: Callable[..., Any], *args: Any, wait: bool = True, **kwargs: Any) -> Any:
        """Runs a function in the Python process that emulates Dask's scheduler, and returns its result.

        The cluster has one such long-lived process, on a worker. The first call starts it, and waits for a free slot.
        If this program has started the :class:`Scheduler` and there is no worker, a function without the parameter
        `dask_scheduler` runs here instead.

        Parameters
        ----------
        function, *args, **kwargs
            The function or coroutine function, and its arguments. A parameter named `dask_scheduler` receives the
            :class:`Scheduler`.
        wait
            False to return `None` as soon as the process has received the call.

        Examples
        --------
        >>> client.run_on_scheduler(lambda dask_scheduler: len(dask_scheduler.workers))
        2
        """
        from starling._client import scheduler_process

        return scheduler_process.run(cast("Client", self), function, args, kwargs, wait)

    @awaitable
    def register_scheduler_plugin(self, plugin: Any, name: str | None = None, idempotent: bool | None = None) -> None:
        """Registers a :class:`SchedulerPlugin`, which observes the cluster. Warns about unsupported hooks.

        Parameters
        ----------
        plugin
            The plugin. The cluster stores it pickled, with a limit of 700 KB for all scheduler plugins together.
        name
            The default is `plugin.name`, or a new one.
        idempotent
            True to keep a plugin of the same name, and false to replace it. The default is `plugin.idempotent`.

        Examples
        --------
        >>> client.register_scheduler_plugin(SchedulerPlugin(), name="empty")
        >>> client.run_on_scheduler(lambda dask_scheduler: "empty" in dask_scheduler.plugins)
        True
        """
        from starling._client import scheduler_process

        if unused := sorted(scheduler_plugin.hooks_of(plugin).intersection(scheduler_plugin.NEVER_CALLED)):
            advice = "plugins observe only workers, task completions and events"
            warnings.warn(f"{type(plugin).__name__}: {', '.join(unused)} will not be called: {advice}", stacklevel=3)
        is_idempotent = getattr(plugin, "idempotent", False) if idempotent is None else idempotent
        pickled, name = serialization.dumps_by_value(plugin), name or scheduler_plugin.name_of(plugin)
        scheduler_process.ensure(cast("Client", self))._register(pickled, name, is_idempotent)._confirm()

    @awaitable
    def unregister_scheduler_plugin(self, name: str) -> None:
        """Removes a scheduler plugin. Raises `ValueError` if there is none of this name.

        Parameters
        ----------
        name
            The plugin's key in `dask_scheduler.plugins`.

        Examples
        --------
        >>> client.register_scheduler_plugin(SchedulerPlugin(), name="empty")
        >>> client.unregister_scheduler_plugin("empty")
        """
        from starling._client import scheduler_process

        scheduler_process.ensure(cast("Client", self))._unregister(name)._confirm()


def _no_actor(name: str) -> KeyError:
    return KeyError(f"no actor {name!r} was started by start_actor: `starling actors` lists the names")
