"""The base class of plugins that observe a cluster."""

from __future__ import annotations

import uuid
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from starling.scheduler import Scheduler

NEVER_CALLED: Final = ("update_graph", "restart", "add_client", "remove_client", "valid_workers_downscaling")
"""Dask's further hooks."""
_CALLED: Final = ("start", "add_worker", "remove_worker", "transition", "log_event", "before_close", "close")


class SchedulerPlugin:
    """Observes the cluster from the process of :meth:`Client.run_on_scheduler`.

    Override some methods, as plain functions or coroutines, and pass an instance to :meth:`Client.register_plugin`.
    They are called shortly after the fact, and cannot change what the scheduler does. Their exceptions are logged.
    """

    idempotent: bool = False
    """True if a plugin of the same name stays when this one is registered."""

    async def start(self, scheduler: Scheduler) -> None:
        """Called at the registration, which fails if this does, and after a restart of the process."""

    def add_worker(self, scheduler: Scheduler, worker: str) -> Any:
        """Called with the address of a worker that has joined."""

    def remove_worker(self, scheduler: Scheduler, worker: str, *, stimulus_id: str, **kwargs: Any) -> Any:
        """Called with the address of a worker that has left or is lost."""

    def transition(self, key: Any, start: str, finish: str, *args: Any, stimulus_id: str, **kwargs: Any) -> Any:
        """Called when a try of a task has gone from `processing` to `memory` or `erred`, with the keyword arguments
        `worker`, `status`, `nbytes` and `startstops`. `key` is the task's label with its id in the cluster."""

    def log_event(self, topic: str, msg: Any) -> Any:
        """Called with each event that a client or task has logged."""

    async def before_close(self) -> None:
        """Called before :meth:`close`."""

    async def close(self) -> None:
        """Called when the process ends in order. The cluster cannot be used any more."""


def hooks_of(plugin: Any) -> set[str]:
    """The hooks that a plugin defines itself. Its base class may be Dask's."""
    methods = {hook: getattr(plugin, hook) for hook in (*_CALLED, *NEVER_CALLED) if hasattr(plugin, hook)}
    return {
        hook for hook, method in methods.items() if getattr(method, "__qualname__", "") != f"SchedulerPlugin.{hook}"
    }


def name_of(plugin: Any) -> str:
    """The plugin's own name, or a new one."""
    return getattr(plugin, "name", None) or f"{type(plugin).__name__}-{uuid.uuid4()}"
