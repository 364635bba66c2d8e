"""Dask's settings while there are clients. They are made once the program has imported Dask, which is slow."""

from __future__ import annotations

import json
import os
import sys
import threading
import types
import warnings
from typing import TYPE_CHECKING, Any, Final

from starling import errors
from starling._core import addresses
from starling._dask_compat import import_hooks, releases
from starling._dask_compat.private_members import INHERITED_CONFIG_VARIABLE
from starling._dask_hooks import entry_points, file_locks, native_hooks, p2p
from starling._dask_hooks.scheduler import _Scheduler as _Scheduler

if TYPE_CHECKING:
    from starling.client import Client

_BY_TASKS: Final = {p2p.SHUFFLE_METHOD: "tasks", p2p.RECHUNK_METHOD: "tasks"}
"""Without these, Dask shuffles through files of one machine, or with a plugin of its own scheduler. It chooses before
it hands a graph to a client, so they hold for all clients."""
_THRESHOLD: Final = "array.rechunk.threshold"
_THRESHOLD_OF_DASK: Final = 4
_THRESHOLD_WANTED: Final = 16
"""Dask rechunks in several steps if one would cut more pieces than this for each block. Here the pieces are not tasks,
while each step copies the whole array. A program's own threshold stays."""
_HIDDEN: Final = "admin.traceback.shorten"
_OWN_FRAMES: Final = (
    r"starling[\\/](client|dask|_client[\\/]methods[\\/](collections|results)|_core[\\/](event_loop|open_clients)"
    r"|_dask_\w+[\\/]\w+|_frames[\\/]compute)\.py"
)
"""Dask leaves the frames of these files out of the tracebacks of tasks, as it does with its own."""
_PRE_SPAWN_ENVIRON: Final = "distributed.nanny.pre-spawn-environ"
_ENVIRON: Final = "distributed.nanny.environ"
"""Dask's settings with environment variables for workers."""
_VARIABLE_BYTES_MAX: Final = 120 * 1024
"""Linux starts no program with a variable that is much longer."""

_lock = threading.Lock()
_wanted: dict[str, Any] = {}
_made: dict[str, tuple[Any, Any]] = {}
"""The settings that were made, each with the value that it had before."""


def want(scheduler: Client | _Scheduler | None, has_clients: bool) -> None:
    """Has Dask compute with this client, if there is one, and shuffle as clusters need it. Settings that are not wanted
    any more get their earlier values."""
    with _lock:
        _wanted.clear()
        _wanted.update({**_BY_TASKS, _THRESHOLD: _THRESHOLD_WANTED} if has_clients else {})
        _wanted.update({} if scheduler is None else {"scheduler": scheduler})
    import_hooks.after_import("dask", _make)
    p2p.replace(has_clients)
    native_hooks.enable(has_clients)
    if has_clients:
        entry_points.install()
        file_locks.install()


def for_tasks() -> dict[str, str]:
    """The environment variables that give other processes the program's settings of Dask, if it has imported that."""
    config = sys.modules.get("dask.config")
    if config is None:
        return {}
    # A task that computes a collection does so by itself, and objects such as clients cannot be sent.
    settings = {name: value for name, value in config.config.items() if name != "scheduler" and _is_json(value)}
    settings = {name: value for name, value in settings.items() if not addresses.is_ticket(value)}
    text = config.serialize(settings)
    inherited = {INHERITED_CONFIG_VARIABLE: text} if len(text) <= _VARIABLE_BYTES_MAX else {}
    chosen = {**(config.get(_PRE_SPAWN_ENVIRON, None) or {}), **(config.get(_ENVIRON, None) or {})}
    # Dask's default for this one makes every large array a new mapping, which is slow.
    unwanted = ("MALLOC_TRIM_THRESHOLD_", "65536")
    given = [(name, str(value)) for name, value in chosen.items() if value is not None and name not in os.environ]
    return inherited | dict(variable for variable in given if variable != unwanted)


def _is_json(value: Any) -> bool:
    try:
        json.dumps(value)
    except (TypeError, ValueError):
        return False
    return True


def _make(_: types.ModuleType) -> None:
    import dask.config

    if problem := releases.why_unsupported():
        if "scheduler" in _wanted:
            warnings.warn(problem, errors.VersionMismatchWarning, stacklevel=1)
        return
    with _lock:
        if (hidden := dask.config.get(_HIDDEN, None)) and _OWN_FRAMES not in hidden:
            dask.config.set({_HIDDEN: [*hidden, _OWN_FRAMES]})
        for name in _made.keys() - _wanted.keys():
            made, before = _made.pop(name)
            if dask.config.get(name, None) == made:
                dask.config.set({name: before})
        for name, value in _wanted.items():
            made, before = _made.get(name) or (None, dask.config.get(name, None))
            # What the program has set since then stays.
            if made != value and (name != _THRESHOLD or before == _THRESHOLD_OF_DASK):
                dask.config.set({name: value})
                _made[name] = value, before


TASKS_SCHEDULER: Final = _Scheduler()
"""The scheduler inside of `as_current`, and of tasks for which Dask would look into the real `distributed`."""
