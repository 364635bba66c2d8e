"""Starling under the name `distributed`, for programs and libraries that import Dask's client by that name."""

from __future__ import annotations

import concurrent.futures
import functools
import importlib
import inspect
import sys
import types
from typing import Any, Final, NoReturn

from starling._client.notebook import performance_report, progress
from starling._protocol.call_format import StandIn
from starling._worker.slot import get_worker
from starling._worker.task_api import fire_and_forget, rejoin, secede, worker_client
from starling.client import Client, LocalCluster, default_client, get_client
from starling.errors import FutureCancelledError, KilledWorker
from starling.future import Future, as_completed, futures_of, wait
from starling.lock import Lock, Semaphore
from starling.shared import Event, Queue, Variable

_NAMES: dict[str, Any] = {
    "CancelledError": concurrent.futures.CancelledError,
    "Client": Client,
    "Event": Event,
    "Future": Future,
    "FutureCancelledError": FutureCancelledError,
    "KilledWorker": KilledWorker,
    "LocalCluster": LocalCluster,
    "Lock": Lock,
    "Queue": Queue,
    "Semaphore": Semaphore,
    "TimeoutError": TimeoutError,
    "Variable": Variable,
    "as_completed": as_completed,
    "default_client": default_client,
    "fire_and_forget": fire_and_forget,
    "futures_of": futures_of,
    "get_client": get_client,
    "get_worker": get_worker,
    "performance_report": performance_report,
    "progress": progress,
    "rejoin": rejoin,
    "secede": secede,
    "wait": wait,
    "worker_client": worker_client,
}
_MODULES: dict[str, tuple[str, ...]] = {
    "client": (
        "Client",
        "Future",
        "FutureCancelledError",
        "as_completed",
        "default_client",
        "fire_and_forget",
        "futures_of",
        "wait",
    ),
    "deploy": ("LocalCluster",),
    "event": ("Event",),
    "lock": ("Lock",),
    "queues": ("Queue",),
    "scheduler": ("KilledWorker",),
    "semaphore": ("Semaphore",),
    "utils": ("CancelledError", "TimeoutError"),
    "variable": ("Variable",),
    "worker": ("get_client", "get_worker"),
    "worker_client": ("worker_client",),
}
_INSTEAD: Final = {
    "Actor": "keep the state in a task's result, and pass it on",
    "MultiLock": "take each `Lock` in the order of the names",
    "NannyPlugin": "give its `setup` to `client.register_worker_callbacks`",
    "PipInstall": "install the packages where the workers run",
    "SchedulerPlugin": "the scheduler runs no Python: use `starling replay` to look into it",
    "SSHCluster": "start the nodes by `starling ssh`, and give `Client` the address",
    "WorkerPlugin": "give its `setup` to `client.register_worker_callbacks`",
    "get_task_stream": "use `with starling.performance_report():`",
}
"""Names of Dask's package that this one does not have, with what does the work."""


def missing(module: str, name: str) -> NoReturn:
    """Raises the error for a name that a module does not have."""
    if name in _INSTEAD:
        # `from ... import` would replace the text of an `AttributeError`.
        raise ImportError(f"Starling has no {name}: {_INSTEAD[name]}", name=module)
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def _import_term(name: str) -> Any:
    module, _, attribute = name.rpartition(".")
    return getattr(importlib.import_module(module), attribute) if module else importlib.import_module(name)


def as_distributed() -> None:
    """After this, `import distributed` and `dask.distributed` give Starling's client, so that libraries find it there.
    The same holds in the tasks that this program submits afterwards.

    Call it before anything imports the real `distributed`.
    """
    present = sys.modules.get("distributed")
    if present is not None and not getattr(present, "__starling__", False):
        raise ImportError("distributed is imported already: call starling.as_distributed() before that")
    # From now on, no task switches this off.
    StandIn.is_used, StandIn.switch = True, None
    if present is None:
        _install()


_set_aside: dict[str, types.ModuleType] = {}
"""In a slot: the modules of the package that the last task did not want, of the real one and the stand-in."""


def switch(is_wanted: bool) -> None:
    """In a slot, which may run the tasks of several clients: has `distributed` name the stand-in, or the real one."""
    names = [
        name for name in list(sys.modules) if name.partition(".")[0] == "distributed" or name == "dask.distributed"
    ]
    present = {name: sys.modules.pop(name) for name in names}
    sys.modules.update(_set_aside)
    _set_aside.clear()
    _set_aside.update(present)
    if (dask := sys.modules.get("dask")) is not None:
        dask.__dict__.pop("distributed", None)
        if "dask.distributed" in sys.modules:
            dask.__dict__["distributed"] = sys.modules["dask.distributed"]
    StandIn.is_used = is_wanted
    if is_wanted and "distributed" not in sys.modules:
        _install()


def _install() -> None:
    ours = _module("distributed", _NAMES)
    ours.__dict__.update(__all__=list(_NAMES), __path__=[], __starling__=True, __version__="0+starling")
    for name, members in _MODULES.items():
        setattr(ours, name, _module(f"distributed.{name}", {member: _NAMES[member] for member in members}))
    ours.utils.__dict__.update(iscoroutinefunction=inspect.iscoroutinefunction, import_term=_import_term)
    if (dask := sys.modules.get("dask.distributed")) is not None:
        # It was imported when there was no `distributed`.
        dask.__dict__.update(_NAMES)


def _module(name: str, members: dict[str, Any]) -> types.ModuleType:
    module = types.ModuleType(name, "A part of Starling under the name that Dask gives it.")
    module.__dict__.update(members, __getattr__=functools.partial(missing, name))
    sys.modules[name] = module
    return module
