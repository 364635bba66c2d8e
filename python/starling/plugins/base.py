"""The plugin base classes: `WorkerPlugin` runs in every process, and `NannyPlugin` once per worker."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

_VARIABLE_BYTES_MAX: Final = 120 * 1024


class WorkerPlugin:
    """Code that runs in each process of each worker. Every process has a copy of the plugin, in `worker.plugins`.

    Override any of the methods. `setup` and `teardown` may be coroutine functions. If the plugin has a `name`
    attribute, it is registered under that name by default.

    Examples
    --------
    >>> class Tracker(WorkerPlugin):
    ...     def setup(self, worker):
    ...         self.states = {}
    ...     def transition(self, key, start, finish, **kwargs):
    ...         self.states[key] = finish
    ...     def teardown(self, worker):
    ...         self.states.clear()
    >>> _ = client.register_plugin(Tracker(), name="tracker")
    >>> client.submit(lambda: get_worker().plugins["tracker"].states["probe"], key="probe").result()
    'executing'
    >>> _ = client.unregister_worker_plugin("tracker")
    """

    idempotent: bool = False
    """True to keep an already registered plugin with the same name, instead of replacing it."""

    def setup(self, worker: Any) -> Awaitable[None] | None:
        """Runs before the next task of the process.

        Parameters
        ----------
        worker
            The process's :class:`Worker`.
        """
        return None

    def teardown(self, worker: Any) -> Awaitable[None] | None:
        """Runs when the plugin is unregistered or replaced, or the process exits normally.

        Parameters
        ----------
        worker
            The process's :class:`Worker`.
        """
        return None

    def transition(self, key: Any, start: str, finish: str, **kwargs: Any) -> None:
        """Runs on a task's thread when the task changes its state.

        Parameters
        ----------
        key
            The task's key.
        start, finish
            The old and the new state: `released`, `waiting`, `ready`, `executing`, and then `memory` or `error`. With
            `error`, `worker.state.tasks[key]` has the `exception` and its `traceback`.
        **kwargs
            Empty.
        """


class Callback(WorkerPlugin):
    """Calls a function as its `setup`. `Client.register_worker_callbacks` wraps its argument in this plugin."""

    def __init__(self, function: Callable[[], Any]) -> None:
        self._function = function

    def setup(self, worker: Any) -> Any:
        return self._function()


class Nanny:
    """A worker as a :class:`NannyPlugin` sees it."""

    def __init__(self, worker: Any) -> None:
        self.name: str = worker.name
        self.address: str = worker.address
        self.worker_address: str = worker.address
        self.local_directory: str = worker.local_directory
        self.env: dict[str, str] = {}
        """Environment variables that every process of the worker sets after the plugin's `setup`."""


class NannyPlugin:
    """Code that runs once on each worker, in one of its processes, while the others wait.

    Examples
    --------
    >>> class Scratch(NannyPlugin):
    ...     def setup(self, nanny):
    ...         Path(nanny.local_directory, "scratch").mkdir()
    ...     def teardown(self, nanny):
    ...         Path(nanny.local_directory, "scratch").rmdir()
    >>> _ = client.register_plugin(Scratch(), name="scratch")
    >>> client.submit(lambda: Path(get_worker().local_directory, "scratch").is_dir()).result()
    True
    >>> _ = client.unregister_worker_plugin("scratch")
    """

    idempotent: bool = False
    """True to keep an already registered plugin with the same name, instead of replacing it."""
    restart: bool = False
    """True to run later tasks in fresh processes. Workers keep their results, and running tasks continue."""

    def setup(self, nanny: Nanny) -> Awaitable[None] | None:
        """Runs before the next task of the worker.

        Parameters
        ----------
        nanny
            Has the worker's `name`, `address` and `local_directory`. Every process sets the environment variables that
            this method puts into the dict `nanny.env`.
        """
        return None

    def teardown(self, nanny: Nanny) -> Awaitable[None] | None:
        """Runs when the plugin is unregistered or replaced.

        Parameters
        ----------
        nanny
            As for :meth:`setup`.
        """
        return None


class Environ(NannyPlugin):
    """Sets environment variables on the workers. Later tasks run in fresh processes that start with them.

    Parameters
    ----------
    environ
        The variables. Values are converted to strings.

    Examples
    --------
    >>> import os
    >>> _ = client.register_plugin(Environ({"STAGE": "test"}))
    >>> client.submit(os.getenv, "STAGE").result()
    'test'
    """

    def __init__(self, environ: Mapping[str, Any] | None = None) -> None:
        self.environ = {name: str(value) for name, value in (environ or {}).items()}
        for name, value in self.environ.items():
            if not name or "=" in name or "\0" in name + value or len(os.fsencode(name + value)) > _VARIABLE_BYTES_MAX:
                raise ValueError(f"{name!r} cannot be set: pass a name without '=', no NUL, and at most 120 KiB")


def is_kind(plugin: object, kind: str) -> bool:
    """True if the plugin derives from a class with this name, whether from Starling or from the real `distributed`."""
    return any(base.__name__ == kind for base in type(plugin).__mro__)


def observes_tasks(plugin: object) -> bool:
    """True if the plugin has a `transition` of its own."""
    return any("transition" in vars(base) and base.__name__ != "WorkerPlugin" for base in type(plugin).__mro__)
