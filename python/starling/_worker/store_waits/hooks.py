"""Wraps the known readers and writers of a worker process, once their modules are imported."""

from __future__ import annotations

import functools
import types
from collections.abc import Callable

from starling._core import task_context
from starling._dask_compat import import_hooks, patching, remote_access
from starling._dask_compat.remote_access import RemoteFunction
from starling._protocol import main_thread
from starling._worker.store_waits import clients, shared_stores


@functools.cache
def install() -> None:
    for target in remote_access.FUNCTIONS:
        import_hooks.optimize_after_import(target.module, functools.partial(_wrap, target))
    clients.install()
    shared_stores.install()


def _wrap(target: RemoteFunction, module: types.ModuleType) -> None:
    function = target.find(module)
    # With a release that lacks it, its tasks keep their slots.
    if function is not None:
        # Rules and records know a function by its identity.
        patching.replace_code(function, functools.partial(_write_file if target.writes_file else _call, target))


def _write_file(target: RemoteFunction, original: Callable[..., object], /, *args: object, **kwargs: object) -> object:
    slot = task_context.process_slot
    if slot is None or slot.turns is None:
        # The task is alone in its process.
        return _call(target, original, *args, **kwargs)
    from starling._worker.store_waits.waiting import deferring_cancellation

    with deferring_cancellation():
        return _call(target, original, *args, **kwargs)


def _call(target: RemoteFunction, original: Callable[..., object], /, *args: object, **kwargs: object) -> object:
    access = target.access_of(*args, **kwargs)
    if access is None:
        return main_thread.on_main(original)(*args, **kwargs)
    from starling._worker.store_waits.calls import call_without_slot

    return call_without_slot(functools.partial(original, *args, **kwargs), access)
