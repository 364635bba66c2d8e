"""`Client` methods that register plugins and upload files."""

from __future__ import annotations

import contextlib
import json
import os
import pickle
import uuid
import warnings
from collections.abc import Callable, Iterable
from typing import Any, Final, cast

from starling import errors
from starling._client import everywhere
from starling._core import plain_results
from starling._core.client_base import ClientBase
from starling._core.event_loop import awaitable
from starling._protocol import call_format, serialization
from starling.plugins import InstallPlugin, UploadDirectory, UploadFile, _host
from starling.plugins.base import Callback, is_kind, observes_tasks

_NEED_DASK: Final = ("InstallPlugin", "PipInstall", "UploadDirectory", "UploadFile")
"""Plugins of the real `distributed` that use its internals."""
_UNREGISTER_TIMEOUT_SECONDS: Final = 10
"""The timeout for unregistering a plugin that failed. The removal continues in the background afterwards."""
_SETUP_ATTEMPTS: Final = 3
"""The number of processes that must die during a plugin's `setup` before the plugin is blamed."""


class PluginMethods(ClientBase):
    """The plugin methods of :class:`starling.Client`."""

    @awaitable
    def register_plugin(self, plugin: Any, name: str | None = None, idempotent: bool | None = None) -> Any:
        """Registers a plugin on all current and future workers. It stays registered after this client closes.

        Parameters
        ----------
        plugin
            A :class:`WorkerPlugin`, :class:`NannyPlugin` or :class:`SchedulerPlugin`.
        name
            The default is `plugin.name`, or a generated name. An existing plugin with this name is replaced.
        idempotent
            True to keep an existing plugin with this name instead. The default is `plugin.idempotent`.

        Returns
        -------
        dict
            `{"status": "OK"}` for each worker address.

        Raises
        ------
        Exception
            Whatever `setup` raised on a current worker. No plugin is then registered under this name.
        StarlingError
            A current worker cannot fetch the plugin, or `setup` has failed when another of its processes repeated it.
            No plugin is then registered under this name.

        Examples
        --------
        >>> class Cache(WorkerPlugin):
        ...     def setup(self, worker):
        ...         worker.cache = {}
        >>> client.register_plugin(Cache(), name="cache")
        {'tcp://...': {'status': 'OK'}, ...}
        """
        if isinstance(plugin, type):
            raise TypeError(f"{plugin.__qualname__} is a class: pass an instance of it")
        if type(plugin).__module__.startswith("distributed.") and type(plugin).__name__ in _NEED_DASK:
            raise TypeError(f"this {type(plugin).__name__} needs Dask's own workers: import it from starling")
        if is_kind(plugin, "SchedulerPlugin"):
            return cast(Any, self).register_scheduler_plugin(plugin, name=name, idempotent=idempotent)
        if not any(hasattr(plugin, method) for method in ("setup", "teardown", "transition")):
            raise TypeError(f"a {type(plugin).__qualname__} is not a plugin: derive it from WorkerPlugin")
        if self._runs_in_threads and is_kind(plugin, "NannyPlugin"):
            advice = "tasks run in this process, so set it up here, or leave out processes=False"
            warnings.warn(f"{type(plugin).__name__} is a plugin for nannies, and does not run: {advice}", stacklevel=3)
        self._journal().note_plugin(plugin)
        id = uuid.uuid4().hex
        name = name or getattr(plugin, "name", None) or f"{type(plugin).__name__}-{id}"
        if not isinstance(name, str):
            raise TypeError(f"the plugin's name is {name!r}: pass a string")
        is_idempotent = bool(getattr(plugin, "idempotent", False) if idempotent is None else idempotent)
        try:
            stored = self._store_plugin(plugin, name, id, is_idempotent)
            has_plugin = self._check_plugin(id) if stored["id"] == id and stored["workers"] else {}
            lacking = [address for address, has in has_plugin.items() if not has]
            # If it is not registered any more, another client has replaced or removed it.
            if lacking and self._session.rpc("unregister_plugin", name=id):
                raise errors.StarlingError(
                    f"the worker {lacking[0]} cannot fetch the plugin {name!r}: register it again"
                )
            if has_plugin:
                if _needs_restart(plugin):
                    self._session.rpc("retire_processes")
                self._session.rpc("start_processes")
                # The setup may have failed in one of the other processes.
                self._check_plugin(id)
        except BaseException:
            with contextlib.suppress(errors.StarlingError, TimeoutError):
                self._session.rpc("unregister_plugin", _UNREGISTER_TIMEOUT_SECONDS, name=id)
            raise
        self._subscriptions.refresh_keys()
        return _statuses(has_plugin)

    @awaitable
    def register_worker_plugin(self, plugin: Any, name: str | None = None, nanny: bool | None = None) -> Any:
        """An alias of :meth:`register_plugin` that Dask has deprecated.

        Parameters
        ----------
        plugin, name
            As for :meth:`register_plugin`.
        nanny
            The plugin's class determines whether it is a nanny plugin. A contradicting value warns.

        Examples
        --------
        >>> client.register_worker_plugin(WorkerPlugin(), name="empty")
        {'tcp://...': {'status': 'OK'}, ...}
        """
        if nanny is not None and nanny != is_kind(plugin, "NannyPlugin"):
            advice = "derive the plugin from NannyPlugin or WorkerPlugin to choose"
            warnings.warn(f"nanny={nanny} has no effect: {advice}", stacklevel=3)
        return self.register_plugin(plugin, name)

    @awaitable
    def unregister_worker_plugin(self, name: str, nanny: bool | None = None) -> dict[str, Any]:
        """Unregisters a plugin. Idle processes tear it down immediately, and busy ones before their next task.

        Parameters
        ----------
        name
            The plugin's key in `worker.plugins`.
        nanny
            Accepted for compatibility with Dask, and ignored: worker and nanny plugins share one namespace.

        Raises
        ------
        ValueError
            There is no such plugin.
        Exception
            Whatever `teardown` raised. The plugin is still removed.

        Examples
        --------
        >>> _ = client.register_plugin(WorkerPlugin(), name="empty")
        >>> client.unregister_worker_plugin("empty")
        {'tcp://...': {'status': 'OK'}, ...}
        """
        id = self._session.rpc("unregister_plugin", name=name)
        if id is None:
            raise ValueError(f"the worker plugin {name!r} does not exist: `get_worker().plugins` has the names")
        self._session.code.note_plugin(name, None)
        self._session.rpc("start_processes")
        return _statuses(self._check_plugin(id))

    @awaitable
    def register_worker_callbacks(self, setup: Callable[..., Any], name: str | None = None) -> Any:
        """Registers a setup function to run on all current and future workers, as a plugin.

        Parameters
        ----------
        setup
            The function. A parameter named `dask_worker` receives the :class:`Worker`.
        name
            The name for :meth:`unregister_worker_plugin`. By default it is derived from a hash of the function.

        Examples
        --------
        >>> def load_model(dask_worker):
        ...     dask_worker.model = {"slope": 2}
        >>> _ = client.register_worker_callbacks(load_model)
        >>> client.submit(lambda x: get_worker().model["slope"] * x, 21).result()
        42
        """
        default_name = call_format.pickle_function(setup).key(())
        return self.register_plugin(Callback(everywhere.with_worker(setup)), name or default_name)

    @awaitable
    def upload_file(self, filename: str | os.PathLike[str], load: bool = True) -> Any:
        """Copies a file or directory into the `local_directory` of all current and future workers.

        `local_directory` is added to `sys.path`. The upload is a plugin named `upload-BASENAME`.

        Parameters
        ----------
        filename
            The local path. An earlier upload with the same base name is replaced.
        load
            True to import a `.py` file or the modules of a `.zip`, `.egg` or `.pyz`, and to reload earlier versions.

        Examples
        --------
        >>> _ = Path("rates.py").write_text("VAT = 0.2")
        >>> _ = client.upload_file("rates.py")
        >>> def tax(price):
        ...     import rates
        ...     return price * rates.VAT
        >>> client.submit(tax, 50).result()
        10.0
        """
        from starling._client import scheduler_process

        is_folder = os.path.isdir(os.path.expanduser(filename))
        upload = UploadDirectory(filename, skip_words=[".git"]) if is_folder else UploadFile(filename)
        upload.load = load
        statuses = self.register_plugin(upload)
        if (scheduler := scheduler_process.local_scheduler(cast(Any, self))) is not None:
            upload._write_into(scheduler.local_directory)
        return statuses

    def _store_plugin(self, plugin: Any, name: str, id: str, is_idempotent: bool) -> Any:
        """Adds a plugin to the registry. Returns the `id` now registered under its name, and the `workers` count."""
        # `install` loads the plugin itself, so that it can report a missing module.
        description = _host.describe_registration(worker["id"] for worker in self._session.rpc("workers"))
        pieces = [*map(pickle.PickleBuffer, serialization.dumps(plugin)), description]
        code, install = self._session.code, everywhere.pickle_call(_host.install, (name, id, pieces), {})
        # A plugin retains its modules itself, but not the process of its environment.
        setup = code.embed(install, code.environment is not None)
        teardown = code.embed(everywhere.pickle_call(_host.uninstall, (id,), {}), sets_up=False)
        options = {
            "name": name,
            "id": id,
            "environment": getattr(plugin, "environ", {}) if is_kind(plugin, "Environ") else {},
            "needs_keys": observes_tasks(plugin),
            "idempotent": is_idempotent,
        }
        stored = self._session.run_on("register_plugin", (setup + teardown, []), {"plugin": options})
        stored.wait()
        answer = json.loads(bytes(stored.fetch().pieces(self._session)[0]))
        if answer["id"] == id:
            # A plugin without a name repeats the set-up of the last one of its class.
            code.note_plugin(name.removesuffix(f"-{id}"), install)
        return answer

    def _check_plugin(self, id: str) -> dict[str, bool]:
        """Waits until one process of each worker has caught up with the registry, and raises the plugin's exception.
        Returns whether each worker has the plugin."""
        session, call = self._session, everywhere.pickle_call(_host.check, (id,), {})
        outcomes: dict[str, Any] = {}
        workers = None
        for _ in range(_SETUP_ATTEMPTS):
            tasks = everywhere.start(session, call, workers)
            everywhere.keep(tasks)
            for address, task in tasks.items():
                try:
                    outcomes[address] = plain_results.load(task)
                except Exception as error:
                    outcomes[address] = error
            if not (workers := [address for address, it in outcomes.items() if isinstance(it, errors.ProcessEnded)]):
                break
        for outcome in outcomes.values():
            # A lost worker catches up when it rejoins.
            if isinstance(outcome, BaseException) and type(outcome) is not errors.KilledWorker:
                raise outcome
        return {address: outcome for address, outcome in outcomes.items() if isinstance(outcome, bool)}


def _statuses(addresses: Iterable[str]) -> dict[str, Any]:
    return {address: {"status": "OK"} for address in addresses}


def _needs_restart(plugin: Any) -> bool:
    if isinstance(plugin, (InstallPlugin, UploadDirectory)):
        return plugin.restart_workers
    return is_kind(plugin, "NannyPlugin") and bool(plugin.restart)
