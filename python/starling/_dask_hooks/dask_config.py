"""Overrides Dask's configuration while clients are open. This is deferred until the user imports Dask, which is
slow."""

from __future__ import annotations

import functools
import threading
import types
import warnings
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._core import open_clients
from starling._dask_compat import csv_rows, file_copies, held_files, import_hooks, patching, releases, remote_netcdf
from starling._dask_compat.result_order import optimize_in_order
from starling._dask_hooks import (
    allocations,
    chunk_offsets,
    dask_clients,
    entry_points,
    file_locks,
    joblib_backend,
    memory_stores,
    numbagg_compiler,
    overwrites,
    persisted_arguments,
)
from starling._dask_hooks.scheduler import _Scheduler as _Scheduler
from starling._settings import config, nodes

if TYPE_CHECKING:
    from starling.client import Client

_TASK_METHODS: Final = {"dataframe.shuffle.method": "tasks", "array.rechunk.method": "tasks"}
"""Dask's default methods need a shared local disk or Dask's own scheduler. The method is chosen before a client sees
the graph, so these overrides apply to all clients."""
_HIDDEN_FRAMES_SETTING: Final = "admin.traceback.shorten"
_STARLING_FRAMES: Final = (
    r"starling[\\/](client|dask|_client[\\/]methods[\\/](collections|results)|_core[\\/](event_loop|open_clients)"
    r"|_dask_\w+[\\/]\w+|_frames[\\/](compute|hooks))\.py"
)
"""Starling's files, whose frames Dask should omit from task tracebacks."""

_lock = threading.Lock()
_overrides: dict[str, Any] = {}
_applied: dict[str, tuple[Any, Any]] = {}
"""The overrides in effect, each as `(value, previous value)`."""


def update_overrides(scheduler: Client | _Scheduler | None, has_clients: bool) -> None:
    """Sets Dask's scheduler and shuffle methods for the open clients. Overrides that no longer apply are reverted."""
    with _lock:
        _overrides.clear()
        _overrides.update(_TASK_METHODS if has_clients else {})
        _overrides.update({} if scheduler is None else {"scheduler": getattr(scheduler, "_setting", scheduler)})
    import_hooks.after_import("dask", _apply_overrides)


@functools.cache
def install_patches() -> None:
    """Wraps the functions, now or when their packages are imported."""
    patching.modify("named_schedulers", lambda schedulers: schedulers.setdefault("starling", _Scheduler()))
    patching.attach_all(allocations.WRAPPERS | entry_points.WRAPPERS | file_locks.WRAPPERS)
    patching.attach_all(memory_stores.WRAPPERS | persisted_arguments.WRAPPERS)
    patching.attach_all(chunk_offsets.WRAPPERS | overwrites.WRAPPERS, lambda: open_clients.are_open)
    patching.attach_all({"optimize": optimize_in_order}, lambda: open_clients.are_open)
    # With `processes=False`, tasks run in this process.
    patching.attach_all(csv_rows.WRAPPERS, lambda: open_clients.are_open)
    file_copies.install()
    held_files.install(is_worker=False)
    remote_netcdf.install()
    numbagg_compiler.install()
    joblib_backend.install()
    import_hooks.after_import("distributed", _forward_second_import)


def _forward_second_import(package: types.ModuleType) -> None:
    if "__starling__" not in vars(package):
        from starling._dask_hooks import second_import

        second_import.install()


def worker_environment(overrides: Mapping[str, Any] | None = None) -> dict[str, str]:
    """The environment variables that pass this process's Dask settings to a local worker, and to its tasks."""
    return config.export_all(overrides) | nodes.worker_environment(config.user_settings(overrides))


def _apply_overrides(_: types.ModuleType) -> None:
    import dask.config

    if problem := releases.why_unsupported():
        if "scheduler" in _overrides:
            warnings.warn(problem, errors.VersionMismatchWarning, stacklevel=1)
        return
    with _lock:
        if hidden := dask.config.get(_HIDDEN_FRAMES_SETTING, None):
            others = [pattern for pattern in hidden if pattern != _STARLING_FRAMES]
            dask.config.set({_HIDDEN_FRAMES_SETTING: [*others, _STARLING_FRAMES] if _overrides else others})
        for name in _applied.keys() - _overrides.keys():
            applied, previous = _applied.pop(name)
            if name == "scheduler":
                previous = dask_clients.release_scheduler(previous)
            if dask.config.get(name, None) == applied:
                dask.config.set({name: previous})
                # This key has no default, so that a None would hide the default of `dask.config.get`.
                if name == "scheduler" and previous is None:
                    dask.config.config.pop(name, None)
        for name, value in _overrides.items():
            applied, previous = _applied.get(name) or (None, dask.config.get(name, None))
            # Keep any value that the user has set since.
            if applied != value:
                dask.config.set({name: value})
                _applied[name] = value, previous
                if name == "scheduler":
                    dask_clients.keep_scheduler(value)


config.install_defaults()
