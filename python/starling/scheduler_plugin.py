"""The base class of plugins that observe a cluster."""

from __future__ import annotations

import uuid
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from starling.scheduler import Scheduler

NEVER_CALLED: Final = ("update_graph", "restart", "add_client", "remove_client", "valid_workers_downscaling")
"""Hooks of Dask's `SchedulerPlugin` that Starling does not support."""
_CALLED: Final = ("start", "add_worker", "remove_worker", "transition", "log_event", "before_close", "close")


class SchedulerPlugin:
    """Observes the cluster from the process of :meth:`Client.run_on_scheduler`.

    Override some methods, as plain functions or coroutines, and pass an instance to :meth:`Client.register_plugin`.
    They are called shortly after the fact, and cannot change what the scheduler does. Their exceptions are logged.

    Examples
    --------
    >>> class Journal(SchedulerPlugin):
    ...     async def start(self, scheduler):
    ...         self.lines = []
    ...     def add_worker(self, scheduler, worker):
    ...         self.lines.append(f"{worker} joined")
    ...     def remove_worker(self, scheduler, worker, **kwargs):
    ...         self.lines.append(f"{worker} left")
    ...     def transition(self, key, start, finish, *args, **kwargs):
    ...         self.lines.append(f"{key}: {finish}")
    ...     def log_event(self, topic, msg):
    ...         self.lines.append(f"{topic}: {msg}")
    ...     async def before_close(self):
    ...         self.lines.append("closing")
    ...     async def close(self):
    ...         print(self.lines)
    >>> client.register_plugin(Journal(), name="journal")
    >>> _ = wait(client.submit(divmod, 2, 0))
    >>> client.run_on_scheduler(lambda dask_scheduler: dask_scheduler.plugins["journal"].lines)
    [...'divmod-...: erred'...]
    >>> client.unregister_scheduler_plugin("journal")
    """

    idempotent: bool = False
    """True to keep an already registered plugin with the same name, instead of replacing it."""

    async def start(self, scheduler: Scheduler) -> None:
        """Called on registration, which fails if this raises, and again after the process restarts.

        Parameters
        ----------
        scheduler
            The emulated Dask scheduler.
        """

    def add_worker(self, scheduler: Scheduler, worker: str) -> Any:
        """Called when a worker has joined.

        Parameters
        ----------
        scheduler
            The emulated Dask scheduler.
        worker
            The worker's address.
        """

    def remove_worker(self, scheduler: Scheduler, worker: str, *, stimulus_id: str, **kwargs: Any) -> Any:
        """Called when a worker has left or is lost.

        Parameters
        ----------
        scheduler
            The emulated Dask scheduler.
        worker
            The worker's address.
        stimulus_id
            The id of the poll that has found the change.
        **kwargs
            Empty.
        """

    def transition(self, key: Any, start: str, finish: str, *args: Any, stimulus_id: str, **kwargs: Any) -> Any:
        """Called when a task attempt completes.

        Parameters
        ----------
        key
            The task's label with its id in the cluster.
        start
            Always `"processing"`.
        finish
            `"memory"` or `"erred"`.
        *args
            Empty.
        stimulus_id
            The id of the poll that has found the change.
        **kwargs
            `worker`, `status`, `nbytes` and `startstops`, as in :meth:`Client.get_task_stream`.
        """

    def log_event(self, topic: str, msg: Any) -> Any:
        """Called with each event that a client or task has logged.

        Parameters
        ----------
        topic, msg
            The arguments of :meth:`Client.log_event`.
        """

    async def before_close(self) -> None:
        """Called before :meth:`close`."""

    async def close(self) -> None:
        """Called when the process exits normally. The cluster cannot be used any more."""


def hooks_of(plugin: Any) -> set[str]:
    """The hooks that a plugin defines itself. Its base class may be Dask's."""
    methods = {hook: getattr(plugin, hook) for hook in (*_CALLED, *NEVER_CALLED) if hasattr(plugin, hook)}
    return {
        hook for hook, method in methods.items() if getattr(method, "__qualname__", "") != f"SchedulerPlugin.{hook}"
    }


def name_of(plugin: Any) -> str:
    """The plugin's own name, or a new one."""
    return getattr(plugin, "name", None) or f"{type(plugin).__name__}-{uuid.uuid4()}"
